/**
 * Stores the sessions of `express-session` in Jeton. `@fastify/session` takes the same store.
 *
 * ```ts
 * app.use(session({ store: new JetonStore(client.tenant("default").strict(), { secret }), ... }));
 * ```
 *
 * A logout consumes the session's id, so a request that is still running can't write the session
 * back. For a suspended session, the store returns an empty session with the same id, so that a
 * logout still ends the stored session.
 */

import { promisify } from "node:util";

import { Store, type SessionData } from "express-session";

import { LIFETIME_MAX_MS } from "../settings.js";
import { ReadSessions, type PreviousStorage } from "../storage/read-sessions.js";
import { SealedRecords, type WriteOptions } from "../storage/sealed-records.js";
import { StorageSecrets, type SecretOptions } from "../storage/secrets.js";
import type { Tenant } from "../tenant.js";

export type { Secrets } from "../storage/secrets.js";

/** Options for {@link JetonStore}. */
export interface StoreOptions extends SecretOptions {
  /** The record kind that holds the sessions. Default `"session"`. */
  readonly kind?: string | undefined;
  /** The idle timeout of a session whose cookie has no `maxAge`. Default 1 day. */
  readonly idleMs?: number | undefined;
  /**
   * The store to migrate from. A session that isn't in Jeton yet is read from this store, and is
   * then moved to Jeton.
   */
  readonly previous?: Pick<Store, "get" | "destroy"> | undefined;
}

type Callback = (error?: unknown) => void;

const DAY_MS = 86_400_000;
/** The shortest idle lifetime that the cluster accepts. */
const IDLE_MS_MIN = 1_000;
/**
 * A property that identifies the empty placeholder which the store returns instead of a suspended
 * session. Frameworks copy the property with the session. It is never stored, because
 * `JSON.stringify` omits symbol values.
 */
const SUSPENDED_MARKER = { jetonSuspended: Symbol("a suspension hides this session") };

/** A store for `express-session` and `@fastify/session`, which keeps their sessions sealed in a cluster. */
export class JetonStore extends Store {
  readonly #records: SealedRecords;
  readonly #sessions: ReadSessions;
  readonly #idleMs: number;
  readonly #previous: PreviousStorage | undefined;

  /**
   * Creates a store in the given tenant.
   *
   * @throws JetonError `INVALID_REQUEST` if the secret is missing or too short.
   */
  constructor(
    tenant: Tenant,
    { secret, kind = "session", idleMs = DAY_MS, previous }: StoreOptions,
  ) {
    super();
    this.#records = new SealedRecords(tenant, kind, new StorageSecrets(tenant, kind, secret));
    this.#previous = previous && storageOf(previous);
    this.#sessions = new ReadSessions(this.#records, this.#previous);
    this.#idleMs = idleMs;
  }

  /** Reads a session. The callback receives an error, the session, or `null` if the session doesn't exist. */
  // eslint-disable-next-line @typescript-eslint/no-explicit-any -- Fastify's sessions have a type of their own.
  override get(id: string, callback: (error: unknown, session?: any) => void): void {
    this.#find(id).then((session) => {
      callback(null, session);
    }, callback);
  }

  /** Stores a session, unless it has ended. The callback receives any error. */
  override set(id: string, session: SessionData, callback: Callback = ignore): void {
    if (isPlaceholder(session)) {
      callback(null);
      return;
    }
    settleCallback(
      this.#sessions.save(id, JSON.stringify(session), this.#lifetimeOf(session)),
      callback,
    );
  }

  /**
   * Migrates the session to Jeton if it is still in the previous store. A session in Jeton needs no write, because
   * reading it with `get` has already reset its idle timeout.
   */
  override touch(id: string, session: SessionData, callback: Callback = ignore): void {
    if (this.#previous === undefined || isPlaceholder(session)) {
      callback(null);
      return;
    }
    const writeOptions = { ...this.#lifetimeOf(session), when: "absent" } as const;
    settleCallback(this.#sessions.save(id, JSON.stringify(session), writeOptions), callback);
  }

  /** Ends a session permanently. The callback receives any error. */
  override destroy(id: string, callback: Callback = ignore): void {
    const ending = this.#records.end(id).then(() => this.#previous?.delete(id));
    settleCallback(ending, callback);
  }

  async #find(id: string): Promise<Partial<SessionData> | null> {
    const { text, found } = await this.#sessions.read(id);
    const hidden = (text ?? found) ? undefined : await this.#records.findToEnd(id);
    if (hidden?.text !== undefined) {
      return { cookie: (JSON.parse(hidden.text) as SessionData).cookie, ...SUSPENDED_MARKER };
    }
    const session = JSON.parse(text ?? "null") as SessionData | null;
    if (session !== null && found !== undefined) {
      await this.#records.renew(id, found, this.#lifetimeOf(session));
    }
    return session;
  }

  #lifetimeOf({ cookie }: SessionData): Pick<WriteOptions, "idleMs"> {
    // `originalMaxAge` is `false` if the application set `cookie.expires = false` to get a browser-session cookie.
    const { originalMaxAge } = cookie;
    const wanted = typeof originalMaxAge === "number" ? originalMaxAge : this.#idleMs;
    return { idleMs: Math.min(Math.max(IDLE_MS_MIN, wanted), LIFETIME_MAX_MS) };
  }
}

/** Returns whether a session is the placeholder for a suspended session, and still has no application data. */
function isPlaceholder(session: SessionData): boolean {
  return "jetonSuspended" in session && JSON.stringify({ ...session, cookie: undefined }) === "{}";
}

/** Adapts a callback-based store to {@link PreviousStorage}. */
function storageOf(store: Pick<Store, "get" | "destroy">): PreviousStorage {
  const get = promisify(store.get.bind(store));
  return {
    get: async (id) => JSON.stringify((await get(id)) ?? undefined),
    delete: promisify(store.destroy.bind(store)),
  };
}

function settleCallback(work: Promise<unknown>, callback: Callback): void {
  work.then(() => {
    callback(null);
  }, callback);
}

function ignore(): void {
  // The caller passed no callback.
}
