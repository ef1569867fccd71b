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

/** The field of a call's `context` that holds its authentication. */
const AUTHENTICATION_FIELD = "jetonAuthentication";

/** Returns the current endpoint call. All copies of better-auth publish it under a global symbol. */
export function currentEndpoint(): EndpointContext | undefined {
  const shared: unknown = Reflect.get(globalThis, Symbol.for("better-auth:global"));
  const endpoints = valueAt(shared, "context.endpointContextAsyncStorage");
  return (endpoints as AsyncLocalStorage<EndpointContext> | undefined)?.getStore();
}

/** Returns the authentication of the current endpoint call, if the plugin is installed. */
export function currentAuthentication(): Authentication | undefined {
  return valueAt(currentEndpoint(), `context.${AUTHENTICATION_FIELD}`) as
    Authentication | undefined;
}

/** The calls whose cookie belongs to a suspended session. */
const suspendedCalls = new WeakSet<Authentication>();

/** Records whether a session is suspended, if the current call has that session's cookie. */
export function noteSuspension(token: string, isSuspended: boolean): void {
  const call = currentAuthentication();
  if (call === undefined || !currentEndpoint()?.headers?.get("cookie")?.includes(token)) {
    return;
  }
  if (isSuspended) {
    suspendedCalls.add(call);
  } else {
    suspendedCalls.delete(call);
  }
}

/** Removes the headers with which better-auth would delete the cookies of a suspended session. */
function keepSuspendedCookies(endpoint: object): Promise<object> {
  const call = currentAuthentication();
  const headers = valueAt(endpoint, "context.responseHeaders") as Headers | undefined;
  if (call && headers && suspendedCalls.has(call) && !valueAt(endpoint, "context.newSession")) {
    const deletions = ["sessionToken", "dontRememberToken"].map(
      (cookie) => `${String(valueAt(endpoint, `context.authCookies.${cookie}.name`))}=;`,
    );
    const cookies = headers.getSetCookie();
    headers.delete("set-cookie");
    for (const cookie of cookies) {
      if (!deletions.some((deletion) => cookie.startsWith(deletion))) {
        headers.append("set-cookie", cookie);
      }
    }
  }
  return Promise.resolve({});
}

/** Creates the plugin of a storage. */
export function createPlugin(
  tenant: Tenant,
  owners: Owners,
  afterUserUpdate: UserHook,
): JetonPlugin {
  Authentication.locateWith(currentAuthentication);

  const init: JetonPlugin["init"] = (context) => {
    const readsDatabase =
      valueAt(context, "options.session.storeSessionInDatabase") === true &&
      valueAt(context, "options.session.preserveSessionInDatabase") !== true;
    if (owners.areNamed && readsDatabase) {
      owners.warnOnce(
        "can't log users out, because better-auth reads ended sessions from its database. " +
          "Remove session.storeSessionInDatabase, or also set session.preserveSessionInDatabase",
      );
    }
    return { options: { databaseHooks: { user: { update: { after: afterUserUpdate } } } } };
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
    after: [{ matcher, handler: keepSuspendedCookies }],
  };
  return { id: "jeton", init, hooks };
}
