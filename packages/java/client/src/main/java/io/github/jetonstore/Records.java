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
   * {@return a handle whose {@link #get}, {@link #newest}, {@link #find} and {@link #page} include
   * suspended records} Use it only to implement a logout, never to grant access. Its reads don't
   * reset idle timeouts. Nodes before release 0.4.0 still hide suspended records.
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

  /**
   * Creates or replaces a record.
   *
   * @param record the record to store
   * @return the new version, or a refusal with {@code NOT_FOUND}, {@code REVOKED}, {@code
   *     SUSPENDED}, {@code EXPIRED}, {@code ALREADY}, {@code ALREADY_EXISTS} or {@code
   *     VERSION_MISMATCH}. {@link Answer} lists the codes common to all calls
   * @throws JetonException if the request fails or times out
   */
  public Answer<Long> put(NewRecord record) {
    return scope.perform(Step.putRecord(record));
  }

  /**
   * Updates a record.
   *
   * @param change the update to apply
   * @return the new version, or a refusal with {@code NOT_FOUND}, {@code REVOKED}, {@code
   *     SUSPENDED}, {@code EXPIRED}, {@code ALREADY} or {@code VERSION_MISMATCH}. {@link Answer}
   *     lists the codes common to all calls
   * @throws JetonException if the request fails or times out
   */
  public Answer<Long> update(RecordChange change) {
    return scope.perform(Step.updateRecord(change));
  }

  /**
   * Reads a record by its key.
   *
   * @param key the record's kind and key
   * @return the record, or a refusal with {@code NOT_FOUND}. {@link Answer} lists the codes common
   *     to all calls
   * @throws JetonException if the request fails or times out
   */
  public Answer<StoredRecord> get(RecordKey key) {
    return get(key.json("key"));
  }

  /**
   * Reads the newest record with an index key. At most 1,000 records may share that key.
   *
   * @param indexKey the record kind and the index key
   * @return the record, or a refusal with {@code NOT_FOUND} or {@code LIMIT_REACHED}. {@link
   *     Answer} lists the codes common to all calls
   * @throws JetonException if the request fails or times out
   */
  public Answer<StoredRecord> newest(RecordKey indexKey) {
    return get(indexKey.json("indexKey"));
  }

  private Answer<StoredRecord> get(JsonObject request) {
    return read("RecordService/GetRecord", request, Records::decodeRecord);
  }

  private static StoredRecord decodeRecord(JsonObject response) {
    return StoredRecord.of(Step.outcome(response, "record"));
  }

  /**
   * {@return all records with an index key, ordered by their primary keys}
   *
   * @param indexKey the record kind and the index key
   * @throws RefusedException with {@code TENANT_UNKNOWN} if the tenant doesn't exist
   * @throws JetonException if the request fails or times out
   */
  public Stream<StoredRecord> find(RecordKey indexKey) {
    return Page.all(next -> page(indexKey, next));
  }

  /**
   * Fetches one page of the records with an index key.
   *
   * @param indexKey the record kind and the index key
   * @param next the previous page's {@link Page#next}, or empty for the first page
   * @return the page, or a refusal with {@code TENANT_UNKNOWN}
   * @throws JetonException if the request fails or times out
   */
  public Answer<Page<StoredRecord>> page(RecordKey indexKey, String next) {
    JsonObject request = indexKey.json("indexKey").put("pageToken", next);
    return read("RecordService/FindRecords", request, Page.of("records", StoredRecord::of));
  }

  /**
   * Reads a record by its primary key. Use this method for record kinds that limit how many failed
   * lookups a requester may make, to prevent guessing.
   *
   * @param key the record's kind and key
   * @param guesser the digest of the requester's session or IP address
   * @return the record, or a refusal with {@code NOT_FOUND} or {@code ATTEMPTS_EXCEEDED}. {@link
   *     Answer} lists the codes common to all calls
   * @throws JetonException if the request fails or times out
   */
  public Answer<StoredRecord> lookUp(RecordKey key, Digest guesser) {
    return lookUp(key.json("key"), guesser);
  }

  /**
   * Reads a record by one of its index keys. Use this method for record kinds that limit how many
   * failed lookups a requester may make, to prevent guessing.
   *
   * @param indexKey the record kind and the index key
   * @param guesser the digest of the requester's session or IP address
   * @return the record, or a refusal with {@code NOT_FOUND} or {@code ATTEMPTS_EXCEEDED}. {@link
   *     Answer} lists the codes common to all calls
   * @throws JetonException if the request fails or times out
   */
  public Answer<StoredRecord> lookUpByIndex(RecordKey indexKey, Digest guesser) {
    return lookUp(indexKey.json("indexKey"), guesser);
  }

  private Answer<StoredRecord> lookUp(JsonObject request, Digest guesser) {
    request.put("guesser", guesser.expose());
    return scope.change("RecordService/LookUpRecord", request, Records::decodeRecord);
  }

  /**
   * Deletes a record. If the record was consumed, the cluster still remembers that after the
   * deletion.
   *
   * @param key the record's kind and key
   * @return whether the record existed, or a refusal with {@code TENANT_UNKNOWN}, {@code
   *     NAME_REUSED} or {@code STALE_REQUEST}
   * @throws JetonException if the request fails or times out
   */
  public Answer<Boolean> delete(RecordKey key) {
    return scope.perform(Step.deleteRecord(key));
  }

  /**
   * Deletes a record, unless it was changed or recreated since it was read. The cluster's feature
   * level ({@link JetonClient#level}) must be at least 9.
   *
   * @param read the record as it was read
   * @return whether the record existed, or a refusal with {@code NOT_FOUND} or {@code
   *     VERSION_MISMATCH}. {@link Answer} lists the codes common to all calls
   * @throws JetonException if the request fails or times out
   */
  public Answer<Boolean> delete(StoredRecord read) {
    return scope.perform(Step.deleteRecord(read));
  }

  /**
   * Reads and deletes a record: exactly one caller gets it, and its key is free again. All nodes
   * must have level 9. See also {@link #consume}, after which the key stays taken.
   *
   * <p>It refuses a consumed record with {@code ALREADY}, and an expired record that is still
   * retained with {@code EXPIRED}. It ignores preconditions, so redeem codes with {@link #consume}.
   *
   * @param key the record's kind and key
   * @return the deleted record, or a refusal with {@code NOT_FOUND}, {@code ALREADY} or {@code
   *     EXPIRED}. {@link Answer} lists the codes common to all calls
   * @throws JetonException if the request fails or times out
   */
  public Answer<StoredRecord> take(RecordKey key) {
    while (true) {
      // Use a new handle that hides suspended records, even if this handle includes them. The
      // caller may grant access based on the record that it takes.
      Answer<StoredRecord> read = new Records(scope).get(key);
      if (!(read instanceof Answer.Accepted<StoredRecord> found)) {
        return read;
      }

      StoredRecord stored = found.value();
      if (stored.consumedAt().isPresent() || stored.expired()) {
        return new Answer.Refused<>(stored.endRefusal(), read.position());
      }
      Answer<Boolean> deleted = delete(stored);
      if (!deleted.isRefusedWith(Refusal.Code.VERSION_MISMATCH)) {
        return deleted.map(existed -> stored);
      }
      // The record changed after the read, so try again.
    }
  }

  /**
   * Atomically deletes all records with an index key, however many there are.
   *
   * @param indexKey the record kind and the index key
   * @return {@link Done#DONE}, or a refusal with {@code TENANT_UNKNOWN}, {@code NAME_REUSED} or
   *     {@code STALE_REQUEST}
   * @throws JetonException if the request fails or times out
   */
  public Answer<Done> deleteAll(RecordKey indexKey) {
    return scope.perform(Step.deleteRecords(indexKey));
  }

  /**
   * Deletes up to 1,000 expired records. This is needed only for record kinds that are configured
   * to keep their records after the expiry.
   *
   * @param kind the record kind, 1 to 256 bytes
   * @param before only records that expired before this time are deleted
   * @return the number of deleted records, or a refusal with {@code TENANT_UNKNOWN}, {@code
   *     NAME_REUSED} or {@code STALE_REQUEST}
   * @throws JetonException if the request fails or times out
   */
  public Answer<Long> collectExpired(String kind, Instant before) {
    JsonObject request = new JsonObject().put("kind", kind).put("beforeUnixMs", before);
    return scope.change("RecordService/CollectExpired", request, json -> json.number("count"));
  }

  /**
   * Consumes a record, such as an authorization code. Exactly one caller succeeds.
   *
   * @param consumption the record's key and preconditions
   * @return the record, or a refusal with {@code NOT_FOUND}, {@code ALREADY}, {@code EXPIRED},
   *     {@code REVOKED}, {@code PRECONDITION_FAILED} or {@code ATTEMPTS_EXCEEDED}. {@link Answer}
   *     lists the codes common to all calls
   * @throws JetonException if the request fails or times out
   */
  public Answer<ConsumedRecord> consume(Consumption consumption) {
    return scope.perform(Step.consume(consumption));
  }

  /**
   * Accepts a proof, such as a DPoP proof or a client assertion, if it is presented for the first
   * time. Otherwise it is refused with {@code REPLAY}.
   *
   * @param id the record kind under which such proofs are stored, and the proof's id ({@code jti})
   * @param issuer the proof's issuer ({@code iss})
   * @param expiresAt when the proof expires ({@code exp})
   * @return {@link Done#DONE}, or a refusal with {@code REPLAY} or {@code EXPIRED}. {@link Answer}
   *     lists the codes common to all calls
   * @throws JetonException if the request fails or times out
   */
  public Answer<Done> seenOnce(RecordKey id, String issuer, Instant expiresAt) {
    return scope.perform(Step.seenOnce(id, issuer, expiresAt));
  }

  /**
   * Accepts a proof the first time, and refuses it with {@code REPLAY} afterwards. Prefer this
   * overload: the time of issue lets a restored cluster distinguish new proofs from old ones.
   *
   * @param id the record kind under which such proofs are stored, and the proof's id ({@code jti})
   * @param issuer the proof's issuer ({@code iss})
   * @param expiresAt the absolute expiry time
   * @param issuedAt the time of issue ({@code iat})
   * @return {@link Done#DONE}, or a refusal with {@code REPLAY} or {@code EXPIRED}. {@link Answer}
   *     lists the codes common to all calls
   * @throws JetonException if the request fails or times out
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

  /**
   * Encrypts a record's value, so that the cluster can't read it.
   *
   * @param key the record's kind and key
   * @param value the plaintext
   * @param openers the keys that can each decrypt the value
   * @return the ciphertext
   * @throws IllegalArgumentException if the number of openers is not 1 to 9
   */
  public byte[] seal(RecordKey key, byte[] value, Opener... openers) {
    return envelope(key)
        .seal(value, Arrays.stream(openers).map(Opener::expose).toList(), RandomBytes::generate);
  }

  /**
   * Decrypts a value that {@link #seal} encrypted.
   *
   * @param key the record's kind and key
   * @param sealed the ciphertext
   * @param opener one of the decryption keys that were passed to {@link #seal}
   * @return the plaintext, or empty if the opener is wrong or the value belongs to another record
   */
  public Optional<byte[]> open(RecordKey key, byte[] sealed, Opener opener) {
    return envelope(key).open(sealed, opener.expose());
  }

  private Envelope envelope(RecordKey key) {
    return new Envelope(scope.tenant(), key.kind(), key.digest().expose());
  }
}
