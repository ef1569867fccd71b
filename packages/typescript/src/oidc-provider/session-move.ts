/**
 * Keeps a browser logged in if an outage interrupts the change of its session's id.
 *
 * The adapter ends the old id and stores the new one in one transaction, so only one of them is
 * active. If that call fails, the adapter may not know which one. The browser then keeps its old
 * cookie, and gets the new id in a second cookie. Only this browser gets the second cookie, so an
 * attacker with a copy of the old cookie can't reach the new id.
 */

import { requests, type ProviderContext, type SessionMove } from "./request.js";

const COOKIE_OPTIONS = { httpOnly: true, sameSite: "lax" };

/** Sets the cookie that contains both ids of a move whose outcome is unknown. */
export function setMoveCookie(context: ProviderContext, { oldId, newId }: SessionMove): void {
  const { exp, transient } = context.oidc?.session ?? {};
  const expires = transient || exp === undefined ? undefined : new Date(exp * 1_000);
  const options = { ...COOKIE_OPTIONS, expires };
  context.oidc?.cookies?.set(cookieName(context), `${oldId}.${newId}`, options);
}

/** Returns the id to which the current browser's session may have moved from `oldId`. */
export function possibleNewId(oldId: string): string | undefined {
  const context = requests.getStore()?.context;
  const value = context?.oidc?.cookies?.get(cookieName(context), COOKIE_OPTIONS);
  return value?.startsWith(`${oldId}.`) ? value.slice(oldId.length + 1) : undefined;
}

function cookieName({ oidc }: ProviderContext): string {
  return `${oidc?.provider?.cookieName?.("session") ?? ""}_moved`;
}
