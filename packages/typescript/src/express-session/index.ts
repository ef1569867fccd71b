/**
 * Stores the sessions of `express-session` in Jeton. `@fastify/session` takes the same store.
 *
 * ```ts
 * const store = new JetonStore(tenant, { secret, subject: true });
 * app.use(session({ store, ... }), store.trackLogins);
 * ```
 *
 * A logout consumes the session's id, so a request that is still running can't write the session
 * back. For a suspended session, the store returns an empty session with the same id, so that a
 * logout still ends the stored session.
 */

import { AsyncLocalStorage } from "node:async_hooks";
import { promisify } from "node:util";

import { Store, type SessionData } from "express-session";

import { Authentication } from "../authentication.js";
import { invalid } from "../error.js";
import type { Put } from "../operations/records.js";
import { acceptedOr, RefusedError, type Refused } from "../refusal.js";
import { LIFETIME_MAX_MS } from "../settings.js";
import { Owners, valueAt, type OwnerOptions } from "../storage/owners.js";
import {
  LOGIN_REFUSED_CODES,
  ReadSessions,
  type PreviousStorage,
  type SessionRead,
} from "../storage/read-sessions.js";
import { SealedRecords, type StoredValue } from "../storage/sealed-records.js";
import { StorageSecrets, WRITE_CONFLICT_CODES, type SecretOptions } from "../storage/secrets.js";
import type { Tenant } from "../tenant.js";
import { guardCookie } from "./cookie-guard.js";
import {
  changeId,
  detachFromStoreId,
  FASTIFY_METADATA,
  generationOf,
  preventCookieDeletion,
  preventStaleCookieDeletion,
  requestOf,
  storeIdOf,
  usualPlacesOf,
  type FastifyReply,
  type SessionRequest,
} from "./frameworks.js";

export type { SessionRequest } from "./frameworks.js";
export type { Secrets } from "../storage/secrets.js";

/** Options for {@link JetonStore}. */
// eslint-disable-next-line @typescript-eslint/no-explicit-any -- Express and Fastify have types of their own.
export interface StoreOptions extends SecretOptions, OwnerOptions<any, any> {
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

const SAFE_METHODS = new Set<unknown>(["GET", "HEAD", "OPTIONS"]);
const DAY_MS = 86_400_000;
/** The shortest idle lifetime that the cluster accepts. */
const IDLE_MS_MIN = 1_000;
/**
 * A property that identifies the empty placeholder which the store returns instead of a suspended
 * session. Frameworks copy the property with the session. It is never stored, because
 * `JSON.stringify` omits symbol values.
 */
const SUSPENDED_MARKER = { jetonSuspended: Symbol("a suspension hides this session") };
/** The property of a placeholder that lists the fields which its request has removed. */
const REMOVED_FIELDS = "jetonRemoved";

const authentications = new AsyncLocalStorage<Authentication>();
Authentication.locateWith(() => authentications.getStore());

/** A store for `express-session` and `@fastify/session`, which keeps their sessions sealed in a cluster. */
export class JetonStore extends Store {
  readonly #tenant: Tenant;
  readonly #owners: Owners;
  readonly #records: SealedRecords;
  readonly #sessions: ReadSessions;
  readonly #idleMs: number;
  readonly #previous: PreviousStorage | undefined;
  readonly #authentications = new WeakMap<SessionRequest, Authentication>();
  readonly #responses = new WeakMap<SessionRequest, unknown>();
  /**
   * The session that each request has read or stored. It is kept here for the whole request, which
   * may last for hours, because `#sessions` forgets old reads.
   */
  readonly #reads = new WeakMap<object, { id: string; read: SessionRead | undefined }>();
  /**
   * The sessions whose cookie was generated during the current request. A user may log in to them,
   * because an attacker can't have planted that cookie (session fixation).
   */
  readonly #freshSessions = new WeakSet<SessionData>();
  /** The idle timeout that each session of Express had when it was read. */
  readonly #idleMsAtRead = new WeakMap<SessionData, number>();
  /** The sessions that have ended because their own request removed the user. */
  readonly #loggedOutSessions = new WeakSet<object>();

  /**
   * Creates a store in the given tenant.
   *
   * @throws JetonError `INVALID_REQUEST` if the secret is missing or too short.
   */
  constructor(tenant: Tenant, options: StoreOptions) {
    super();
    const { secret, kind = "session", idleMs = DAY_MS, previous } = options;
    this.#tenant = tenant.strict();
    this.#records = new SealedRecords(tenant, kind, new StorageSecrets(tenant, kind, secret));
    this.#previous = previous && storageOf(previous);
    this.#owners = new Owners(tenant, "JetonStore", usualPlacesOf, options);
    this.#sessions = new ReadSessions(this.#records, this.#previous, {
      owners: this.#owners,
      isHidden: (text) => this.#hasInvalidOwner(text),
      lifetimeOf: (text) => this.#lifetimeOf(JSON.parse(text) as SessionData),
    });
    this.#idleMs = idleMs;
  }

  /**
   * Middleware for Express, and an `onRequest` hook for Fastify. Add it after the session
   * middleware. It notes when a request begins, so that a logout also ends a login whose password
   * is being checked at that moment.
   */
  readonly trackLogins = (request: SessionRequest, response: unknown, next: () => void): void => {
    this.#responses.set(request, response);
    preventStaleCookieDeletion(request, response);
    this.#rememberRead(request, String(storeIdOf(request)));
    if (!this.#owners.areNamed) {
      next();
      return;
    }

    const authentication = new Authentication(this.#tenant);
    this.#authentications.set(request, authentication);
    const read = this.#sessions.lastRead(String(storeIdOf(request)));
    trackPlaceholders(request);
    if (read !== undefined && !isSuspended(request.session)) {
      authentication.beginAt(read.position);
    }
    authentications.run(authentication, () => {
      const isPageView = SAFE_METHODS.has(request.method);
      void (isPageView ? authentication.beginPageView() : authentication.begin()).then(next);
    });
  };

  /** Reads a session. The callback receives an error, the session, or `null` if the session doesn't exist. */
  // eslint-disable-next-line @typescript-eslint/no-explicit-any -- Fastify's sessions have a type of their own.
  override get(id: string, callback: (error: unknown, session?: any) => void): void {
    this.#find(id).then((session) => {
      callback(null, session);
    }, callback);
  }

  /**
   * Attaches a stored session to a request of Express. The response renews the cookie only if the
   * session still exists, because the browser may by then have the cookie of a newer login.
   */
  override createSession(
    request: Parameters<Store["createSession"]>[0],
    data: SessionData,
  ): ReturnType<Store["createSession"]> {
    const id = request.sessionID;
    if (this.#reads.get(request)?.id !== id) {
      guardExpressCookie(request, id, async () => (await this.#sessions.exists(id)) ?? false);
    }
    this.#rememberRead(request, id);
    const session = super.createSession(request, data);
    this.#idleMsAtRead.set(session, this.#lifetimeOf(session).idleMs);
    return session;
  }

  /** Stores a session, unless it has ended. The callback receives any error. */
  override set(id: string, session: SessionData, callback: Callback = ignore): void {
    this.#renewRead(id, session);
    const saving = this.#save(id, session);
    const request = requestOf(session);
    if (request !== undefined) {
      this.#trackNewSession(request, saving);
    }
    settleCallback(this.#guardFastifyCookie(session, saving), callback);
  }

  /**
   * Replaces a session of `@fastify/session` if it still has the expected generation. Otherwise the
   * callback receives an error with the code `ENOENT`.
   */
  compareAndSet(id: string, generation: string, session: SessionData, callback: Callback): void {
    const saving = this.#compareAndSet(id, generation, session);
    settleCallback(this.#guardFastifyCookie(session, saving), callback);
  }

  /**
   * Stores a changed `maxAge`, and migrates a session that is still in the previous store. Other
   * sessions need no write, because reading them with `get` has already reset their idle timeout.
   */
  override touch(id: string, session: SessionData, callback: Callback = ignore): void {
    settleCallback(this.#touch(id, session), callback);
  }

  /** Ends a session permanently. The callback receives any error. */
  override destroy(id: string, callback: Callback = ignore): void {
    settleCallback(this.#end(id), callback);
  }

  async #touch(id: string, session: SessionData): Promise<void> {
    if (isCookieExpired(session)) {
      await this.#end(id);
      return;
    }
    if (isSuspended(session)) {
      return;
    }

    const { idleMs } = this.#lifetimeOf(session);
    if (this.#previous !== undefined) {
      this.#renewRead(id, session);
      await this.#sessions.save(id, JSON.stringify(session), { idleMs, when: "absent" });
    }
    // Ignore small differences, because Express recomputes `originalMaxAge` from the clock.
    if (Math.abs(idleMs - (this.#idleMsAtRead.get(session) ?? idleMs)) >= IDLE_MS_MIN) {
      await this.#saveCookie(id, session);
    }
  }

  /** Stores only a session's cookie, and keeps the data that other requests may have changed. */
  async #saveCookie(id: string, { cookie }: SessionData): Promise<void> {
    for (;;) {
      const { text, found } = await this.#sessions.read(id);
      if (text === undefined || found === undefined) {
        return;
      }
      const put = await this.#rewrite(id, { ...(JSON.parse(text) as SessionData), cookie }, found);
      const code = put.outcome === "refused" ? put.refusal.code : undefined;
      if (!WRITE_CONFLICT_CODES.some((conflict) => conflict === code)) {
        acceptedOr(put, ...LOGIN_REFUSED_CODES);
        return;
      }
    }
  }

  #rememberRead(request: object, id: string): void {
    this.#reads.set(request, { id, read: this.#sessions.lastRead(id) });
  }

  #renewRead(id: string, session: SessionData): void {
    const remembered = this.#reads.get(requestOf(session) ?? {});
    if (remembered?.id === id && remembered.read !== undefined) {
      this.#sessions.renewRead(id, remembered.read);
    }
  }

  /**
   * Sends a new session's cookie only once the session is stored. A browser follows a redirect as
   * soon as it has the headers, and a refused login must not replace the cookie of another login.
   */
  #trackNewSession(request: SessionRequest, saving: Promise<void>): void {
    const id = String(storeIdOf(request));
    const remembered = this.#reads.get(request);
    if (remembered?.id === id && (remembered.read !== undefined || isSuspended(request.session))) {
      return;
    }

    const saved = saving.then(() => {
      this.#rememberRead(request, id);
    });
    saved.catch(ignore);
    guardExpressCookie(request, id, () =>
      saved.then(
        async () => (await this.#sessions.exists(id)) ?? true,
        // Withhold the cookie only if the cluster refused the write. After any other error, the
        // session may have been stored.
        (error: unknown) => !(error instanceof RefusedError),
      ),
    );
  }

  /**
   * Waits for a save. If the response is sent later, checks at that time that the session still
   * exists, and withholds the cookie otherwise. The check is needed because, without `rolling`,
   * Fastify sends the cookie of a session that the route has saved without calling the store again.
   */
  async #guardFastifyCookie(session: SessionData, saving: Promise<void>): Promise<void> {
    await saving;
    const request = requestOf(session);
    const cookie = valueAt(session, "encryptedSessionId");
    if (request === undefined || typeof cookie !== "string") {
      return;
    }

    const id = String(storeIdOf({ session }));
    let isJustSaved = true;
    setImmediate(() => (isJustSaved = false));
    const isSameLogin = (text: string): boolean =>
      generationOf(JSON.parse(text), id) === generationOf(session, id);
    const check = async (): Promise<boolean> =>
      !this.#loggedOutSessions.has(session) &&
      (isJustSaved ||
        ((await this.#sessions.exists(id, isSameLogin)) ?? this.#freshSessions.has(session)));
    guardCookie(valueAt(this.#responses.get(request), "raw"), cookie, check);
  }

  async #end(id: string): Promise<void> {
    await this.#records.end(id);
    await this.#previous?.delete(id);
  }

  async #find(id: string): Promise<object | null> {
    const { text, found, suspendedText } = await this.#sessions.readEvenIfSuspended(id);
    if (suspendedText !== undefined) {
      return placeholderFor(JSON.parse(suspendedText) as SessionData);
    }
    if (text === undefined) {
      return null;
    }

    const session = JSON.parse(text) as SessionData;
    if (found !== undefined) {
      const writeOptions = this.#sessions.rewriteOptions(text, found, this.#lifetimeOf(session));
      await this.#records.renew(id, found, writeOptions);
    }
    return session;
  }

  /** Stores a session. If its owner has changed, ends it, and stores its data under a new id. */
  async #save(id: string, session: SessionData): Promise<void> {
    if (isCookieExpired(session)) {
      await this.#logOut(id, session);
      return;
    }

    const text = JSON.stringify(session);
    const subject = this.#sessions.subjectOf(text);
    if (this.#isPlaceholder(session, subject)) {
      await this.#endIfOwnerRemoved(id, session);
      return;
    }

    const read = this.#sessions.lastRead(id);
    const isNew = read === undefined && !isSuspended(session);
    const oldSubject = isSuspended(session) ? undefined : read?.subject;
    if (isNew) {
      this.#freshSessions.add(session);
    }

    if (subject === oldSubject) {
      await this.#sessions.save(id, text, this.#lifetimeOf(session));
    } else if (this.#freshSessions.has(session)) {
      this.#reportRefusal(session, await this.#create(id, session));
    } else {
      const wasSuspended = isSuspended(session);
      // Change the id before any `await`, because Express sends the cookie as soon as `set`
      // returns.
      Reflect.deleteProperty(session, "jetonSuspended");
      Reflect.deleteProperty(session, REMOVED_FIELDS);
      const newId = changeId(session);
      if (newId === undefined) {
        await this.#refuseOwnerChange(id, session, subject);
        return;
      }
      if (!wasSuspended) {
        await this.#end(id);
      }
      const put = await this.#create(newId, session);
      // End the suspended session only if the new login was stored. After a refused login, the
      // browser keeps the suspended session.
      if (wasSuspended && put.outcome === "put") {
        await this.#end(id);
      }
      this.#reportRefusal(session, put);
    }
  }

  /**
   * Throws if the cluster has refused a new session because of a suspension. Stays silent once the
   * headers are sent, because Express would then react to an error by closing the connection.
   */
  #reportRefusal(session: SessionData, put: Put | Refused): void {
    const canReport =
      this.#authenticationOf(session) && !valueAt(requestOf(session), "res.headersSent");
    acceptedOr(put, ...LOGIN_REFUSED_CODES.filter((code) => !canReport || code !== "SUSPENDED"));
  }

  async #compareAndSet(id: string, generation: string, session: SessionData): Promise<void> {
    const text = JSON.stringify(session);
    const subject = this.#sessions.subjectOf(text);
    // Fastify ends a session whose stored `expires` has passed, but a placeholder is never stored.
    const isExpired =
      isCookieExpired(session) || (isSuspended(session) && (session.cookie.maxAge ?? 1) <= 0);
    if (this.#isPlaceholder(session, subject) && !isExpired) {
      await this.#endIfOwnerRemoved(id, session);
      return;
    }
    Reflect.deleteProperty(session, REMOVED_FIELDS);
    const isRegenerating = generationOf(session, id) !== generation;
    if (isRegenerating) {
      this.#freshSessions.add(session);
      if (this.#loggedOutSessions.has(requestOf(session)?.session ?? {})) {
        // The logout has consumed the store id, so the regenerated session needs another.
        await this.#save(detachFromStoreId(session) ?? this.#refuseOutdated(session), session);
        return;
      }
    }

    for (;;) {
      const {
        text: activeText,
        suspendedText,
        found,
      } = await this.#sessions.readEvenIfSuspended(id);
      const stored = activeText ?? suspendedText;
      if (stored === undefined && !isRegenerating && this.#removesOwner(id, session)) {
        // A logout succeeds even if its session has already ended.
        await this.#logOut(id, session);
        return;
      }

      // If the stored session has ended, `regenerate()` may store a new one in two cases. Either
      // this request made the revocation itself, as in a password change, and may keep its user. Or
      // the record is gone and the new session has no user, as in a switch of users.
      const authentication = this.#authenticationOf(session);
      const mayRestart =
        authentication !== undefined &&
        (this.#sessions.isLoggedOutBy(authentication, id) ||
          (subject === undefined && found === undefined));
      const isExpected =
        stored === undefined
          ? isRegenerating && mayRestart
          : generationOf(JSON.parse(stored), id) === generation;
      if (!isExpected && isRegenerating && stored !== undefined) {
        await this.#regenerateSeparately(session);
        return;
      }
      if (!isExpected) {
        this.#refuseOutdated(session);
      }
      if (isExpired) {
        await this.#logOut(id, session);
        return;
      }

      const keepsOwner =
        stored !== undefined &&
        !this.#hasInvalidOwner(stored) &&
        subject === this.#sessions.subjectOf(stored);
      const isRewrite = keepsOwner && !isRegenerating;
      if (!isRewrite && !this.#freshSessions.has(session)) {
        await this.#refuseOwnerChange(id, session, subject);
        return;
      }
      if (isRewrite && suspendedText !== undefined) {
        return;
      }

      const put = isRewrite
        ? await this.#rewrite(id, session, found)
        : await this.#create(id, session, found);
      const code = put.outcome === "refused" ? put.refusal.code : undefined;
      if (stored === undefined && code === "ALREADY") {
        this.#refuseOutdated(session);
      }
      if (WRITE_CONFLICT_CODES.some((conflict) => conflict === code)) {
        continue;
      }

      if (acceptedOr(put, ...LOGIN_REFUSED_CODES) !== undefined) {
        await this.#previous?.delete(id);
      } else if (!isRewrite) {
        await this.#end(id);
        this.#reportRefusal(session, put);
      }
      return;
    }
  }

  /**
   * Stores a regenerated session under a new store id. This is needed if another request has
   * regenerated the same session first, as after a double click. Throws if the former session had a
   * user, because this request could otherwise restore a login that the other request has ended.
   */
  async #regenerateSeparately(session: SessionData): Promise<void> {
    // The request still has the former session, because Fastify replaces it only after the
    // regenerated one is stored.
    const former = requestOf(session)?.session;
    const wasAnonymous =
      this.#authenticationOf(session) !== undefined &&
      !isSuspended(former) &&
      this.#sessions.subjectOf(JSON.stringify(former)) === undefined;
    const newId = wasAnonymous ? detachFromStoreId(session) : undefined;
    await this.#save(newId ?? this.#refuseOutdated(session), session);
  }

  /** Returns whether a session had an owner when its request read it, and has none now. */
  #removesOwner(id: string, session: SessionData): boolean {
    const remembered = this.#reads.get(requestOf(session) ?? {});
    const read = remembered?.id === id ? remembered.read : this.#sessions.lastRead(id);
    return read?.subject !== undefined && this.#owners.subjectOf(session) === undefined;
  }

  /** Throws the error by which Fastify recognizes a session that has ended or changed. */
  #refuseOutdated(session: SessionData): never {
    const request = requestOf(session);
    if (request !== undefined && this.#responses.has(request)) {
      preventCookieDeletion(request, this.#responses.get(request) as FastifyReply);
    }
    throw Object.assign(new Error("the session has ended or changed"), { code: "ENOENT" });
  }

  /** Ends a suspended session if the changes to its placeholder would remove its owner. */
  async #endIfOwnerRemoved(id: string, placeholder: SessionData): Promise<void> {
    if (!this.#owners.areNamed) {
      return;
    }
    const { text, suspendedText } = await this.#sessions.readEvenIfSuspended(id);
    const storedText = text ?? suspendedText;
    if (storedText === undefined) {
      return;
    }

    const stored = JSON.parse(storedText) as object;
    const changed = { ...stored, ...placeholder };
    for (const field of removedFields(placeholder)) {
      Reflect.deleteProperty(changed, field);
    }
    const hasOwner = (session: object): boolean =>
      this.#owners.hasInvalidOwner(session) || this.#owners.subjectOf(session) !== undefined;
    const isSameLogin = generationOf(stored, id) === generationOf(placeholder, id);
    if (isSameLogin && hasOwner(stored) && !hasOwner(changed)) {
      await this.#logOut(id, placeholder);
    }
  }

  /**
   * Replaces the record `found` with the session. If `found` is omitted, the session has no owner
   * and comes from the previous store, so this method creates its record.
   */
  async #rewrite(id: string, session: SessionData, found?: StoredValue): Promise<Put | Refused> {
    const text = JSON.stringify(session);
    const lifetime = this.#lifetimeOf(session);
    if (found !== undefined) {
      const writeOptions = this.#sessions.rewriteOptions(text, found, lifetime);
      return await this.#records.replace(id, text, found, writeOptions);
    }

    const login = this.#owners.loginOf(undefined, {});
    const authenticatedAt = this.#sessions.lastRead(id)?.origin;
    return await this.#records.put(id, text, {
      ...lifetime,
      login,
      authenticatedAt,
      when: "absent",
    });
  }

  /**
   * Stores a session in a new record, with the position at which its request began, and the
   * request's address and device.
   */
  async #create(id: string, session: SessionData, expected?: StoredValue): Promise<Put | Refused> {
    const text = JSON.stringify(session);
    const request = requestOf(session);
    const tracked = this.#authenticationOf(session);
    // Only a login counts, because Fastify replaces an expired session before `trackLogins` runs.
    const isLogin = this.#sessions.subjectOf(text) !== undefined;
    if (isLogin && request !== undefined && tracked === undefined) {
      this.#owners.warnOnce(
        "doesn't see requests begin, so a login in progress survives a logout. " +
          "Add store.trackLogins after the session middleware",
      );
    }

    const login = {
      authentication: tracked ?? new Authentication(this.#tenant),
      origin: request === undefined ? {} : await this.#owners.originOf(request, request.ip),
    };
    return await this.#sessions.create(id, text, this.#lifetimeOf(session), login, expected);
  }

  /**
   * Handles a change of user in a session that can't get a new id. If the user was removed, ends
   * the session. If a new user was set, throws, to prevent session fixation.
   */
  async #refuseOwnerChange(
    id: string,
    session: SessionData,
    subject: string | undefined,
  ): Promise<void> {
    if (subject !== undefined) {
      const problem =
        "has a new user but its old id, which somebody else may know: " +
        "call session.regenerate() before you set the user";
      throw invalid({ field: "session", problem });
    }
    await this.#logOut(id, session);
  }

  /** Ends a session whose request has removed the user, or has expired the cookie. */
  async #logOut(id: string, session: SessionData): Promise<void> {
    await this.#end(id);
    this.#loggedOutSessions.add(session);
  }

  /**
   * Returns whether a stored session's user has no valid id. Reading such a session must not fail,
   * because its browser could then reach no route, not even the login or the logout.
   */
  #hasInvalidOwner(text: string): boolean {
    return this.#owners.areNamed && this.#owners.hasInvalidOwner(JSON.parse(text));
  }

  #authenticationOf(session: SessionData): Authentication | undefined {
    const request = requestOf(session);
    return request && this.#authentications.get(request);
  }

  /** Returns whether a session only stands for a suspended session, and must not be stored. */
  #isPlaceholder(session: SessionData, subject: string | undefined): boolean {
    if (!isSuspended(session)) {
      return false;
    }
    const data = { ...session, cookie: undefined, [FASTIFY_METADATA]: undefined };
    return this.#owners.areNamed ? subject === undefined : JSON.stringify(data) === "{}";
  }

  #lifetimeOf({ cookie }: SessionData): { idleMs: number } {
    // `originalMaxAge` is `false` if the application set `cookie.expires = false` to get a browser-session cookie.
    const { originalMaxAge } = cookie;
    const wanted = typeof originalMaxAge === "number" ? originalMaxAge : this.#idleMs;
    return { idleMs: Math.min(Math.max(IDLE_MS_MIN, wanted), LIFETIME_MAX_MS) };
  }
}

function guardExpressCookie(request: object, id: string, check: () => Promise<boolean>): void {
  guardCookie(valueAt(request, "res"), `=s:${id}.`, check);
}

/** Returns an empty session that the framework accepts for the cookie of a suspended session. */
function placeholderFor(suspended: SessionData): object {
  const metadata = valueAt(suspended, FASTIFY_METADATA);
  const placeholder = { cookie: suspended.cookie, ...SUSPENDED_MARKER };
  return metadata === undefined ? placeholder : { ...placeholder, [FASTIFY_METADATA]: metadata };
}

/** Returns whether the application has logged the user out with a `maxAge` of zero or less. */
function isCookieExpired({ cookie: { originalMaxAge } }: SessionData): boolean {
  return typeof originalMaxAge === "number" && originalMaxAge <= 0;
}

/** Applies `trackRemovals` to each placeholder that a request gets, as after `reload()`. */
function trackPlaceholders(request: SessionRequest): void {
  let current: unknown;
  const get = (): unknown => current;
  const set = (session: unknown): void => {
    current = isSuspended(session) ? trackRemovals(session as object) : session;
  };
  set(request.session);
  Object.defineProperty(request, "session", { get, set, configurable: true, enumerable: true });
}

/**
 * Wraps a placeholder so that it records the fields which the application deletes or sets to
 * `undefined`, as in a logout. The placeholder is empty, so the framework would otherwise see no
 * change, and wouldn't call the store.
 */
function trackRemovals(placeholder: object): object {
  const noteRemoval = (field: string | symbol): void => {
    if (typeof field === "string" && isSuspended(placeholder)) {
      Reflect.set(placeholder, REMOVED_FIELDS, [...removedFields(placeholder), field]);
    }
  };
  return new Proxy(placeholder, {
    set: (target, field, value) => {
      if (value === undefined) {
        noteRemoval(field);
      }
      return Reflect.set(target, field, value);
    },
    deleteProperty: (target, field) => {
      noteRemoval(field);
      return Reflect.deleteProperty(target, field);
    },
  });
}

function removedFields(placeholder: object): readonly string[] {
  return (valueAt(placeholder, REMOVED_FIELDS) ?? []) as readonly string[];
}

/** Returns whether a session was suspended when its request read it. */
function isSuspended(session: unknown): boolean {
  return valueAt(session, "jetonSuspended") !== undefined;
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
  work.then(
    () => {
      callback(null);
    },
    (error: unknown) => {
      // Set `statusCode`, so that the default error handlers of Express and Fastify respond to a
      // suspension with 403.
      const isSuspension = error instanceof RefusedError && error.refusal.code === "SUSPENDED";
      callback(isSuspension ? Object.assign(error, { statusCode: 403 }) : error);
    },
  );
}

function ignore(): void {
  // The result is not needed, or is reported elsewhere.
}
