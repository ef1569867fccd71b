/**
 * Sessions of `express-session`, in a cluster of Jeton. `@fastify/session` takes the same store.
 *
 * ```ts
 * app.use(session({ store: new JetonStore(client.tenant("default").strict(), { secret }), ... }));
 * ```
 *
 * A session that was ended stays so: its id is used up, and a request that began before can't store it again.
 * A session that a suspension hides reads as empty. It keeps its id, so that a logout still ends it.
 */

import { promisify } from "node:util";

import { Store, type SessionData } from "express-session";

import { LIFETIME_MAX_MS } from "../settings.js";
import { ReadSessions, type PreviousStorage } from "../storage/read-sessions.js";
import { SealedRecords, type Storing } from "../storage/sealed-records.js";
import { StorageSecrets, type SecretOptions } from "../storage/secrets.js";
import type { Tenant } from "../tenant.js";

export type { Secrets } from "../storage/secrets.js";

/** How sessions are stored. */
export interface StoreOptions extends SecretOptions {
  /** Of the records that they are kept in. Default `"session"`. */
  readonly kind?: string | undefined;
  /** When an unused session ends, if its cookie has no `maxAge`. Default 1 day. */
  readonly idleMs?: number | undefined;
  /** The store that the servers had before: sessions that aren't here yet are read there, and then move. */
  readonly previous?: Pick<Store, "get" | "destroy"> | undefined;
}

type Callback = (error?: unknown) => void;

const DAY_MS = 86_400_000;
/** The shortest idle lifetime that the cluster accepts. */
const IDLE_MS_MIN = 1_000;
/** Marks the empty stand-in for a suspended session. Frameworks copy the field, and JSON leaves a symbol out. */
const SUSPENDED = { jetonSuspended: Symbol("a suspension hides this session") };

/** A store for `express-session` and `@fastify/session`, which keeps their sessions sealed in a cluster. */
export class JetonStore extends Store {
  readonly #records: SealedRecords;
  readonly #sessions: ReadSessions;
  readonly #idleMs: number;
  readonly #previous: PreviousStorage | undefined;

  /** @throws JetonError `INVALID_REQUEST` if there is no secret, or it is too short. */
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

  /** The session with this id. */
  // eslint-disable-next-line @typescript-eslint/no-explicit-any -- Fastify's sessions have a type of their own.
  override get(id: string, callback: (error: unknown, session?: any) => void): void {
    this.#find(id).then((session) => {
      callback(null, session);
    }, callback);
  }

  /** Stores a session, unless it was ended. */
  override set(id: string, session: SessionData, callback: Callback = ignore): void {
    if (isStandIn(session)) {
      callback(null);
      return;
    }
    report(this.#sessions.save(id, JSON.stringify(session), this.#lifetimeOf(session)), callback);
  }

  /** Reading a session has already extended it, unless it is only in the store from before. */
  override touch(id: string, session: SessionData, callback: Callback = ignore): void {
    if (this.#previous === undefined || isStandIn(session)) {
      callback(null);
      return;
    }
    const storing = { ...this.#lifetimeOf(session), when: "absent" } as const;
    report(this.#sessions.save(id, JSON.stringify(session), storing), callback);
  }

  /** Ends a session. */
  override destroy(id: string, callback: Callback = ignore): void {
    const ending = this.#records.end(id).then(() => this.#previous?.delete(id));
    report(ending, callback);
  }

  async #find(id: string): Promise<Partial<SessionData> | null> {
    const { text, found } = await this.#sessions.read(id);
    const hidden = (text ?? found) ? undefined : await this.#records.findToEnd(id);
    if (hidden?.text !== undefined) {
      return { cookie: (JSON.parse(hidden.text) as SessionData).cookie, ...SUSPENDED };
    }
    const session = JSON.parse(text ?? "null") as SessionData | null;
    if (session !== null && found !== undefined) {
      await this.#records.renew(id, found, this.#lifetimeOf(session));
    }
    return session;
  }

  #lifetimeOf({ cookie }: SessionData): Pick<Storing, "idleMs"> {
    // `cookie.expires = false` also makes this `false`: the cookie ends with the browser.
    const { originalMaxAge } = cookie;
    const wanted = typeof originalMaxAge === "number" ? originalMaxAge : this.#idleMs;
    return { idleMs: Math.min(Math.max(IDLE_MS_MIN, wanted), LIFETIME_MAX_MS) };
  }
}

/** Whether a session stands in for a suspended one, and the application has put nothing into it. */
function isStandIn(session: SessionData): boolean {
  return "jetonSuspended" in session && JSON.stringify({ ...session, cookie: undefined }) === "{}";
}

/** Gives a store with callbacks the form that the other adapters' storages have. */
function storageOf(store: Pick<Store, "get" | "destroy">): PreviousStorage {
  const get = promisify(store.get.bind(store));
  return {
    get: async (id) => JSON.stringify((await get(id)) ?? undefined),
    delete: promisify(store.destroy.bind(store)),
  };
}

function report(work: Promise<unknown>, callback: Callback): void {
  work.then(() => {
    callback(null);
  }, callback);
}

function ignore(): void {
  // Nobody wants to know.
}
