/**
 * One-time and keyed records: codes, pushed requests, device codes, proofs that are seen once, clients,
 * consents. Keys reach the cluster as digests only: see {@link Key}.
 */

import { fieldsOf, isMissing, usable } from "../arguments.js";
import type { Record as WireRecord, RecordRoots } from "../generated/jeton/v1/record.js";
import { refused, type Refused } from "../refusal.js";
import { recordContext, sealValue, valueOpener, type OpenValue } from "../sealing/envelope.js";
import { Digest, digestOf, type Key, type Opener } from "../tokens/digest.js";
import { bytesOf, dateOf, familyBytes, filled, hexOf, NO_BYTES, unixMs, whole } from "../values.js";
import { consumption, preconditions, type Consumption, type Preconditions } from "./consumption.js";
import { Operations } from "./operations.js";
import { pages, type Page, type PageOptions } from "./pages.js";
import {
  decided,
  stepOf,
  type Asked,
  type ChangeOptions,
  type Done,
  type ReadAt,
  type ReadOptions,
  type Step,
} from "./step.js";

/** The roots of a record: if one of them was revoked, the record reads as gone. */
export interface Roots {
  readonly subject?: string | undefined;
  readonly client?: string | undefined;
  readonly session?: string | undefined;
  readonly device?: string | undefined;
  readonly familyId?: string | undefined;
  /** A name that needs nothing else to exist: `revocations.revoke({ where: { grant } })` ends all on it. */
  readonly grant?: string | undefined;
}

/** A record to be put. */
export interface NewRecord {
  /** Kinds never share keys. */
  readonly kind: string;
  readonly key: Key;
  /** At most 256 KiB. Text is taken as UTF-8. To hide it from the store, see {@link Records.seal}. */
  readonly value?: string | Uint8Array | undefined;
  /** The expected state: `"absent"`, or a version. Default: any record is replaced, except consumed ones. */
  readonly when?: "absent" | bigint | undefined;
  /** Only the record that was created there (`createdPosition`): one made later under its key is another one. */
  readonly created?: bigint | undefined;
  /** The lifetime: at most 400 days. Default: unlimited, which is only allowed for records without roots. */
  readonly lifetimeMs?: number | undefined;
  /** When it ends, instead of `lifetimeMs`. */
  readonly expiresAt?: Date | undefined;
  /** It ends earlier if it is neither read by its key nor updated for so long, and at most a quarter more. */
  readonly idleMs?: number | undefined;
  /** Under which keys it is found besides: at most 8. */
  readonly indexKeys?: readonly Key[] | undefined;
  readonly roots?: Roots | undefined;
  /** The family that it is about. */
  readonly familyId?: string | undefined;
  /** What a caller must present to consume the record: at most 8. */
  readonly preconditions?: Preconditions | undefined;
  /** Position read when the user's credentials were checked: revocations since then apply. */
  readonly authenticatedAt?: bigint | undefined;
  /**
   * The record that this one is made from, consumed or not. Revocations since the creation of that one also apply
   * to this one, which also inherits its grant, unless it names one.
   */
  readonly madeFrom?: { readonly kind: string; readonly key: Key } | undefined;
}

/** A change to a record. What is missing stays. */
export interface RecordChange extends Pick<NewRecord, "created" | "value" | "expiresAt"> {
  /** Only if it is still at this version. */
  readonly version?: bigint | undefined;
  /** The lifetime from now on. */
  readonly lifetimeMs?: number | undefined;
  /** Replace all of them. */
  readonly indexKeys?: readonly Key[] | undefined;
}

/** A record as it is shown. */
export interface StoredRecord {
  readonly kind: string;
  readonly key: Digest;
  /** Empty once it was consumed, unless that kept it. */
  readonly value: Uint8Array;
  /** For the next change. */
  readonly version: bigint;
  readonly createdPosition: bigint;
  readonly createdAt: Date;
  readonly originPosition: bigint;
  /** Missing: never. */
  readonly expiresAt: Date | undefined;
  /** Only kinds that keep what has expired show such records. */
  readonly expired: boolean;
  /** Missing: not yet. */
  readonly consumedAt: Date | undefined;
  readonly indexKeys: readonly Digest[];
  readonly roots: Roots;
  /** The family that it is about, or that was made from it. */
  readonly familyId: string | undefined;
  readonly idleMs: number | undefined;
}

/** How records are read. */
export interface RecordReadOptions extends ReadOptions {
  /** Also returns what a suspension hides. Set it only to find what a logout must end, never to grant access. */
  readonly includeSuspended?: boolean | undefined;
}

/** The answer to a read of one record. */
export type RecordRead = ({ outcome: "found"; record: StoredRecord } & ReadAt) | Refused;

/** A consumed record. Only this caller ever gets its value. */
export interface Consumed {
  readonly outcome: "first";
  readonly value: Uint8Array;
  readonly createdAt: Date;
  readonly originPosition: bigint;
  readonly authenticatedAt: bigint | undefined;
  readonly expiresAt: Date | undefined;
  readonly position: bigint;
}

/** A proof of which only the first showing counts: a client assertion, a DPoP proof. */
export interface Proof {
  readonly kind: string;
  /** Whose ids these are (`iss`). */
  readonly issuer: string;
  /** Its id (`jti`). */
  readonly id: Key;
  /** When it ends by itself (`exp`): at most 400 days from now. */
  readonly expiresAt: Date;
  /** When it was issued (`iat`). Without it, a restored cluster can't tell a new proof from a used one. */
  readonly issuedAt?: Date | undefined;
}

/** A record that was put. */
export interface Put {
  readonly outcome: "put";
  readonly version: bigint;
  readonly position: bigint;
}

/** A record that was changed. */
export interface Updated {
  readonly outcome: "updated";
  readonly version: bigint;
  readonly position: bigint;
}

/** A record that is gone. */
export interface Deleted {
  readonly outcome: "deleted";
  /** Whether there was one. */
  readonly existed: boolean;
  readonly position: bigint;
}

/** Creates or replaces a record. */
export function putRecord(put: NewRecord): Step<Put | Refused, "putRecord"> {
  const { value = NO_BYTES, when } = usable(put, "record");
  const request: Asked<"putRecord"> = {
    kind: put.kind,
    key: digestOf(put.key),
    when:
      when === undefined
        ? undefined
        : when === "absent"
          ? { $case: "absent", value: true }
          : { $case: "version", value: when },
    value: bytesOf(value, "value"),
    lifetimeMs: whole(put.lifetimeMs, "lifetimeMs"),
    indexKeys: (put.indexKeys ?? []).map(digestOf),
    roots: put.roots && roots(put.roots),
    familyId: put.familyId === undefined ? NO_BYTES : familyBytes(put.familyId),
    preconditions: preconditions(put.preconditions),
    authenticatedAtPosition: put.authenticatedAt,
    expiresAtUnixMs: unixMs(put.expiresAt, "expiresAt"),
    idleMs: whole(put.idleMs, "idleMs"),
    madeFrom: put.madeFrom && { kind: put.madeFrom.kind, key: digestOf(put.madeFrom.key) },
    createdPosition: put.created,
  };
  return stepOf(
    "putRecord",
    request,
    ({ version, position }) => ({ outcome: "put", version, position }),
    put.roots,
  );
}

/** Changes what it names of a record, and renews its idle lifetime. */
export function updateRecord(
  kind: string,
  key: Key,
  change: RecordChange = {},
): Step<Updated | Refused, "updateRecord"> {
  const { value, indexKeys } = usable(change, "recordChange");
  const request = {
    kind,
    key: digestOf(key),
    version: change.version,
    value: value === undefined ? undefined : bytesOf(value, "value"),
    lifetimeMs: whole(change.lifetimeMs, "lifetimeMs"),
    expiresAtUnixMs: unixMs(change.expiresAt, "expiresAt"),
    indexKeys: indexKeys && { keys: indexKeys.map(digestOf) },
    createdPosition: change.created,
  };
  return stepOf("updateRecord", request, ({ version, position }) => {
    return { outcome: "updated", version, position };
  });
}

/** Deletes a record; only at `version`, and the one that was `created` there, if these are named. */
export function deleteRecord(
  kind: string,
  key: Key,
  version?: bigint,
  created?: bigint,
): Step<Deleted | Refused, "deleteRecord"> {
  const request = { kind, key: digestOf(key), version, createdPosition: created };
  return stepOf("deleteRecord", request, ({ existed, position }) => {
    return { outcome: "deleted", existed, position };
  });
}

/** Deletes all records that have an index key now: at once, however many they are. */
export function deleteRecords(kind: string, indexKey: Key): Step<Done<"deleted">, "deleteRecords"> {
  const request = { kind, indexKey: digestOf(indexKey) };
  return stepOf("deleteRecords", request, ({ position }) => ({ outcome: "deleted", position }));
}

/** Takes a record's value: exactly one caller in the world gets it. */
export function consume(
  shown: Consumption & {
    /** The family that will be made from it. Later attempts to consume the record return it. */
    readonly familyId?: string | undefined;
  },
): Step<Consumed | Refused, "consume"> {
  const request = {
    record: consumption(shown),
    familyId: shown.familyId === undefined ? NO_BYTES : familyBytes(shown.familyId),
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

/** Says whether a proof is shown for the first time: else it is refused as `REPLAY`. */
export function seenOnce(proof: Proof): Step<Done<"fresh">, "seenOnce"> {
  const { kind, issuer, id, expiresAt, issuedAt } = usable(proof, "proof");
  const expiresAtUnixMs = unixMs(expiresAt, "expiresAt") ?? 0n;
  const issuedAtUnixMs = unixMs(issuedAt, "issuedAt");
  const request = { kind, issuer, key: digestOf(id), expiresAtUnixMs, issuedAtUnixMs };
  return stepOf("seenOnce", request, ({ position }) => ({ outcome: "fresh", position }));
}

/** Stores, reads and consumes records: small values under keys, such as authorization codes. */
export class Records extends Operations {
  /** Creates or replaces a record. */
  async put(put: NewRecord, options?: ChangeOptions): Promise<Put | Refused> {
    return await this.scope.change(putRecord(put), options);
  }

  /** Changes what it names of a record, and renews its idle lifetime. */
  async update(
    kind: string,
    key: Key,
    change: RecordChange,
    options?: ChangeOptions,
  ): Promise<Updated | Refused> {
    return await this.scope.change(updateRecord(kind, key, change), options);
  }

  /** Shows a record. `NOT_FOUND`: there is none, or it is gone. */
  async get(kind: string, key: Key, options: RecordReadOptions = {}): Promise<RecordRead> {
    return await this.#get({ kind, key: digestOf(key), indexKey: NO_BYTES }, options);
  }

  /** Shows the newest record that has an index key now, among at most 1,000. */
  async newest(kind: string, indexKey: Key, options: RecordReadOptions = {}): Promise<RecordRead> {
    return await this.#get({ kind, key: NO_BYTES, indexKey: digestOf(indexKey) }, options);
  }

  async #get(
    which: Omit<Asked<"getRecord">, "includeSuspended">,
    options: RecordReadOptions,
  ): Promise<RecordRead> {
    // The options are checked later, so they may still be `null`.
    const includeSuspended = !isMissing(options) && options.includeSuspended === true;
    return await this.scope.find("getRecord", { ...which, includeSuspended }, options, (record) => {
      return { outcome: "found", record: recordOf(record) };
    });
  }

  /**
   * The records that have an index key, in the order of their keys.
   *
   * @throws RefusedError if there is no such tenant.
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

  /** One page of {@link Records.find}. */
  async page(
    kind: string,
    indexKey: Key,
    options: RecordReadOptions & PageOptions = {},
  ): Promise<Page<StoredRecord> | Refused> {
    const includeSuspended = options.includeSuspended === true;
    const request = { kind, indexKey: digestOf(indexKey), includeSuspended };
    return await this.scope.page("findRecords", request, options, (it) => it.records.map(recordOf));
  }

  /** Shows a record of a kind that counts misses, by its key or an index key. */
  async lookUp(
    kind: string,
    by: { readonly key: Key } | { readonly indexKey: Key },
    /** The session or address whose misses are counted. */
    guesser: Key,
    options?: ChangeOptions,
  ): Promise<{ outcome: "found"; record: StoredRecord; position: bigint } | Refused> {
    const { key, indexKey }: { key?: Key; indexKey?: Key } = usable(by, "lookUp");
    this.scope.ignoring(key && indexKey ? "indexKey" : undefined);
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
    return decided(response, (found) => ({ outcome: "found", record: recordOf(found), position }));
  }

  /**
   * Deletes a record; only at `version`, if one is named. With `created` only the one that was created there:
   * so who holds a lock that is a record gives back their own. That it was consumed is still known.
   */
  async delete(
    kind: string,
    key: Key,
    options: ChangeOptions & Pick<RecordChange, "version" | "created"> = {},
  ): Promise<Deleted | Refused> {
    const { version, created } = options;
    return await this.scope.change(deleteRecord(kind, key, version, created), options);
  }

  /** Deletes all records that have an index key now: at once, however many they are. */
  async deleteAll(kind: string, indexKey: Key, options?: ChangeOptions): Promise<Done<"deleted">> {
    return await this.scope.change(deleteRecords(kind, indexKey), options);
  }

  /** Deletes records that a kind kept after they had expired: at most 1,000 a call. */
  async collectExpired(
    kind: string,
    before: Date,
    options?: ChangeOptions,
  ): Promise<{ outcome: "collected"; count: number; more: boolean; position: bigint } | Refused> {
    const request = { kind, beforeUnixMs: unixMs(before, "before") ?? 0n, recordsMax: 0 };
    const answer = await this.scope.send("collectExpired", request, options);
    const { position, refusal, count, more } = answer;
    return refusal ? refused(refusal, position) : { outcome: "collected", count, more, position };
  }

  /** Takes a record's value: exactly one caller in the world gets it. */
  async consume(
    shown: Consumption & { readonly familyId?: string | undefined },
    options?: ChangeOptions,
  ): Promise<Consumed | Refused> {
    return await this.scope.change(consume(shown), options);
  }

  /** Says whether a proof is shown for the first time: else it is refused as `REPLAY`. */
  async seenOnce(proof: Proof, options?: ChangeOptions): Promise<Done<"fresh">> {
    return await this.scope.change(seenOnce(proof), options);
  }

  /** Seals a value for the record of this kind and key. Each of the `openers` can open it. */
  seal(kind: string, key: Key, value: string | Uint8Array, openers: readonly Opener[]): Uint8Array {
    const context = recordContext(this.scope.tenant, kind, digestOf(key));
    return sealValue(context, bytesOf(value, "value"), openers);
  }

  /** Opens what {@link Records.seal} sealed; nothing if this opener doesn't, or not in this place. */
  open(kind: string, key: Key, sealed: Uint8Array, opener: Opener): Uint8Array | undefined {
    return this.opening(kind, key, opener)(sealed);
  }

  /** @internal Prepares {@link Records.open}. */
  opening(kind: string, key: Key, opener: Opener): OpenValue {
    return valueOpener(recordContext(this.scope.tenant, kind, digestOf(key)), opener);
  }
}

function roots(given: Roots): RecordRoots {
  return {
    subject: usable(given, "roots").subject ?? "",
    client: given.client ?? "",
    session: given.session ?? "",
    device: given.device ?? "",
    familyId: given.familyId === undefined ? NO_BYTES : familyBytes(given.familyId),
    grant: given.grant ?? "",
  };
}

function rootsOf({ subject, client, session, device, familyId, grant }: RecordRoots): Roots {
  return filled({ subject, client, session, device, familyId: hexOf(familyId), grant });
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
