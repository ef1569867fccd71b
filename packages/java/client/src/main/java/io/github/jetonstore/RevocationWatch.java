package io.github.jetonstore;

import java.util.ArrayDeque;
import java.util.Iterator;
import java.util.NoSuchElementException;
import java.util.Queue;

/**
 * A stream that delivers each revocation once and in order, even if nodes fail. Iteration blocks
 * until the next notice. It ends when the watch or the client is closed, or the thread is
 * interrupted.
 */
public final class RevocationWatch implements Iterable<RevocationNotice>, AutoCloseable {
  private final RevocationFeed feed;
  private final Queue<RevocationNotice> pendingNotices = new ArrayDeque<>();

  RevocationWatch(Scope scope, String cursor) {
    feed = new RevocationFeed(scope, cursor);
  }

  /**
   * {@return an iterator over the notices} All iterators of a watch share one cursor. They throw
   * {@link JetonException} if the tenant, the cursor or the credentials are rejected.
   */
  @Override
  public Iterator<RevocationNotice> iterator() {
    return new Iterator<>() {
      @Override
      public boolean hasNext() {
        while (pendingNotices.isEmpty()) {
          try {
            RevocationFeed.Update update = feed.next();
            if (update == null) {
              return false;
            }
            pendingNotices.addAll(update.notices());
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
        return pendingNotices.remove();
      }
    };
  }

  /** Ends the watch, within a second. */
  @Override
  public void close() {
    feed.close();
  }
}
