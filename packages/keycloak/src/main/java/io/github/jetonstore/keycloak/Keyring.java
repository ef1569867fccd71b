package io.github.jetonstore.keycloak;

import io.github.jetonstore.Answer;
import io.github.jetonstore.Digest;
import io.github.jetonstore.NewRecord;
import io.github.jetonstore.Opener;
import io.github.jetonstore.Pepper;
import io.github.jetonstore.RecordKey;
import io.github.jetonstore.Records;
import io.github.jetonstore.Refusal;
import io.github.jetonstore.StoredRecord;
import jakarta.ws.rs.ServiceUnavailableException;
import java.util.LinkedHashSet;
import java.util.List;
import java.util.Set;
import java.util.function.Supplier;
import java.util.stream.Stream;

/**
 * Stores every secret that this Keycloak installation has used, in one record that only the
 * currently configured secrets can decrypt. The record lets a server detect a wrong secret, and
 * lets an operator replace a secret without losing sessions.
 *
 * <p>Values are encrypted with the first configured secret. Record keys are hashed with the oldest
 * secret ever used, because those hashes must never change.
 */
final class Keyring {
  private static final RecordKey KEY = RecordKey.of("keycloak:keyring", "keyring");
  private static final String WRONG_SECRET =
      "the tenant has sessions that were sealed with another secret: give all servers the same"
          + " secret, and each installation its own tenant";

  private final Records records;
  private final List<String> configured;

  /** All secrets, oldest first. The list is empty until the record has been read. */
  private volatile List<String> secrets = List.of();

  Keyring(Records records, List<String> configured) {
    this.records = records;
    this.configured = configured;
  }

  /**
   * Loads the secrets from the keyring record. The first call also re-encrypts the record, so that
   * only the currently configured secrets decrypt it. Later calls recreate the record if it is
   * missing, for example after a revocation of the whole tenant.
   *
   * @param oldest supplies the secret for hashing keys, if no keyring is stored or loaded yet
   */
  synchronized void load(Supplier<String> oldest) {
    while (true) {
      StoredRecord stored = SealedRecords.valueIfFound(records.get(KEY)).orElse(null);
      Set<String> all = new LinkedHashSet<>();
      if (stored != null) {
        all.addAll(List.of(Json.read(open(stored), String[].class)));
      } else if (secrets.isEmpty()) {
        all.add(oldest.get());
      }

      all.addAll(secrets);
      all.addAll(configured);
      if (stored != null && !secrets.isEmpty() || store(all, stored)) {
        secrets = List.copyOf(all);
        return;
      }
    }
  }

  boolean isStored() {
    return SealedRecords.valueIfFound(records.get(KEY)).isPresent();
  }

  /** Writes the keyring. Returns false if another server changed it first. */
  private boolean store(Set<String> all, StoredRecord stored) {
    Opener[] openers = configured.stream().map(Keyring::opener).toArray(Opener[]::new);
    NewRecord record = new NewRecord(KEY).value(records.seal(KEY, Json.write(all), openers));
    Answer<Long> put =
        records.put(stored == null ? record.ifAbsent() : record.ifVersion(stored.version()));
    return !put.isRefusedWith(Refusal.Code.ALREADY_EXISTS, Refusal.Code.VERSION_MISMATCH)
        && put.orElseThrow() > 0;
  }

  Digest digest(String text) {
    if (secrets.isEmpty()) {
      throw new ServiceUnavailableException(StoreErrors.UNAVAILABLE);
    }
    return Pepper.of(secrets.get(0)).digest(text);
  }

  byte[] seal(RecordKey key, byte[] value) {
    return records.seal(key, value, opener(configured.get(0)));
  }

  byte[] open(StoredRecord record) {
    return Stream.concat(configured.stream(), secrets.stream())
        .flatMap(secret -> records.open(record.key(), record.value(), opener(secret)).stream())
        .findFirst()
        .orElseThrow(() -> new IllegalStateException(WRONG_SECRET));
  }

  private static Opener opener(String secret) {
    return Pepper.of(secret).opener("keycloak");
  }
}
