/**
 * Ends the session whose cookie a sign-in replaces. better-auth leaves that session active, although
 * the browser can no longer sign out of it.
 */

import { createHmac, timingSafeEqual } from "node:crypto";
import { unescape } from "node:querystring";

import { valueAt } from "../storage/owners.js";

/**
 * The endpoints that sign a user in. Other endpoints that replace the cookie must not end the
 * former session: after an impersonation, for example, the user returns to it.
 */
const SIGN_IN_PATH = /\/(?:sign-in|sign-up|callback|magic-link|verify-authentication)(?:\/|$)/u;

/** The parts of better-auth's context that this module uses. */
interface AuthContext {
  readonly secret: string;
  readonly authCookies: { readonly sessionToken: { readonly name: string } };
  readonly responseHeaders?: Headers;
  readonly options: { readonly plugins?: readonly { readonly id: string }[] };
  readonly internalAdapter: {
    findSession(token: string): Promise<unknown>;
    deleteSession(token: string): Promise<unknown>;
  };
}

/** Ends the session in the request's cookie, if this call is a sign-in that replaces the cookie. */
export async function endReplacedSession(endpoint: object): Promise<void> {
  const context = valueAt(endpoint, "context") as AuthContext;
  // Skip calls through `auth.api`, which have no `request`, because their cookies may never reach
  // the browser.
  const isSignIn =
    valueAt(endpoint, "request") && SIGN_IN_PATH.test(String(valueAt(endpoint, "path")));
  if (!isSignIn || context.options.plugins?.some(({ id }) => id === "multi-session")) {
    return;
  }

  const prefix = `${context.authCookies.sessionToken.name}=`;
  const valueIn = (cookies: string[] = []): string | undefined =>
    cookies.find((cookie) => cookie.startsWith(prefix))?.slice(prefix.length);
  const headers = valueAt(endpoint, "headers") as Headers | undefined;
  const token = verifiedToken(valueIn(headers?.get("cookie")?.split(/; */u)) ?? "", context.secret);
  const replacement = valueIn(context.responseHeaders?.getSetCookie().reverse());
  if (token === undefined || replacement === undefined || replacement.startsWith(token)) {
    return;
  }

  // Keep an anonymous user's session, because better-auth's plugin for anonymous users still needs
  // it to link the accounts.
  if (!valueAt(await context.internalAdapter.findSession(token), "user.isAnonymous")) {
    await context.internalAdapter.deleteSession(token);
  }
}

/** Returns the token in a cookie's value, or `undefined` if its signature is wrong. */
function verifiedToken(value: string, secret: string): string | undefined {
  const [token = "", signature = ""] = unescape(value).split(".");
  const presented = Buffer.from(signature, "base64");
  const expected = createHmac("sha256", secret).update(token).digest();
  const isValid = presented.length === expected.length && timingSafeEqual(presented, expected);
  return isValid ? token : undefined;
}
