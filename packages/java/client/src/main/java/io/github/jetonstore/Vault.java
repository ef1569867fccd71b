package io.github.jetonstore;

import io.github.jetonstore.Refreshes.Place;
import io.github.jetonstore.Refreshes.Unsaved;
import io.github.jetonstore.Refusal.Code;
import java.time.Duration;
import java.util.Arrays;
import java.util.List;
import java.util.Map;
import java.util.Optional;
import java.util.concurrent.CompletableFuture;
import java.util.concurrent.ConcurrentHashMap;
import java.util.concurrent.ExecutionException;
import java.util.concurrent.TimeUnit;
import java.util.concurrent.TimeoutException;
import java.util.concurrent.atomic.AtomicBoolean;
import java.util.function.Supplier;

/**
 * Tokens of other servers, such as a Git host, that many processes share. Many servers revoke a
 * refresh token that two processes use at once. Here one caller in the world refreshes, and the
 * others get its result:
 *
 * <pre>
 * get ─▶ in memory? ─▶ in the record? ─▶ single flight: read the record again, refresh, store it ─▶ all
 * </pre>
 *
 * <p>Records are sealed: the cluster can't read them. Clients in all languages use the same format.
 */
public final class Vault {
  private static final String KIND = "vault";

  /** Each secret that has stored something has a marker: a record with this name and index key. */
  private static final String MARKER = "\0marker";

  private static final RecordKey MARKERS = RecordKey.of(KIND, "jeton/vault/1/marker");

  /** How long a token is used without reading the store: another process may have replaced it. */
  private static final long MEMORY_MS = 60_000;

  /** How long that read may take before the remembered token is used once more. */
  private static final Duration REREAD = Duration.ofSeconds(1);

  /** A refresh counts as failed after this time, and another caller may try. */
  private static final Duration REFRESH = Duration.ofSeconds(60);

  /** How long others get the failure of a refresh before one of them tries again. */
  private static final Duration FAILURE = Duration.ofSeconds(2);

  /** How long storing new tokens is tried: longer than any failover. */
  private static final Duration SAVE = Duration.ofSeconds(60);

  /** How long tokens with roots are kept after their last refresh: as long as records may be. */
  private static final Duration ROOTED = Duration.ofDays(400);

  private static final int KNOWN_MAX = 10_000;

  private final Scope scope;
  private final Records records;
  private final Pepper names;
  private final Opener opener;
  private final byte[] flightSecret;

  /** Of the secrets that the first one replaces. */
  private final List<Vault> older;

  private final Map<RecordKey, Known> known = new ConcurrentHashMap<>();
  private final Map<Place, Unsaved> unsaved;
  private final Map<String, CompletableFuture<VaultEntry>> asking = new ConcurrentHashMap<>();
  private final AtomicBoolean hasMarked = new AtomicBoolean();
  private final AtomicBoolean hasCheckedSecret = new AtomicBoolean();

  /** What the store had at a time of the monotonic clock. */
  private record Known(VaultEntry entry, long at) {}

  Vault(Scope scope, byte[] secret, byte[]... others) {
    // One secret for each purpose.
    Pepper root = new Pepper(secret);
    this.unsaved = scope.caller().refreshes.unsaved;
    this.scope = scope;
    this.records = new Records(scope);
    this.names = new Pepper(root.derive("jeton/vault/1/names"));
    this.opener = new Opener(root.derive("jeton/vault/1/records"));
    this.flightSecret = root.derive("jeton/vault/1/flights");
    this.older = Arrays.stream(others).map(other -> new Vault(scope, other)).toList();
  }

  /** Asks the other server for new tokens. */
  @FunctionalInterface
  public interface Refresh {
    /**
     * Returns what it has issued. Without a refresh token, the old one stays.
     *
     * @param current the tokens that are stored, if any
     */
    UpstreamTokens refresh(Optional<UpstreamTokens> current) throws Exception;
  }

  /**
   * Valid tokens. If they have to be refreshed, one caller in the world does it. The refresh
   * continues if this call's time is over; it has a minute, then its thread is interrupted.
   *
   * @throws JetonException {@code REFRESH_FAILED} if the refresh failed
   * @throws UnsavedException if the other server has answered, and its answer is not stored yet
   */
  public UpstreamTokens get(String name, Refresh refresh) {
    return get(name, refresh, "");
  }

  /** The same, but not this access token, which the other server has refused early. */
  public UpstreamTokens get(String name, Refresh refresh, String refusedAccessToken) {
    RecordKey key = key(name);
    long deadline = MonotonicClock.now() + scope.timeout().toMillis();
    try {
      VaultEntry entry = recall(key, refusedAccessToken);
      if (entry.isGood(refusedAccessToken)) {
        return entry.tokens();
      }
      Supplier<VaultEntry> flight = () -> refreshed(name, refresh, refusedAccessToken, entry);
      // A caller that has seen the entry end must not share a result from before that end.
      String id = key.digest().hex() + entry.fence() + " " + refusedAccessToken;
      Supplier<CompletableFuture<VaultEntry>> start =
          () -> CompletableFuture.supplyAsync(flight, scope.caller()::run);
      CompletableFuture<VaultEntry> asked =
          asking.compute(id, (it, old) -> old == null || old.isDone() ? start.get() : old);
      asked.whenComplete((made, error) -> asking.remove(id, asked));
      VaultEntry made = asked.get(deadline - MonotonicClock.now(), TimeUnit.MILLISECONDS);
      // A caller that has seen no entry can't tell whether the shared one ended before its call.
      boolean mayBeOld = entry.fence() == 0 && !made.roots().equals(Roots.NONE);
      boolean isOld = mayBeOld && load(key, scope).fence() != made.fence();
      return isOld ? get(name, refresh, refusedAccessToken) : made.tokens();
    } catch (JetonException e) {
      throw withUnsaved(key, e);
    } catch (TimeoutException e) {
      String message = "the token was not refreshed in time; this continues";
      throw withUnsaved(key, new JetonException("DEADLINE_EXCEEDED", message, true, false));
    } catch (InterruptedException e) {
      Thread.currentThread().interrupt();
      String message = "the thread was interrupted; the refresh continues";
      throw withUnsaved(key, new JetonException("ABORTED", message, false, false));
    } catch (ExecutionException e) {
      throw e.getCause() instanceof JetonException error
          ? withUnsaved(key, error)
          : new IllegalStateException(e.getCause());
    }
  }

  /** Stores tokens, such as those of an account that a user has just connected. */
  public void put(String name, UpstreamTokens tokens) {
    put(name, tokens, Roots.NONE);
  }

  /**
   * The same for tokens that end with their user's logins, or with a grant that you have named. A
   * refresh keeps the roots.
   */
  public void put(String name, UpstreamTokens tokens, Roots roots) {
    if (tokens.accessToken().isEmpty()) {
      throw new IllegalArgumentException("the tokens have no access token");
    }
    RecordKey key = key(name);
    NewLease wanted = new NewLease(lock(key)).waiting(scope.timeout());
    try (Lease lease = new Locks(scope).acquire(wanted).orElseThrow()) {
      VaultEntry entry = new VaultEntry(tokens, lease.fence(), roots);
      replace(name, Step.putRecord(record(key, entry)));
      remember(key, entry, MonotonicClock.now());
    }
    mark();
  }

  /** Forgets tokens. Other processes may use what they remember for another minute. */
  public void delete(String name) {
    try {
      replace(name);
    } finally {
      remember(key(name), VaultEntry.NONE, MonotonicClock.now());
    }
  }

  /** Deletes the records of all secrets, and creates one. A replaced one would keep its origin. */
  private void replace(String name, Step<?>... put) {
    Transaction transaction = new Transaction().then(Step.deleteRecord(key(name))).then(put);
    older.forEach(vault -> transaction.then(Step.deleteRecord(vault.key(name))));
    transaction.send(scope).orElseThrow();
    unsaved.remove(place(key(name)));
  }

  /**
   * Stores with the first secret what was stored with an older one. A process whose first secret is
   * the older one may be refreshing it: so its lock is needed, too.
   */
  @SuppressWarnings("try") // the lease is only held
  private void move(String name, Lease lease) {
    for (Vault vault : older) {
      RecordKey old = vault.key(name);
      if (found(records.get(old)).isEmpty()) {
        continue;
      }
      try (Lease held =
          new Locks(scope).acquire(new NewLease(lock(old)).waiting(REFRESH)).orElseThrow()) {
        Optional<VaultEntry> entry = vault.readNewest(old).map(vault::open);
        if (entry.isPresent()) {
          VaultEntry moved =
              new VaultEntry(entry.get().tokens(), lease.fence(), entry.get().roots());
          replace(name, Step.putRecord(record(key(name), moved).madeFrom(old)));
          mark();
        }
      }
      return;
    }
  }

  /** The entry from memory, or else from the store. */
  private VaultEntry recall(RecordKey key, String refused) {
    Known last = known.get(key);
    if (last == null || !last.entry().isGood(refused)) {
      return load(key, scope);
    }
    try {
      boolean isRecent = MonotonicClock.now() - last.at() < MEMORY_MS;
      return isRecent ? last.entry() : load(key, scope.withTimeout(REREAD));
    } catch (JetonException e) {
      if (e.retriable()) {
        return last.entry();
      }
      throw e;
    }
  }

  private VaultEntry load(RecordKey key, Scope reading) {
    long askedAt = MonotonicClock.now();
    VaultEntry entry = found(new Records(reading).get(key)).map(this::open).orElse(VaultEntry.NONE);
    remember(key, entry, askedAt);
    return entry;
  }

  /** Refreshes an entry, or waits for the caller that does. */
  private VaultEntry refreshed(String name, Refresh refresh, String refused, VaultEntry old) {
    Locks locks = new Locks(scope.withTimeout(REFRESH.plus(scope.timeout())));
    Flight flight = new Flight(lock(key(name)), flightSecret).keep(FAILURE).after(old.fence());
    while (true) {
      CompletableFuture<Void> landed = new CompletableFuture<>();
      Flight.Result result;
      try {
        result = locks.singleFlight(flight, lease -> fly(name, refresh, refused, lease, landed));
      } catch (JetonException e) {
        if (e.reason().equals("LEASE_LOST")) {
          // The next flight finds what this one has stored or kept.
          continue;
        }
        throw e;
      } finally {
        landed.complete(null);
      }
      VaultEntry.throwIfFailed(result.content());
      // It may have ended since, with one of its roots: only what is stored counts.
      VaultEntry entry = load(key(name), scope);
      // What was refreshed just now is as good as it gets.
      if (entry.fence() == result.fence() || entry.isGood(refused)) {
        return entry;
      }
      flight.after(result.fence());
    }
  }

  /** What the one caller does that refreshes for all. */
  private byte[] fly(
      String name, Refresh refresh, String refused, Lease lease, CompletableFuture<Void> landed) {
    RecordKey key = key(name);
    scope.caller().refreshes.begin(place(key), landed).ifPresent(CompletableFuture::join);
    try {
      Optional<StoredRecord> stored = readNewest(key);
      if (stored.isEmpty() && !older.isEmpty()) {
        move(name, lease);
        stored = found(records.get(key));
      }
      if (stored.isEmpty()) {
        tryOnce(hasCheckedSecret, this::checkSecret);
        requireMissing(name);
      }
      VaultEntry entry = stored.map(this::open).orElse(VaultEntry.NONE);
      return (entry.isGood(refused) ? entry : refresh(key, refresh, stored, lease)).write();
    } catch (ExecutionException e) {
      return VaultEntry.failed(e.getCause());
    } catch (RuntimeException | InterruptedException | TimeoutException e) {
      return VaultEntry.failed(e);
    } finally {
      // The loss of the lease is no failure to publish: the caller starts another flight.
      lease.check();
    }
  }

  /** This change is always refused. Unlike a read, it shows whether an entry is only suspended. */
  private void requireMissing(String name) {
    found(records.update(new RecordChange(key(name)).ifVersion(1L << 62).value("")));
    older.forEach(vault -> vault.requireMissing(name));
  }

  private VaultEntry refresh(
      RecordKey key, Refresh refresh, Optional<StoredRecord> stored, Lease lease)
      throws ExecutionException, InterruptedException, TimeoutException {
    Optional<VaultEntry> old = stored.map(this::open);
    CompletableFuture<UpstreamTokens> issued = new CompletableFuture<>();
    Runnable ask =
        () -> {
          try {
            issued.complete(refresh.refresh(old.map(VaultEntry::tokens)));
          } catch (Exception | Error e) {
            issued.completeExceptionally(e);
          }
        };
    // However late it is, and also if the lease was lost: nobody else has this refresh token. So
    // it is stored by a thread that is not interrupted.
    CompletableFuture<Optional<VaultEntry>> saved =
        issued
            .thenApply(tokens -> old.orElse(VaultEntry.NONE).after(tokens, lease.fence()))
            .thenApply(made -> new Unsaved(this, made, stored))
            .thenApplyAsync(made -> save(key, made, SAVE), scope.caller()::run);
    Thread thread = new Thread(ask, "jeton-vault-refresh");
    thread.setDaemon(true);
    lease.check();
    thread.start();
    try {
      UpstreamTokens tokens = issued.get(REFRESH.toMillis(), TimeUnit.MILLISECONDS);
      return saved
          .get()
          .filter(entry -> !tokens.accessToken().isEmpty())
          .orElseThrow(
              () -> new IllegalStateException("the tokens were deleted, or the response has none"));
    } finally {
      thread.interrupt();
    }
  }

  /**
   * Stores new tokens, unless the record has changed since: then what it has counts. Empty: it was
   * deleted.
   */
  private Optional<VaultEntry> save(RecordKey key, Unsaved made, Duration timeout) {
    unsaved.put(place(key), made);
    NewRecord record = record(key, made.made());
    // A record that was created later, for another account perhaps, has the same versions.
    made.old()
        .ifPresentOrElse(
            old -> record.ifVersion(old.version()).ifCreated(old.createdPosition()),
            record::ifAbsent);
    Answer<Long> put = new Records(scope.withTimeout(timeout)).put(record);
    if (put.isRefusedWith(Code.VERSION_MISMATCH, Code.ALREADY_EXISTS, Code.NOT_FOUND)) {
      unsaved.remove(place(key), made);
      return found(records.get(key)).map(this::open);
    }
    put.orElseThrow();
    unsaved.remove(place(key), made);
    mark();
    return Optional.of(made.made());
  }

  /** First stores a response that is left over, since the stored refresh token is spent then. */
  private Optional<StoredRecord> readNewest(RecordKey key) {
    Optional.ofNullable(unsaved.get(place(key))).ifPresent(made -> save(key, made, SAVE));
    return found(records.get(key));
  }

  /** The last attempt of a closing client. All its attempts share the time of one call. */
  void saveLeftover(RecordKey key, Unsaved made, long begunAt) {
    long leftMs = begunAt + scope.timeout().toMillis() - MonotonicClock.now();
    try {
      save(key, made, Duration.ofMillis(Math.max(1, leftMs)));
    } catch (RuntimeException e) {
      Log.warn("the client is closing, and could not store the newest tokens of a vault's entry");
    }
  }

  /** Leaves a marker, by which vaults with another secret can suspect that theirs is wrong. */
  private void mark() {
    tryOnce(hasMarked, () -> records.put(new NewRecord(key(MARKER)).indexKey(MARKERS.digest())));
  }

  /** To a wrong secret the vault looks empty. That is no error: applications may share a tenant. */
  private void checkSecret() {
    List<RecordKey> markers = records.find(MARKERS).map(StoredRecord::key).toList();
    boolean isOlder = older.stream().anyMatch(it -> markers.contains(it.key(MARKER)));
    if (!markers.isEmpty() && !markers.contains(key(MARKER)) && !isOlder) {
      String why = "only other secrets have stored tokens in the tenant " + scope.tenant();
      Log.warn("the vault's secret may be wrong: " + why);
    }
  }

  private static void tryOnce(AtomicBoolean isTried, Runnable task) {
    try {
      if (!isTried.getAndSet(true)) {
        task.run();
      }
    } catch (JetonException e) {
      // Markers only serve a warning.
    }
  }

  private static <T> Optional<T> found(Answer<T> it) {
    return it.isRefusedWith(Code.NOT_FOUND) ? Optional.empty() : Optional.of(it.orElseThrow());
  }

  private VaultEntry open(StoredRecord stored) {
    return records
        .open(stored.key(), stored.value(), opener)
        .map(text -> VaultEntry.read(text, stored.roots()))
        .orElseThrow(
            () -> JetonException.unreadable("the stored token was sealed under another secret"));
  }

  private NewRecord record(RecordKey key, VaultEntry entry) {
    NewRecord record = new NewRecord(key).value(records.seal(key, entry.write(), opener));
    return entry.roots().equals(Roots.NONE) ? record : record.roots(entry.roots()).lifetime(ROOTED);
  }

  private RecordKey key(String name) {
    return new RecordKey(KIND, names.digest(name));
  }

  private String lock(RecordKey key) {
    return KIND + "/" + key.digest().hex();
  }

  private Place place(RecordKey key) {
    return new Place(scope.tenant(), key);
  }

  /** Remembers an entry, unless it may end with something else: then it is read each time. */
  private void remember(RecordKey key, VaultEntry entry, long at) {
    if (known.size() >= KNOWN_MAX) {
      known.clear();
    }
    Known news = new Known(entry.roots().equals(Roots.NONE) ? entry : VaultEntry.NONE, at);
    // A slow read must not undo a put or a delete that came after it: in doubt, read again.
    known.merge(key, news, (old, it) -> old.at() < at ? it : new Known(VaultEntry.NONE, old.at()));
  }

  private JetonException withUnsaved(RecordKey key, JetonException error) {
    Unsaved waiting = unsaved.get(place(key));
    return waiting == null ? error : new UnsavedException(error, waiting.made().tokens());
  }
}
