/**
 * Saves sessions for frameworks that pass only an id and a value, so that a slow request can't undo a revocation.
 *
 * Once a record is revoked or has expired, a new record can be created under its key, so a later
 * save would recreate the session. This module therefore remembers which record each session was
 * read from. A save only replaces that record, and keeps its origin position, so that revocations
 * still apply. A saved session is deleted from the previous store, whose copy would otherwise
 * reappear once the record has ended.
 *
 * If owners are turned on, a read never returns a login that the cluster doesn't know the owner
 * of. It first stores the owner, and the cluster then applies that user's earlier logouts.
 */

import { BEFORE_ALL_LOGOUTS, type Authentication } from "../authentication.js";
import { now } from "../clock.js";
import type { Origin } from "../operations/origin.js";
import type { Put, RecordReadOptions } from "../operations/records.js";
import { acceptedOr, type Refused } from "../refusal.js";
import { LIFETIME_MAX_MS } from "../settings.js";
import type { Owners } from "./owners.js";
import type { StoredValue, SealedRecords, WriteOptions } from "./sealed-records.js";

/** The storage that an adapter migrates from. */
export interface PreviousStorage {
  get(key: string): unknown;
  delete(key: string): unknown;
}

/** The current value of a key. */
export interface CurrentValue {
  readonly text: string | undefined;
  /**
   * The record in Jeton, which is empty if it only marks a deletion. `undefined` if there is no
   * record.
   */
  readonly found?: StoredValue | undefined;
  /** The value, if `text` is unset because its owner is suspended or invalid. */
  readonly suspendedText?: string;
  /** The log position that the read reflects. */
  readonly position: bigint;
}

/** Describes the sessions of a framework. */
export interface SessionFormat {
  readonly owners: Owners;
  /** Returns whether a value is a session in JSON. Default: every value is. */
  readonly isSession?: (text: string) => boolean;
  /** Returns whether to treat a session like a suspended one. Default: never. */
  readonly isHidden?: (text: string) => boolean;
  /** Returns the login's address, if the framework stores it in the session. */
  readonly addressOf?: (text: string) => unknown;
  /** Returns the remaining lifetime of a session that is in the previous store. */
  readonly lifetimeOf: (text: string) => WriteOptions;
}

/** When and from where a user has logged in. */
export interface NewLogin {
  readonly authentication: Authentication;
  readonly origin: Origin;
}

/** The latest read of a session, or the creation of a login. */
export interface SessionRead {
  readonly origin: bigint;
  /** The record's creation position. Unset if the session was in the previous store. */
  readonly created: bigint | undefined;
  readonly subject: string | undefined;
  readonly device: string | undefined;
  readonly position: bigint;
  readonly readAt: number;
}

/** The refusal codes which mean that a new session wasn't stored, so its login has failed. */
export const LOGIN_REFUSED_CODES = ["REVOKED", "SUSPENDED", "ALREADY"] as const;

/** The longest that a request may take from reading its session to saving it. */
const REQUEST_MS_MAX = 300_000;
/**
 * The minimum number of session reads to remember. Until this many have accumulated, even reads
 * older than `REQUEST_MS_MAX` are kept.
 */
const CACHED_READS_MIN = 50_000;
/** The longest that an outage delays a response whose cookie is being checked. */
const COOKIE_CHECK_TIMEOUT_MS = 2_000;

/**
 * Remembers the origin position of each session that this process reads, and saves the session with
 * that position. A revocation between the read and the save therefore still applies.
 */
export class ReadSessions {
  readonly #records: SealedRecords;
  readonly #previous: PreviousStorage | undefined;
  readonly #format: SessionFormat;
  /**
   * The recent reads by session id, split into a newer and an older map. `#older` is discarded when
   * `#newer` is full and no running request can still need the older reads.
   */
  #newer = new Map<string, SessionRead>();
  #older = new Map<string, SessionRead>();
  #replacedAt = now();

  constructor(
    records: SealedRecords,
    previous: PreviousStorage | undefined,
    format: SessionFormat,
  ) {
    this.#records = records;
    this.#previous = previous;
    this.#format = format;
  }

  /** Reads a value that is not a session from Jeton, or else from the previous store. */
  async readValue(key: string, options?: RecordReadOptions): Promise<CurrentValue> {
    const current = await this.#readRecord(key, options);
    if (this.#previous === undefined || current.found !== undefined) {
      return current;
    }

    const text = await this.#previous.get(key);
    if (typeof text === "string") {
      return { text, position: current.position };
    }
    // A concurrent request may have migrated the value between the two reads.
    return await this.#readRecord(key, options);
  }

  /** Reads a session, stores its owner if necessary, and remembers what `save` needs. */
  async read(id: string): Promise<CurrentValue> {
    let current = await this.readValue(id);
    for (;;) {
      const { text, found, position } = current;
      if (text === undefined) {
        return current;
      }
      if (this.#format.isHidden?.(text)) {
        return { text: undefined, suspendedText: text, position };
      }

      const subject = this.subjectOf(text);
      if (subject === undefined || found?.record.roots.subject !== undefined) {
        const origin = found?.record.originPosition ?? position;
        const created = found?.record.createdPosition;
        const device = found?.record.roots.device;
        this.#recordRead(id, { origin, created, subject, device, position, readAt: now() });
        return current;
      }

      const ownership = this.#withOwner({}, subject, this.#storedOrigin(text));
      const outcome =
        found === undefined
          ? await this.migrate(id, text)
          : await this.#records.adopt(id, found, ownership);
      if (outcome === "suspended") {
        return { text: undefined, suspendedText: text, position };
      }
      current = await this.#readRecord(id);
    }
  }

  /**
   * Like `read`, but also returns a suspended session, as `suspendedText`. Needs a second read if
   * the first finds no active session.
   */
  async readEvenIfSuspended(id: string): Promise<CurrentValue> {
    const current = await this.read(id);
    if (current.text ?? current.found ?? current.suspendedText) {
      return current;
    }
    const hidden = await this.#records.findToEnd(id);
    return hidden?.text === undefined ? current : { ...current, suspendedText: hidden.text };
  }

  /** Returns this process's latest read of a session, or `undefined` if the session is new. */
  lastRead(id: string): SessionRead | undefined {
    return this.#newer.get(id) ?? this.#older.get(id);
  }

  /**
   * Marks a read as recent, so that the next `save` still replaces only the record that was read,
   * however long the request has been running.
   */
  renewRead(id: string, read: SessionRead): void {
    this.#recordRead(id, { ...(this.lastRead(id) ?? read), readAt: now() });
  }

  /**
   * Returns whether a session is active or suspended, or `undefined` if the read fails. If `matches`
   * is given, it must also accept the stored session.
   */
  async exists(id: string, matches?: (text: string) => boolean): Promise<boolean | undefined> {
    const options = { includeSuspended: true, timeoutMs: COOKIE_CHECK_TIMEOUT_MS };
    const current = await this.readValue(id, options).catch(() => undefined);
    if (current === undefined) {
      return undefined;
    }
    return current.text !== undefined && (matches?.(current.text) ?? true);
  }

  /** Returns the owner of a session, or `undefined` if it has none or owners are turned off. */
  subjectOf(text: string): string | undefined {
    const { owners, isSession } = this.#format;
    if (!owners.areNamed || isSession?.(text) === false) {
      return undefined;
    }
    return owners.subjectOf(JSON.parse(text));
  }

  /**
   * Stores a session that has no owner, or the same owner as at its last read. Returns `false` and
   * skips the write if the session has ended, or if its owner is suspended.
   */
  async save(id: string, text: string, writeOptions: WriteOptions): Promise<boolean> {
    const read = this.lastRead(id);
    const subject = this.subjectOf(text);
    if (read === undefined) {
      this.#format.owners.countNewSession();
    }

    // If the session was read recently, the write may only replace the very record that was read.
    // Drop this condition after `REQUEST_MS_MAX`, because the application may by then be storing a
    // new value under the key of an expired value.
    const created = read && now() <= read.readAt + REQUEST_MS_MAX ? read.created : undefined;
    let isStored = false;
    // Skip a create-if-absent write for a session that this process has read from Jeton. The write could only succeed
    // if the session had ended, and would restore it.
    if (created === undefined || writeOptions.when !== "absent") {
      const put = await this.#records.put(id, text, {
        ...this.#withOwner(writeOptions, subject, { device: read?.device }),
        authenticatedAt: read?.origin,
        created,
      });
      if (subject !== undefined && isSuspended(put)) {
        return false;
      }
      isStored = acceptedOr(put, "ALREADY", "ALREADY_EXISTS", "NOT_FOUND", "REVOKED") !== undefined;
    }

    await this.#previous?.delete(id);
    return isStored;
  }

  /**
   * Stores a session in a new record, as a login if it has an owner. The refusal `REVOKED` means
   * that the owner was logged out during the authentication.
   *
   * @param expected The record to replace, which must be unchanged.
   */
  async create(
    id: string,
    text: string,
    lifetime: WriteOptions,
    { authentication, origin }: NewLogin,
    expected?: StoredValue,
  ): Promise<Put | Refused> {
    const subject = this.subjectOf(text);
    const names = { client: "", device: origin.device ?? "", ip: origin.ip ?? "" };
    const authenticatedAt =
      subject === undefined ? undefined : await authentication.positionFor(subject, names);
    const writeOptions = { ...this.#withOwner(lifetime, subject, origin), authenticatedAt };
    const put = await this.#records.recreate(id, text, writeOptions, expected);
    if (put.outcome === "put") {
      const { position } = put;
      this.#recordRead(id, {
        origin: authenticatedAt ?? position,
        created: position,
        subject,
        device: origin.device,
        position,
        readAt: now(),
      });
    }
    return put;
  }

  /** Returns whether a request may itself have revoked the session that it has read. */
  isLoggedOutBy(request: Authentication | undefined, id: string): boolean {
    const read = this.lastRead(id);
    const names = read ? { subject: read.subject, device: read.device ?? "" } : {};
    return request?.hasLoggedOut(names) ?? false;
  }

  /** Returns the options with which a session's record keeps its owner, device and origin. */
  rewriteOptions(text: string, { record }: StoredValue, lifetime: WriteOptions): WriteOptions {
    const owned = this.#withOwner(lifetime, this.subjectOf(text), record.roots);
    return { ...owned, authenticatedAt: record.originPosition };
  }

  async #readRecord(key: string, options?: RecordReadOptions): Promise<CurrentValue> {
    const response = await this.#records.get(key, options);
    const found = acceptedOr(response, "NOT_FOUND");
    return { text: found?.text, found, position: response.position };
  }

  /** Moves a login from the previous store to Jeton, unless its owner was ever logged out. */
  async migrate(id: string, text: string): Promise<"changed" | "suspended"> {
    const put = await this.#records.put(id, text, {
      ...this.#withOwner(
        this.#format.lifetimeOf(text),
        this.subjectOf(text),
        this.#storedOrigin(text),
      ),
      when: "absent",
      authenticatedAt: BEFORE_ALL_LOGOUTS,
    });
    if (isSuspended(put)) {
      return "suspended";
    }
    acceptedOr(put, "ALREADY", "ALREADY_EXISTS", "REVOKED");
    await this.#previous?.delete(id);
    return "changed";
  }

  #storedOrigin(text: string): Origin {
    const { owners, addressOf } = this.#format;
    return owners.reportedOrigin(addressOf?.(text));
  }

  #withOwner(
    writeOptions: WriteOptions,
    subject: string | undefined,
    origin: Origin,
  ): WriteOptions {
    const login = this.#format.owners.loginOf(subject, origin);
    if (subject === undefined) {
      return { ...writeOptions, login };
    }
    const { device } = origin;
    const roots = device === undefined ? { subject } : { subject, device };
    // A record with roots needs an absolute lifetime.
    return {
      ...writeOptions,
      login,
      roots,
      lifetimeMs: writeOptions.lifetimeMs ?? LIFETIME_MAX_MS,
    };
  }

  #recordRead(id: string, read: SessionRead): void {
    this.#newer.set(id, read);
    if (this.#newer.size >= CACHED_READS_MIN && read.readAt > this.#replacedAt + REQUEST_MS_MAX) {
      this.#older = this.#newer;
      this.#newer = new Map();
      this.#replacedAt = read.readAt;
    }
  }
}

/** Returns the lifetime of a record that expires at `expiry`, within the cluster's limits. */
export function lifetimeUntil(expiry: Date | string): WriteOptions {
  const remainingMs = new Date(expiry).getTime() - Date.now();
  return { lifetimeMs: Math.min(Math.max(1, remainingMs), LIFETIME_MAX_MS) };
}

function isSuspended(put: Put | Refused): boolean {
  return put.outcome === "refused" && put.refusal.code === "SUSPENDED";
}
