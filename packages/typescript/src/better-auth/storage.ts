/**
 * A key-value storage for concurrent servers: only one caller gets a one-time value, and no
 * increment is lost.
 *
 * Both guarantees rely on compare-and-set with record versions. If a record were deleted and
 * recreated, its version would restart, and an outdated write could match again. A deletion
 * therefore writes a temporary tombstone: an empty value with a new version.
 */

import { Authentication } from "../authentication.js";
import { invalid } from "../error.js";
import type { NewRecord } from "../operations/records.js";
import { accepted, acceptedOr, RefusedError } from "../refusal.js";
import { LIFETIME_MAX_MS, TIMEOUT_MS_MAX } from "../settings.js";
import { valueAt, type Owners } from "../storage/owners.js";
import {
  lifetimeUntil,
  LOGIN_REFUSED_CODES,
  ReadSessions,
  type CurrentValue,
  type PreviousStorage,
} from "../storage/read-sessions.js";
import { SealedRecords, type StoredValue } from "../storage/sealed-records.js";
import { WRITE_CONFLICT_CODES, type StorageSecrets } from "../storage/secrets.js";
import type { Tenant } from "../tenant.js";
import { checkDatabaseSessions, readsDatabase, type FoundSession } from "./database-sessions.js";
import {
  createPlugin,
  currentAuthentication,
  currentCall,
  currentEndpoint,
  currentWrites,
  LoginRefusedError,
  noteSession,
  type JetonPlugin,
} from "./endpoint.js";
import { Impersonations } from "./impersonations.js";
import { LogoutMarkers, sessionOfPasswordChange } from "./logout-markers.js";
import { isAtPath, isOneTimeValue, noteRead, originOfRewrite } from "./pending-sign-ins.js";
import {
  entriesOf,
  isSessionList,
  mergeSessionList,
  sessionListKey,
  trackListRead,
} from "./session-list.js";

/**
 * The lifetime of a tombstone: the empty value that replaces a deleted value. It is longer than the
 * longest call timeout, so that the tombstone outlasts any write that is still in flight.
 */
const TOMBSTONE_LIFETIME_MS = 2 * TIMEOUT_MS_MAX;
/**
 * How long responses leave the cookie of a deleted session alone. They clear it afterwards, because
 * applications may choose a redirect by the cookie's mere presence.
 */
const KEEP_ENDED_COOKIE_MS = 60_000;

/** A session as better-auth stores it. Its dates are strings. */
export interface StoredSession {
  readonly session: Readonly<Record<string, unknown> & { userId: string; expiresAt: string }>;
  readonly user: Readonly<Record<string, unknown>>;
}

/** Increments that are sent as one write. */
interface Batch {
  count: number;
  /** The counter's value before this batch. */
  before?: Promise<number>;
}

/** Matches storage keys that are session tokens. All other keys of `better-auth` have a prefix. */
const SESSION_TOKEN_PATTERN = /^[A-Za-z0-9]{32}$/u;
/**
 * The prefix of the key in which `better-auth` stores when a user last logged out of all sessions.
 * It uses that time to reject older sessions that are missing from the user's session list.
 */
const LOGOUT_TIME_KEY_PREFIX = "revoked-sessions-before-";
/**
 * The prefix of a marker record which shows that a session has been in Jeton. Without the marker,
 * the database's copy of an ended session would look like a session that is yet to be migrated.
 *
 * A marker has no owner, so it survives its user's logout. A logout of all users does remove it.
 * That is safe, because anything that removes a marker early also refuses older sessions.
 */
const KNOWN_SESSION_KEY_PREFIX = "jeton-known-session-";

/** The `secondaryStorage` of `better-auth`, which keeps its sessions, one-time values and counters in a cluster. */
export class JetonStorage {
  /**
   * A plugin for better-auth's `plugins`. It notes when a request begins, so that a logout also
   * ends a sign-in whose password is being checked at that moment.
   */
  readonly trackLogins: JetonPlugin;
  readonly #tenant: Tenant;
  readonly #owners: Owners;
  readonly #records: SealedRecords;
  readonly #sessions: ReadSessions;
  readonly #logouts: LogoutMarkers;
  readonly #impersonations: Impersonations;
  readonly #previous: PreviousStorage | undefined;
  /**
   * For each key, the increments that will be sent together once the key's current write has
   * completed.
   */
  readonly #nextBatches = new Map<string, Batch>();
  readonly #batchesInFlight = new Map<string, Promise<unknown>>();
  #checksDatabase = false;

  /** @internal */
  constructor(
    tenant: Tenant,
    secrets: StorageSecrets,
    kind: string,
    previous: PreviousStorage | undefined,
    owners: Owners,
  ) {
    this.trackLogins = createPlugin(tenant, owners, {
      init: (context) => {
        if (readsDatabase(context)) {
          this.#checksDatabase = true;
          checkDatabaseSessions(context, {
            admit: (found) => this.#admit(found),
            hasEnded: (token) => this.#hasEnded(token),
          });
        }
      },
      afterUserUpdate: async (user) => {
        if (user) {
          await this.#endSuspendedSessions(user.id);
        }
      },
      exists: (token) => this.#sessions.exists(token),
    });
    this.#tenant = tenant.strict();
    this.#owners = owners;
    this.#records = new SealedRecords(tenant, kind, secrets);
    this.#sessions = new ReadSessions(this.#records, previous, {
      owners,
      isSession,
      addressOf,
      lifetimeOf: (text) => lifetimeUntil((JSON.parse(text) as StoredSession).session.expiresAt),
    });
    this.#logouts = new LogoutMarkers(this.#records);
    this.#impersonations = new Impersonations(this.#records);
    this.#previous = previous;
  }

  /**
   * Returns the value of a key, or `null` if the key doesn't exist.
   *
   * @throws JetonError `INVALID_REQUEST` for an invalid argument, or a reason such as `UNREACHABLE` or
   * `DEADLINE_EXCEEDED` if the call fails.
   */
  readonly get = async (key: string): Promise<string | null> => {
    return await noteFailure(key, this.#get(key));
  };

  /**
   * Stores a value for `ttl` seconds, or without expiry if `ttl` is omitted.
   *
   * @throws JetonError `INVALID_REQUEST` for an invalid argument, or a reason such as `UNREACHABLE` or
   * `DEADLINE_EXCEEDED` if the call fails.
   */
  readonly set = async (key: string, value: string, ttl?: number): Promise<void> => {
    await noteFailure(key, this.#set(key, value, ttl));
  };

  /**
   * Deletes a key. A deleted session can't be stored again.
   *
   * @throws JetonError `INVALID_REQUEST` for an invalid argument, or a reason such as `UNREACHABLE` or
   * `DEADLINE_EXCEEDED` if the call fails.
   */
  readonly delete = async (key: string): Promise<void> => {
    await noteFailure(key, this.#delete(key));
  };

  /**
   * Atomically reads and deletes a key. One caller gets the value, and all others get `null`.
   *
   * @throws JetonError `INVALID_REQUEST` for an invalid argument, or a reason such as `UNREACHABLE` or
   * `DEADLINE_EXCEEDED` if the call fails.
   */
  readonly getAndDelete = async (key: string): Promise<string | null> => {
    for (;;) {
      const current = await this.#sessions.readValue(key);
      noteRead(key, current);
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
    // Calls that arrive while an increment is in flight form the next batch.
    const batch = this.#nextBatches.get(key) ?? { count: 0 };
    this.#nextBatches.set(key, batch);
    const offset = ++batch.count;
    batch.before ??= this.#flushBatch(key, ttl, batch);
    return (await batch.before) + offset;
  };

  async #get(key: string): Promise<string | null> {
    if (key.startsWith(LOGOUT_TIME_KEY_PREFIX)) {
      return await this.#readCutoff(key);
    }

    if (isSessionList(key)) {
      const reading = trackListRead(key);
      await this.#checkPasswordChange();
      reading.text = (await this.#readList(key)).text;
      return reading.text ?? null;
    }

    const current = SESSION_TOKEN_PATTERN.test(key)
      ? await this.#readSession(key)
      : await this.#sessions.readValue(key);
    noteRead(key, current);
    return current.text ?? null;
  }

  async #set(key: string, value: string, ttl?: number): Promise<void> {
    if (ttl !== undefined && ttl <= 0) {
      await this.delete(key);
    } else if (isSessionList(key)) {
      await this.#merge(key, value);
    } else if (SESSION_TOKEN_PATTERN.test(key)) {
      await this.#saveSession(key, value, lifetimeFromTtl(ttl));
    } else if (key.startsWith(LOGOUT_TIME_KEY_PREFIX)) {
      await this.#writeCutoff(key, value, ttl);
      await this.#markLogout(key.slice(LOGOUT_TIME_KEY_PREFIX.length), ttl);
    } else {
      const call = currentAuthentication();
      if (call !== undefined && isOneTimeValue(key)) {
        await this.#saveOneTimeValue(key, value, lifetimeFromTtl(ttl), call);
      } else {
        accepted(await this.#records.put(key, value, lifetimeFromTtl(ttl)));
      }
      await this.#previous?.delete(key);
    }
  }

  async #delete(key: string): Promise<void> {
    if (isSessionList(key)) {
      await this.#merge(key, undefined);
      return;
    }

    await this.#previous?.delete(key);
    if (SESSION_TOKEN_PATTERN.test(key)) {
      await this.#records.end(key);
      noteSession(key, "deleted");
      return;
    }

    const emptied = await this.#records.put(key, undefined, { lifetimeMs: TOMBSTONE_LIFETIME_MS });
    if (acceptedOr(emptied, "SUSPENDED") === undefined) {
      await this.#records.delete(key);
    }
  }

  /** Stores a one-time value with the position at which its sign-in began. */
  async #saveOneTimeValue(
    key: string,
    text: string,
    lifetime: Lifetime,
    call: Authentication,
  ): Promise<void> {
    const authenticatedAt =
      originOfRewrite(key, text) ??
      (isAtPath("/sign-in/") ? afterOwnLogout(await call.startFor("")) : undefined);
    // Create a new record, because a replaced record would keep the origin of the user's last code.
    accepted(await this.#records.recreate(key, text, { ...lifetime, authenticatedAt }));
  }

  async #readSession(token: string): Promise<CurrentValue> {
    const context = valueAt(currentEndpoint(), "context");
    if (this.#owners.areNamed && !this.#checksDatabase && readsDatabase(context)) {
      const problem =
        "lacks storage.trackLogins, so session.storeSessionInDatabase would undo logouts: add it";
      throw invalid({ field: "plugins", problem });
    }

    noteSession(token, "requested");
    const current = await this.#readWithAdministrator(token);
    const endedAt = current.found?.record.consumedAt;
    if (current.suspendedText !== undefined) {
      noteSession(token, "suspended");
    } else if (endedAt !== undefined && Date.now() - endedAt.getTime() < KEEP_ENDED_COOKIE_MS) {
      noteSession(token, "just ended");
    }
    return current;
  }

  /** Reads a session. An impersonation is suspended and ended with its administrator's session. */
  async #readWithAdministrator(token: string): Promise<CurrentValue> {
    const current = await this.#sessions.readEvenIfSuspended(token);
    const { text, position } = current;
    if (text === undefined || !isSession(text)) {
      return current;
    }
    const administratorToken = await this.#impersonations.administratorToken(token, text);
    if (administratorToken === undefined) {
      return current;
    }

    const administrator = await this.#readWithAdministrator(administratorToken);
    if (administrator.text !== undefined) {
      return current;
    }
    if (administrator.suspendedText !== undefined) {
      return { text: undefined, suspendedText: text, position };
    }
    await this.#records.end(token);
    return { text: undefined, position };
  }

  /** Returns whether a session is active. Copies it to Jeton if only the database has ever had it. */
  async #admit(found: FoundSession): Promise<boolean> {
    const { token, userId, expiresAt } = found.session;
    const current = await this.#readSession(token);
    if (current.text ?? current.found ?? current.suspendedText) {
      return current.text !== undefined;
    }

    if (!(await this.#isKnown(token))) {
      if ((await this.#sessions.migrate(token, JSON.stringify(found))) === "suspended") {
        noteSession(token, "suspended");
        return false;
      }
      const listKey = sessionListKey(userId);
      const listed = entriesOf((await this.get(listKey)) ?? undefined).values();
      const entry = { token, expiresAt: new Date(expiresAt).getTime() };
      await this.#merge(listKey, JSON.stringify([...listed, entry]));
      await this.#markKnown(token, lifetimeUntil(expiresAt));
    }
    // Read again in either case, because a concurrent request may have copied the session.
    return (await this.#readSession(token)).text !== undefined;
  }

  async #hasEnded(token: string): Promise<boolean> {
    return (await this.#isKnown(token)) && (await this.#sessions.exists(token)) === false;
  }

  async #isKnown(token: string): Promise<boolean> {
    return (await this.#records.findToEnd(KNOWN_SESSION_KEY_PREFIX + token)) !== undefined;
  }

  async #markKnown(token: string, session: Lifetime): Promise<void> {
    // Keep the marker for twice the session's lifetime, because a request that is running at the
    // logout can extend the database's copy once more.
    const lifetimeMs = Math.min(2 * (session.lifetimeMs ?? Infinity), LIFETIME_MAX_MS);
    const key = KNOWN_SESSION_KEY_PREFIX + token;
    acceptedOr(await this.#records.put(key, undefined, { lifetimeMs }), "SUSPENDED");
  }

  async #saveSession(token: string, text: string, lifetime: Lifetime): Promise<void> {
    if (this.#checksDatabase) {
      await this.#markKnown(token, lifetime);
    }

    const isNewLogin =
      this.#sessions.lastRead(token) === undefined && this.#sessions.subjectOf(text) !== undefined;
    if (!isNewLogin) {
      await this.#sessions.save(token, text, lifetime);
      return;
    }

    const endpoint = currentEndpoint();
    const tracked = currentAuthentication();
    if (endpoint !== undefined && tracked === undefined) {
      this.#owners.warnOnce(
        "doesn't see requests begin, so a sign-in in progress survives a logout. " +
          "Add storage.trackLogins to better-auth's plugins",
      );
    }

    currentWrites()?.sessions.add(token);
    await this.#logouts.exempt(token);
    await this.#impersonations.link(token, text);
    const put = await this.#sessions.create(token, text, lifetime, {
      authentication: tracked ?? new Authentication(this.#tenant),
      origin: await this.#owners.originOf(endpoint ?? {}, addressOf(text)),
    });
    // Fail the sign-in, because better-auth's cookie cache would accept a session that isn't stored.
    if (acceptedOr(put, ...LOGIN_REFUSED_CODES) === undefined) {
      throw new LoginRefusedError();
    }

    // Refuse the sign-in if the user has logged out of all sessions since it began. Check this
    // after storing the session, so that a logout that comes after the check finds the session.
    const { userId } = (JSON.parse(text) as StoredSession).session;
    if (tracked !== undefined && (await this.#beganBeforeLogout(tracked, userId))) {
      await this.delete(token);
      throw new LoginRefusedError();
    }
  }

  /**
   * Writes the user's logout marker, and ends the sessions of sign-ins that other requests have
   * begun by now.
   *
   * A sign-in stores its session, and then reads the marker. This method writes the marker, and
   * then reads the sessions. So either the sign-in sees the marker, or this method sees the
   * session.
   */
  async #markLogout(userId: string, ttl: number | undefined): Promise<void> {
    const own = currentWrites();
    if (own === undefined) {
      return;
    }
    const position = await this.#logouts.mark(userId, lifetimeFromTtl(ttl));
    if (position === undefined) {
      return;
    }
    own.logouts.set(userId, position);

    // End the sessions that were stored during this logout. better-auth misses them, because it
    // deletes only the sessions that it listed before its database transaction.
    const endIfOlder = async (token: string): Promise<void> => {
      const stored = own.sessions.has(token) ? undefined : await this.#records.findToEnd(token);
      const isOlder = stored?.text !== undefined && stored.record.originPosition < position;
      if (isOlder && !(await this.#logouts.isExempt(token))) {
        await this.delete(token);
      }
    };
    const list = await this.#readList(sessionListKey(userId));
    await Promise.all([...entriesOf(list.text).keys()].map(endIfOlder));
  }

  /** Returns whether another request has ended all of the user's sessions since a sign-in began. */
  async #beganBeforeLogout(signIn: Authentication, userId: string): Promise<boolean> {
    const start = await signIn.startFor(userId);
    const latest = await this.#logouts.latest(userId);
    if (sessionOfPasswordChange() !== undefined) {
      // The change's own logout must not hide an earlier logout by another request.
      return start < latest && latest !== currentWrites()?.logouts.get(userId);
    }
    return afterOwnLogout(start, userId) < latest;
  }

  /**
   * Throws if the current call is a password change whose session another request has ended. The
   * change would replace that session with a new one, and end all others. better-auth reads the
   * user's session list before it changes anything, so that read makes this check.
   */
  async #checkPasswordChange(): Promise<void> {
    const session = sessionOfPasswordChange();
    const own = currentWrites();
    if (!session || !own) {
      return;
    }
    const { token, userId } = session;
    const isOwnLogout =
      own.logouts.has(userId) ||
      currentCall()?.sessions.get(token) === "deleted" ||
      this.#sessions.isLoggedOutBy(currentAuthentication(), token);
    if (isOwnLogout || own.sessions.size > 0) {
      return;
    }

    const { text } = await this.#sessions.readValue(token);
    if (text === undefined && !(await this.#logouts.isRepeatedChange(userId))) {
      throw new LoginRefusedError();
    }
  }

  /**
   * Ends a user's suspended sessions after an update of that user. Each session contains a copy of
   * the user, which can't be updated during a suspension. If the session stayed, it would resume
   * with outdated data, such as the user's former role.
   */
  async #endSuspendedSessions(userId: string): Promise<void> {
    const list = await this.#readList(sessionListKey(userId));
    const endIfSuspended = async (token: string): Promise<void> => {
      // A session is suspended if `findToEnd` finds it, but an ordinary read doesn't. Call
      // `findToEnd` first, so that a session created between the reads doesn't look suspended.
      const stored = await this.#records.findToEnd(token);
      const { text, suspendedText } = await this.#readWithAdministrator(token);
      if (text === undefined && (suspendedText ?? stored) !== undefined) {
        await this.delete(token);
      }
    };
    await Promise.all([...entriesOf(list.text).keys()].map(endIfSuspended));
  }

  async #flushBatch(key: string, ttl: number, batch: Batch): Promise<number> {
    // Always await, even if no batch is in flight, so that concurrent calls can join this batch.
    await (this.#batchesInFlight.get(key) ?? Promise.resolve()).catch(() => undefined);
    this.#nextBatches.delete(key);
    const counted = this.#add(key, batch.count, ttl);
    this.#batchesInFlight.set(key, counted);

    try {
      return await counted;
    } finally {
      if (this.#batchesInFlight.get(key) === counted) {
        this.#batchesInFlight.delete(key);
      }
    }
  }

  /** Adds `count` to a counter, and returns its previous value. */
  async #add(key: string, count: number, ttl: number): Promise<number> {
    for (;;) {
      const found = await this.#records.find(key);
      const before = Number(found?.text ?? 0);
      const text = String(before + count);
      // The first increment sets the counter's expiry, and later increments keep it.
      const endsAt =
        found?.text === undefined ? lifetimeFromTtl(ttl) : { expiresAt: found.record.expiresAt };
      if (await this.#replace(key, text, found, endsAt)) {
        return before;
      }
    }
  }

  /**
   * Returns the time at which a user last logged out of all sessions. If both Jeton and the
   * previous storage have such a time, returns the later time.
   */
  async #readCutoff(key: string): Promise<string | null> {
    const { text, found } = await this.#sessions.readValue(key);
    const fallback = found && (await this.#previous?.get(key));
    const isLater = typeof fallback === "string" && Number(fallback) > Number(text ?? 0);
    return isLater ? fallback : (text ?? null);
  }

  /**
   * Stores the time at which a user logged out of all sessions.
   *
   * If the tenant is suspended, Jeton refuses the write. The logout must still succeed, so this
   * method then writes the time to the previous storage. That is enough, because the time serves
   * only to reject sessions that are missing from the user's session list. Only the previous
   * storage can hold such sessions.
   */
  async #writeCutoff(key: string, value: string, ttl: number | undefined): Promise<void> {
    const previous: (PreviousStorage & Partial<Pick<JetonStorage, "set">>) | undefined =
      this.#previous;
    const response = await this.#records.put(key, value, lifetimeFromTtl(ttl));
    if (acceptedOr(response, "SUSPENDED") !== undefined) {
      await previous?.delete(key);
    } else if (previous?.set !== undefined) {
      await previous.set(key, value, ttl);
    } else if (previous !== undefined) {
      // The previous storage has no `set` method, so the logout time can't be stored anywhere.
      // Without that time, sessions that are missing from the user's session list stay valid. Throw
      // the refusal, so that the logout fails visibly.
      accepted(response);
    }
  }

  /**
   * Reads the list of a user's sessions, even during a suspension. A logout needs the list to find
   * the sessions, and the list alone grants no access.
   */
  async #readList(key: string): Promise<CurrentValue> {
    return await this.#sessions.readValue(key, { includeSuspended: true });
  }

  /** Changes the list of a user's sessions, even if other requests do so at the same time. */
  async #merge(key: string, value: string | undefined): Promise<void> {
    for (;;) {
      // Don't use `#readList`, which also returns a suspended record. A conditional write treats that record as
      // missing, so the write would be retried forever.
      const current = await this.#sessions.readValue(key);
      const list = mergeSessionList(key, value, current.text);
      try {
        if (await this.#replace(key, list?.text, current.found, lifetimeFromTtl(list?.ttl))) {
          await this.#previous?.delete(key);
          return;
        }
      } catch (error) {
        // A suspended tenant refuses the write, but a logout must still succeed. If the write only
        // removes sessions from the list, the write can be skipped: better-auth ignores list
        // entries whose sessions have ended.
        const onlyRemoves = mergeSessionList(key, value, undefined) === undefined;
        const isSuspended = error instanceof RefusedError && error.refusal.code === "SUSPENDED";
        if (isSuspended && onlyRemoves) {
          return;
        }
        throw isSuspended && currentAuthentication() ? new LoginRefusedError() : error;
      }
    }
  }

  /**
   * Writes `text`, or an empty value that marks a deletion, provided that the record is still as it
   * was in `found`. Returns whether the write happened.
   */
  async #replace(
    key: string,
    text: string | undefined,
    found: StoredValue | undefined,
    lifetime: Lifetime = {},
  ): Promise<boolean> {
    const writeOptions = text === undefined ? { lifetimeMs: TOMBSTONE_LIFETIME_MS } : lifetime;
    const response =
      found === undefined
        ? await this.#records.put(key, text, { ...writeOptions, when: "absent" })
        : await this.#records.replace(key, text, found, writeOptions);
    return acceptedOr(response, ...WRITE_CONFLICT_CODES) !== undefined;
  }
}

/**
 * Returns the position from which logouts apply to a sign-in that began at `start`. If the current
 * request has itself ended all of the user's sessions since then, returns the position of that
 * logout, so that the logout doesn't refuse the sign-in. Without `userId`, the request's logouts of
 * any user count.
 */
function afterOwnLogout(start: bigint, userId?: string): bigint {
  let latest = start;
  for (const [user, position] of currentWrites()?.logouts ?? []) {
    if (user === (userId ?? user) && position > latest) {
      latest = position;
    }
  }
  return latest;
}

/**
 * Waits for an operation on a key. If the key concerns sessions and the operation fails, notes the
 * failure in the current call, because better-auth ignores some of these errors.
 */
async function noteFailure<T>(key: string, operation: Promise<T>): Promise<T> {
  try {
    return await operation;
  } catch (error) {
    const call = currentCall();
    const concernsSessions =
      SESSION_TOKEN_PATTERN.test(key) ||
      isSessionList(key) ||
      key.startsWith(LOGOUT_TIME_KEY_PREFIX);
    const isRefusal = error instanceof LoginRefusedError || error instanceof RefusedError;
    if (call !== undefined && concernsSessions && !isRefusal) {
      call.storageError = error as Error;
    }
    throw error;
  }
}

/** Returns whether a value is a session. An application may store other values under similar keys. */
function isSession(text: string): boolean {
  try {
    return valueAt(JSON.parse(text), "session") !== undefined;
  } catch {
    return false;
  }
}

function addressOf(text: string): unknown {
  return valueAt(JSON.parse(text), "session.ipAddress");
}

type Lifetime = Pick<NewRecord, "lifetimeMs" | "expiresAt">;

/** Converts a TTL in seconds to a record lifetime. Without a TTL, the record never expires. */
function lifetimeFromTtl(ttl: number | undefined): Lifetime {
  return { lifetimeMs: ttl === undefined ? undefined : Math.min(ttl * 1_000, LIFETIME_MAX_MS) };
}
