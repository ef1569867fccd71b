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
class SignOutFailedError extends Error {
  override readonly name = "APIError";
  override readonly message = "The session could not be ended. Please try again";
  readonly status = "SERVICE_UNAVAILABLE";
  readonly statusCode = 503;
  readonly headers = {};
  readonly body = { code: "FAILED_TO_SIGN_OUT", message: this.message };
}

/** What the plugin needs from its storage. */
interface StorageHooks {
  readonly init: (context: object) => void;
  readonly afterUserUpdate: UserHook;
  /** Returns whether a session is active or suspended, or `undefined` if that is unknown. */
  readonly exists: (token: string) => Promise<boolean | undefined>;
}

/** The field of a call's `context` that holds its authentication. */
const AUTHENTICATION_FIELD = "jetonAuthentication";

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

/** Returns the authentication of the current endpoint call, if the plugin is installed. */
export function currentAuthentication(): Authentication | undefined {
  return valueAt(currentEndpoint(), `context.${AUTHENTICATION_FIELD}`) as
    Authentication | undefined;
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
 * the session, and hasn't found it suspended or deleted it.
 */
type SessionState = "requested" | "suspended" | "deleted";

/** For each call, the sessions whose tokens the caller has presented. */
const presentedSessions = new WeakMap<Authentication, Map<string, SessionState>>();

/** Records the state of a session, if the current call has that session's cookie. */
export function noteSession(token: string, state: SessionState): void {
  const call = currentAuthentication();
  if (call === undefined || !currentEndpoint()?.headers?.get("cookie")?.includes(token)) {
    return;
  }
  const sessions = presentedSessions.get(call) ?? new Map<string, SessionState>();
  presentedSessions.set(call, sessions);
  if (sessions.get(token) !== "deleted") {
    sessions.set(token, state);
  }
}

/**
 * Removes the headers with which better-auth would delete the cookie of a suspended session, or
 * renew the cookie of an ended one. The renewal could replace the cookie of a newer login.
 *
 * @throws SignOutFailedError if a sign-out has not ended its session. better-auth itself would only
 * log the failure.
 */
async function correctResponse(endpoint: object, storage: StorageHooks): Promise<object> {
  const call = currentAuthentication();
  const sessions = call && presentedSessions.get(call);
  if (sessions === undefined) {
    return {};
  }

  const states = new Set(sessions.values());
  if (valueAt(endpoint, "path") === "/sign-out" && !states.has("deleted")) {
    withholdCookies(endpoint);
    throw new SignOutFailedError();
  }

  const token = valueAt(endpoint, "context.newSession.session.token") as string | undefined;
  const keepsCookies =
    token === undefined
      ? states.has("suspended") && !states.has("deleted")
      : sessions.has(token) && (await storage.exists(token)) === false;
  if (keepsCookies) {
    withholdCookies(endpoint);
  }
  return {};
}

/** Removes the response's changes to the cookies that identify a session. */
function withholdCookies(endpoint: object): void {
  const headers = valueAt(endpoint, "context.responseHeaders") as Headers | undefined;
  const prefixes = ["sessionToken", "dontRememberToken"].map(
    (cookie) => `${String(valueAt(endpoint, `context.authCookies.${cookie}.name`))}=`,
  );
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
    const authentication = new Authentication(tenant.strict());
    Reflect.set(valueAt(endpoint, "context") as object, AUTHENTICATION_FIELD, authentication);
    if (valueAt(endpoint, "body") !== undefined) {
      await authentication.begin();
    } else if (valueAt(endpoint, "path") !== "/get-session") {
      await authentication.beginPageView();
    }
    return {};
  };

  const matcher = (): boolean => owners.areNamed;
  const hooks = {
    before: [{ matcher, handler }],
    after: [
      { matcher, handler: (endpoint: object) => correctResponse(endpoint, storage) },
      { matcher, handler: (endpoint: object) => endReplacedSession(endpoint).then(() => ({})) },
    ],
  };
  return { id: "jeton", init, hooks };
}
