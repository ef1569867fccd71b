package io.github.jetonstore.keycloak;

import io.github.jetonstore.AccessClaims;
import io.github.jetonstore.Answer;
import io.github.jetonstore.NewRecord;
import io.github.jetonstore.RecordKey;
import io.github.jetonstore.Refusal;
import io.github.jetonstore.Roots;
import io.github.jetonstore.Step;
import io.github.jetonstore.StoredRecord;
import io.github.jetonstore.Transaction;
import io.github.jetonstore.TransactionResult;
import java.time.Duration;
import java.time.Instant;
import java.util.ArrayList;
import java.util.EnumSet;
import java.util.HashSet;
import java.util.LinkedHashMap;
import java.util.List;
import java.util.Map;
import java.util.Set;
import java.util.concurrent.locks.Lock;
import java.util.function.UnaryOperator;
import java.util.stream.Stream;
import org.keycloak.models.AbstractKeycloakTransaction;
import org.keycloak.models.KeycloakSession;
import org.keycloak.models.ModelException;
import org.keycloak.provider.Provider;

/**
 * What one request of Keycloak's reads and changes in the cluster.
 *
 * <p>Reads are made once. Changes are sent together, before the database commits: if the cluster
 * can't store them, the database rolls back, and the user sees an error. If another request has
 * changed the same entities, they are read again, and changed again.
 */
public final class JetonStore extends AbstractKeycloakTransaction implements Provider {
  private static final int STEPS_MAX = 32;
  private static final int ATTEMPTS_MAX = 50;
  private static final Set<Refusal.Code> CONFLICTS =
      EnumSet.of(
          Refusal.Code.VERSION_MISMATCH, Refusal.Code.ALREADY_EXISTS, Refusal.Code.NOT_FOUND);

  private final KeycloakSession session;
  private final SealedRecords records;
  private final boolean importsSessions;
  private final Map<RecordKey, Document<?>> documents = new LinkedHashMap<>();
  private final Set<Document<?>> copies = new HashSet<>();

  /** The position of this request's first read. 0: there was none. */
  private long firstRead;

  JetonStore(KeycloakSession session, SealedRecords records, boolean importsSessions) {
    this.session = session;
    this.records = records;
    this.importsSessions = importsSessions;
  }

  /** What is stored at once, without waiting for the request's end. */
  SealedRecords records() {
    return records;
  }

  /** Whether sessions in Keycloak's database continue. */
  boolean importsSessions() {
    return importsSessions;
  }

  /** Whether a revocation has ended what a user had at that time. */
  boolean isRevoked(String user, Instant at) {
    AccessClaims claims = AccessClaims.of(user, "").withIssuedAt(at);
    return !noted(records.tenant().access().check(claims)).orElseThrow().isActive();
  }

  private <T> Answer<T> noted(Answer<T> read) {
    firstRead = firstRead == 0 ? read.position() : firstRead;
    return read;
  }

  /** An entity, or null. */
  <T extends Entity> Document<T> find(Kind<T> kind, String id) {
    RecordKey key = records.key(kind.name(), id);
    Document<T> document = known(kind, key);
    if (document == null) {
      StoredRecord stored = SealedRecords.found(noted(records.all().get(key))).orElse(null);
      if (stored == null) {
        return null;
      }
      document = found(kind, stored);
    }
    return document.value() == null ? null : document;
  }

  /** All entities with an index key, of which one user has few. */
  <T extends Entity> List<Document<T>> findAll(Kind<T> kind, String index) {
    records
        .all()
        .find(records.key(kind.name(), index))
        .filter(stored -> !documents.containsKey(stored.key()))
        .forEach(stored -> found(kind, stored));
    return known(kind, index).toList();
  }

  /** The same for any number, which are read page by page, and can't be changed. */
  <T extends Entity> Stream<Document<T>> stream(Kind<T> kind, String index) {
    return records
        .all()
        .find(records.key(kind.name(), index))
        .map(stored -> read(kind, stored, Document.Origin.READ_ONLY));
  }

  /** Creates an entity. {@code origin}: {@code CREATED}, {@code NEW} or {@code TRANSIENT}. */
  <T extends Entity> Document<T> create(Kind<T> kind, String id, T value, Document.Origin origin) {
    RecordKey key = records.key(kind.name(), id);
    boolean replaces = documents.containsKey(key) && origin == Document.Origin.CREATED;
    // Changes are made to a copy, so that they can be made again.
    byte[] copy = Json.write(value);
    UnaryOperator<T> start =
        existing -> {
          if (existing == null || replaces) {
            return Json.read(copy, kind.type());
          }
          if (!existing.replaces(value)) {
            throw new ModelException("another login of this browser was faster: try again");
          }
          return existing;
        };
    Document<T> document =
        new Document<>(key, kind, replaces ? Document.Origin.REPLACING : origin, start);
    document.begin(null, records);
    documents.put(key, document);
    return document;
  }

  /** Creates an entity from one that was read. The request fails if its user was revoked since. */
  <T extends Entity> Document<T> copy(Kind<T> kind, String id, T value) {
    Document<T> document = create(kind, id, value, Document.Origin.CREATED);
    if (firstRead > 0) {
      copies.add(document);
    }
    return document;
  }

  /**
   * A step that the cluster refuses if the copy's user was revoked since the first read. On the
   * copy itself, that position would let a later RequireReauthentication end it.
   */
  private Stream<Step<?>> guard(Document<?> document) {
    if (!copies.contains(document) || document.value() == null) {
      return Stream.empty();
    }
    NewRecord guard =
        new NewRecord(new RecordKey("keycloak:guard", document.key().digest()))
            .roots(Roots.NONE.withSubject(document.value().subject()))
            .lifetime(Duration.ofMillis(1))
            .authenticatedAt(firstRead);
    return Stream.of(Step.putRecord(guard));
  }

  /** Removes all entities with an index key at once, however many there are. */
  void removeAll(Kind<?> kind, String index) {
    records.all().deleteAll(records.key(kind.name(), index)).orElseThrow();
    known(kind, index).forEach(Document::forget);
  }

  private <T extends Entity> Document<T> found(Kind<T> kind, StoredRecord stored) {
    Document<T> document = read(kind, stored, Document.Origin.FOUND);
    documents.put(stored.key(), document);
    return document;
  }

  private <T extends Entity> Document<T> read(
      Kind<T> kind, StoredRecord stored, Document.Origin origin) {
    Document<T> document = new Document<>(stored.key(), kind, origin, UnaryOperator.identity());
    document.begin(stored, records);
    return document;
  }

  @SuppressWarnings("unchecked") // keys contain the kind's name, and kinds have one type
  private <T extends Entity> Document<T> known(Kind<T> kind, RecordKey key) {
    return (Document<T>) documents.get(key);
  }

  @SuppressWarnings("unchecked") // as above
  private <T extends Entity> Stream<Document<T>> known(Kind<T> kind, String index) {
    return List.copyOf(documents.values()).stream()
        .filter(document -> document.kind().equals(kind) && document.value() != null)
        .filter(document -> document.value().indexKeys().contains(index))
        .map(document -> (Document<T>) document);
  }

  @Override
  protected void commitImpl() {
    List<Document<?>> changed = new ArrayList<>(documents.values());
    changed.removeIf(document -> !document.isChanged());
    // A copy takes two steps.
    int size = copies.isEmpty() ? STEPS_MAX : STEPS_MAX / 2;
    for (int from = 0; from < changed.size(); from += size) {
      store(changed.subList(from, Math.min(from + size, changed.size())));
    }
  }

  private void store(List<Document<?>> changed) {
    if (attempt(changed) == null) {
      return;
    }
    // Requests of this server take turns then, or most of them would meet again.
    Lock turn = records.turn(changed.get(0).key());
    turn.lock();
    try {
      Refusal conflict = null;
      for (int attempt = 0; attempt < ATTEMPTS_MAX; attempt++) {
        changed.forEach(document -> document.refresh(records));
        conflict = attempt(changed);
        if (conflict == null) {
          return;
        }
      }
      throw new ModelException("other servers change the same sessions all the time: " + conflict);
    } finally {
      turn.unlock();
    }
  }

  /** Stores all, or nothing. Returns the conflict with another request, if there is one. */
  private Refusal attempt(List<Document<?>> changed) {
    Step<?>[] steps =
        changed.stream()
            .filter(Document::isChanged)
            .flatMap(
                document ->
                    Stream.concat(
                        guard(document), document.step(records, session.realms()).stream()))
            .toArray(Step<?>[]::new);
    if (steps.length == 0) {
      return null;
    }
    TransactionResult result = records.tenant().transact(new Transaction().then(steps));
    if (!(result instanceof TransactionResult.Stopped stopped)) {
      return null;
    }
    if (!CONFLICTS.contains(stopped.refusal().code())) {
      stopped.orElseThrow();
    }
    return stopped.refusal();
  }

  @Override
  protected void rollbackImpl() {}

  @Override
  public void close() {}
}
