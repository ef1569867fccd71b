package io.github.jetonstore.keycloak;

import io.github.jetonstore.Answer;
import io.github.jetonstore.JetonException;
import io.github.jetonstore.NewRecord;
import io.github.jetonstore.RecordKey;
import io.github.jetonstore.Records;
import io.github.jetonstore.Refusal;
import io.github.jetonstore.StoredRecord;
import io.github.jetonstore.Tenant;
import java.time.Duration;
import java.util.List;
import java.util.Optional;
import java.util.concurrent.locks.Lock;
import java.util.concurrent.locks.LockSupport;
import java.util.concurrent.locks.ReentrantLock;
import java.util.function.Function;
import java.util.stream.Stream;
import org.keycloak.common.util.SecretGenerator;

/** Stores records with hashed keys and encrypted values, which the cluster can't read. */
final class SealedRecords {
  static final Duration LIFETIME_MAX = Duration.ofDays(400);

  /** How long a write is retried while it is unknown whether the cluster has stored it. */
  private static final Duration WRITE_RETRY_TIMEOUT = Duration.ofSeconds(30);

  private final Tenant tenant;
  private final Keyring keyring;
  private final List<Lock> locks =
      Stream.<Lock>generate(() -> new ReentrantLock(true)).limit(64).toList();

  SealedRecords(Tenant tenant, Keyring keyring) {
    this.tenant = tenant;
    this.keyring = keyring;
  }

  Tenant tenant() {
    return tenant;
  }

  Records all() {
    return tenant.records();
  }

  RecordKey key(String kind, String text) {
    return new RecordKey(kind, keyring.digest(text));
  }

  /** Returns the lock that serializes this server's writes to a contended record. */
  Lock lockFor(RecordKey key) {
    return locks.get(Math.floorMod(key.hashCode(), locks.size()));
  }

  Optional<StoredRecord> get(RecordKey key) {
    return valueIfFound(all().get(key));
  }

  /** Returns the value, or empty for {@code NOT_FOUND}. Throws for any other refusal. */
  static <T> Optional<T> valueIfFound(Answer<T> answer) {
    return answer.isRefusedWith(Refusal.Code.NOT_FOUND)
        ? Optional.empty()
        : Optional.of(answer.orElseThrow());
  }

  /** Performs a write, and retries it under the same request id while its outcome is unknown. */
  <T> T write(Function<Tenant, T> write) {
    Tenant idempotent = tenant.withRequestId(SecretGenerator.getInstance().randomBytes(16));
    long deadline = System.nanoTime() + WRITE_RETRY_TIMEOUT.toNanos();
    boolean isUnknown = false;
    while (true) {
      try {
        return write.apply(idempotent);
      } catch (JetonException e) {
        isUnknown |= !e.outcomeKnown();
        if (!isUnknown || !e.retriable() || System.nanoTime() - deadline > 0) {
          throw e;
        }

        LockSupport.parkNanos(Duration.ofMillis(100).toNanos());
      }
    }
  }

  /** Builds a record with a sealed value and a lifetime of at least {@code seconds}. */
  NewRecord create(RecordKey key, Object value, long seconds) {
    NewRecord record = new NewRecord(key).value(seal(key, value));
    // If the requested lifetime exceeds the cluster's maximum, store the record without an expiry.
    return seconds > LIFETIME_MAX.toSeconds()
        ? record
        : record.lifetime(Duration.ofSeconds(seconds));
  }

  byte[] seal(RecordKey key, Object value) {
    return keyring.seal(key, Json.write(value));
  }

  <T> T open(StoredRecord record, Class<T> type) {
    return Json.read(keyring.open(record), type);
  }
}
