package io.github.jetonstore.keycloak;

import io.github.jetonstore.NewRecord;
import io.github.jetonstore.RecordKey;
import io.github.jetonstore.Records;
import io.github.jetonstore.Step;
import io.github.jetonstore.StoredRecord;
import java.util.ArrayList;
import java.util.Arrays;
import java.util.List;
import java.util.function.Consumer;
import java.util.function.Predicate;
import java.util.function.Supplier;
import java.util.function.UnaryOperator;
import org.keycloak.models.ModelDuplicateException;
import org.keycloak.models.RealmModel;

/**
 * One request's working copy of a stored entity. Each change is recorded as a function, so that it
 * can be applied again if another request writes the entity first.
 */
final class Document<T extends Entity> {
  /**
   * A hook that adds further writes to the transaction that stores an entity, such as the writes to
   * a login's Jeton session and families.
   */
  interface Companion<T> {
    /**
     * Returns the transaction steps that store the entity and its related data. Steps beyond the
     * first 32 go into a later transaction, so they must be steps that can't be refused.
     *
     * @param before the stored entity, or null if there is none
     * @param after the new entity, or null for a removal. It may be modified until {@code record}
     *     is called
     * @param record supplies the steps that write the entity's own record
     */
    List<Step<?>> steps(T before, T after, Supplier<List<Step<?>>> record);

    /**
     * Called when the cluster refuses a step of the transaction. A transaction can store several
     * entities, so the step may not be one that this hook has added.
     */
    void refused(Step<?> step);
  }

  private static final long LIFETIME_MAX_S = SealedRecords.LIFETIME_MAX.toSeconds();

  private final SealedRecords records;
  private final RecordKey key;
  private final Kind<T> kind;
  private final RealmModel realm;
  private final List<UnaryOperator<T>> changes = new ArrayList<>();
  private Companion<T> companion;
  private boolean isRemoved;
  private boolean isUnique;
  private boolean isWriteForced;
  private boolean isReadOnly;
  private StoredRecord stored;
  private T before;
  private T value;
  private T last;

  /** Creates a document. {@code stored} is null if the record doesn't exist or was not read. */
  Document(
      SealedRecords records, RecordKey key, Kind<T> kind, RealmModel realm, StoredRecord stored) {
    this.records = records;
    this.key = key;
    this.kind = kind;
    this.realm = realm;
    load(stored);
  }

  private void load(StoredRecord stored) {
    this.stored = stored;
    before = stored == null ? null : records.open(stored, kind.type());
    value = copy(before);
    changes.forEach(this::apply);
  }

  private void apply(UnaryOperator<T> change) {
    lastValue();
    value = change.apply(value);
  }

  private T copy(T original) {
    return original == null ? null : Json.read(Json.write(original), kind.type());
  }

  RecordKey key() {
    return key;
  }

  Kind<T> kind() {
    return kind;
  }

  /** Returns the entity, or null if it doesn't exist or was removed. */
  T value() {
    return value;
  }

  /**
   * Returns the entity, or its last state if it was removed. The last state is needed because
   * Keycloak keeps reading a model after removing it.
   */
  T lastValue() {
    last = value == null ? last : value;
    return last;
  }

  /**
   * Returns the entity's origin position: only revocations after it end the entity. Returns 0 if
   * the entity is not stored yet.
   */
  long origin() {
    return stored == null ? 0 : stored.originPosition();
  }

  void setCompanion(Companion<T> companion) {
    this.companion = companion;
  }

  /** Creates the entity. If another request has created it first, uses that entity instead. */
  Document<T> create(T first) {
    isRemoved = false;
    replace(
        existing -> {
          if (existing != null && !existing.canSubstituteFor(first)) {
            throw new ModelDuplicateException("another login of this browser was faster");
          }
          return existing == null ? copy(first) : existing;
        });
    return this;
  }

  /** Creates the entity under a random id, which can't conflict with another request. */
  Document<T> createUnique(T first) {
    isUnique = true;
    return create(first);
  }

  /**
   * Changes the entity. If another request writes the entity first, {@code change} runs again on
   * the reloaded entity.
   */
  void change(Consumer<T> change) {
    replace(
        existing -> {
          if (existing != null) {
            change.accept(existing);
          }
          return existing;
        });
  }

  /**
   * Removes the entity if it satisfies {@code matches}. After a write conflict, the predicate is
   * evaluated again on the reloaded entity.
   */
  void removeIf(Predicate<T> matches) {
    replace(existing -> existing == null || matches.test(existing) ? null : existing);
  }

  /** Removes the entity, regardless of concurrent changes. */
  void remove() {
    replace(existing -> null);
    isRemoved = true;
  }

  private void replace(UnaryOperator<T> change) {
    if (isReadOnly) {
      throw new UnsupportedOperationException("sessions from a listing can't be changed");
    }
    apply(change);
    changes.add(change);
  }

  /** Marks the entity to be stored even if it is unchanged. */
  void force() {
    isWriteForced = true;
  }

  /** Makes the entity read-only: later changes throw, instead of silently not being stored. */
  void freeze() {
    isReadOnly = true;
  }

  /**
   * Marks the entity as missing and drops its unsaved changes, because a bulk deletion has removed
   * its record.
   */
  void forget() {
    lastValue();
    changes.clear();
    load(null);
  }

  boolean isUnique() {
    return isUnique;
  }

  /** Returns whether there is anything to store. */
  boolean isChanged() {
    if (value == null) {
      return stored != null || isRemoved && !isUnique;
    }
    return isWriteForced
        || !changes.isEmpty() && !Arrays.equals(Json.write(before), Json.write(value));
  }

  /** Reloads the entity after a write conflict, and applies this request's changes to it again. */
  void refresh(Records reader, Step<?> refused) {
    if (companion != null) {
      companion.refused(refused);
    }
    if (!isRemoved && !isUnique) {
      load(SealedRecords.valueIfFound(reader.get(key)).orElse(null));
    }
  }

  /** Reloads the entity, and returns whether another request has changed it. */
  boolean reload() {
    StoredRecord now = stored == null ? null : records.get(key).orElse(null);
    boolean isNewer = now != null && !Arrays.equals(now.value(), stored.value());
    if (isNewer) {
      load(now);
    }
    return isNewer;
  }

  /** Returns the transaction steps that store the changes. */
  List<Step<?>> steps() {
    if (!isChanged()) {
      return List.of();
    }
    T after = copy(value);
    return companion == null
        ? recordWriteSteps(after)
        : companion.steps(before, after, () -> recordWriteSteps(after));
  }

  private List<Step<?>> recordWriteSteps(T after) {
    if (after == null) {
      return List.of(isRemoved ? Step.deleteRecord(key) : Step.deleteRecord(stored));
    }
    long remainingS = after.end(realm) - Entity.now() + Entity.EXPIRY_MARGIN_S;
    NewRecord record =
        records.create(key, after, Math.max(1, Math.min(remainingS, LIFETIME_MAX_S)));
    after.bind(record);
    after.indexKeys().forEach(text -> record.indexKey(records.key(kind.name(), text).digest()));
    if (stored == null) {
      return List.of(Step.putRecord(record.ifAbsent()));
    }

    // Overwriting a record never changes its origin position. So if the entity now has a later
    // origin than its record, delete the record and create it again.
    return after.hasOriginAfter(stored.originPosition())
        ? List.of(Step.deleteRecord(stored), Step.putRecord(record))
        : List.of(
            Step.putRecord(record.ifVersion(stored.version()).ifCreated(stored.createdPosition())));
  }
}
