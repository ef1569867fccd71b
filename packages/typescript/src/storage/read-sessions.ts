/**
 * Saves sessions for frameworks that pass only an id and a value, so that a slow request can't undo a revocation.
 *
 * Once a record is revoked or has expired, a new record can be created under its key, so a later
 * save would recreate the session. This module therefore remembers which record each session was
 * read from. A save only replaces that record, and keeps its origin position, so that revocations
 * still apply. A saved session is deleted from the previous store, whose copy would otherwise
 * reappear once the record has ended.
 */

import { now } from "../clock.js";
import type { RecordReadOptions } from "../operations/records.js";
import { acceptedOr, type Refused } from "../refusal.js";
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
}

/** The latest read of a session. */
interface SessionRead {
  readonly origin: bigint;
  /** The record's creation position. Unset if the session was in the previous store. */
  readonly created?: bigint;
  readonly readAt: number;
}

/** The longest that a request may take from reading its session to saving it. */
const REQUEST_MS_MAX = 300_000;
/**
 * The minimum number of session reads to remember. Until this many have accumulated, even reads
 * older than `REQUEST_MS_MAX` are kept.
 */
const CACHED_READS_MIN = 50_000;

/**
 * Remembers the origin position of each session that this process reads, and saves the session with
 * that position. A revocation between the read and the save therefore still applies.
 */
export class ReadSessions {
  readonly #records: SealedRecords;
  readonly #previous: PreviousStorage | undefined;
  /**
   * The recent reads by session id, split into a newer and an older map. `#older` is discarded when
   * `#newer` is full and no running request can still need the older reads.
   */
  #newer = new Map<string, SessionRead>();
  #older = new Map<string, SessionRead>();
  #replacedAt = now();

  constructor(records: SealedRecords, previous: PreviousStorage | undefined) {
    this.#records = records;
    this.#previous = previous;
  }

  /**
   * Reads a value from Jeton, or else from the previous store. For a session, also remembers its
   * origin position, which `save` needs.
   */
  async read(key: string, isSession = true, options?: RecordReadOptions): Promise<CurrentValue> {
    let response = await this.#records.get(key, options);
    if (this.#previous !== undefined && acceptedOr(response, "NOT_FOUND") === undefined) {
      const text = await this.#previous.get(key);
      if (typeof text === "string") {
        if (isSession) {
          this.#recordRead(key, { origin: (response as Refused).position, readAt: now() });
        }
        return { text };
      }
      // A concurrent request may have migrated the value between the two reads.
      response = await this.#records.get(key, options);
    }

    const found = acceptedOr(response, "NOT_FOUND");
    if (isSession && found !== undefined) {
      const { originPosition: origin, createdPosition: created } = found.record;
      this.#recordRead(key, { origin, created, readAt: now() });
    }

    return { text: found?.text, found };
  }

  #recordRead(id: string, read: SessionRead): void {
    this.#newer.set(id, read);
    if (this.#newer.size >= CACHED_READS_MIN && read.readAt > this.#replacedAt + REQUEST_MS_MAX) {
      this.#older = this.#newer;
      this.#newer = new Map();
      this.#replacedAt = read.readAt;
    }
  }

  /** Stores a session. If the session has ended, the write is silently skipped. */
  async save(id: string, text: string, writeOptions: WriteOptions): Promise<void> {
    const read = this.#newer.get(id) ?? this.#older.get(id);
    // If the session was read recently, the write may only replace the very record that was read.
    // Drop this condition after `REQUEST_MS_MAX`, because the application may by then be storing a
    // new value under the key of an expired value.
    const created = read && now() <= read.readAt + REQUEST_MS_MAX ? read.created : undefined;
    // Skip a create-if-absent write for a session that this process has read from Jeton. The write could only succeed
    // if the session had ended, and would restore it.
    if (created === undefined || writeOptions.when !== "absent") {
      const authenticatedAt = read?.origin;
      const put = await this.#records.put(id, text, { ...writeOptions, authenticatedAt, created });
      acceptedOr(put, "ALREADY", "ALREADY_EXISTS", "NOT_FOUND", "REVOKED");
    }

    await this.#previous?.delete(id);
  }
}
