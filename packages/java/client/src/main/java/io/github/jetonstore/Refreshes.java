package io.github.jetonstore;

import java.util.Map;
import java.util.Optional;
import java.util.Set;
import java.util.concurrent.CompletableFuture;
import java.util.concurrent.ConcurrentHashMap;

/**
 * What a client's vaults must not lose: refreshes in progress, and responses that are not stored.
 */
final class Refreshes {
  final Map<Place, Unsaved> unsaved = new ConcurrentHashMap<>();
  private final Set<CompletableFuture<?>> running = ConcurrentHashMap.newKeySet();
  private boolean closed;

  record Place(String tenant, RecordKey key) {}

  /** New tokens, and the record that they replace. Empty: there was none. */
  record Unsaved(VaultEntry made, Optional<StoredRecord> old) {}

  /**
   * Delays the end of the client and of the process until a refresh is done.
   *
   * @throws JetonException if that end has begun: the refresh must not start
   */
  synchronized void begin(CompletableFuture<Void> done) {
    Thread hook = new Thread(done::join, "jeton-vault-shutdown");
    if (closed) {
      throw new JetonException("CLOSED", "the client was closed", false, true);
    }
    try {
      Runtime.getRuntime().addShutdownHook(hook);
    } catch (IllegalStateException e) {
      throw new JetonException("CLOSED", "the process is ending: it starts no refresh", true, true);
    }
    running.add(done);
    done.thenRun(() -> running.remove(done));
    // This fails harmlessly if the hook is running.
    done.thenRun(() -> Runtime.getRuntime().removeShutdownHook(hook));
  }

  /** Waits for the refreshes in progress. */
  void close() {
    synchronized (this) {
      closed = true;
    }
    running.forEach(CompletableFuture::join);
  }
}
