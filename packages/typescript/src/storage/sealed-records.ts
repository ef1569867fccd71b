/**
 * Encrypted key-value storage for adapters. Keys are hashed and values are sealed with a secret
 * that the cluster never sees.
 *
 * During a secret rotation, a value is stored under either the new or the old secret. Each write
 * encrypts the value with the first secret in the writing process's list, and deletes the copies
 * under the other secrets. Index keys are hashed with every secret, so a single read by index key
 * finds the value.
 */

import { JetonError } from "../error.js";
import type {
  Consumed,
  NewRecord,
  Put,
  RecordRead,
  RecordReadOptions,
  StoredRecord,
} from "../operations/records.js";
import { step, when as holds, type Condition } from "../operations/transactions.js";
import { accepted, acceptedOr, type Refused } from "../refusal.js";
import type { OpenValue } from "../sealing/envelope.js";
import { LIFETIME_MAX_MS } from "../settings.js";
import type { Tenant } from "../tenant.js";
import type { Digest, Pepper } from "../tokens/digest.js";
import { WRITE_CONFLICT_CODES, type StorageSecrets } from "./secrets.js";

/**
 * The lifetime of the empty, consumed record that `end` writes for a key without a value. That
 * record blocks later writes to the key. The cluster retains it for one day beyond this lifetime.
 */
const TOMBSTONE_LIFETIME_MS = 60_000;

/**
 * The maximum number of index keys per record. A decryption key for the record's value is derived
 * from each index key.
 */
const INDEX_KEYS_MAX = 8;
/**
 * The maximum number of attempts of a lookup while other processes keep re-encrypting the value with different
 * secrets.
 */
const LOOKUPS_MAX = 100;

/** The kind and key of a record. */
export interface RecordKey {
  readonly kind: string;
  readonly key: Digest;
}

/** A stored value. */
export interface StoredValue {
  readonly outcome: "found";
  /** The decrypted value, or `undefined` if the record is empty. */
  readonly text: string | undefined;
  readonly record: StoredRecord;
  /** The secret that sealed the value, as a {@link Pepper}. */
  readonly pepper: Pepper;
  /** The log position that the read reflects. */
  readonly position: bigint;
}

/** Options for storing a value. */
export interface WriteOptions extends Omit<NewRecord, "kind" | "key" | "value" | "indexKeys"> {
  /**
   * Index keys for the value. Each of them can be used both to find the value and to decrypt it.
   */
  readonly others?: readonly string[] | undefined;
}

/**
 * Stores, finds and ends the encrypted values of one record kind. A lookup finds values that were
 * encrypted with any of the configured storage secrets.
 */
export class SealedRecords {
  readonly kind: string;
  readonly #tenant: Tenant;
  readonly #secrets: StorageSecrets;

  constructor(tenant: Tenant, kind: string, secrets: StorageSecrets) {
    this.kind = kind;
    this.#tenant = tenant.strict();
    this.#secrets = secrets;
  }

  /** Returns the value of a key, or a refusal. */
  async get(key: string, options?: RecordReadOptions): Promise<StoredValue | Refused> {
    return await this.#lookUpConsistently(key, async (pepper) => {
      const keyDigest = pepper.digest(key);
      const reading = this.#tenant.records.get(this.kind, keyDigest, options);
      // Send the request first, and derive the decryption key while it is in flight.
      const opening = new Promise<OpenValue>((resolve) => {
        setImmediate(() => {
          resolve(this.#decryptor(keyDigest, key, pepper));
        });
      });
      const [response, open] = await Promise.all([reading, opening]);
      return this.#decodeRead(response, key, pepper, open);
    });
  }

  /** Returns the value of a key, or `undefined` if it isn't found. Throws other refusals. */
  async find(key: string): Promise<StoredValue | undefined> {
    return acceptedOr(await this.get(key), "NOT_FOUND");
  }

  /**
   * Returns a value even if it is suspended, so that a logout can end it. Never use the result to
   * grant access.
   */
  async findToEnd(key: string): Promise<StoredValue | undefined> {
    return acceptedOr(await this.get(key, { includeSuspended: true }), "NOT_FOUND");
  }

  /** Returns the newest value that has the index key `other`. */
  async newest(other: string, options?: RecordReadOptions): Promise<StoredValue | Refused> {
    const { records } = this.#tenant;
    return await this.#tryEachSecret(async (pepper) =>
      this.#decodeRead(
        await records.newest(this.kind, pepper.digest(other), options),
        other,
        pepper,
      ),
    );
  }

  /**
   * Stores a value. If `text` is `undefined`, stores an empty record that marks a deletion. If
   * `writeOptions.created` is set, the write succeeds only if the record still exists.
   */
  async put(
    key: string,
    text: string | undefined,
    writeOptions?: WriteOptions,
  ): Promise<Put | Refused> {
    await this.#secrets.check();
    const put = this.record(key, text, writeOptions);
    const [, ...older] = this.#secrets.peppers.map((pepper) => pepper.digest(key));
    if (older.length === 0) {
      return await this.#tenant.records.put(put);
    }

    // If the write requires that the value still exists, read the value. Comparing creation positions
    // can't show that here, because re-encrypting a value with another secret creates a new record.
    const mustExist = put.created !== undefined;
    if (mustExist || (isOwnedLogin(put) && put.when === undefined)) {
      const current = await this.get(key, { includeSuspended: true });
      if (current.outcome === "found") {
        const copy = { ...put, created: undefined };
        const moved = await this.#move(continuing(current.record, copy), older);
        // The source is missing if another request has moved it since the read.
        return isMiss(moved) ? await this.#move(copy, older) : moved;
      }
      if (mustExist) {
        return current;
      }
    }

    return writeOptions?.when === "absent"
      ? await this.#move(
          put,
          [],
          ...older.map((keyDigest) => holds.recordAbsent(this.kind, keyDigest)),
        )
      : await this.#move(put, older);
  }

  /** Replaces a record if it is unchanged since it was read. */
  async replace(
    key: string,
    text: string | undefined,
    { record, pepper }: StoredValue,
    writeOptions?: WriteOptions,
  ): Promise<Put | Refused> {
    const { key: keyDigest, version, createdPosition } = record;
    if (pepper === this.#secrets.peppers[0]) {
      return await this.#tenant.records.put(
        this.record(key, text, { ...writeOptions, when: version, created: createdPosition }),
      );
    }
    const copy = continuing(record, this.record(key, text, writeOptions));
    return await this.#move(copy, [keyDigest], isUnchanged(record));
  }

  /**
   * Stores a value in a new record, which doesn't inherit the origin of the key's current record.
   * If `expected` is given, the current record must be unchanged since that read.
   */
  async recreate(
    key: string,
    text: string,
    writeOptions: WriteOptions,
    expected?: StoredValue,
  ): Promise<Put | Refused> {
    await this.#secrets.check();
    const oldKeys = this.#secrets.peppers.map((pepper) => pepper.digest(key));
    const conditions = expected === undefined ? [] : [isUnchanged(expected.record)];
    return await this.#move(this.record(key, text, writeOptions), oldKeys, ...conditions);
  }

  /**
   * Gives an owner to a record that was stored without one. The record keeps its value, lifetime
   * and origin, so the owner's earlier logouts apply: if there was one, the record is ended.
   *
   * Returns `"suspended"` if the owner is suspended. Otherwise the caller must read the record again.
   */
  async adopt(
    key: string,
    found: StoredValue,
    { roots, login, others }: WriteOptions,
  ): Promise<"changed" | "suspended"> {
    const { idleMs, expiresAt, originPosition } = found.record;
    const hasFixedExpiry = idleMs === undefined && expiresAt !== undefined;
    const put = await this.replace(key, found.text, found, {
      ...(hasFixedExpiry ? { expiresAt } : { idleMs, lifetimeMs: LIFETIME_MAX_MS }),
      roots: { ...roots, ...found.record.roots },
      authenticatedAt: originPosition,
      login,
      others,
    });

    const code = put.outcome === "refused" ? put.refusal.code : undefined;
    if (code === "SUSPENDED") {
      return "suspended";
    }
    if (code === "REVOKED") {
      await this.end(key);
    } else {
      acceptedOr(put, "ALREADY", ...WRITE_CONFLICT_CODES);
    }
    return "changed";
  }

  /**
   * If a value is encrypted with an older storage secret, re-encrypts it with the first secret in
   * the list, so that the older secret can be retired.
   */
  async renew(key: string, found: StoredValue, writeOptions?: WriteOptions): Promise<void> {
    if (found.text !== undefined && found.pepper !== this.#secrets.peppers[0]) {
      await this.replace(key, found.text, found, writeOptions);
    }
  }

  /**
   * Deletes records, such as the copies of a value under other storage secrets, and stores a
   * record. Both happen in one transaction, and only if `conditions` hold.
   */
  async #move(
    put: NewRecord,
    oldKeys: readonly Digest[],
    ...conditions: readonly Condition[]
  ): Promise<Put | Refused> {
    const removals = oldKeys.map((keyDigest) => step.deleteRecord(this.kind, keyDigest));
    // A record's source must still exist when the record is stored.
    const putIndex = put.madeFrom === undefined ? removals.length : 0;
    const steps = [
      ...removals.slice(0, putIndex),
      step.putRecord(put),
      ...removals.slice(putIndex),
    ];
    const done = await this.#tenant.transact({ when: conditions, steps });
    switch (done.outcome) {
      case "done":
        return done.answers[putIndex] as Put;
      case "refused":
        return done;
      case "stopped":
        return done.answer as Refused;
      case "otherwise": {
        const refusal = { code: "ALREADY_EXISTS", message: "there is such a record" } as const;
        return { outcome: "refused", refusal, position: done.position };
      }
    }
  }

  /** Consumes a value. Only one caller succeeds, across all processes. */
  async consume(key: string): Promise<(Consumed & { record: RecordKey; text: string }) | Refused> {
    return await this.#lookUpConsistently(key, async (pepper) => {
      const record = { kind: this.kind, key: pepper.digest(key) };
      const response = await this.#tenant.records.consume({ ...record, keepValue: true });
      if (response.outcome === "refused") {
        return response;
      }
      const text = this.#textOf(response.value, this.#decryptor(record.key, key, pepper));
      return { ...response, record, text };
    });
  }

  /**
   * Deletes a value, and marks its record as consumed, so that a request that is still running
   * can't write the value back. Returns whether this call has consumed a value.
   */
  async end(key: string): Promise<boolean> {
    await this.#secrets.check();
    return await this.#endRecords(this.#secrets.peppers.map((pepper) => pepper.digest(key)));
  }

  /** Ends all values that have the index key `other`, even if they are renamed meanwhile. */
  async endAll(other: string): Promise<void> {
    const { records } = this.#tenant;
    const options = { includeSuspended: true };
    for (;;) {
      const keys: Digest[] = [];
      for (const pepper of this.#secrets.peppers) {
        for await (const record of records.find(this.kind, pepper.digest(other), options)) {
          if (record.consumedAt === undefined) {
            keys.push(record.key);
          }
        }
      }
      if (keys.length === 0) {
        return;
      }
      await this.#endRecords(keys);
    }
  }

  async #endRecords(keys: readonly Digest[]): Promise<boolean> {
    let hasConsumed = false;
    for (const key of keys) {
      const record = { kind: this.kind, key };
      const response = await this.#tenant.records.consume(record);
      if (
        response.outcome === "refused" &&
        ["NOT_FOUND", "EXPIRED"].includes(response.refusal.code)
      ) {
        // No value was found under this secret, but another request may be about to write one.
        // Store an empty record and consume it, so that the cluster refuses later writes. Delete
        // first, because a suspended record may occupy the key.
        const steps = [
          step.deleteRecord(this.kind, record.key),
          step.putRecord({ ...record, lifetimeMs: TOMBSTONE_LIFETIME_MS }),
          step.consume(record),
        ];

        // Nodes of release 0.3.0 refuse this transaction while the tenant is suspended, but accept
        // a plain deletion.
        if ((await this.#tenant.transact({ steps })).outcome !== "done") {
          await this.#deleteRecords(keys);
        }
      } else if (acceptedOr(response, "ALREADY") !== undefined) {
        hasConsumed = true;
      }
    }
    return hasConsumed;
  }

  /**
   * Ends the value that was read from `oldKey` as `found`, and stores `successor` and `links` in the
   * same transaction. Returns `false` if the value has ended meanwhile, or a record is refused.
   */
  async rename(
    oldKey: string,
    found: StoredValue,
    successor: NewRecord,
    links: readonly NewRecord[],
  ): Promise<boolean> {
    const { kind, key, createdPosition: created } = found.record;
    const steps = [
      step.putRecord(continuing(found.record, successor)),
      // Write the old record as a check: the cluster refuses this step unless the very
      // record that was read still exists.
      step.putRecord({ kind, key, created, lifetimeMs: TOMBSTONE_LIFETIME_MS }),
      step.consume({ kind, key }),
      ...links.map((link) => step.putRecord(link)),
    ];
    if ((await this.#tenant.transact({ steps })).outcome !== "done") {
      return false;
    }
    if (this.#secrets.peppers.length > 1) {
      await this.end(oldKey);
    }
    return true;
  }

  /**
   * Stores `sibling` only while an active value has the index key `other`, so that a concurrent
   * `endAll` can't miss it. Returns whether it was stored.
   */
  async putBeside(other: string, sibling: NewRecord): Promise<boolean> {
    for (;;) {
      const found = acceptedOr(await this.newest(other), "NOT_FOUND");
      if (found?.text === undefined) {
        return false;
      }
      const steps = [step.putRecord(continuing(found.record, sibling))];
      const { outcome } = await this.#tenant.transact({ when: [isUnchanged(found.record)], steps });
      if (outcome !== "otherwise") {
        return outcome === "done";
      }
    }
  }

  /** Deletes a value. If its record was consumed, the cluster still remembers the consumption. */
  async delete(key: string): Promise<void> {
    // The value has a different record for each storage secret. Delete all of them in one
    // transaction, because another process may be moving the value from one record to another.
    await this.#deleteRecords(this.#secrets.peppers.map((pepper) => pepper.digest(key)));
  }

  async #deleteRecords(keys: readonly Digest[]): Promise<void> {
    const steps = keys.map((key) => step.deleteRecord(this.kind, key));
    accepted(await this.#tenant.transact({ steps }));
  }

  /** Builds the record that {@link SealedRecords.put} would store, for use in transactions. */
  record(
    key: string,
    text: string | undefined,
    { others = [], ...writeOptions }: WriteOptions = {},
  ): NewRecord {
    const { kind } = this;
    const { peppers } = this.#secrets;
    const digest = peppers[0].digest(key);
    const deriveForIndexKeys = <T>(make: (pepper: Pepper, other: string) => T): T[] =>
      peppers
        .flatMap((pepper) => others.map((other) => make(pepper, other)))
        .slice(0, INDEX_KEYS_MAX);
    const openers = [
      peppers[0].opener(key),
      ...deriveForIndexKeys((pepper, other) => pepper.opener(other)),
    ];

    return {
      ...writeOptions,
      kind,
      key: digest,
      value: text === undefined ? "" : this.#tenant.records.seal(kind, digest, text, openers),
      indexKeys: deriveForIndexKeys((pepper, other) => pepper.digest(other)),
    };
  }

  #decryptor(keyDigest: Digest, key: string, pepper: Pepper): OpenValue {
    return this.#tenant.records.opening(this.kind, keyDigest, pepper.opener(key));
  }

  #textOf(sealed: Uint8Array, open: OpenValue): string {
    const text = open(sealed);
    if (text === undefined) {
      throw new JetonError("SEAL_UNREADABLE", `a value of ${this.kind} can't be opened`);
    }
    return text.toString();
  }

  #decodeRead(
    response: RecordRead,
    key: string,
    pepper: Pepper,
    open?: OpenValue,
  ): StoredValue | Refused {
    if (response.outcome === "refused") {
      return response;
    }
    const { record } = response;
    open ??= this.#decryptor(record.key, key, pepper);
    const text = record.value.length === 0 ? undefined : this.#textOf(record.value, open);
    return { outcome: "found", text, record, pepper, position: response.position };
  }

  /** Runs a lookup with each secret in turn, until one finds the value. */
  async #tryEachSecret<T extends LookupResult>(lookup: Lookup<T>): Promise<T | Refused> {
    await this.#secrets.check();
    const [first, ...older] = this.#secrets.peppers;
    let response = await lookup(first);
    for (const pepper of older) {
      response = isMiss(response) ? await lookup(pepper) : response;
    }
    return response;
  }

  /**
   * Looks a value up with each storage secret. If no read finds the value, confirms its absence in
   * one transaction. That check is needed during a secret rotation: between two reads, another
   * process may re-encrypt the value, which moves it to another record.
   */
  async #lookUpConsistently<T extends LookupResult>(
    key: string,
    lookup: Lookup<T>,
  ): Promise<T | Refused> {
    const { peppers } = this.#secrets;
    for (let lookups = 0; lookups < LOOKUPS_MAX; lookups++) {
      const response = await this.#tryEachSecret(lookup);
      if (!isMiss(response) || peppers.length === 1) {
        return response;
      }

      // Each secret gives the value a different record key. Use a transaction's conditions to check
      // atomically that none of these records exists. A transaction needs at least one step, so
      // delete a key that never exists.
      const when = peppers.map((pepper) => holds.recordAbsent(this.kind, pepper.digest(key)));
      const steps = [step.deleteRecord(this.kind, "nothing")];
      if (accepted(await this.#tenant.transact({ when, steps })).outcome !== "otherwise") {
        return response;
      }
    }

    const message = `a value of ${this.kind} keeps moving between secrets: give all processes the same first one`;
    throw new JetonError("OVERLOADED", message, { retriable: true });
  }
}

type LookupResult = Readonly<Record<"outcome", string>>;
type Lookup<T> = (pepper: Pepper) => Promise<T | Refused>;

function isOwnedLogin({ login, roots }: NewRecord): boolean {
  return login !== undefined && roots?.subject !== undefined;
}

/**
 * Names `source` in `put` if both are the same login. The cluster would otherwise treat `put` as a
 * new login, which has no age, and to which earlier revocations of its current address apply.
 */
function continuing(source: StoredRecord, put: NewRecord): NewRecord {
  const { kind, key, roots, originPosition } = source;
  const isSameLogin =
    isOwnedLogin(put) &&
    put.roots?.subject === roots.subject &&
    put.authenticatedAt === originPosition;
  return isSameLogin ? { ...put, madeFrom: put.madeFrom ?? { kind, key } } : put;
}

function isUnchanged({ kind, key, version, createdPosition }: StoredRecord): Condition {
  return holds.recordVersion(kind, key, version, createdPosition);
}

function isMiss(response: LookupResult): boolean {
  return response.outcome === "refused" && (response as Refused).refusal.code === "NOT_FOUND";
}
