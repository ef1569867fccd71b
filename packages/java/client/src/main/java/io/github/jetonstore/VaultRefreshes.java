package io.github.jetonstore;

import java.util.Map;
import java.util.Optional;
import java.util.concurrent.CompletableFuture;
import java.util.concurrent.ConcurrentHashMap;

/** Tracks the refreshes in progress and the unsaved tokens of all vaults of a client. */
final class VaultRefreshes {
  final Map<EntryId, UnsavedEntry> unsaved = new ConcurrentHashMap<>();
  private final Map<EntryId, CompletableFuture<Void>> running = new ConcurrentHashMap<>();
  private boolean closed;

  record EntryId(String tenant, RecordKey key) {}

  /** New tokens, and the record that they replace, if any. */
  record UnsavedEntry(Vault vault, VaultEntry entry, Optional<StoredRecord> old) {}

  /**
   * Registers a refresh, so that closing the client or the JVM waits for it. Returns the entry's
   * previous refresh, which may have outlasted its lease.
   *
   * @throws JetonException if the shutdown has already begun
   */
  synchronized Optional<CompletableFuture<Void>> begin(
      EntryId id, CompletableFuture<Void> completion) {
    Thread hook = new Thread(completion::join, "jeton-vault-shutdown");
    if (closed) {
      throw new JetonException("CLOSED", "the client was closed", false, true);
    }

    try {
      Runtime.getRuntime().addShutdownHook(hook);
    } catch (IllegalStateException e) {
      throw new JetonException("CLOSED", "the process is ending: it starts no refresh", true, true);
    }
    completion.thenRun(() -> running.remove(id, completion));
    // Removing the hook throws if the JVM is already shutting down. That exception is ignored.
    completion.thenRun(() -> Runtime.getRuntime().removeShutdownHook(hook));
    return Optional.ofNullable(running.put(id, completion));
  }

  /** Waits for the refreshes in progress, and tries once more to store any unsaved tokens. */
  void close() {
    synchronized (this) {
      closed = true;
    }
    running.values().forEach(CompletableFuture::join);
    long begunAt = MonotonicClock.now();
    unsaved.forEach((id, entry) -> entry.vault().saveOnClose(id.key(), entry, begunAt));
  }
}
