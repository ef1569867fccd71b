package io.github.jetonstore.keycloak;

import io.github.jetonstore.Answer;
import io.github.jetonstore.JetonException;
import io.github.jetonstore.Page;
import io.github.jetonstore.RecordKey;
import io.github.jetonstore.Records;
import io.github.jetonstore.Refusal;
import io.github.jetonstore.Step;
import io.github.jetonstore.StoredRecord;
import io.github.jetonstore.Tenant;
import io.github.jetonstore.Transaction;
import io.github.jetonstore.TransactionResult;
import java.util.ArrayList;
import java.util.EnumSet;
import java.util.LinkedHashMap;
import java.util.List;
import java.util.Map;
import java.util.Objects;
import java.util.Optional;
import java.util.Set;
import java.util.concurrent.locks.Lock;
import java.util.function.BooleanSupplier;
import java.util.function.Function;
import java.util.stream.Stream;
import org.keycloak.models.AbstractKeycloakTransaction;
import org.keycloak.models.ModelException;
import org.keycloak.models.RealmModel;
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

  private final SealedRecords records;
  private final BooleanSupplier seesSuspended;
  private final Map<RecordKey, Document<?>> documents = new LinkedHashMap<>();

  private final List<Function<Tenant, Answer<?>>> removals = new ArrayList<>();

  // Positions. 0: there is none yet.
  private long origin;
  private long newestRead;
  private long approval;

  JetonStore(SealedRecords records) {
    this(records, () -> false);
  }

  JetonStore(SealedRecords records, BooleanSupplier seesSuspended) {
    this.records = records;
    this.seesSuspended = seesSuspended;
  }

  /** Whether the request also finds suspended logins, because it can only end them. */
  boolean seesSuspended() {
    return seesSuspended.getAsBoolean();
  }

  private Records reader(Tenant tenant) {
    return seesSuspended() ? tenant.records().includingSuspended() : tenant.records();
  }

  /** What is stored at once, without waiting for the request's end. */
  SealedRecords records() {
    return records;
  }

  /** The position of this request's first read. Later revocations end the logins that it makes. */
  long origin() {
    if (origin == 0) {
      note(records.tenant().position());
    }
    return origin;
  }

  /** The request has read a one-time record, which may be a user's approval of a login (CIBA). */
  void noteApproval(StoredRecord record) {
    approval = record.originPosition();
  }

  /** The request begins a login. If that rests on an approval, it is as old as the approval. */
  void beginLogin() {
    if (approval > 0) {
      origin = Math.min(origin(), approval);
    }
  }

  /** For reads that follow from earlier ones. A node answers them without asking the others. */
  Tenant following() {
    origin();
    return records.tenant().readingFrom(newestRead);
  }

  private <T> Answer<T> noted(Answer<T> read) {
    note(read.position());
    return read;
  }

  private void note(long position) {
    origin = origin == 0 ? position : origin;
    newestRead = Math.max(newestRead, position);
  }

  /** An entity of this realm, or null. */
  <T extends Entity> Document<T> find(Kind<T> kind, RealmModel realm, String id) {
    return find(records.tenant(), kind, realm, id);
  }

  /** The same for one that is stored together with what this request has read before. */
  <T extends Entity> Document<T> follow(Kind<T> kind, RealmModel realm, String id) {
    return find(newestRead == 0 ? records.tenant() : following(), kind, realm, id);
  }

  private <T extends Entity> Document<T> find(
      Tenant tenant, Kind<T> kind, RealmModel realm, String id) {
    RecordKey key = records.key(kind.name(), id);
    if (!documents.containsKey(key)) {
      SealedRecords.found(noted(reader(tenant).get(key)))
          .map(stored -> new Document<>(records, key, kind, realm, stored))
          .filter(document -> belongs(document, realm))
          .ifPresent(document -> documents.put(key, document));
    }
    return known(kind, realm, id);
  }

  /** An entity that this request has read or created, or null. */
  <T extends Entity> Document<T> known(Kind<T> kind, RealmModel realm, String id) {
    Document<T> document = cast(kind, documents.get(records.key(kind.name(), id)));
    return document != null && belongs(document, realm) ? document : null;
  }

  private static boolean belongs(Document<?> document, RealmModel realm) {
    return document.value() != null && document.value().realm.equals(realm.getId());
  }

  /** All entities with an index key, of which one user or browser has few. */
  <T extends Entity> List<Document<T>> findAll(Kind<T> kind, RealmModel realm, String index) {
    stream(kind, realm, index).forEach(found -> documents.putIfAbsent(found.key(), found));
    return indexed(kind, index).toList();
  }

  /** The same for any number, which are read page by page. Their changes are not stored. */
  <T extends Entity> Stream<Document<T>> stream(Kind<T> kind, RealmModel realm, String index) {
    RecordKey key = records.key(kind.name(), index);
    Function<String, Page<StoredRecord>> read =
        next -> noted(reader(records.tenant()).page(key, next)).orElseThrow();
    return Stream.iterate(
            read.apply(""),
            Objects::nonNull,
            page -> page.next().isEmpty() ? null : read.apply(page.next()))
        .flatMap(page -> page.items().stream())
        .map(stored -> new Document<>(records, stored.key(), kind, realm, stored));
  }

  /** One of any number of entities, if it exists. Its changes are not stored. */
  <T extends Entity> Optional<Document<T>> peek(Kind<T> kind, RealmModel realm, String id) {
    return SealedRecords.found(noted(following().records().get(records.key(kind.name(), id))))
        .map(stored -> new Document<>(records, stored.key(), kind, realm, stored));
  }

  /** The place for an entity that the request creates. It isn't read. */
  <T extends Entity> Document<T> place(Kind<T> kind, RealmModel realm, String id) {
    return cast(
        kind,
        documents.computeIfAbsent(
            records.key(kind.name(), id), key -> new Document<>(records, key, kind, realm, null)));
  }

  /** Removes all entities with an index key at once, however many there are. */
  void removeAll(Kind<?> kind, String index) {
    RecordKey key = records.key(kind.name(), index);
    removeAtCommit(tenant -> tenant.records().deleteAll(key));
    indexed(kind, index).forEach(Document::forget);
  }

  /** Makes a write before all other changes, unless the request rolls back. */
  void removeAtCommit(Function<Tenant, Answer<?>> removal) {
    removals.add(removal);
  }

  private <T extends Entity> Stream<Document<T>> indexed(Kind<T> kind, String index) {
    return List.copyOf(documents.values()).stream()
        .filter(document -> document.kind().equals(kind) && document.value() != null)
        .filter(document -> document.value().indexKeys().contains(index))
        .map(document -> cast(kind, document));
  }

  @SuppressWarnings("unchecked") // keys contain the kind's name, and kinds have one type
  private static <T extends Entity> Document<T> cast(Kind<T> kind, Document<?> document) {
    return (Document<T>) document;
  }

  @Override
  protected void commitImpl() {
    flush();
  }

  /** Stores all changes: in one transaction if they fit. */
  void flush() {
    removals.forEach(removal -> records.write(removal).orElseThrow());
    List<Document<?>> changed = new ArrayList<>(documents.values());
    changed.removeIf(document -> !document.isChanged());
    while (!changed.isEmpty()) {
      Conflict conflict = storeSome(changed);
      if (conflict != null) {
        resolve(changed, conflict);
      }
    }
  }

  /** A write must be repeated, after these documents were read again. */
  private record Conflict(List<Document<?>> documents, Step<?> refused) {}

  private void resolve(List<Document<?>> changed, Conflict first) {
    // Requests of this server take turns, or most of them would meet again.
    Lock turn = records.turn(changed.get(0).key());
    turn.lock();
    try {
      Conflict conflict = first;
      for (int attempt = 0; conflict != null; attempt++) {
        if (attempt == ATTEMPTS_MAX) {
          throw new ModelException("other servers change the same sessions all the time");
        }
        for (Document<?> document : conflict.documents()) {
          document.refresh(reader(records.tenant()), conflict.refused());
        }
        conflict = storeSome(changed);
      }
    } finally {
      turn.unlock();
    }
  }

  /** Stores the first documents and takes them from the list, or returns their conflict. */
  private Conflict storeSome(List<Document<?>> changed) {
    List<Step<?>> steps = new ArrayList<>();
    int count = 0;
    for (; count < changed.size(); count++) {
      List<Step<?>> its = changed.get(count).steps();
      if (count > 0 && steps.size() + its.size() > STEPS_MAX) {
        break;
      }
      steps.addAll(its);
    }
    List<Document<?>> part = changed.subList(0, count);
    // Nothing is lost with a new login page, and in an outage those would hold all threads.
    boolean isRepeated = !part.stream().allMatch(Document::isUnique);
    for (int from = 0; from < steps.size(); from += STEPS_MAX) {
      Transaction transaction = new Transaction();
      steps.stream().skip(from).limit(STEPS_MAX).forEach(transaction::then);
      TransactionResult result;
      try {
        result =
            isRepeated
                ? records.write(tenant -> tenant.transact(transaction))
                : records.tenant().transact(transaction);
      } catch (JetonException e) {
        if (!LifetimeLimit.isExceeded(e)) {
          throw e;
        }
        JetonStoreFactory.running().lifetimeLimit().lower();
        return new Conflict(List.of(), null);
      }
      if (result instanceof TransactionResult.Stopped stopped
          && CONFLICTS.contains(stopped.refusal().code())) {
        return new Conflict(List.copyOf(part), stopped.step());
      }
      result.orElseThrow();
    }
    part.clear();
    return null;
  }

  @Override
  protected void rollbackImpl() {}

  @Override
  public void close() {}
}
