/**
 * Connects the storage to the endpoint call that is using it.
 *
 * better-auth passes only keys and values to its storage. A plugin therefore begins the
 * authentication before each endpoint runs, and the storage finds it in better-auth's context.
 */

import type { AsyncLocalStorage } from "node:async_hooks";

import { Authentication } from "../authentication.js";
import { valueAt, type Owners } from "../storage/owners.js";
import type { Tenant } from "../tenant.js";
import { endReplacedSession } from "./replaced-session.js";

/** The parts of better-auth's endpoint context that describe the request. */
export interface EndpointContext {
  readonly headers?: Headers | undefined;
  readonly request?: Request | undefined;
}

/** A function that better-auth calls with a user whom it has updated in its database. */
type UserHook = (user: { readonly id: string } | null) => Promise<void>;

/** A plugin for the `plugins` option of better-auth. */
export interface JetonPlugin {
  id: "jeton";
  init: (context: object) => {
    options: { databaseHooks: { user: { update: { after: UserHook } } } };
  };
  hooks: { before: EndpointHook[]; after: EndpointHook[] };
}

interface EndpointHook {
  matcher: () => boolean;
  handler: (endpoint: object) => Promise<object>;
}

/** An error that better-auth treats as its own `APIError`, and sends with status 401. */
export class LoginRefusedError extends Error {
  override readonly name = "APIError";
  override readonly message = "The user is suspended, or was logged out during the sign-in";
  readonly status = "UNAUTHORIZED";
  readonly statusCode = 401;
  readonly headers = {};
  readonly body = { code: "FAILED_TO_CREATE_SESSION", message: this.message };
}

/** An error that better-auth treats as its own `APIError`, and sends with status 503. */
class UnavailableError extends Error {
  override readonly name = "APIError";
  readonly status = "SERVICE_UNAVAILABLE";
  readonly statusCode = 503;
  readonly headers = {};
  readonly body: { readonly code: string; readonly message: string };

  constructor(code: string, problem: string) {
    super(`${problem}. Please try again`);
    this.body = { code, message: this.message };
  }
}

/** What the plugin needs from its storage. */
interface StorageHooks {
  readonly init: (context: object) => void;
  readonly afterUserUpdate: UserHook;
  /** Returns whether a session is active or suspended, or `undefined` if that is unknown. */
  readonly exists: (token: string) => Promise<boolean | undefined>;
}

/** What the plugin knows about one endpoint call. */
export class Call {
  /** The call's authentication, if sessions have owners. */
  readonly authentication: Authentication | undefined;
  /** The sessions whose tokens the caller has presented. */
  readonly sessions = new Map<string, SessionState>();
  /** The origins of the one-time values that the call has read. */
  readonly valueOrigins = new Map<string, bigint>();
  /** The error of a read or write of sessions, if one has failed. */
  storageError: Error | undefined;

  constructor(authentication: Authentication | undefined) {
    this.authentication = authentication;
  }
}

/** The field of an endpoint's `context` that holds its {@link Call}. */
const CALL_FIELD = "jetonCall";

/**
 * Returns the current value of one of better-auth's `AsyncLocalStorage` objects. Every loaded copy
 * of better-auth publishes these objects under the same global symbol.
 */
function currentStore(name: string): object | undefined {
  const shared: unknown = Reflect.get(globalThis, Symbol.for("better-auth:global"));
  return (valueAt(shared, `context.${name}`) as AsyncLocalStorage<object> | undefined)?.getStore();
}

/** Returns the current endpoint call. */
export function currentEndpoint(): EndpointContext | undefined {
  return currentStore("endpointContextAsyncStorage");
}

/** Returns what the plugin knows about the current endpoint call, if the plugin is installed. */
export function currentCall(): Call | undefined {
  return valueAt(currentEndpoint(), `context.${CALL_FIELD}`) as Call | undefined;
}

/** Returns the current call's authentication, if the plugin is installed and sessions have owners. */
export function currentAuthentication(): Authentication | undefined {
  return currentCall()?.authentication;
}

/** What one request has written, including the calls that its hooks have made through `auth.api`. */
export interface RequestWrites {
  /** The tokens of the sessions that the request has created. */
  readonly sessions: Set<string>;
  /** For each user, the log position at which the request has ended all of that user's sessions. */
  readonly logouts: Map<string, bigint>;
}

const writesByRequest = new WeakMap<object, RequestWrites>();

/** Returns what the current request has written, if the plugin is installed. */
export function currentWrites(): RequestWrites | undefined {
  const call = currentAuthentication();
  if (call === undefined) {
    return undefined;
  }
  const request = currentStore("requestStateAsyncStorage") ?? call;
  const writes = writesByRequest.get(request) ?? { sessions: new Set(), logouts: new Map() };
  writesByRequest.set(request, writes);
  return writes;
}

/**
 * What an endpoint call knows about a session. `"requested"` means that the call has begun to read
 * the session, and hasn't found it suspended or deleted it. `"just ended"` means that another call
 * has ended it so recently that the browser may have received a new cookie during this call.
 */
type SessionState = "requested" | "suspended" | "just ended" | "deleted";

/** Records the state of a session, if the current call has that session's cookie. */
export function noteSession(token: string, state: SessionState): void {
  const sessions = currentCall()?.sessions;
  const isPresented = currentEndpoint()?.headers?.get("cookie")?.includes(token);
  if (isPresented && sessions?.get(token) !== "deleted") {
    sessions?.set(token, state);
  }
}

/**
 * Corrects the cookies and the status of a response.
 *
 * @throws UnavailableError if better-auth reports success although the storage has failed. It
 * ignores such failures when it signs out, lists the sessions to revoke, or updates their user.
 */
async function correctResponse(endpoint: object, storage: StorageHooks): Promise<object> {
  const call = currentCall();
  if (call === undefined) {
    return {};
  }

  const states = new Set(call.sessions.values());
  const isSignOut = valueAt(endpoint, "path") === "/sign-out";
  if (isSignOut && states.size > 0 && !states.has("deleted")) {
    withholdCookies(endpoint);
    throw new UnavailableError("FAILED_TO_SIGN_OUT", "The session could not be ended");
  }

  const returned = valueAt(endpoint, "context.returned");
  if (call.storageError !== undefined && valueAt(returned, "statusCode") === 401) {
    // better-auth treats a session that it couldn't read as missing. Throw the storage's own error,
    // because an `APIError` would keep the status 401, which looks like a logout.
    throw call.storageError;
  }

  if (await mustKeepCookies(endpoint, call, storage)) {
    withholdCookies(endpoint);
  }
  if (call.storageError !== undefined && !isSignOut && !(returned instanceof Error)) {
    throw new UnavailableError("SESSION_STORAGE_FAILED", "The sessions could not be read or saved");
  }
  return {};
}

/**
 * Returns whether the browser must keep its session cookie, whatever the response says. That cookie
 * may belong to a suspended session, or to a newer login than the one that this call has seen.
 */
async function mustKeepCookies(
  endpoint: object,
  { sessions }: Call,
  storage: StorageHooks,
): Promise<boolean> {
  const token = valueAt(endpoint, "context.newSession.session.token") as string | undefined;
  if (token === undefined) {
    const states = new Set(sessions.values());
    const isUnauthorized = valueAt(endpoint, "context.returned.statusCode") === 401;
    return (
      (states.has("suspended") || states.has("just ended") || isUnauthorized) &&
      !states.has("deleted")
    );
  }
  if (sessions.has(token)) {
    return (await storage.exists(token)) === false;
  }
  if (!currentWrites()?.logouts.size) {
    return false;
  }

  // This request has ended all sessions and created a new one, which the second request of a double
  // click may have ended in turn. Ask better-auth, because it also rejects sessions by their age.
  const reader = valueAt(endpoint, "context.internalAdapter") as {
    findSession(token: string): Promise<unknown>;
  };
  return (await reader.findSession(token).catch(() => "unknown")) === null;
}

/** Removes the response's changes to the cookies that identify a session. */
function withholdCookies(endpoint: object): void {
  const headers = valueAt(endpoint, "context.responseHeaders") as Headers | undefined;
  const nameOf = (cookie: string): string =>
    String(valueAt(endpoint, `context.authCookies.${cookie}.name`));
  const prefixes = [`${nameOf("sessionToken")}=`, `${nameOf("dontRememberToken")}=`];
  for (const [token, state] of currentCall()?.sessions ?? []) {
    if (state === "suspended") {
      // The multi-session plugin has one more cookie for each account of the browser.
      prefixes.push(`${nameOf("sessionToken")}_multi-${token.toLowerCase()}=`);
    }
  }

  const cookies = headers?.getSetCookie() ?? [];
  headers?.delete("set-cookie");
  for (const cookie of cookies) {
    if (!prefixes.some((prefix) => cookie.startsWith(prefix))) {
      headers?.append("set-cookie", cookie);
    }
  }
}

/** Creates the plugin of a storage. */
export function createPlugin(tenant: Tenant, owners: Owners, storage: StorageHooks): JetonPlugin {
  Authentication.locateWith(currentAuthentication);

  const init: JetonPlugin["init"] = (context) => {
    storage.init(context);
    return { options: { databaseHooks: { user: { update: { after: storage.afterUserUpdate } } } } };
  };

  const handler = async (endpoint: object): Promise<object> => {
    const authentication = owners.areNamed ? new Authentication(tenant.strict()) : undefined;
    Reflect.set(valueAt(endpoint, "context") as object, CALL_FIELD, new Call(authentication));
    if (valueAt(endpoint, "body") !== undefined) {
      await authentication?.begin();
    } else if (valueAt(endpoint, "path") !== "/get-session") {
      await authentication?.beginPageView();
    }
    return {};
  };

  const matcher = (): boolean => true;
  const hooks = {
    before: [{ matcher, handler }],
    after: [
      { matcher, handler: (endpoint: object) => correctResponse(endpoint, storage) },
      {
        matcher: () => owners.areNamed,
        handler: (endpoint: object) => endReplacedSession(endpoint).then(() => ({})),
      },
    ],
  };
  return { id: "jeton", init, hooks };
}
