/**
 * Records: small values under keys, such as authorization codes, pushed authorization requests,
 * device codes, single-use proofs, OAuth clients and consents. The cluster receives only the
 * digests of the keys: see {@link Key}.
 */

import { fieldsOf, isMissing, validated } from "../arguments.js";
import type { Record as WireRecord, RecordRoots } from "../generated/jeton/v1/record.js";
import { refused, type Refused } from "../refusal.js";
import { recordContext, sealValue, valueOpener, type OpenValue } from "../sealing/envelope.js";
import { Digest, digestOf, type Key, type Opener } from "../tokens/digest.js";
import {
  bytesOf,
  dateOf,
  familyBytes,
  omitEmpty,
  hexOf,
  NO_BYTES,
  unixMs,
  toUnsigned,
} from "../values.js";
import { consumption, preconditions, type Consumption, type Preconditions } from "./consumption.js";
import { Operations } from "./operations.js";
import { encodeOrigin, type ReuseOptions } from "./origin.js";
import { pages, type Page, type PageOptions } from "./pages.js";
import {
  decodeOutcome,
  stepOf,
  type RequestBody,
  type ChangeOptions,
  type Done,
  type ReadAt,
  type ReadOptions,
  type Step,
} from "./step.js";

/** The owners of a record. Revoking any of them makes the record unreadable. */
export interface Roots {
  /** The user (`sub`). */
  readonly subject?: string | undefined;
  /** The OAuth client's id. */
  readonly client?: string | undefined;
  /** The session id (`sid`). */
  readonly session?: string | undefined;
  /** The device's id. */
  readonly device?: string | undefined;
  /** The family's id, in hexadecimal. */
  readonly familyId?: string | undefined;
  /** A grant name, which needs no registration. `revocations.revoke({ where: { grant } })` ends all its records. */
  readonly grant?: string | undefined;
}

/** Describes the login that a record stands for. The login's owner is `roots.subject`. */
export interface RecordLogin {
  /** The IP address of the login. Default: the address that is already stored, if any. */
  readonly ip?: string | undefined;
  /** Whether the record is a session in which nobody is logged in. It then has no subject. */
  readonly anonymous?: boolean | undefined;
}

/** The properties of a record to store. */
export interface NewRecord {
  /** The record's kind. Each kind has its own key space. */
  readonly kind: string;
  /** The record's key. */
  readonly key: Key;
  /** The value: at most 256 KiB. A string is encoded as UTF-8. To encrypt it, see {@link Records.seal}. */
  readonly value?: string | Uint8Array | undefined;
  /**
   * A condition for the write: `"absent"` if the record must not exist, or the version that it must
   * have. By default, the write replaces any record that has not been consumed.
   */
  readonly when?: "absent" | bigint | undefined;
  /** The expected `createdPosition`. Prevents overwriting a record that was recreated under the same key. */
  readonly created?: bigint | undefined;
  /** The lifetime: at most 400 days. Default: unlimited, which is only allowed for records without roots. */
  readonly lifetimeMs?: number | undefined;
  /** The expiry time, as an alternative to `lifetimeMs`. */
  readonly expiresAt?: Date | undefined;
  /**
   * The idle timeout. Each update, and each read by key, restarts it. An idle record may outlive
   * this timeout by up to 25 %.
   */
  readonly idleMs?: number | undefined;
  /** Up to 8 secondary keys for finding the record. */
  readonly indexKeys?: readonly Key[] | undefined;
  /** The owners whose revocation ends the record. */
  readonly roots?: Roots | undefined;
  /** The family that the record refers to. */
  readonly familyId?: string | undefined;
  /** Up to 8 values that a caller must present to consume the record. */
  readonly preconditions?: Preconditions | undefined;
  /**
   * The result of `tenant.position()` from before the user's credentials were checked. Revocations
   * after that position apply to the record, even if they precede its creation.
   */
  readonly authenticatedAt?: bigint | undefined;
  /**
   * The record from which this record derives, such as an authorization code, even if it was
   * already consumed. Revocations since the creation of that source record also apply to the new
   * record. The new record inherits the source's grant unless it has its own.
   */
  readonly madeFrom?: { readonly kind: string; readonly key: Key } | undefined;
  /**
   * Marks the record as a login, such as a web session, so that `jeton why` and the console show
   * it. Pass it with every put of that record.
   */
  readonly login?: RecordLogin | undefined;
}

/** An update of a record. Omitted fields are unchanged. */
export interface RecordChange extends Pick<NewRecord, "created" | "value" | "expiresAt"> {
  /** The expected version. If the record has another version, the update is refused. */
  readonly version?: bigint | undefined;
  /** The record's new lifetime, counted from this update. */
  readonly lifetimeMs?: number | undefined;
  /** New index keys, which replace all existing index keys. */
  readonly indexKeys?: readonly Key[] | undefined;
}

/** A record, as reads return it. */
export interface StoredRecord {
  /** The record kind. */
  readonly kind: string;
  /** The digest of the record's key. */
  readonly key: Digest;
  /** The value. Empty after consumption, unless `keepValue` was set. */
  readonly value: Uint8Array;
  /** The version to pass to a conditional write. */
  readonly version: bigint;
  /** The log position at which the record was created. */
  readonly createdPosition: bigint;
  /** The creation time. */
  readonly createdAt: Date;
  /**
   * The log position at which the record's authorization began. A matching revocation applies to
   * the record only if it has a later position.
   */
  readonly originPosition: bigint;
  /** The expiry time, or `undefined` if the record has none. */
  readonly expiresAt: Date | undefined;
  /**
   * Whether the record has expired. It can be `true` only if the record's kind retains expired
   * records.
   */
  readonly expired: boolean;
  /** When the record was consumed, or `undefined` if it wasn't. */
  readonly consumedAt: Date | undefined;
  /** The digests of the secondary keys. */
  readonly indexKeys: readonly Digest[];
  /** The owners whose revocation ends the record. */
  readonly roots: Roots;
  /** The family that the record refers to, or that was created from it. */
  readonly familyId: string | undefined;
  /** The idle timeout, if any. */
  readonly idleMs: number | undefined;
}

/** Options for reading records. */
export interface RecordReadOptions extends ReadOptions {
  /**
   * Whether to return suspended records, too. Use this option only to find the records that a
   * logout must end, and never to grant access.
   */
  readonly includeSuspended?: boolean | undefined;
}

/** The response to a read of one record. */
export type RecordRead = ({ outcome: "found"; record: StoredRecord } & ReadAt) | Refused;

/** The result of consuming a record. Only one caller receives it. */
export interface Consumed {
  readonly outcome: "first";
  /** The record's value. */
  readonly value: Uint8Array;
  /** The creation time. */
  readonly createdAt: Date;
  /**
   * The log position at which the record's authorization began. A matching revocation applies to
   * the record only if it has a later position.
   */
  readonly originPosition: bigint;
  /** The position at which the user's credentials were checked, if known. */
  readonly authenticatedAt: bigint | undefined;
  /** The absolute expiry. */
  readonly expiresAt: Date | undefined;
  /** The log position at which the operation took effect. */
  readonly position: bigint;
}

/** A single-use proof, such as a client assertion or a DPoP proof. */
export interface Proof {
  /** The record kind. */
  readonly kind: string;
  /** The issuer (`iss`). Ids are unique per issuer. */
  readonly issuer: string;
  /** The proof's id (`jti`). */
  readonly id: Key;
  /** The proof's expiry (`exp`): at most 400 days from now. */
  readonly expiresAt: Date;
  /**
   * The proof's issue time (`iat`). A cluster that was restored from a backup needs it to
   * distinguish new proofs from proofs that may have been used before the restore.
   */
  readonly issuedAt?: Date | undefined;
}

/** The result of storing a record. */
export interface Put {
  readonly outcome: "put";
  /** The version after the write. */
  readonly version: bigint;
  /** The log position at which the operation took effect. */
  readonly position: bigint;
}

/** The result of updating a record. */
export interface Updated {
  readonly outcome: "updated";
  /** The version after the write. */
  readonly version: bigint;
  /** The log position at which the operation took effect. */
  readonly position: bigint;
}

/** The result of deleting a record. */
export interface Deleted {
  readonly outcome: "deleted";
  /** Whether the record existed. */
  readonly existed: boolean;
  /** The log position at which the operation took effect. */
  readonly position: bigint;
}

/** Returns a step that creates or replaces a record. */
export function putRecord(put: NewRecord): Step<Put | Refused, "putRecord"> {
  const { value = NO_BYTES, when } = validated(put, "record");
  const request: RequestBody<"putRecord"> = {
    kind: put.kind,
    key: digestOf(put.key),
    when:
      when === undefined
        ? undefined
        : when === "absent"
          ? { $case: "absent", value: true }
          : { $case: "version", value: when },
    value: bytesOf(value, "value"),
    lifetimeMs: toUnsigned(put.lifetimeMs, "lifetimeMs"),
    indexKeys: (put.indexKeys ?? []).map(digestOf),
    roots: put.roots && encodeRoots(put.roots),
    familyId: put.familyId === undefined ? NO_BYTES : familyBytes(put.familyId),
    preconditions: preconditions(put.preconditions),
    authenticatedAtPosition: put.authenticatedAt,
    expiresAtUnixMs: unixMs(put.expiresAt, "expiresAt"),
    idleMs: toUnsigned(put.idleMs, "idleMs"),
    madeFrom: put.madeFrom && { kind: put.madeFrom.kind, key: digestOf(put.madeFrom.key) },
    createdPosition: put.created,
    login: put.login ? encodeLogin(put.login) : undefined,
  };

  return stepOf(
    "putRecord",
    request,
    ({ version, position }) => ({ outcome: "put", version, position }),
    put.roots,
  );
}

/** Returns a step that updates the given fields of a record, and resets its idle timeout. */
export function updateRecord(
  kind: string,
  key: Key,
  change: RecordChange = {},
): Step<Updated | Refused, "updateRecord"> {
  const { value, indexKeys } = validated(change, "recordChange");
  const request = {
    kind,
    key: digestOf(key),
    version: change.version,
    value: value === undefined ? undefined : bytesOf(value, "value"),
    lifetimeMs: toUnsigned(change.lifetimeMs, "lifetimeMs"),
    expiresAtUnixMs: unixMs(change.expiresAt, "expiresAt"),
    indexKeys: indexKeys && { keys: indexKeys.map(digestOf) },
    createdPosition: change.created,
  };

  return stepOf("updateRecord", request, ({ version, position }) => {
    return { outcome: "updated", version, position };
  });
}

/** Returns a step that deletes a record. If given, `version` and the creation position `created` must match. */
export function deleteRecord(
  kind: string,
  key: Key,
  version?: bigint,
  created?: bigint,
  { reusedFrom }: ReuseOptions = {},
): Step<Deleted | Refused, "deleteRecord"> {
  const request = {
    kind,
    key: digestOf(key),
    version,
    createdPosition: created,
    reusedFrom: encodeOrigin(reusedFrom),
  };
  return stepOf("deleteRecord", request, ({ existed, position }) => {
    return { outcome: "deleted", existed, position };
  });
}

/** Returns a step that atomically deletes all records with an index key. */
export function deleteRecords(kind: string, indexKey: Key): Step<Done<"deleted">, "deleteRecords"> {
  const request = { kind, indexKey: digestOf(indexKey) };
  return stepOf("deleteRecords", request, ({ position }) => ({ outcome: "deleted", position }));
}

/** Returns a step that consumes a record. Only one caller succeeds. */
export function consume(
  record: Consumption & {
    /**
     * The id of the family that will be created from the record. Later attempts to consume the
     * record return this id.
     */
    readonly familyId?: string | undefined;
  },
): Step<Consumed | Refused, "consume"> {
  const request = {
    record: consumption(record),
    familyId: record.familyId === undefined ? NO_BYTES : familyBytes(record.familyId),
  };

  return stepOf("consume", request, (first, position) => ({
    outcome: "first",
    value: Uint8Array.from(first.value),
    createdAt: new Date(Number(first.createdAtUnixMs)),
    originPosition: first.originPosition,
    authenticatedAt: first.authenticatedAtPosition,
    expiresAt: dateOf(first.expiresAtUnixMs),
    position,
  }));
}

/** Returns a step that records a proof's first use. Later uses are refused with `REPLAY`. */
export function seenOnce(proof: Proof): Step<Done<"fresh">, "seenOnce"> {
  const { kind, issuer, id, expiresAt, issuedAt } = validated(proof, "proof");
  const expiresAtUnixMs = unixMs(expiresAt, "expiresAt") ?? 0n;
  const issuedAtUnixMs = unixMs(issuedAt, "issuedAt");
  const request = { kind, issuer, key: digestOf(id), expiresAtUnixMs, issuedAtUnixMs };
  return stepOf("seenOnce", request, ({ position }) => ({ outcome: "fresh", position }));
}

/** Stores, reads and consumes records: small values under keys, such as authorization codes. */
export class Records extends Operations {
  /**
   * Creates or replaces a record. Returns its version, or a refusal. Refusals include `NOT_FOUND`, `REVOKED`,
   * `EXPIRED`, `SUSPENDED`, `ALREADY`, `ALREADY_EXISTS` and `VERSION_MISMATCH`.
   *
   * @throws JetonError `INVALID_REQUEST` for an invalid argument, or a reason such as `UNREACHABLE` or
   * `DEADLINE_EXCEEDED` if the call fails.
   */
  async put(put: NewRecord, options?: ChangeOptions): Promise<Put | Refused> {
    return await this.scope.change(putRecord(put), options);
  }

  /**
   * Updates the given fields of a record, and resets its idle timeout. Returns the new version, or a refusal. Refusals
   * include `NOT_FOUND`, `REVOKED`, `EXPIRED`, `SUSPENDED`, `ALREADY` and `VERSION_MISMATCH`.
   *
   * @throws JetonError `INVALID_REQUEST` for an invalid argument, or a reason such as `UNREACHABLE` or
   * `DEADLINE_EXCEEDED` if the call fails.
   */
  async update(
    kind: string,
    key: Key,
    change: RecordChange,
    options?: ChangeOptions,
  ): Promise<Updated | Refused> {
    return await this.scope.change(updateRecord(kind, key, change), options);
  }

  /**
   * Returns a record, or the refusal `NOT_FOUND` if it doesn't exist or has ended.
   *
   * @throws JetonError `INVALID_REQUEST` for an invalid argument, or a reason such as `UNREACHABLE` or
   * `DEADLINE_EXCEEDED` if the call fails.
   */
  async get(kind: string, key: Key, options: RecordReadOptions = {}): Promise<RecordRead> {
    return await this.#get({ kind, key: digestOf(key), indexKey: NO_BYTES }, options);
  }

  /**
   * Returns the newest record with an index key, or a refusal. Examines at most 1,000 records. Refusals include
   * `NOT_FOUND` and `LIMIT_REACHED`.
   *
   * @throws JetonError `INVALID_REQUEST` for an invalid argument, or a reason such as `UNREACHABLE` or
   * `DEADLINE_EXCEEDED` if the call fails.
   */
  async newest(kind: string, indexKey: Key, options: RecordReadOptions = {}): Promise<RecordRead> {
    return await this.#get({ kind, key: NO_BYTES, indexKey: digestOf(indexKey) }, options);
  }

  async #get(
    which: Omit<RequestBody<"getRecord">, "includeSuspended">,
    options: RecordReadOptions,
  ): Promise<RecordRead> {
    // Allow for `null`, which a JavaScript caller may pass: `options` isn't validated yet.
    const includeSuspended = !isMissing(options) && options.includeSuspended === true;
    return await this.scope.find("getRecord", { ...which, includeSuspended }, options, (record) => {
      return { outcome: "found", record: recordOf(record) };
    });
  }

  /**
   * Iterates over the records with an index key, in the order of their keys.
   *
   * @throws RefusedError `TENANT_UNKNOWN` during iteration if there is no such tenant.
   */
  find(
    kind: string,
    indexKey: Key,
    options: RecordReadOptions = {},
  ): AsyncGenerator<StoredRecord, void, undefined> {
    return pages(
      async (pageToken) => await this.page(kind, indexKey, { ...fieldsOf(options), pageToken }),
    );
  }

  /**
   * Returns one page of {@link Records.find}, or a refusal. Refusals include `TENANT_UNKNOWN`.
   *
   * @throws JetonError `INVALID_REQUEST` for an invalid argument, or a reason such as `UNREACHABLE` or
   * `DEADLINE_EXCEEDED` if the call fails.
   */
  async page(
    kind: string,
    indexKey: Key,
    options: RecordReadOptions & PageOptions = {},
  ): Promise<Page<StoredRecord> | Refused> {
    const includeSuspended = options.includeSuspended === true;
    const request = { kind, indexKey: digestOf(indexKey), includeSuspended };
    return await this.scope.page("findRecords", request, options, (page) =>
      page.records.map(recordOf),
    );
  }

  /**
   * Returns a record by key or index key, for a kind that limits failed lookups. If no record is
   * found, the call is refused, and counts towards the limit of `guesser`. Refusals include
   * `NOT_FOUND` and `ATTEMPTS_EXCEEDED`.
   *
   * @throws JetonError `INVALID_REQUEST` for an invalid argument, or a reason such as `UNREACHABLE` or
   * `DEADLINE_EXCEEDED` if the call fails.
   */
  async lookUp(
    kind: string,
    by: { readonly key: Key } | { readonly indexKey: Key },
    /**
     * Identifies the party that presents the key, such as by session id or IP address. The cluster
     * counts failed lookups per guesser.
     */
    guesser: Key,
    options?: ChangeOptions,
  ): Promise<{ outcome: "found"; record: StoredRecord; position: bigint } | Refused> {
    const { key, indexKey }: { key?: Key; indexKey?: Key } = validated(by, "lookUp");
    this.scope.reportIgnored(key && indexKey ? "indexKey" : undefined);
    const request = {
      kind,
      by:
        "key" in by
          ? ({ $case: "key", value: digestOf(by.key) } as const)
          : ({ $case: "indexKey", value: digestOf(by.indexKey) } as const),
      guesser: digestOf(guesser),
    };

    const response = await this.scope.send("lookUpRecord", request, options);
    const { position } = response;
    return decodeOutcome(response, (found) => ({
      outcome: "found",
      record: recordOf(found),
      position,
    }));
  }

  /**
   * Deletes a record, and returns whether it existed. A consumed key stays consumed.
   *
   * If given, `version` and `created` must match. If you use a record as a lock, pass `created`, so
   * that you can't delete a later holder's record. Refusals include `NOT_FOUND` and
   * `VERSION_MISMATCH`.
   *
   * @throws JetonError `INVALID_REQUEST` for an invalid argument, or a reason such as `UNREACHABLE` or
   * `DEADLINE_EXCEEDED` if the call fails.
   */
  async delete(
    kind: string,
    key: Key,
    options: ChangeOptions & ReuseOptions & Pick<RecordChange, "version" | "created"> = {},
  ): Promise<Deleted | Refused> {
    const { version, created } = options;
    return await this.scope.change(deleteRecord(kind, key, version, created, options), options);
  }

  /**
   * Atomically deletes all records with an index key, regardless of their number. Returns the position, or a refusal.
   * Refusals include `TENANT_UNKNOWN`, `NAME_REUSED` and `STALE_REQUEST`.
   *
   * @throws JetonError `INVALID_REQUEST` for an invalid argument, or a reason such as `UNREACHABLE` or
   * `DEADLINE_EXCEEDED` if the call fails.
   */
  async deleteAll(kind: string, indexKey: Key, options?: ChangeOptions): Promise<Done<"deleted">> {
    return await this.scope.change(deleteRecords(kind, indexKey), options);
  }

  /**
   * Deletes up to 1,000 records that expired before the time `before`, for a kind that retains
   * expired records. Returns their count, and whether more remain. Refusals include
   * `TENANT_UNKNOWN`, `NAME_REUSED` and `STALE_REQUEST`.
   *
   * @throws JetonError `INVALID_REQUEST` for an invalid argument, or a reason such as `UNREACHABLE` or
   * `DEADLINE_EXCEEDED` if the call fails.
   */
  async collectExpired(
    kind: string,
    before: Date,
    options?: ChangeOptions,
  ): Promise<{ outcome: "collected"; count: number; more: boolean; position: bigint } | Refused> {
    const request = { kind, beforeUnixMs: unixMs(before, "before") ?? 0n, recordsMax: 0 };
    const response = await this.scope.send("collectExpired", request, options);
    const { position, refusal, count, more } = response;
    return refusal ? refused(refusal, position) : { outcome: "collected", count, more, position };
  }

  /**
   * Consumes a record and returns its value. Only one caller succeeds; later callers are refused with `ALREADY`. Other
   * refusals include `NOT_FOUND`, `REVOKED`, `EXPIRED`, `PRECONDITION_FAILED` and `ATTEMPTS_EXCEEDED`.
   *
   * @throws JetonError `INVALID_REQUEST` for an invalid argument, or a reason such as `UNREACHABLE` or
   * `DEADLINE_EXCEEDED` if the call fails.
   */
  async consume(
    record: Consumption & { readonly familyId?: string | undefined },
    options?: ChangeOptions,
  ): Promise<Consumed | Refused> {
    return await this.scope.change(consume(record), options);
  }

  /**
   * Records the use of a proof. Returns `fresh` for the first use, and the refusal `REPLAY` afterwards. Other refusals
   * include `EXPIRED`.
   *
   * @throws JetonError `INVALID_REQUEST` for an invalid argument, or a reason such as `UNREACHABLE` or
   * `DEADLINE_EXCEEDED` if the call fails.
   */
  async seenOnce(proof: Proof, options?: ChangeOptions): Promise<Done<"fresh">> {
    return await this.scope.change(seenOnce(proof), options);
  }

  /**
   * Encrypts a value for the record with this kind and key, and returns the encrypted bytes.
   *
   * @param openers The decryption keys. Any one of them can decrypt the result with
   * {@link Records.open}.
   *
   * @throws JetonError `INVALID_REQUEST` unless there are 1 to 9 openers.
   */
  seal(kind: string, key: Key, value: string | Uint8Array, openers: readonly Opener[]): Uint8Array {
    const context = recordContext(this.scope.tenant, kind, digestOf(key));
    return sealValue(context, bytesOf(value, "value"), openers);
  }

  /**
   * Decrypts a result of {@link Records.seal} with the decryption key `opener`. Returns `undefined`
   * if the value was sealed for another opener, tenant, kind or record key.
   */
  open(kind: string, key: Key, sealed: Uint8Array, opener: Opener): Uint8Array | undefined {
    return this.opening(kind, key, opener)(sealed);
  }

  /** Derives the key in advance, and returns a function that decrypts like {@link Records.open}. @internal */
  opening(kind: string, key: Key, opener: Opener): OpenValue {
    return valueOpener(recordContext(this.scope.tenant, kind, digestOf(key)), opener);
  }
}

function encodeLogin(login: RecordLogin): RequestBody<"putRecord">["login"] {
  const { ip, anonymous } = validated(login, "login");
  return { ip: ip ?? "", anonymous: anonymous ?? false };
}

function encodeRoots(input: Roots): RecordRoots {
  return {
    subject: validated(input, "roots").subject ?? "",
    client: input.client ?? "",
    session: input.session ?? "",
    device: input.device ?? "",
    familyId: input.familyId === undefined ? NO_BYTES : familyBytes(input.familyId),
    grant: input.grant ?? "",
  };
}

function rootsOf({ subject, client, session, device, familyId, grant }: RecordRoots): Roots {
  return omitEmpty({ subject, client, session, device, familyId: hexOf(familyId), grant });
}

function recordOf(wire: WireRecord): StoredRecord {
  return {
    kind: wire.kind,
    key: new Digest(wire.key),
    value: Uint8Array.from(wire.value),
    version: wire.version,
    createdPosition: wire.createdPosition,
    createdAt: new Date(Number(wire.createdAtUnixMs)),
    originPosition: wire.originPosition,
    expiresAt: dateOf(wire.expiresAtUnixMs),
    expired: wire.expired,
    consumedAt: dateOf(wire.consumedAtUnixMs),
    indexKeys: wire.indexKeys.map((key) => new Digest(key)),
    roots: wire.roots === undefined ? {} : rootsOf(wire.roots),
    familyId: hexOf(wire.familyId),
    idleMs: wire.idleMs === undefined ? undefined : Number(wire.idleMs),
  };
}
