/**
 * Saves sessions for frameworks that pass only an id and a value, so that no slow request undoes a revocation.
 *
 * A revoked record leaves its key free, and the next save would create the session anew. So this remembers the origin
 * of each session that it has read, and saves it with that origin, which the revocation covers. A session that is
 * saved leaves the previous store: its copy there would return once the record has ended.
 */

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

/** A request is covered while its process reads fewer other sessions than this. */
const REMEMBERED = 50_000;

/** Remembers the origins of the sessions that this process has read, and saves each session with its origin. */
export class ReadSessions {
  readonly #records: SealedRecords;
  readonly #previous: PreviousStorage | undefined;
  /** By the session's id. When the newer map is full, it replaces the older one. */
  #newer = new Map<string, bigint>();
  #older = new Map<string, bigint>();

  constructor(records: SealedRecords, previous: PreviousStorage | undefined) {
    this.#records = records;
    this.#previous = previous;
  }

  /** Reads a value here, or else in the previous store. If it is a session, this notes its origin. */
  async read(key: string, isSession = true): Promise<Current> {
    let answer = await this.#records.get(key);
    if (this.#previous !== undefined && acceptedOr(answer, "NOT_FOUND") === undefined) {
      const text = await this.#previous.get(key);
      if (typeof text === "string") {
        this.#note(key, isSession, (answer as Refused).position);
        return { text };
      }
      // Another request may have moved it between the two reads.
      answer = await this.#records.get(key);
    }
    const found = acceptedOr(answer, "NOT_FOUND");
    this.#note(key, isSession, found?.record.originPosition);
    return { text: found?.text, found };
  }

  #note(id: string, isSession: boolean, origin: bigint | undefined): void {
    if (isSession && origin !== undefined) {
      this.#newer.set(id, origin);
    }
    if (this.#newer.size >= REMEMBERED) {
      [this.#older, this.#newer] = [this.#newer, new Map<string, bigint>()];
    }
  }

  /** Stores a session, unless it has ended: that is no error. */
  async save(id: string, text: string, storing: Storing): Promise<void> {
    const authenticatedAt = this.#newer.get(id) ?? this.#older.get(id);
    const put = await this.#records.put(id, text, { ...storing, authenticatedAt });
    acceptedOr(put, "ALREADY", "ALREADY_EXISTS", "REVOKED");
    await this.#previous?.delete(id);
  }
}
