/**
 * Remembers the code or refresh token that a request has consumed. Tokens of the same grant that
 * the request saves afterwards name the consumed record in `madeFrom`. The cluster then refuses
 * them if the grant was revoked in between.
 *
 * The provider passes no argument that connects the two calls, so the record is kept in the
 * request's asynchronous context.
 */

import { AsyncLocalStorage } from "node:async_hooks";

import type { RecordKey } from "../storage/sealed-records.js";

/** The record that a request has consumed, and the record's grant. Both are unset until the cluster has responded. */
export interface Source {
  record?: RecordKey;
  grantId?: string | undefined;
}

/** The session that a request has read. */
interface SeenSession {
  /** The session's origin position. Unset until the read completes. */
  origin?: bigint;
  accountId?: unknown;
  loginTs?: unknown;
  device?: string | undefined;
}

// Holds the record that the current request has consumed. Call `enterWith` on `sources` or
// `sessions` before the first `await`. A value that is set later doesn't last for the rest of the
// request.
export const sources = new AsyncLocalStorage<Source>();
export const sessions = new AsyncLocalStorage<SeenSession>();

/**
 * Returns the origin position of the session that this request has read. Returns `undefined` if
 * `session` has no user, or has a different user or login time than at that read.
 */
export function originOf(session: Record<string, unknown>): bigint | undefined {
  const read = sessions.getStore();
  const isSame = read?.accountId === session["accountId"] && read?.loginTs === session["loginTs"];
  // Requests on one connection may share the async context, so `read` may come from another
  // request. Sessions without a user would all look the same, so never match those.
  return isSame && session["accountId"] !== undefined ? read?.origin : undefined;
}

/** Returns the record that this request consumed last, if it belongs to the grant. */
export function sourceOf(grantId: string): RecordKey | undefined {
  const source = sources.getStore();
  return source?.grantId === grantId ? source.record : undefined;
}
