/**
 * Remembers the record that a request has consumed. Tokens of the same grant that it saves afterwards are made from
 * this record: if the grant is revoked in between, they are never stored.
 *
 * The provider consumes a code, and then saves tokens, without passing anything that connects the two. Only the
 * request does, which asynchronous context identifies.
 */

import { AsyncLocalStorage } from "node:async_hooks";

import type { RecordKey } from "../storage/sealed-records.js";

/** A record that was consumed. */
export interface Source {
  /** The consumed record and its grant, once the cluster has answered. */
  record: RecordKey | undefined;
  grantId: string | undefined;
}

const consumed = new AsyncLocalStorage<Source | undefined>();

/** The session that a request has read. */
export interface SeenSession {
  /** Since when it has been the session of this login; `undefined` until the cluster has answered. */
  origin: bigint | undefined;
  accountId: unknown;
  loginTs: unknown;
}

const seen = new AsyncLocalStorage<SeenSession>();

/** Remembers a session for the rest of the request. Call it before anything is awaited. */
export function rememberSession(session: SeenSession): void {
  seen.enterWith(session);
}

/** Since when a session has been the login that this request has read. */
export function originOf(session: Record<string, unknown>): bigint | undefined {
  const read = seen.getStore();
  const isSame = read?.accountId === session["accountId"] && read?.loginTs === session["loginTs"];
  // Requests of one connection may share this context: nobody's session is the same as another one.
  return isSame && session["accountId"] !== undefined ? read?.origin : undefined;
}

/** Remembers it for the rest of the request. Call it before anything is awaited. */
export function rememberSource(source: Source): void {
  consumed.enterWith(source);
}

/** What this request has consumed last, if it was of this grant. */
export function sourceOf(grantId: string): Source | undefined {
  const source = consumed.getStore();
  return source?.grantId === grantId ? source : undefined;
}

/** A request that ends a grant itself, and then makes something new on it, means that. */
export function forgetSource(grantId: string): void {
  if (sourceOf(grantId) !== undefined) {
    consumed.enterWith(undefined);
  }
}
