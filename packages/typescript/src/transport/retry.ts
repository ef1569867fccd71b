/**
 * Decides what to repeat, when, and which error to report at the end.
 *
 * | outcome | retry? | may the write have been applied? |
 * |---|---|---|
 * | not sent, or reported as not executed | yes | no |
 * | connection lost, or attempt timed out | yes, with the same request id | yes |
 * | `UNAVAILABLE`, `DEADLINE_EXCEEDED`, `CANCELLED`, overload | yes, with the same request id | yes |
 * | the rotation limit | after an attempt that may have happened | – |
 * | anything else | no | as before; yes if it is `INTERNAL` |
 *
 * Once an attempt may have had an effect, no later failure changes that: that attempt may still be
 * in transit. Only a response shows whether the write was applied.
 *
 * Retries use exponential backoff with jitter, so that the clients of a failed node don't reconnect
 * at the same time. The client waits for the retry delay that a node requests. It skips that delay
 * for the first redirect to the leader, because the delay is meant for retries at the same node.
 */

import { JetonError, malformed } from "../error.js";
import type { NodeFailure } from "./failure.js";
import type { FailedAttempt } from "./operation.js";

/**
 * Why a retry is safe. `"read"`: the call changes nothing. `"named"`: the call has a request id, by
 * which the cluster deduplicates it.
 */
export type RetrySafety = "read" | "named";

/** The maximum number of leader redirects for one operation. */
const REDIRECTS_MAX = 3;
/**
 * After the cluster has reported a failure, a call is retried only if at least this much time
 * remains until its deadline.
 */
const LAST_ATTEMPT_MIN_MS = 50;
const BACKOFF_FIRST_MS = 10;
const BACKOFF_MAX_MS = 200;

/** The next action after a failed attempt. */
export interface RetryDecision {
  /**
   * The leader's address, if the failure contained it. If the client may connect to that address,
   * it retries there even if `error` is set.
   */
  readonly leader?: string | undefined;
  /** The final error. If unset, another attempt follows after the backoff. */
  readonly error?: JetonError;
  readonly backoffMs: number;
  /** Whether the client should fail over to another node. */
  readonly failOver: boolean;
}

/** The retry state of one operation. */
export class Retry {
  readonly #retrySafety: RetrySafety;
  readonly #firstAttemptTimeoutMs: number;
  #attempts = 0;
  /** The number of attempts that timed out. */
  #timeouts = 0;
  /** When the latest attempt has to end. */
  #endsAt = Infinity;
  #redirects = 0;
  /** Whether any attempt has reached a node. */
  #hasReachedNode = false;
  /** Whether any attempt may have taken effect. */
  #isOutcomeUnknown = false;
  /** The cluster's latest failure. */
  #lastFailure: string | undefined;

  constructor(repeat: RetrySafety, firstAttemptTimeoutMs: number) {
    this.#retrySafety = repeat;
    this.#firstAttemptTimeoutMs = firstAttemptTimeoutMs;
  }

  /**
   * Starts an attempt, and returns its deadline. The attempt timeout doubles only after an attempt has timed out. If
   * immediate failures doubled it, too, one unresponsive node could use up the call's remaining time.
   */
  begin(now: number): number {
    this.#attempts++;
    this.#endsAt = now + this.#firstAttemptTimeoutMs * 2 ** Math.min(this.#timeouts, 16);
    return this.#endsAt;
  }

  /** Counts a leader redirect, and returns the delay before following it. */
  followRedirect({ backoffMs }: RetryDecision): number {
    return this.#redirects++ === 0 ? 0 : backoffMs;
  }

  /** Decides whether and when to retry a failed attempt, given the call's remaining time. */
  evaluate(outcome: FailedAttempt, now: number, leftMs: number): RetryDecision {
    // Detect a timeout from the attempt's outcome, and not only from the clock. Both the node and
    // the local timer may report a timeout slightly before the attempt's deadline.
    const isLate =
      outcome.status === "failure"
        ? outcome.failure.code === "DEADLINE_EXCEEDED"
        : outcome.status === "timeout";
    this.#timeouts += isLate || now >= this.#endsAt ? 1 : 0;
    if (outcome.status === "lost" || ("sent" in outcome && outcome.sent)) {
      this.#markOutcomeUnknown();
    }

    switch (outcome.status) {
      case "failure":
        return this.#handleFailure(outcome.failure, leftMs);
      case "notSent":
      case "lost":
        return this.#planRetry(0, true, outcome.why, leftMs);
      case "timeout":
        this.#hasReachedNode = true;
        return this.#planRetry(0, true, "no answer in time", leftMs);
      case "abort":
        return stop(this.ended("ABORTED", "the call was aborted"));
      case "full": {
        const message = `${String(outcome.max)} operations are outstanding on this client`;
        return this.#isOutcomeUnknown
          ? this.#planRetry(0, false, message, leftMs)
          : stop(new JetonError("OVERLOADED", message, { retriable: true }));
      }
      case "garbled":
        return stop(malformed(outcome.what));
    }
  }

  /** Creates the error for an operation that was aborted, or whose client was closed. */
  ended(reason: "ABORTED" | "CLOSED", why: string, cause?: unknown): JetonError {
    return new JetonError(reason, `${why}${this.#unknownOutcomeHint()}`, {
      outcomeKnown: !this.#isOutcomeUnknown,
      cause,
    });
  }

  #handleFailure(failure: NodeFailure, leftMs: number): RetryDecision {
    this.#hasReachedNode = true;
    const { code, reason, message, notExecuted, leader } = failure;
    const limited = reason === "RATE_LIMITED";
    const overloaded = code === "RESOURCE_EXHAUSTED" && !limited;
    const isTransient =
      code === "UNAVAILABLE" || code === "DEADLINE_EXCEEDED" || code === "CANCELLED";
    if (!notExecuted && (isTransient || overloaded || code === "INTERNAL")) {
      this.#markOutcomeUnknown();
    }
    if (!isTransient && !overloaded && !(limited && this.#isOutcomeUnknown)) {
      return stop(this.#errorOf(failure));
    }

    this.#lastFailure = message;
    // Switch to another node only after a transient failure. A call that has exceeded a limit would
    // meet the same limit on every node.
    const next = this.#planRetry(failure.retryAfterMs ?? 0, isTransient, message, leftMs, failure);
    const mayRedirect =
      this.#redirects === 0 || (this.#redirects < REDIRECTS_MAX && next.error === undefined);
    return isTransient && mayRedirect && leftMs > 0 ? { ...next, leader } : next;
  }

  #planRetry(
    atLeastMs: number,
    failOver: boolean,
    why: string,
    leftMs: number,
    failure?: NodeFailure,
  ): RetryDecision {
    const bound = Math.min(BACKOFF_FIRST_MS * 2 ** Math.max(0, this.#attempts - 1), BACKOFF_MAX_MS);
    const backoffMs = atLeastMs + Math.random() * bound;
    // Don't start an attempt just before the deadline. It would probably time out, and that timeout
    // is less useful to the caller than the failure that the cluster has already reported.
    const spareMs =
      this.#lastFailure !== undefined && !this.#isOutcomeUnknown ? LAST_ATTEMPT_MIN_MS : 0;
    return backoffMs + spareMs < leftMs
      ? { backoffMs, failOver }
      : { backoffMs, failOver, error: this.#deadlineError(why, failure) };
  }

  #markOutcomeUnknown(): void {
    this.#hasReachedNode = true;
    this.#isOutcomeUnknown ||= this.#retrySafety !== "read";
  }

  #unknownOutcomeHint(): string {
    return this.#isOutcomeUnknown
      ? "; whether it happened is unknown: repeat it under the same requestId"
      : "";
  }

  /** Creates the error for an operation that has run out of time. */
  #deadlineError(why: string, failure: NodeFailure | undefined): JetonError {
    if (!this.#hasReachedNode) {
      return new JetonError("UNREACHABLE", `no node can be reached: ${why}`, { retriable: true });
    }

    const lastFailure = this.#lastFailure;
    const before =
      lastFailure !== undefined && lastFailure !== why ? `; before it: ${lastFailure}` : "";
    const overloaded = failure?.code === "RESOURCE_EXHAUSTED";
    const reason = overloaded ? failure.reason : "DEADLINE_EXCEEDED";
    const attempts = `${String(this.#attempts)} attempt${this.#attempts === 1 ? "" : "s"}`;
    const message = `no answer after ${attempts}: ${why}${before}${this.#unknownOutcomeHint()}`;
    return new JetonError(reason, message, {
      retriable: true,
      outcomeKnown: !this.#isOutcomeUnknown,
      retryAfterMs: failure?.retryAfterMs,
    });
  }

  #errorOf({ code, reason, message, retryAfterMs, violations }: NodeFailure): JetonError {
    const description = `${message || code}${this.#unknownOutcomeHint()}`;
    return new JetonError(reason === "TRANSPORT" ? code : reason, description, {
      retriable: code === "RESOURCE_EXHAUSTED",
      outcomeKnown: !this.#isOutcomeUnknown,
      retryAfterMs,
      violations,
    });
  }
}

function stop(error: JetonError): RetryDecision {
  return { backoffMs: 0, failOver: false, error };
}
