import { setMaxListeners } from "node:events";

/** Options that every call accepts. */
export interface CallOptions {
  /** The call's timeout, including retries: at most 10 min. Default: the client's `timeoutMs`. */
  readonly timeoutMs?: number | undefined;
  /** Aborts the call. A write that was already sent may still take effect. */
  readonly signal?: AbortSignal | undefined;
}

/**
 * Lets any number of calls, views and watches listen to one signal: Node 20 reports more than ten listeners as a
 * leak of memory.
 */
export function removeListenerLimit(signal: AbortSignal | undefined): void {
  if (signal === undefined) {
    return;
  }
  try {
    setMaxListeners(Infinity, signal);
  } catch {
    // A signal from a polyfill has no listener limit.
  }
}
