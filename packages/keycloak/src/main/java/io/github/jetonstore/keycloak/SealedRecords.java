package io.github.jetonstore.keycloak;

import io.github.jetonstore.Answer;
import io.github.jetonstore.NewRecord;
import io.github.jetonstore.Opener;
import io.github.jetonstore.Pepper;
import io.github.jetonstore.RecordKey;
import io.github.jetonstore.Records;
import io.github.jetonstore.Refusal;
import io.github.jetonstore.StoredRecord;
import io.github.jetonstore.Tenant;
import java.time.Duration;
import java.util.List;
import java.util.Optional;
import java.util.concurrent.locks.Lock;
import java.util.concurrent.locks.ReentrantLock;
import java.util.stream.Stream;

/** Records that the cluster can't read: it has digests of their keys, and sealed values. */
final class SealedRecords {
  private static final Duration LIFETIME_MAX = Duration.ofDays(400);

  private final Tenant tenant;
  private final Pepper secret;
  private final Opener opener;
  private final List<Lock> turns =
      Stream.<Lock>generate(() -> new ReentrantLock(true)).limit(64).toList();

  SealedRecords(Tenant tenant, Pepper secret) {
    this.tenant = tenant.strict();
    this.secret = secret;
    this.opener = secret.opener("keycloak");
  }

  Tenant tenant() {
    return tenant;
  }

  Records all() {
    return tenant.records();
  }

  RecordKey key(String kind, String text) {
    return new RecordKey(kind, secret.digest(text));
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
    boolean missing =
        answer instanceof Answer.Refused<T> no && no.refusal().code() == Refusal.Code.NOT_FOUND;
    return missing ? Optional.empty() : Optional.of(answer.orElseThrow());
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
    return all().seal(key, Json.write(value), opener);
  }

  <T> T open(StoredRecord record, Class<T> type) {
    byte[] json =
        all()
            .open(record.key(), record.value(), opener)
            .orElseThrow(
                () ->
                    new IllegalStateException(
                        "Jeton has sessions that were sealed with another secret: give all servers"
                            + " the same spi-jeton--store--secret, or each installation its own"
                            + " tenant"));
    return Json.read(json, type);
  }
}
