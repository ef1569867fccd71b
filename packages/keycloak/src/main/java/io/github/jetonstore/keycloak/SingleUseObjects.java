package io.github.jetonstore.keycloak;

import io.github.jetonstore.Answer;
import io.github.jetonstore.NewRecord;
import io.github.jetonstore.RecordChange;
import io.github.jetonstore.RecordKey;
import io.github.jetonstore.Refusal;
import io.github.jetonstore.StoredRecord;
import java.util.HashMap;
import java.util.Map;
import java.util.Objects;
import org.keycloak.models.KeycloakSession;
import org.keycloak.models.SingleUseObjectProvider;
import org.keycloak.models.SingleUseObjectProviderFactory;
import org.keycloak.protocol.oidc.utils.OAuth2CodeParser;

/**
 * Stores codes, pushed requests and one-time proofs. Writes take effect immediately rather than at
 * the commit, because Keycloak uses them to coordinate concurrent requests.
 */
public final class SingleUseObjects implements SingleUseObjectProvider {
  private static final String KIND = "keycloak:once";

  private final KeycloakSession session;
  private final JetonStore store;
  private final SealedRecords records;

  private SingleUseObjects(KeycloakSession session) {
    this.session = session;
    this.store = JetonProviderFactory.store(session);
    this.records = store.records();
  }

  /** Creates the provider for each Keycloak session. */
  public static final class Factory extends JetonProviderFactory<SingleUseObjects>
      implements SingleUseObjectProviderFactory<SingleUseObjects> {
    @Override
    public SingleUseObjects create(KeycloakSession session) {
      return new SingleUseObjects(session);
    }
  }

  private RecordKey key(String key) {
    return records.key(KIND, Objects.requireNonNull(key, "key"));
  }

  static long checked(long lifespanSeconds) {
    if (lifespanSeconds <= 0) {
      throw new IllegalArgumentException(
          "lifespanSeconds is " + lifespanSeconds + ": give 1 or more");
    }
    return lifespanSeconds;
  }

  /** The stored form of a single-use object. */
  static final class Content {
    public Map<String, String> notes = new HashMap<>();

    static Content of(Map<String, String> notes) {
      Content content = new Content();
      if (notes != null) {
        content.notes.putAll(notes);
      }
      return content;
    }
  }

  private Map<String, String> notes(StoredRecord record) {
    store.recordApproval(record);
    return records.open(record, Content.class).notes;
  }

  @Override
  public void put(String key, long lifespanSeconds, Map<String, String> notes) {
    NewRecord record = records.create(key(key), Content.of(notes), checked(lifespanSeconds));
    records.write(tenant -> tenant.records().put(record)).orElseThrow();
  }

  @Override
  public Map<String, String> get(String key) {
    return records
        .get(key(key))
        .map(this::notes)
        .filter(notes -> !Redemption.isRevokedDeviceCode(session, key, notes))
        .orElse(null);
  }

  @Override
  public Map<String, String> remove(String key) {
    if (key.endsWith(RefreshTokens.UNTRACKED_REUSE_ID)) {
      return null;
    }
    while (true) {
      StoredRecord stored = records.get(key(key)).orElse(null);
      if (stored == null) {
        return null;
      }

      boolean isCode = key.startsWith(OAuth2CodeParser.CACHE_KEY_PREFIX);
      Map<String, String> notes =
          isCode ? Redemption.prepare(session, notes(stored)) : notes(stored);
      Answer<Boolean> deleted = records.write(tenant -> tenant.records().delete(stored));
      if (!deleted.isRefusedWith(Refusal.Code.VERSION_MISMATCH)) {
        return SealedRecords.valueIfFound(deleted).isPresent() ? notes : null;
      }
    }
  }

  @Override
  public boolean replace(String key, Map<String, String> notes) {
    RecordKey recordKey = key(key);
    Content content = Content.of(Redemption.withApprovalTime(notes));
    RecordChange change = new RecordChange(recordKey).value(records.seal(recordKey, content));
    return SealedRecords.valueIfFound(records.write(tenant -> tenant.records().update(change)))
        .isPresent();
  }

  @Override
  public boolean putIfAbsent(String key, long lifespanInSeconds) {
    return key.endsWith(RefreshTokens.UNTRACKED_REUSE_ID)
        || create(records, key(key), checked(lifespanInSeconds));
  }

  /** Creates an empty record. Returns false if it already exists. */
  static boolean create(SealedRecords records, RecordKey key, long lifespanSeconds) {
    NewRecord record = records.create(key, new Content(), lifespanSeconds).ifAbsent();
    Answer<Long> answer = records.write(tenant -> tenant.records().put(record));
    return !answer.isRefusedWith(Refusal.Code.ALREADY_EXISTS) && answer.orElseThrow() > 0;
  }

  @Override
  public boolean contains(String key) {
    return records.get(key(key)).isPresent();
  }

  @Override
  public void close() {}
}
