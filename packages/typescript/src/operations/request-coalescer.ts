/**
 * Simultaneous calls with the same content share one request. The shared request runs until the
 * latest deadline of these calls. Each call stops waiting at its own deadline, or when its own
 * signal aborts.
 */

import { now, within } from "../clock.js";
import { JetonError } from "../error.js";
import { removeListenerLimit } from "../transport/call-options.js";

/**
 * How long a caller keeps waiting after its deadline. This delay lets the shared request time out
 * first, with a more specific error.
 */
const DEADLINE_SLACK_MS = 50;

interface SharedRequest<T> {
  answer?: Promise<T>;
  /** The latest deadline of all callers. */
  deadline: number;
  callers: number;
  readonly stop: AbortController;
}

/** Coalesces concurrent calls with the same key into one request. */
export class RequestCoalescer<T> {
  readonly #requestsInFlight = new Map<string, SharedRequest<T>>();
  readonly #abortsWhenAbandoned: boolean;

  /** If `stops` is set, a shared request is aborted once all its callers have stopped waiting. */
  constructor({ stops = false } = {}) {
    this.#abortsWhenAbandoned = stops;
  }

  /**
   * Returns the response for `key`, and whether this call sent the request. The callback receives the
   * deadline, which later callers may extend.
   */
  async request(
    key: string,
    deadline: number,
    signal: AbortSignal | undefined,
    send: (deadline: () => number, signal: AbortSignal) => Promise<T>,
  ): Promise<{ answer: T; first: boolean }> {
    const existing = this.#requestsInFlight.get(key);
    if (signal?.aborted === true) {
      throw new JetonError("ABORTED", "the call was aborted", { cause: signal.reason });
    }

    removeListenerLimit(signal);
    const shared = existing ?? { deadline, callers: 0, stop: new AbortController() };
    const forget = (): boolean =>
      this.#requestsInFlight.get(key) === shared && this.#requestsInFlight.delete(key);
    shared.callers++;
    shared.deadline = Math.max(shared.deadline, deadline);
    shared.answer ??= send(() => shared.deadline, shared.stop.signal).finally(forget);
    this.#requestsInFlight.set(key, shared);
    const result = await within(shared.answer, deadline - now() + DEADLINE_SLACK_MS, { signal });
    if (result !== undefined) {
      return { answer: result.value, first: existing === undefined };
    }
    if (--shared.callers === 0 && this.#abortsWhenAbandoned) {
      forget();
      shared.stop.abort();
    }
    if (signal?.reason !== undefined) {
      const message = "the call was aborted; whether it happened is unknown";
      throw new JetonError("ABORTED", message, { outcomeKnown: false, cause: signal.reason });
    }

    const message = "no answer in time; it may still be under way";
    throw new JetonError("DEADLINE_EXCEEDED", message, { retriable: true, outcomeKnown: false });
  }
}
