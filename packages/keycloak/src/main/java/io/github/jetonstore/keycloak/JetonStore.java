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
 * The unit of work of one Keycloak request.
 *
 * <p>Reads are cached. Changes are sent together, before the database commits: if the cluster can't
 * store them, the database rolls back, and the user sees an error. After a conflict with another
 * request, the entities are reloaded and the changes are replayed.
 */
public final class JetonStore extends AbstractKeycloakTransaction implements Provider {
  private static final int STEPS_MAX = 32;
  private static final int ATTEMPTS_MAX = 50;
  private static final Set<Refusal.Code> CONFLICTS =
      EnumSet.of(
          Refusal.Code.VERSION_MISMATCH, Refusal.Code.ALREADY_EXISTS, Refusal.Code.NOT_FOUND);

  private final SealedRecords records;
  private final BooleanSupplier includesSuspended;
  private final Map<RecordKey, Document<?>> documents = new LinkedHashMap<>();

  private final List<Function<Tenant, Answer<?>>> removals = new ArrayList<>();

  // The log positions of this request's first read, its latest read, and the user's approval of a
  // login. Each is 0 until it is known.
  private long origin;
  private long newestReadPosition;
  private long approval;

  JetonStore(SealedRecords records) {
    this(records, () -> false);
  }

  JetonStore(SealedRecords records, BooleanSupplier includesSuspended) {
    this.records = records;
    this.includesSuspended = includesSuspended;
  }

  /**
   * Returns whether reads also return suspended logins. This is true only in requests that can't
   * grant access, such as a logout.
   */
  boolean includesSuspended() {
    return includesSuspended.getAsBoolean();
  }

  private Records reader(Tenant tenant) {
    return includesSuspended() ? tenant.records().includingSuspended() : tenant.records();
  }

  /** Returns direct access to records, for writes that must not wait for the commit. */
  SealedRecords records() {
    return records;
  }

  /**
   * Returns the position of this request's first read. Revocations after that position apply to the
   * logins that the request creates.
   */
  long origin() {
    if (origin == 0) {
      trackPosition(records.tenant().position());
    }
    return origin;
  }

  /**
   * Remembers the origin position of a single-use record for {@link #beginLogin}. In CIBA, such a
   * record holds the user's approval of a login that is created later.
   */
  void recordApproval(StoredRecord record) {
    approval = record.originPosition();
  }

  /**
   * Prepares the creation of a login. In backchannel authentication (CIBA), the user has approved
   * the login in an earlier request. The login's origin is then moved back to that approval, so
   * that revocations since the approval end the login, too.
   */
  void beginLogin() {
    if (approval > 0) {
      origin = Math.min(origin(), approval);
    }
  }

  /**
   * Returns a tenant handle whose reads are at least as fresh as this request's earlier reads. A
   * node serves such reads without contacting other nodes.
   */
  Tenant monotonicReader() {
    origin();
    return records.tenant().readingFrom(newestReadPosition);
  }

  private <T> Answer<T> trackRead(Answer<T> read) {
    trackPosition(read.position());
    return read;
  }

  private void trackPosition(long position) {
    origin = origin == 0 ? position : origin;
    newestReadPosition = Math.max(newestReadPosition, position);
  }

  /** Reads an entity of the realm, or returns null. */
  <T extends Entity> Document<T> find(Kind<T> kind, RealmModel realm, String id) {
    return find(records.tenant(), kind, realm, id);
  }

  /**
   * Reads an entity, or returns null if it doesn't exist. The result may be stale, but is never
   * older than this request's earlier reads. That suffices for an entity that was written together
   * with an entity that the request has already read.
   */
  <T extends Entity> Document<T> findMonotonic(Kind<T> kind, RealmModel realm, String id) {
    return find(newestReadPosition == 0 ? records.tenant() : monotonicReader(), kind, realm, id);
  }

  private <T extends Entity> Document<T> find(
      Tenant tenant, Kind<T> kind, RealmModel realm, String id) {
    RecordKey key = records.key(kind.name(), id);
    if (!documents.containsKey(key)) {
      SealedRecords.valueIfFound(trackRead(reader(tenant).get(key)))
          .map(stored -> new Document<>(records, key, kind, realm, stored))
          .filter(document -> existsInRealm(document, realm))
          .ifPresent(document -> documents.put(key, document));
    }
    return cached(kind, realm, id);
  }

  /** Returns an entity that this request has read or created, or null. */
  <T extends Entity> Document<T> cached(Kind<T> kind, RealmModel realm, String id) {
    Document<T> document = cast(kind, documents.get(records.key(kind.name(), id)));
    return document != null && existsInRealm(document, realm) ? document : null;
  }

  private static boolean existsInRealm(Document<?> document, RealmModel realm) {
    return document.value() != null && document.value().realm.equals(realm.getId());
  }

  /**
   * Loads all entities with an index key. Use it only for small sets, such as those of one user.
   */
  <T extends Entity> List<Document<T>> findAll(Kind<T> kind, RealmModel realm, String index) {
    stream(kind, realm, index).forEach(found -> documents.putIfAbsent(found.key(), found));
    return cachedWithIndexKey(kind, index).toList();
  }

  /** Streams the entities with an index key, page by page. Changes to them are not stored. */
  <T extends Entity> Stream<Document<T>> stream(Kind<T> kind, RealmModel realm, String index) {
    RecordKey key = records.key(kind.name(), index);
    Function<String, Page<StoredRecord>> read =
        next -> trackRead(reader(records.tenant()).page(key, next)).orElseThrow();
    return Stream.iterate(
            read.apply(""),
            Objects::nonNull,
            page -> page.next().isEmpty() ? null : read.apply(page.next()))
        .flatMap(page -> page.items().stream())
        .map(stored -> new Document<>(records, stored.key(), kind, realm, stored));
  }

  /** Reads an entity without caching it. Changes to it are not stored. */
  <T extends Entity> Optional<Document<T>> peek(Kind<T> kind, RealmModel realm, String id) {
    return SealedRecords.valueIfFound(
            trackRead(monotonicReader().records().get(records.key(kind.name(), id))))
        .map(stored -> new Document<>(records, stored.key(), kind, realm, stored));
  }

  /**
   * Returns this request's working copy of an entity, without reading the entity from the cluster.
   * Use it to create or remove the entity.
   */
  <T extends Entity> Document<T> documentFor(Kind<T> kind, RealmModel realm, String id) {
    return cast(
        kind,
        documents.computeIfAbsent(
            records.key(kind.name(), id), key -> new Document<>(records, key, kind, realm, null)));
  }

  /** Removes all entities with an index key at once, however many there are. */
  void removeAll(Kind<?> kind, String index) {
    RecordKey key = records.key(kind.name(), index);
    removeAtCommit(tenant -> tenant.records().deleteAll(key));
    cachedWithIndexKey(kind, index).forEach(Document::forget);
  }

  /**
   * Schedules a removal for when the Keycloak transaction commits, before the other changes are
   * stored. If the transaction rolls back, the removal doesn't run.
   */
  void removeAtCommit(Function<Tenant, Answer<?>> removal) {
    removals.add(removal);
  }

  private <T extends Entity> Stream<Document<T>> cachedWithIndexKey(Kind<T> kind, String index) {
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

  /**
   * Stores all changes. They go into one Jeton transaction if they fit, and otherwise into several.
   */
  void flush() {
    removals.forEach(removal -> records.write(removal).orElseThrow());
    List<Document<?>> changed = new ArrayList<>(documents.values());
    changed.removeIf(document -> !document.isChanged());
    while (!changed.isEmpty()) {
      Conflict conflict = storeBatch(changed);
      if (conflict != null) {
        resolve(changed, conflict);
      }
    }
  }

  /** A refused write, with the documents to reload before the retry. */
  private record Conflict(List<Document<?>> documents, Step<?> refused) {}

  private void resolve(List<Document<?>> changed, Conflict first) {
    // Let only one request of this server retry a write to this record at a time. Concurrent
    // retries would mostly conflict with each other again.
    Lock lock = records.lockFor(changed.get(0).key());
    lock.lock();
    try {
      Conflict conflict = first;
      for (int attempt = 0; conflict != null; attempt++) {
        if (attempt == ATTEMPTS_MAX) {
          throw new ModelException(
              "too many conflicts with other servers that update the same sessions");
        }

        for (Document<?> document : conflict.documents()) {
          document.refresh(reader(records.tenant()), conflict.refused());
        }
        conflict = storeBatch(changed);
      }
    } finally {
      lock.unlock();
    }
  }

  /** Stores one batch of documents and removes them from the list. Returns a conflict, or null. */
  private Conflict storeBatch(List<Document<?>> changed) {
    List<Step<?>> steps = new ArrayList<>();
    int count = 0;
    for (; count < changed.size(); count++) {
      List<Step<?>> documentSteps = changed.get(count).steps();
      if (count > 0 && steps.size() + documentSteps.size() > STEPS_MAX) {
        break;
      }

      steps.addAll(documentSteps);
    }
    List<Document<?>> batch = changed.subList(0, count);
    // Don't retry a write that only stores the state of a newly opened login page. The user can
    // reload the page, and during an outage such retries would occupy all of Keycloak's threads.
    boolean shouldRetry = !batch.stream().allMatch(Document::isUnique);

    for (int from = 0; from < steps.size(); from += STEPS_MAX) {
      Transaction transaction = new Transaction();
      steps.stream().skip(from).limit(STEPS_MAX).forEach(transaction::then);
      TransactionResult result;
      try {
        result =
            shouldRetry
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
        return new Conflict(List.copyOf(batch), stopped.step());
      }

      result.orElseThrow();
    }
    batch.clear();
    return null;
  }

  @Override
  protected void rollbackImpl() {}

  @Override
  public void close() {}
}
