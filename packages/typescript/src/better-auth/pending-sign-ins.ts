/**
 * Dates a sign-in that spans several requests from its first request, so that a logout in between
 * refuses it.
 *
 * The first request stores a one-time value, such as a code or a link. That record's origin is the
 * start of the sign-in, and the request that presents the value continues from there.
 */

import { BEFORE_ALL_LOGOUTS } from "../authentication.js";
import { valueAt } from "../storage/owners.js";
import type { CurrentValue } from "../storage/read-sessions.js";
import { currentAuthentication, currentCall, currentEndpoint } from "./endpoint.js";

/**
 * The path prefixes of the endpoints that complete a sign-in with a one-time value. Other endpoints
 * read values that must survive a logout, such as the mark of a trusted device.
 */
const COMPLETING_PATHS = [
  "/two-factor/verify-",
  "/magic-link/verify",
  "/sign-in/email-otp",
  "/email-otp/verify-email",
  "/phone-number/verify",
  "/callback/",
  "/oauth2/callback/",
];

/** Returns whether a key holds a one-time value. */
export function isOneTimeValue(key: string): boolean {
  return key.startsWith("verification:");
}

/** Returns whether the current endpoint's path begins with `prefix`. */
export function isAtPath(prefix: string): boolean {
  return String(valueAt(currentEndpoint(), "path")).startsWith(prefix);
}

/**
 * Uses a read's position as the start of the current call's authentication. If the call completes a
 * sign-in with the value that it has read, the start of that sign-in applies.
 */
export function noteRead(key: string, { text, found, position }: CurrentValue): void {
  const authentication = currentAuthentication();
  authentication?.beginAt(position);
  if (authentication === undefined || text === undefined || !isOneTimeValue(key)) {
    return;
  }

  // The age of a value in the previous storage is unknown, so all earlier logouts apply.
  const origin = found?.record.originPosition ?? BEFORE_ALL_LOGOUTS;
  currentCall()?.valueOrigins.set(identityOf(key, text), origin);
  if (COMPLETING_PATHS.some(isAtPath)) {
    authentication.continueFrom(origin);
  }
}

/**
 * Returns the origin of a one-time value that the current call has read and now writes back, as
 * after a wrong guess. Returns `undefined` for a new value.
 */
export function originOfRewrite(key: string, text: string): bigint | undefined {
  return currentCall()?.valueOrigins.get(identityOf(key, text));
}

/** Identifies a one-time value. A user's codes all have the same key, but differ in `createdAt`. */
function identityOf(key: string, text: string): string {
  return `${key} ${/"createdAt":"[^"]*"/u.exec(text)?.[0] ?? ""}`;
}
