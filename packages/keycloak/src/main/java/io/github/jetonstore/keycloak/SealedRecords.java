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

/** Records that the cluster can't read: it has digests of their keys, and sealed values. */
final class SealedRecords {
  static final Duration LIFETIME_MAX = Duration.ofDays(400);

  /** How long a request waits for the outcome of a write that the cluster may have stored. */
  private static final Duration REPEAT_FOR = Duration.ofSeconds(30);

  private final Tenant tenant;
  private final Keyring keyring;
  private final List<Lock> turns =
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

  /** Whose turn it is to change a record that many requests of this server change at once. */
  Lock turn(RecordKey key) {
    return turns.get(Math.floorMod(key.hashCode(), turns.size()));
  }

  Optional<StoredRecord> get(RecordKey key) {
    return found(all().get(key));
  }

  /** Throws all refusals but one. */
  static <T> Optional<T> found(Answer<T> answer) {
    return answer.isRefusedWith(Refusal.Code.NOT_FOUND)
        ? Optional.empty()
        : Optional.of(answer.orElseThrow());
  }

  /** Makes one write, and repeats it under its id while its outcome is unknown. */
  <T> T write(Function<Tenant, T> write) {
    Tenant named = tenant.withRequestId(SecretGenerator.getInstance().randomBytes(16));
    long deadline = System.nanoTime() + REPEAT_FOR.toNanos();
    boolean isUnknown = false;
    while (true) {
      try {
        return write.apply(named);
      } catch (JetonException e) {
        isUnknown |= !e.outcomeKnown();
        if (!isUnknown || !e.retriable() || System.nanoTime() - deadline > 0) {
          throw e;
        }
        LockSupport.parkNanos(Duration.ofMillis(100).toNanos());
      }
    }
  }

  /** A record with a sealed value, which ends after {@code seconds}, but not before. */
  NewRecord create(RecordKey key, Object value, long seconds) {
    NewRecord record = new NewRecord(key).value(seal(key, value));
    // The store has no end that is so far away.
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
