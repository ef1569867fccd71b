package io.github.jetonstore;

import java.util.ArrayDeque;
import java.util.Iterator;
import java.util.NoSuchElementException;
import java.util.Queue;

/**
 * Revocations as they happen: each once, in order, also if nodes fail. Iterating blocks until there
 * is one, and ends when the watch or the client is closed, or the thread interrupted.
 */
public final class RevocationWatch implements Iterable<RevocationNotice>, AutoCloseable {
  private final RevocationFeed feed;
  private final Queue<RevocationNotice> waiting = new ArrayDeque<>();

  RevocationWatch(Scope scope, String place) {
    feed = new RevocationFeed(scope, place);
  }

  /** The notices. There is one sequence, whichever iterator continues it. */
  @Override
  public Iterator<RevocationNotice> iterator() {
    return new Iterator<>() {
      @Override
      public boolean hasNext() {
        while (waiting.isEmpty()) {
          try {
            RevocationFeed.Update update = feed.next();
            if (update == null) {
              return false;
            }
            waiting.addAll(update.notices());
          } catch (InterruptedException e) {
            Thread.currentThread().interrupt();
            return false;
          }
        }
        return true;
      }

      @Override
      public RevocationNotice next() {
        if (!hasNext()) {
          throw new NoSuchElementException("the watch was closed");
        }
        return waiting.remove();
      }
    };
  }

  /** Ends the watch, within a second. */
  @Override
  public void close() {
    feed.close();
  }
}
