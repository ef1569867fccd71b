/**
 * Remembers the record that a request has consumed. Tokens of the same grant that it saves afterwards are made from
 * this record: if the grant is revoked in between, they are never stored.
 *
 * The provider consumes a code, and then saves tokens, without passing anything that connects the two. Only the
 * request does, which asynchronous context identifies.
 */

import { AsyncLocalStorage } from "node:async_hooks";

import type { RecordKey } from "../storage/sealed-records.js";

/** A record that was consumed, and its grant. Both are missing until the cluster has answered. */
export interface Source {
  record?: RecordKey;
  grantId?: string | undefined;
}

/** The session that a request has read. */
interface SeenSession {
  /** Since when it has been the session of this login; missing until the cluster has answered. */
  origin?: bigint;
  accountId?: unknown;
  loginTs?: unknown;
}

// Enter these stores before anything is awaited: only then do they last for the rest of the request.
export const sources = new AsyncLocalStorage<Source>();
export const sessions = new AsyncLocalStorage<SeenSession>();

/** Since when a session has been the login that this request has read. */
export function originOf(session: Record<string, unknown>): bigint | undefined {
  const read = sessions.getStore();
  const isSame = read?.accountId === session["accountId"] && read?.loginTs === session["loginTs"];
  // Requests of one connection may share this context: nobody's session is the same as another one.
  return isSame && session["accountId"] !== undefined ? read?.origin : undefined;
}

/** What this request has consumed last, if it was of this grant. */
export function sourceOf(grantId: string): RecordKey | undefined {
  const source = sources.getStore();
  return source?.grantId === grantId ? source.record : undefined;
}
