package io.github.jetonstore;

import java.util.Map;
import java.util.Optional;
import java.util.concurrent.CompletableFuture;
import java.util.concurrent.ConcurrentHashMap;

/**
 * What a client's vaults must not lose: refreshes in progress, and responses that are not stored.
 */
final class Refreshes {
  final Map<Place, Unsaved> unsaved = new ConcurrentHashMap<>();
  private final Map<Place, CompletableFuture<Void>> running = new ConcurrentHashMap<>();
  private boolean closed;

  record Place(String tenant, RecordKey key) {}

  /** New tokens, and the record that they replace. Empty: there was none. */
  record Unsaved(Vault vault, VaultEntry made, Optional<StoredRecord> old) {}

  /**
   * Delays the end of the client and of the process until a refresh is done. Returns the entry's
   * previous refresh, which may have outlasted its lease.
   *
   * @throws JetonException if that end has begun: the refresh must not start
   */
  synchronized Optional<CompletableFuture<Void>> begin(Place place, CompletableFuture<Void> done) {
    Thread hook = new Thread(done::join, "jeton-vault-shutdown");
    if (closed) {
      throw new JetonException("CLOSED", "the client was closed", false, true);
    }
    try {
      Runtime.getRuntime().addShutdownHook(hook);
    } catch (IllegalStateException e) {
      throw new JetonException("CLOSED", "the process is ending: it starts no refresh", true, true);
    }
    done.thenRun(() -> running.remove(place, done));
    // This fails harmlessly if the hook is running.
    done.thenRun(() -> Runtime.getRuntime().removeShutdownHook(hook));
    return Optional.ofNullable(running.put(place, done));
  }

  /** Waits for the refreshes in progress, and tries once more to store what is left over. */
  void close() {
    synchronized (this) {
      closed = true;
    }
    running.values().forEach(CompletableFuture::join);
    long begunAt = MonotonicClock.now();
    unsaved.forEach((place, made) -> made.vault().saveLeftover(place.key(), made, begunAt));
  }
}
