/**
 * Simultaneous calls with the same content share one request. It lasts until the latest of their deadlines. Each
 * call stops waiting at its own deadline, or when its own signal aborts.
 */

import { now, within } from "../clock.js";
import { JetonError } from "../error.js";
import { unlimited } from "../transport/call-options.js";

/** Without a more patient caller the request itself ends at the deadline, and knows more. */
const LAST_WORD_MS = 50;

interface Shared<T> {
  answer?: Promise<T>;
  /** When the most patient caller stops waiting. */
  deadline: number;
  callers: number;
  readonly stop: AbortController;
}

/** The requests that are under way, by the content of their calls. */
export class Sharing<T> {
  readonly #shared = new Map<string, Shared<T>>();
  readonly #stops: boolean;

  /** With `stops`, the signal of a request aborts once all its callers have gone. */
  constructor({ stops = false } = {}) {
    this.#stops = stops;
  }

  /**
   * Returns the answer for `key`, and whether this call has sent the request. `ask` gets the deadline, which later
   * callers may extend.
   */
  async ask(
    key: string,
    deadline: number,
    signal: AbortSignal | undefined,
    ask: (deadline: () => number, signal: AbortSignal) => Promise<T>,
  ): Promise<{ answer: T; first: boolean }> {
    const known = this.#shared.get(key);
    if (signal?.aborted === true) {
      throw new JetonError("ABORTED", "the call was aborted", { cause: signal.reason });
    }
    unlimited(signal);
    const shared = known ?? { deadline, callers: 0, stop: new AbortController() };
    const forget = (): boolean => this.#shared.get(key) === shared && this.#shared.delete(key);
    shared.callers++;
    shared.deadline = Math.max(shared.deadline, deadline);
    shared.answer ??= ask(() => shared.deadline, shared.stop.signal).finally(forget);
    this.#shared.set(key, shared);
    const came = await within(shared.answer, deadline - now() + LAST_WORD_MS, { signal });
    if (came !== undefined) {
      return { answer: came.value, first: known === undefined };
    }
    if (--shared.callers === 0 && this.#stops) {
      forget();
      shared.stop.abort();
    }
    if (signal?.reason !== undefined) {
      const words = "the call was aborted; whether it happened is unknown";
      throw new JetonError("ABORTED", words, { outcomeKnown: false, cause: signal.reason });
    }
    const words = "no answer in time; it may still be under way";
    throw new JetonError("DEADLINE_EXCEEDED", words, { retriable: true, outcomeKnown: false });
  }
}
