/**
 * The list of a user's sessions. better-auth reads it, changes it and writes it back. So of two simultaneous
 * sign-ins, one could be missing, and would survive when the user's other sessions are revoked.
 *
 * To prevent this, each request remembers what it has read, and only its changes are applied to the current list.
 * Asynchronous context identifies the request.
 */

import { AsyncLocalStorage } from "node:async_hooks";

/** A session in the list, as better-auth writes it. */
interface Entry {
  readonly token: string;
  /** The session's expiry, in Unix milliseconds. */
  readonly expiresAt: number;
}

interface ListRead {
  readonly key: string;
  text: string | undefined;
}

const PREFIX = "active-sessions-";

const listReads = new AsyncLocalStorage<ListRead>();

/** Returns whether a key holds a user's session list. */
export function isSessionList(key: string): boolean {
  return key.startsWith(PREFIX);
}

/** Tracks a read of the list for the rest of the request. Call this before any `await`, and set `text` later. */
export function trackListRead(key: string): ListRead {
  const reading = { key, text: undefined };
  listReads.enterWith(reading);
  return reading;
}

/** Applies this request's changes to the stored list. Returns `undefined` if no unexpired session remains. */
export function mergeSessionList(
  key: string,
  written: string | undefined,
  stored: string | undefined,
): { readonly text: string; readonly ttl: number } | undefined {
  const reading = listReads.getStore();
  const read = entriesOf(reading?.key === key ? reading.text : undefined);
  const wanted = entriesOf(written);
  const changed = new Map(
    [...wanted].filter(([token, { expiresAt }]) => read.get(token)?.expiresAt !== expiresAt),
  );
  const unchanged = [...entriesOf(stored).values()].filter(
    ({ token }) => !changed.has(token) && (wanted.has(token) || !read.has(token)),
  );
  const list = [...unchanged, ...changed.values()].sort((a, b) => a.expiresAt - b.expiresAt);
  const ttl = Math.floor(((list.at(-1)?.expiresAt ?? 0) - Date.now()) / 1_000);
  return ttl > 0 ? { text: JSON.stringify(list), ttl } : undefined;
}

function entriesOf(text: string | undefined): ReadonlyMap<string, Entry> {
  const list = JSON.parse(text ?? "[]") as readonly Entry[];
  return new Map(list.map((entry) => [entry.token, entry]));
}
