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
 * One entity as a request reads and changes it. Changes are remembered as operations, so that they
 * can be made again on what another request has stored meanwhile.
 */
final class Document<T extends Entity> {
  /** Writes more than the entity's own record, in the same transaction. */
  interface Companion<T> {
    /**
     * Returns all steps. Either value may be null, and {@code after} may still be changed before
     * {@code record} is called. Only steps that can't be refused may come after the first 32.
     */
    List<Step<?>> steps(T before, T after, Supplier<List<Step<?>>> record);

    /** The cluster has refused this step, which may be another document's. */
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
  private boolean isForced;
  private boolean isReadOnly;
  private StoredRecord stored;
  private T before;
  private T value;
  private T last;

  /** {@code stored}: null if there is no record, or if it was not read. */
  Document(
      SealedRecords records, RecordKey key, Kind<T> kind, RealmModel realm, StoredRecord stored) {
    this.records = records;
    this.key = key;
    this.kind = kind;
    this.realm = realm;
    begin(stored);
  }

  private void begin(StoredRecord stored) {
    this.stored = stored;
    before = stored == null ? null : records.open(stored, kind.type());
    value = copy(before);
    changes.forEach(this::apply);
  }

  private void apply(UnaryOperator<T> change) {
    last();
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

  /** Null: there is none, or it was removed, by this request or another one. */
  T value() {
    return value;
  }

  /** The same, or what it was before its removal: Keycloak still reads it then. */
  T last() {
    last = value == null ? last : value;
    return last;
  }

  /** The position with which the cluster compares revocations. 0: it isn't stored yet. */
  long origin() {
    return stored == null ? 0 : stored.originPosition();
  }

  void accompany(Companion<T> companion) {
    this.companion = companion;
  }

  /** Creates it. If another request was first, both change the same one. */
  Document<T> create(T first) {
    isRemoved = false;
    replace(
        existing -> {
          if (existing != null && !existing.replaces(first)) {
            throw new ModelDuplicateException("another login of this browser was faster");
          }
          return existing == null ? copy(first) : existing;
        });
    return this;
  }

  /** Creates it under a random id, which no other request knows. */
  Document<T> createUnique(T first) {
    isUnique = true;
    return create(first);
  }

  /** Changes it. The operation may run several times, each time on another object. */
  void change(Consumer<T> change) {
    replace(
        existing -> {
          if (existing != null) {
            change.accept(existing);
          }
          return existing;
        });
  }

  /** Removes it, unless another request has changed it so that it doesn't match any more. */
  void removeIf(Predicate<T> matches) {
    replace(existing -> existing == null || matches.test(existing) ? null : existing);
  }

  /** Removes it, whatever other requests do. */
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

  /** Stores it even if it is unchanged. */
  void force() {
    isForced = true;
  }

  /** Makes further changes fail, because they would not be stored. */
  void freeze() {
    isReadOnly = true;
  }

  /** It was removed in the cluster, together with others. */
  void forget() {
    last();
    changes.clear();
    begin(null);
  }

  boolean isUnique() {
    return isUnique;
  }

  /** Whether there is anything to store. */
  boolean isChanged() {
    if (value == null) {
      return stored != null || isRemoved && !isUnique;
    }
    return isForced || !changes.isEmpty() && !Arrays.equals(Json.write(before), Json.write(value));
  }

  /** Reads it again after a conflict, and makes all changes again. */
  void refresh(Records reader, Step<?> refused) {
    if (companion != null) {
      companion.refused(refused);
    }
    if (!isRemoved && !isUnique) {
      begin(SealedRecords.found(reader.get(key)).orElse(null));
    }
  }

  /** Reads it again. Returns whether another request has changed it. */
  boolean reload() {
    StoredRecord now = stored == null ? null : records.get(key).orElse(null);
    boolean isNewer = now != null && !Arrays.equals(now.value(), stored.value());
    if (isNewer) {
      begin(now);
    }
    return isNewer;
  }

  /** What stores it. */
  List<Step<?>> steps() {
    if (!isChanged()) {
      return List.of();
    }
    T after = copy(value);
    return companion == null
        ? ownSteps(after)
        : companion.steps(before, after, () -> ownSteps(after));
  }

  private List<Step<?>> ownSteps(T after) {
    if (after == null) {
      return List.of(isRemoved ? Step.deleteRecord(key) : Step.deleteRecord(stored));
    }
    long left = after.end(realm) - Entity.now() + Entity.SLACK_S;
    NewRecord record = records.create(key, after, Math.max(1, Math.min(left, LIFETIME_MAX_S)));
    after.bind(record);
    after.indexKeys().forEach(text -> record.indexKey(records.key(kind.name(), text).digest()));
    if (stored == null) {
      return List.of(Step.putRecord(record.ifAbsent()));
    }
    // A replaced record keeps its origin.
    return after.isYoungerThan(stored.originPosition())
        ? List.of(Step.deleteRecord(stored), Step.putRecord(record))
        : List.of(
            Step.putRecord(record.ifVersion(stored.version()).ifCreated(stored.createdPosition())));
  }
}
