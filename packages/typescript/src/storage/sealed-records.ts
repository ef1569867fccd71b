/**
 * What other libraries store under keys of their own: keys reach the cluster as digests, and values sealed, both
 * with a secret that it never sees.
 *
 * While a secret is being replaced, a value is stored under the new or the old one, never under both: storing it
 * again moves it. Its index keys are stored for all secrets, so one read finds it by them wherever it is.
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
import type { Tenant } from "../tenant.js";
import type { Digest, Pepper } from "../tokens/digest.js";
import type { StorageSecrets } from "./secrets.js";

/** How long the place of a value is taken that never was there: the cluster adds a day to it. */
const ENDED_MS = 60_000;

/** A sealed value has at most so many other keys, and a record so many index keys. */
const OTHERS_MAX = 8;
/** How often a lookup begins again because its value has moved to another secret. */
const LOOKUPS_MAX = 100;

/** Where a record is. */
export interface RecordKey {
  readonly kind: string;
  readonly key: Digest;
}

/** A stored value. */
export interface Found {
  readonly outcome: "found";
  /** Missing: the record has no value (any more). */
  readonly text: string | undefined;
  readonly record: StoredRecord;
  /** Of the secret that it is stored with. */
  readonly pepper: Pepper;
}

/** How a value is stored. */
export interface Storing extends Omit<NewRecord, "kind" | "key" | "value" | "indexKeys"> {
  /** Other keys that find and open it. */
  readonly others?: readonly string[] | undefined;
}

/** Stores, finds and ends the sealed values of one kind, under whichever secret they were stored with. */
export class SealedRecords {
  readonly kind: string;
  readonly #tenant: Tenant;
  readonly #secrets: StorageSecrets;

  constructor(tenant: Tenant, kind: string, secrets: StorageSecrets) {
    this.kind = kind;
    this.#tenant = tenant.strict();
    this.#secrets = secrets;
  }

  /** What is stored under a key. */
  async get(key: string, options?: RecordReadOptions): Promise<Found | Refused> {
    return await this.#everywhere(key, async (pepper) => {
      const place = pepper.digest(key);
      const reading = this.#tenant.records.get(this.kind, place, options);
      // The request leaves first. While the nodes work, the key of the value is derived.
      const opening = new Promise<OpenValue>((resolve) => {
        setImmediate(() => {
          resolve(this.#opening(place, key, pepper));
        });
      });
      const [answer, open] = await Promise.all([reading, opening]);
      return this.#found(answer, key, pepper, open);
    });
  }

  /** The same; nothing if there is none. */
  async find(key: string): Promise<Found | undefined> {
    return acceptedOr(await this.get(key), "NOT_FOUND");
  }

  /** Finds a value that a logout must end, even if a suspension hides it. It must never grant access. */
  async findToEnd(key: string): Promise<Found | undefined> {
    return acceptedOr(await this.get(key, { includeSuspended: true }), "NOT_FOUND");
  }

  /** What was stored last under another key. */
  async newest(other: string, options?: RecordReadOptions): Promise<Found | Refused> {
    const { records } = this.#tenant;
    return await this.#inTurn(async (pepper) =>
      this.#found(await records.newest(this.kind, pepper.digest(other), options), other, pepper),
    );
  }

  /** Stores a value; without one, that there is none. With `created`, only in place of a value that still exists. */
  async put(key: string, text: string | undefined, storing?: Storing): Promise<Put | Refused> {
    await this.#secrets.check();
    const put = this.record(key, text, storing);
    const [, ...older] = this.#secrets.peppers.map((pepper) => pepper.digest(key));
    if (older.length === 0) {
      return await this.#tenant.records.put(put);
    }
    if (storing?.created !== undefined) {
      // Each move to another secret creates the record anew, so only a read shows whether it still exists.
      const current = await this.get(key, { includeSuspended: true });
      return current.outcome === "refused"
        ? current
        : await this.#move({ ...put, created: undefined }, older);
    }
    return storing?.when === "absent"
      ? await this.#move(put, [], ...older.map((place) => holds.recordAbsent(this.kind, place)))
      : await this.#move(put, older);
  }

  /** Replaces what was found, unless that has changed since. */
  async replace(
    key: string,
    text: string | undefined,
    { record, pepper }: Found,
    storing?: Storing,
  ): Promise<Put | Refused> {
    const { key: place, version, createdPosition } = record;
    if (pepper === this.#secrets.peppers[0]) {
      return await this.#tenant.records.put(this.record(key, text, { ...storing, when: version }));
    }
    const unchanged = holds.recordVersion(this.kind, place, version, createdPosition);
    return await this.#move(this.record(key, text, storing), [place], unchanged);
  }

  /** Stores with the first secret what was found with an older one: it may outlast that. */
  async renew(key: string, found: Found, storing?: Storing): Promise<void> {
    if (found.text !== undefined && found.pepper !== this.#secrets.peppers[0]) {
      await this.replace(key, found.text, found, storing);
    }
  }

  /** Stores a record in place of others, if the conditions hold. */
  async #move(
    put: NewRecord,
    places: readonly Digest[],
    ...conditions: readonly Condition[]
  ): Promise<Put | Refused> {
    const removals = places.map((place) => step.deleteRecord(this.kind, place));
    const steps = [step.putRecord(put), ...removals] as const;
    const done = await this.#tenant.transact({ when: conditions, steps });
    switch (done.outcome) {
      case "done":
        return done.answers[0];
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

  /** Takes a value: one caller in the world gets it. */
  async consume(key: string): Promise<(Consumed & { record: RecordKey; text: string }) | Refused> {
    return await this.#everywhere(key, async (pepper) => {
      const record = { kind: this.kind, key: pepper.digest(key) };
      const answer = await this.#tenant.records.consume({ ...record, keepValue: true });
      if (answer.outcome === "refused") {
        return answer;
      }
      const text = this.#textOf(answer.value, this.#opening(record.key, key, pepper));
      return { ...answer, record, text };
    });
  }

  /** Removes a value for good: nothing is stored under its key any more, however late. */
  async end(key: string): Promise<void> {
    await this.#secrets.check();
    for (const pepper of this.#secrets.peppers) {
      const record = { kind: this.kind, key: pepper.digest(key) };
      const answer = await this.#tenant.records.consume(record);
      if (answer.outcome === "refused" && ["NOT_FOUND", "EXPIRED"].includes(answer.refusal.code)) {
        // It may be under way, or stored with another secret: so its place is taken. If a suspension
        // hides it, only a deletion frees that place.
        const steps = [
          step.deleteRecord(this.kind, record.key),
          step.putRecord({ ...record, lifetimeMs: ENDED_MS }),
          step.consume(record),
        ];
        // In release 0.3.0, a suspended tenant accepts only the deletion.
        if ((await this.#tenant.transact({ steps })).outcome !== "done") {
          await this.delete(key);
        }
      } else {
        acceptedOr(answer, "ALREADY");
      }
    }
  }

  /** Removes a value. That it was taken is still known. */
  async delete(key: string): Promise<void> {
    // In one step: another process may move it from one place to the other.
    const steps = this.#secrets.peppers.map((it) => step.deleteRecord(this.kind, it.digest(key)));
    accepted(await this.#tenant.transact({ steps }));
  }

  /** The record that {@link SealedRecords.put} puts: for transactions. */
  record(
    key: string,
    text: string | undefined,
    { others = [], ...storing }: Storing = {},
  ): NewRecord {
    const { kind } = this;
    const { peppers } = this.#secrets;
    const digest = peppers[0].digest(key);
    const ofOthers = <T>(make: (pepper: Pepper, other: string) => T): T[] =>
      peppers.flatMap((pepper) => others.map((other) => make(pepper, other))).slice(0, OTHERS_MAX);
    const openers = [peppers[0].opener(key), ...ofOthers((pepper, other) => pepper.opener(other))];
    return {
      ...storing,
      kind,
      key: digest,
      value: text === undefined ? "" : this.#tenant.records.seal(kind, digest, text, openers),
      indexKeys: ofOthers((pepper, other) => pepper.digest(other)),
    };
  }

  #opening(place: Digest, key: string, pepper: Pepper): OpenValue {
    return this.#tenant.records.opening(this.kind, place, pepper.opener(key));
  }

  #textOf(sealed: Uint8Array, open: OpenValue): string {
    const text = open(sealed);
    if (text === undefined) {
      throw new JetonError("SEAL_UNREADABLE", `a value of ${this.kind} can't be opened`);
    }
    return text.toString();
  }

  #found(answer: RecordRead, key: string, pepper: Pepper, open?: OpenValue): Found | Refused {
    if (answer.outcome === "refused") {
      return answer;
    }
    const { record } = answer;
    open ??= this.#opening(record.key, key, pepper);
    const text = record.value.length === 0 ? undefined : this.#textOf(record.value, open);
    return { outcome: "found", text, record, pepper };
  }

  /** Asks with one secret after the other, until something is found. */
  async #inTurn<T extends Answer>(ask: Ask<T>): Promise<T | Refused> {
    await this.#secrets.check();
    const [first, ...older] = this.#secrets.peppers;
    let answer = await ask(first);
    for (const pepper of older) {
      answer = isMiss(answer) ? await ask(pepper) : answer;
    }
    return answer;
  }

  /** The same, and confirms a miss: processes with different first secrets may move the record back and forth. */
  async #everywhere<T extends Answer>(key: string, ask: Ask<T>): Promise<T | Refused> {
    const { peppers } = this.#secrets;
    for (let lookups = 0; lookups < LOOKUPS_MAX; lookups++) {
      const answer = await this.#inTurn(ask);
      if (!isMiss(answer) || peppers.length === 1) {
        return answer;
      }
      // A transaction sees all places at once. It needs a step, and no record has this key.
      const when = peppers.map((pepper) => holds.recordAbsent(this.kind, pepper.digest(key)));
      const steps = [step.deleteRecord(this.kind, "nothing")];
      if (accepted(await this.#tenant.transact({ when, steps })).outcome !== "otherwise") {
        return answer;
      }
    }
    const message = `a value of ${this.kind} keeps moving between secrets: give all processes the same first one`;
    throw new JetonError("OVERLOADED", message, { retriable: true });
  }
}

type Answer = Readonly<Record<"outcome", string>>;
type Ask<T> = (pepper: Pepper) => Promise<T | Refused>;

function isMiss(answer: Answer): boolean {
  return answer.outcome === "refused" && (answer as Refused).refusal.code === "NOT_FOUND";
}
