package io.github.jetonstore;

import io.github.jetonstore.json.JsonObject;
import io.github.jetonstore.sealing.Envelope;
import java.time.Instant;
import java.util.Arrays;
import java.util.Optional;
import java.util.function.Function;
import java.util.stream.Stream;

/**
 * Stores codes, pushed requests, consents and other records. Keys leave the process as digests
 * only: see {@link RecordKey}.
 */
public final class Records {
  private final Scope scope;
  private final boolean includesSuspended;

  Records(Scope scope) {
    this(scope, false);
  }

  private Records(Scope scope, boolean includesSuspended) {
    this.scope = scope;
    this.includesSuspended = includesSuspended;
  }

  /**
   * Makes {@link #get}, {@link #newest}, {@link #find} and {@link #page} also return what a
   * suspension hides. Use it only to find what a logout must end, never to grant access. Such reads
   * renew no idle lifetime. Nodes before release 0.4.0 still hide these records.
   */
  public Records includingSuspended() {
    return new Records(scope, true);
  }

  private <T> Answer<T> read(String method, JsonObject request, Function<JsonObject, T> value) {
    if (includesSuspended) {
      try {
        return scope.read(method, request.copy().put("includeSuspended", true), value);
      } catch (JetonException e) {
        if (!e.isAboutUnknownField("includeSuspended")) {
          throw e;
        }
      }
    }
    return scope.read(method, request, value);
  }

  /** Creates or replaces a record. Returns its version. */
  public Answer<Long> put(NewRecord record) {
    return scope.perform(Step.putRecord(record));
  }

  /** Changes a record. Returns its version. */
  public Answer<Long> update(RecordChange change) {
    return scope.perform(Step.updateRecord(change));
  }

  /** A record by its key. */
  public Answer<StoredRecord> get(RecordKey key) {
    return get(key.json("key"));
  }

  /** The newest record with an index key, which at most 1,000 records may have. */
  public Answer<StoredRecord> newest(RecordKey indexKey) {
    return get(indexKey.json("indexKey"));
  }

  private Answer<StoredRecord> get(JsonObject request) {
    return read("RecordService/GetRecord", request, Records::found);
  }

  private static StoredRecord found(JsonObject response) {
    return StoredRecord.of(Step.outcome(response, "record"));
  }

  /**
   * All records with an index key, in the order of their keys.
   *
   * @throws RefusedException if the tenant doesn't exist
   */
  public Stream<StoredRecord> find(RecordKey indexKey) {
    return Page.all(next -> page(indexKey, next));
  }

  /** One page of {@link #find}. {@code next}: from the page before, empty for the first one. */
  public Answer<Page<StoredRecord>> page(RecordKey indexKey, String next) {
    JsonObject request = indexKey.json("indexKey").put("pageToken", next);
    return read("RecordService/FindRecords", request, Page.of("records", StoredRecord::of));
  }

  /** A record of a kind that counts misses. {@code guesser}: a session or an address. */
  public Answer<StoredRecord> lookUp(RecordKey key, Digest guesser) {
    return lookUp(key.json("key"), guesser);
  }

  /** The same by an index key. */
  public Answer<StoredRecord> lookUpByIndex(RecordKey indexKey, Digest guesser) {
    return lookUp(indexKey.json("indexKey"), guesser);
  }

  private Answer<StoredRecord> lookUp(JsonObject request, Digest guesser) {
    request.put("guesser", guesser.expose());
    return scope.change("RecordService/LookUpRecord", request, Records::found);
  }

  /** Deletes a record. Returns whether there was one. The store remembers if it was consumed. */
  public Answer<Boolean> delete(RecordKey key) {
    return scope.perform(Step.deleteRecord(key));
  }

  /**
   * Deletes a record only as it was read: not one that was changed, or created again, since. All
   * nodes must have level 9.
   */
  public Answer<Boolean> delete(StoredRecord read) {
    return scope.perform(Step.deleteRecord(read));
  }

  /**
   * Reads and deletes a record: exactly one caller gets it, and its key is free again. All nodes
   * must have level 9. See also {@link #consume}, after which the key stays taken.
   *
   * <p>It refuses a consumed record with {@code ALREADY}, and an expired record that its kind keeps
   * with {@code EXPIRED}. It ignores preconditions, so redeem codes with {@link #consume}.
   */
  public Answer<StoredRecord> take(RecordKey key) {
    while (true) {
      // Taking a record grants access, so it never includes a suspended one.
      Answer<StoredRecord> read = new Records(scope).get(key);
      if (!(read instanceof Answer.Accepted<StoredRecord> found)) {
        return read;
      }
      StoredRecord it = found.value();
      if (it.consumedAt().isPresent() || it.expired()) {
        return new Answer.Refused<>(it.whyEnded(), read.position());
      }
      Answer<Boolean> deleted = delete(it);
      if (!deleted.isRefusedWith(Refusal.Code.VERSION_MISMATCH)) {
        return deleted.map(existed -> it);
      }
      // It has changed in between, and is still there.
    }
  }

  /** Deletes all records with an index key at once, however many there are. */
  public Answer<Done> deleteAll(RecordKey indexKey) {
    return scope.perform(Step.deleteRecords(indexKey));
  }

  /** Deletes up to 1,000 records that their kind kept after they expired. Returns how many. */
  public Answer<Long> collectExpired(String kind, Instant before) {
    JsonObject request = new JsonObject().put("kind", kind).put("beforeUnixMs", before);
    return scope.change("RecordService/CollectExpired", request, json -> json.number("count"));
  }

  /** Consumes a record, such as a code: exactly one caller in the world gets it. */
  public Answer<ConsumedRecord> consume(Consumption consumption) {
    return scope.perform(Step.consume(consumption));
  }

  /**
   * Accepts a proof, such as a DPoP proof or a client assertion, if it is presented for the first
   * time. Otherwise it is refused with {@code REPLAY}.
   *
   * @param id the kind of proof, and its id ({@code jti})
   * @param issuer who chose the id ({@code iss})
   * @param expiresAt when the proof expires ({@code exp})
   */
  public Answer<Done> seenOnce(RecordKey id, String issuer, Instant expiresAt) {
    return scope.perform(Step.seenOnce(id, issuer, expiresAt));
  }

  /**
   * Accepts a proof once, as {@link #seenOnce(RecordKey, String, Instant)} does. Prefer this form:
   * with the time of issue ({@code iat}), a restored cluster can tell new proofs from old ones.
   */
  public Answer<Done> seenOnce(RecordKey id, String issuer, Instant expiresAt, Instant issuedAt) {
    try {
      return scope.perform(Step.seenOnce(id, issuer, expiresAt, issuedAt));
    } catch (JetonException e) {
      if (!e.isAboutUnknownField("issuedAtUnixMs")) {
        throw e;
      }
      return seenOnce(id, issuer, expiresAt);
    }
  }

  /** Seals a value for the record with this key, so that the store can't read it. */
  public byte[] seal(RecordKey key, byte[] value, Opener... openers) {
    return envelope(key)
        .seal(value, Arrays.stream(openers).map(Opener::expose).toList(), RandomBytes::draw);
  }

  /**
   * Opens a sealed value. Empty: this opener doesn't open it, or not in the place of this record.
   */
  public Optional<byte[]> open(RecordKey key, byte[] sealed, Opener opener) {
    return envelope(key).open(sealed, opener.expose());
  }

  private Envelope envelope(RecordKey key) {
    return new Envelope(scope.tenant(), key.kind(), key.digest().expose());
  }
}
