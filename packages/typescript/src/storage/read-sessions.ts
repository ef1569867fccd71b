/**
 * Saves sessions for frameworks that pass only an id and a value, so that no slow request undoes a revocation.
 *
 * A revoked record leaves its key free, and the next save would create the session anew. So this remembers the origin
 * of each session that it has read, and saves it with that origin, which the revocation covers.
 */

import { acceptedOr } from "../refusal.js";
import type { Found, SealedRecords, Storing } from "./sealed-records.js";

/** A request is covered while its process reads fewer other sessions than this. */
const REMEMBERED = 50_000;

/** Remembers the origins of the sessions that this process has read, and saves each session with its origin. */
export class ReadSessions {
  readonly #records: SealedRecords;
  /** By the session's id. When the newer map is full, it replaces the older one. */
  #newer = new Map<string, bigint>();
  #older = new Map<string, bigint>();

  constructor(records: SealedRecords) {
    this.#records = records;
  }

  /** Notes that a request has read a session. */
  note(id: string, { record }: Found): void {
    this.#newer.set(id, record.originPosition);
    if (this.#newer.size >= REMEMBERED) {
      [this.#older, this.#newer] = [this.#newer, new Map<string, bigint>()];
    }
  }

  /** Stores a session, unless it has ended: that is no error. */
  async save(id: string, text: string, storing: Storing): Promise<void> {
    const authenticatedAt = this.#newer.get(id) ?? this.#older.get(id);
    const put = await this.#records.put(id, text, { ...storing, authenticatedAt });
    acceptedOr(put, "ALREADY", "ALREADY_EXISTS", "REVOKED");
  }
}
