/**
 * Saves sessions for frameworks that pass only an id and a value, so that no slow request undoes a revocation.
 *
 * A revoked or expired record leaves its key free, and the next save would create the session anew. So this remembers
 * each session that it has read. It saves the session only in place of that record, and with its origin, which a
 * revocation covers. A session that is saved leaves the previous store: its copy there would return once the record
 * has ended.
 */

import { now } from "../clock.js";
import type { RecordReadOptions } from "../operations/records.js";
import { acceptedOr, type Refused } from "../refusal.js";
import type { Found, SealedRecords, Storing } from "./sealed-records.js";

/** The storage that an adapter had before. */
export interface PreviousStorage {
  get(key: string): unknown;
  delete(key: string): unknown;
}

/** What is there now. */
export interface Current {
  readonly text: string | undefined;
  /** Missing: nothing was stored here, at least not for long. */
  readonly found?: Found | undefined;
}

/** The latest read of a session. */
interface SessionRead {
  readonly origin: bigint;
  /** The position at which its record was created. Missing: it was in the previous store. */
  readonly created?: bigint;
  readonly readAt: number;
}

/** The longest that a request may take from reading its session to saving it. */
const REQUEST_MS_MAX = 300_000;
/** Reads are remembered beyond that time, until the process has read so many other sessions. */
const REMEMBERED = 50_000;

/** Remembers the origins of the sessions that this process has read, and saves each session with its origin. */
export class ReadSessions {
  readonly #records: SealedRecords;
  readonly #previous: PreviousStorage | undefined;
  /** By the session's id. When the newer map is full, it replaces the older one, once no request needs that. */
  #newer = new Map<string, SessionRead>();
  #older = new Map<string, SessionRead>();
  #replacedAt = now();

  constructor(records: SealedRecords, previous: PreviousStorage | undefined) {
    this.#records = records;
    this.#previous = previous;
  }

  /** Reads a value here, or else in the previous store. If it is a session, this notes its origin. */
  async read(key: string, isSession = true, options?: RecordReadOptions): Promise<Current> {
    let answer = await this.#records.get(key, options);
    if (this.#previous !== undefined && acceptedOr(answer, "NOT_FOUND") === undefined) {
      const text = await this.#previous.get(key);
      if (typeof text === "string") {
        if (isSession) {
          this.#note(key, { origin: (answer as Refused).position, readAt: now() });
        }
        return { text };
      }
      // Another request may have moved it between the two reads.
      answer = await this.#records.get(key, options);
    }
    const found = acceptedOr(answer, "NOT_FOUND");
    if (isSession && found !== undefined) {
      const { originPosition: origin, createdPosition: created } = found.record;
      this.#note(key, { origin, created, readAt: now() });
    }
    return { text: found?.text, found };
  }

  #note(id: string, read: SessionRead): void {
    this.#newer.set(id, read);
    if (this.#newer.size >= REMEMBERED && read.readAt > this.#replacedAt + REQUEST_MS_MAX) {
      this.#older = this.#newer;
      this.#newer = new Map();
      this.#replacedAt = read.readAt;
    }
  }

  /** Stores a session, unless it has ended: that is no error. */
  async save(id: string, text: string, storing: Storing): Promise<void> {
    const read = this.#newer.get(id) ?? this.#older.get(id);
    // Later, an application may use the key of an expired value again.
    const created = read && now() <= read.readAt + REQUEST_MS_MAX ? read.created : undefined;
    // A session that was read here could only be absent because it has ended.
    if (created === undefined || storing.when !== "absent") {
      const authenticatedAt = read?.origin;
      const put = await this.#records.put(id, text, { ...storing, authenticatedAt, created });
      acceptedOr(put, "ALREADY", "ALREADY_EXISTS", "NOT_FOUND", "REVOKED");
    }
    await this.#previous?.delete(id);
  }
}
