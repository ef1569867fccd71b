import { setMaxListeners } from "node:events";

/** Options that every call accepts. */
export interface CallOptions {
  /** The call's timeout, including retries: at most 10 min. Default: the client's `timeoutMs`. */
  readonly timeoutMs?: number | undefined;
  /** Aborts the call. A write that was already sent may still take effect. */
  readonly signal?: AbortSignal | undefined;
}

/**
 * Removes the listener limit of an `AbortSignal`, so that any number of calls, views and watches
 * can share it. Node.js 20 otherwise warns of a memory leak at more than ten listeners.
 */
export function removeListenerLimit(signal: AbortSignal | undefined): void {
  if (signal === undefined) {
    return;
  }
  try {
    setMaxListeners(Infinity, signal);
  } catch {
    // Ignore the error: it means that the `AbortSignal` comes from a polyfill, which has no
    // listener limit to remove.
  }
}
