/**
 * Stores values under keys, for several servers at once: only one caller gets a one-time value, and no increment of
 * a counter is lost.
 *
 * Both compare versions, which start again after a record was deleted. So a deleted record stays for a while as an
 * empty value, with another version than earlier readers saw.
 */

import type { NewRecord } from "../operations/records.js";
import { accepted, acceptedOr, RefusedError } from "../refusal.js";
import { LIFETIME_MAX_MS, TIMEOUT_MS_MAX } from "../settings.js";
import { ReadSessions, type Current, type PreviousStorage } from "../storage/read-sessions.js";
import { SealedRecords, type Found } from "../storage/sealed-records.js";
import { OVERTAKEN, type StorageSecrets } from "../storage/secrets.js";
import type { Tenant } from "../tenant.js";
import { beginReading, isSessionList, merged } from "./session-list.js";

/** How long a deletion is remembered: longer than any call takes. */
const DELETED_MS = 2 * TIMEOUT_MS_MAX;

/** Increments that travel together. */
interface Batch {
  count: number;
  /** What the counter was before them. */
  before?: Promise<number>;
}

/** A session's token. `better-auth` puts a prefix before all other keys. */
const SESSION = /^[A-Za-z0-9]{32}$/u;
/** Before it deletes a user's listed sessions, `better-auth` stores the time here, to deny unlisted ones. */
const REVOKED_BEFORE = "revoked-sessions-before-";

/** The `secondaryStorage` of `better-auth`, which keeps its sessions, one-time values and counters in a cluster. */
export class JetonStorage {
  readonly #records: SealedRecords;
  readonly #sessions: ReadSessions;
  readonly #previous: PreviousStorage | undefined;
  /** Increments that wait for those before them. */
  readonly #waiting = new Map<string, Batch>();
  readonly #counting = new Map<string, Promise<unknown>>();

  /** @internal */
  constructor(
    tenant: Tenant,
    secrets: StorageSecrets,
    kind: string,
    previous: PreviousStorage | undefined,
  ) {
    this.#records = new SealedRecords(tenant, kind, secrets);
    this.#sessions = new ReadSessions(this.#records, previous);
    this.#previous = previous;
  }

  /** The value of a key; `null` if there is none. */
  readonly get = async (key: string): Promise<string | null> => {
    if (key.startsWith(REVOKED_BEFORE)) {
      return await this.#readCutoff(key);
    }
    const reading = isSessionList(key) ? beginReading(key) : undefined;
    const { text } = await (reading
      ? this.#readList(key)
      : this.#sessions.read(key, SESSION.test(key)));
    if (reading !== undefined) {
      reading.text = text;
    }
    return text ?? null;
  };

  /** Stores a value for so many seconds. Without them: for good. */
  readonly set = async (key: string, value: string, ttl?: number): Promise<void> => {
    if (ttl !== undefined && ttl <= 0) {
      await this.delete(key);
    } else if (isSessionList(key)) {
      await this.#merge(key, value);
    } else if (SESSION.test(key)) {
      await this.#sessions.save(key, value, living(ttl));
    } else if (key.startsWith(REVOKED_BEFORE)) {
      await this.#writeCutoff(key, value, ttl);
    } else {
      accepted(await this.#records.put(key, value, living(ttl)));
      await this.#previous?.delete(key);
    }
  };

  /** Removes a key. */
  readonly delete = async (key: string): Promise<void> => {
    if (isSessionList(key)) {
      await this.#merge(key, undefined);
      return;
    }
    await this.#previous?.delete(key);
    if (SESSION.test(key)) {
      await this.#records.end(key);
      return;
    }
    const emptied = await this.#records.put(key, undefined, { lifetimeMs: DELETED_MS });
    if (acceptedOr(emptied, "SUSPENDED") === undefined) {
      await this.#records.delete(key);
    }
  };

  /** The value of a key, which is removed: one caller in the world gets it, the others `null`. */
  readonly getAndDelete = async (key: string): Promise<string | null> => {
    for (;;) {
      const current = await this.#sessions.read(key, false);
      if (current.text === undefined) {
        return null;
      }
      if (await this.#replace(key, undefined, current.found)) {
        await this.#previous?.delete(key);
        return current.text;
      }
    }
  };

  /**
   * Adds one to a counter, and returns the sum. The first call creates the counter for `ttl` seconds; later calls
   * don't extend it.
   */
  readonly increment = async (key: string, ttl: number): Promise<number> => {
    // Callers of one process that come while one of them counts are counted together, after that one.
    const batch = this.#waiting.get(key) ?? { count: 0 };
    this.#waiting.set(key, batch);
    const place = ++batch.count;
    batch.before ??= this.#count(key, ttl, batch);
    return (await batch.before) + place;
  };

  async #count(key: string, ttl: number, batch: Batch): Promise<number> {
    // Wait at least one turn, so that simultaneous calls join this batch.
    await (this.#counting.get(key) ?? Promise.resolve()).catch(() => undefined);
    this.#waiting.delete(key);
    const counted = this.#add(key, batch.count, ttl);
    this.#counting.set(key, counted);
    try {
      return await counted;
    } finally {
      if (this.#counting.get(key) === counted) {
        this.#counting.delete(key);
      }
    }
  }

  /** Adds `count` to a counter, and returns its previous value. */
  async #add(key: string, count: number, ttl: number): Promise<number> {
    for (;;) {
      const found = await this.#records.find(key);
      const before = Number(found?.text ?? 0);
      const text = String(before + count);
      // The first increment decides when the counter ends.
      const endsAt =
        found?.text === undefined ? living(ttl) : { expiresAt: found.record.expiresAt };
      if (await this.#replace(key, text, found, endsAt)) {
        return before;
      }
    }
  }

  /** Reads the time of a user's last logout of all sessions. Either storage may have the later time. */
  async #readCutoff(key: string): Promise<string | null> {
    const { text, found } = await this.#sessions.read(key, false);
    const fallback = found && (await this.#previous?.get(key));
    const isLater = typeof fallback === "string" && Number(fallback) > Number(text ?? 0);
    return isLater ? fallback : (text ?? null);
  }

  /**
   * Stores the time of a logout of all sessions. A suspended tenant refuses the write, but the logout must succeed.
   * Only the previous storage can have unlisted sessions, so the time is then stored there.
   */
  async #writeCutoff(key: string, value: string, ttl: number | undefined): Promise<void> {
    const previous: (PreviousStorage & Partial<Pick<JetonStorage, "set">>) | undefined =
      this.#previous;
    const response = await this.#records.put(key, value, living(ttl));
    if (acceptedOr(response, "SUSPENDED") !== undefined) {
      await previous?.delete(key);
    } else if (previous?.set !== undefined) {
      await previous.set(key, value, ttl);
    } else if (previous !== undefined) {
      // Unlisted sessions would survive, so the caller must get the refusal.
      accepted(response);
    }
  }

  /** Reads the list of a user's sessions, also during a suspension: a logout needs it, and it grants no access. */
  async #readList(key: string): Promise<Current> {
    return await this.#sessions.read(key, false, { includeSuspended: true });
  }

  /** Changes the list of a user's sessions, even if other requests do so at the same time. */
  async #merge(key: string, value: string | undefined): Promise<void> {
    for (;;) {
      // Not `#readList`: no comparison sees a suspended record, so replacing it could be retried for ever.
      const current = await this.#sessions.read(key, false);
      const list = merged(key, value, current.text);
      try {
        if (await this.#replace(key, list?.text, current.found, living(list?.ttl))) {
          await this.#previous?.delete(key);
          return;
        }
      } catch (error) {
        // A logout must not fail in a suspended tenant. better-auth skips the entries of ended sessions.
        const onlyRemoves = merged(key, value, undefined) === undefined;
        const isSuspended = error instanceof RefusedError && error.refusal.code === "SUSPENDED";
        if (isSuspended && onlyRemoves) {
          return;
        }
        throw error;
      }
    }
  }

  /** Stores a value, or that there is none, if it has not changed since. */
  async #replace(
    key: string,
    text: string | undefined,
    found: Found | undefined,
    lifetime: Lifetime = {},
  ): Promise<boolean> {
    const storing = text === undefined ? { lifetimeMs: DELETED_MS } : lifetime;
    const answer =
      found === undefined
        ? await this.#records.put(key, text, { ...storing, when: "absent" })
        : await this.#records.replace(key, text, found, storing);
    return acceptedOr(answer, ...OVERTAKEN) !== undefined;
  }
}

type Lifetime = Pick<NewRecord, "lifetimeMs" | "expiresAt">;

/** The lifetime of a record, from seconds. Without them, the record never ends. */
function living(ttl: number | undefined): Lifetime {
  return { lifetimeMs: ttl === undefined ? undefined : Math.min(ttl * 1_000, LIFETIME_MAX_MS) };
}
