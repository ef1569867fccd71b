/**
 * Decides what to repeat, when, and which error to report at the end.
 *
 * | what came | again? | may it have happened? |
 * |---|---|---|
 * | it never left, or the cluster says that it did not happen | yes | no |
 * | its connection broke, or the attempt's time is over | yes, under its name | yes |
 * | `UNAVAILABLE`, `DEADLINE_EXCEEDED`, `CANCELLED`, overload | the same | yes |
 * | the rotation limit | after an attempt that may have happened | – |
 * | anything else | no | as before; yes if it is `INTERNAL` |
 *
 * Once an attempt may have had an effect, no later failure changes that: the first one may still be on its way.
 * Only an answer decides.
 *
 * Pauses are random below a limit that doubles, so that the clients of a failed node don't reconnect at the same
 * time. A pause that the cluster names is kept, except the first time that a failure names the leader: the pause is
 * meant for calls to the same node.
 */

import { JetonError, malformed } from "../error.js";
import type { NodeFailure } from "./failure.js";
import type { NoAnswer } from "./operation.js";

/** Whether a repetition is harmless in itself, or because the cluster knows it by its name. */
export type Repeat = "read" | "named";

/** How often one operation goes where a failure pointed. */
const HOPS_MAX = 3;
/** The minimum time for another attempt, if the cluster has already returned a failure. */
const LAST_TRY_MS = 50;
const BACKOFF_FIRST_MS = 10;
const BACKOFF_MAX_MS = 200;

/** What to do after an attempt that gave no answer. */
export interface Next {
  /** The address that a failure named as the leader's. If the client may go there, it does, whatever `error` is. */
  readonly leader?: string | undefined;
  /** The error that ends the operation. Missing: another attempt follows after the pause. */
  readonly error?: JetonError;
  readonly pauseMs: number;
  /** This call and others continue at another node, if there is one. */
  readonly elsewhere: boolean;
}

/** The attempts at one operation so far. */
export class Retry {
  readonly #repeat: Repeat;
  readonly #paceMs: number;
  #attempts = 0;
  /** Attempts that took all their time. */
  #timeouts = 0;
  /** When the latest attempt has to end. */
  #endsAt = Infinity;
  #hops = 0;
  /** Whether any attempt found a node. */
  #reached = false;
  /** Whether any attempt may have happened. */
  #unknown = false;
  /** The cluster's latest failure. */
  #said: string | undefined;

  constructor(repeat: Repeat, paceMs: number) {
    this.#repeat = repeat;
    this.#paceMs = paceMs;
  }

  /**
   * Begins an attempt, and returns when it ends. Only after attempts that took all their time it gets more: after
   * quick failures a silent node must not get the time in which another one would answer.
   */
  begin(now: number): number {
    this.#attempts++;
    this.#endsAt = now + this.#paceMs * 2 ** Math.min(this.#timeouts, 16);
    return this.#endsAt;
  }

  /** The next attempt goes where the failure pointed. Returns the pause before it. */
  hop({ pauseMs }: Next): number {
    return this.#hops++ === 0 ? 0 : pauseMs;
  }

  /** Judges what came `now` instead of an answer, with so much time left. */
  judge(outcome: NoAnswer, now: number, leftMs: number): Next {
    // A node reports that the time is over a little before the attempt has to end. Timers may be early, too.
    const isLate =
      outcome.came === "failure"
        ? outcome.failure.code === "DEADLINE_EXCEEDED"
        : outcome.came === "timeout";
    this.#timeouts += isLate || now >= this.#endsAt ? 1 : 0;
    if (outcome.came === "lost" || ("sent" in outcome && outcome.sent)) {
      this.#mayHaveHappened();
    }
    switch (outcome.came) {
      case "failure":
        return this.#failed(outcome.failure, leftMs);
      case "notSent":
      case "lost":
        return this.#again(0, true, outcome.why, leftMs);
      case "timeout":
        this.#reached = true;
        return this.#again(0, true, "no answer in time", leftMs);
      case "abort":
        return stop(this.ended("ABORTED", "the call was aborted"));
      case "full": {
        const words = `${String(outcome.max)} operations are outstanding on this client`;
        return this.#unknown
          ? this.#again(0, false, words, leftMs)
          : stop(new JetonError("OVERLOADED", words, { retriable: true }));
      }
      case "garbled":
        return stop(malformed(outcome.what));
    }
  }

  /** The error of an operation that ends before it is answered. */
  ended(reason: "ABORTED" | "CLOSED", why: string, cause?: unknown): JetonError {
    return new JetonError(reason, `${why}${this.#hint()}`, { outcomeKnown: !this.#unknown, cause });
  }

  #failed(failure: NodeFailure, leftMs: number): Next {
    this.#reached = true;
    const { code, reason, message, notExecuted, leader } = failure;
    const limited = reason === "RATE_LIMITED";
    const overloaded = code === "RESOURCE_EXHAUSTED" && !limited;
    const passing = code === "UNAVAILABLE" || code === "DEADLINE_EXCEEDED" || code === "CANCELLED";
    if (!notExecuted && (passing || overloaded || code === "INTERNAL")) {
      this.#mayHaveHappened();
    }
    if (!passing && !overloaded && !(limited && this.#unknown)) {
      return stop(this.#errorOf(failure));
    }
    this.#said = message;
    // Another node may have what this one lacks; a limit is the same everywhere.
    const next = this.#again(failure.retryAfterMs ?? 0, passing, message, leftMs, failure);
    const mayHop = this.#hops === 0 || (this.#hops < HOPS_MAX && next.error === undefined);
    return passing && mayHop && leftMs > 0 ? { ...next, leader } : next;
  }

  #again(
    atLeastMs: number,
    elsewhere: boolean,
    why: string,
    leftMs: number,
    failure?: NodeFailure,
  ): Next {
    const bound = Math.min(BACKOFF_FIRST_MS * 2 ** Math.max(0, this.#attempts - 1), BACKOFF_MAX_MS);
    const pauseMs = atLeastMs + Math.random() * bound;
    // The cluster's own failure is more useful than the timeout of a last, short attempt.
    const spareMs = this.#said !== undefined && !this.#unknown ? LAST_TRY_MS : 0;
    return pauseMs + spareMs < leftMs
      ? { pauseMs, elsewhere }
      : { pauseMs, elsewhere, error: this.#gaveUp(why, failure) };
  }

  #mayHaveHappened(): void {
    this.#reached = true;
    this.#unknown ||= this.#repeat !== "read";
  }

  #hint(): string {
    return this.#unknown
      ? "; whether it happened is unknown: repeat it under the same requestId"
      : "";
  }

  /** The error of an operation that got no answer in its time. */
  #gaveUp(why: string, failure: NodeFailure | undefined): JetonError {
    if (!this.#reached) {
      return new JetonError("UNREACHABLE", `no node can be reached: ${why}`, { retriable: true });
    }
    const said = this.#said;
    const before = said !== undefined && said !== why ? `; before it: ${said}` : "";
    const overloaded = failure?.code === "RESOURCE_EXHAUSTED";
    const reason = overloaded ? failure.reason : "DEADLINE_EXCEEDED";
    const attempts = `${String(this.#attempts)} attempt${this.#attempts === 1 ? "" : "s"}`;
    const message = `no answer after ${attempts}: ${why}${before}${this.#hint()}`;
    return new JetonError(reason, message, {
      retriable: true,
      outcomeKnown: !this.#unknown,
      retryAfterMs: failure?.retryAfterMs,
    });
  }

  #errorOf({ code, reason, message, retryAfterMs, violations }: NodeFailure): JetonError {
    const words = `${message || code}${this.#hint()}`;
    return new JetonError(reason === "TRANSPORT" ? code : reason, words, {
      retriable: code === "RESOURCE_EXHAUSTED",
      outcomeKnown: !this.#unknown,
      retryAfterMs,
      violations,
    });
  }
}

function stop(error: JetonError): Next {
  return { pauseMs: 0, elsewhere: false, error };
}
