/**
 * What goes wrong with a call, by what a caller can do about it. A refusal is none of this: the
 * cluster has judged then, and its answer is a value (see `refusal.ts`).
 */

/** A field that was wrong. */
export interface Violation {
  /** Its path, as the cluster calls it. */
  readonly field: string;
  /** What was wrong and what to do. */
  readonly problem: string;
}

/**
 * Why a call failed: the cluster's own reasons, as `docs/reference/requests.md` lists them, and
 * those that only a client can find. Newer clusters may know more.
 */
export type Reason =
  /** A field is wrong: see {@link JetonError.violations}. */
  | "INVALID_REQUEST"
  /** The deadline passed before there was an answer. */
  | "DEADLINE_EXCEEDED"
  /** No node could be reached. */
  | "UNREACHABLE"
  /** The signal that was given was aborted: see `cause`. */
  | "ABORTED"
  /** The client was closed. */
  | "CLOSED"
  /** Faster than the tenant allows. */
  | "RATE_LIMITED"
  /** Too much waits already, here or there. */
  | "OVERLOADED"
  /** More than a command may have. */
  | "TOO_LARGE"
  /** The answer breaks the protocol: a bug, or versions that don't fit. */
  | "MALFORMED_RESPONSE"
  /** The successor that another caller left in the store can't be opened. */
  | "SEAL_UNREADABLE"
  /** A lease was lost before the work under it was done. */
  | "LEASE_LOST"
  /** The function that refreshes an upstream token failed, here or at another caller. */
  | "REFRESH_FAILED"
  | (string & Record<never, never>);

/** What a {@link JetonError} is made of. */
export interface ErrorParts {
  readonly retriable?: boolean;
  readonly outcomeKnown?: boolean;
  readonly retryAfterMs?: number | undefined;
  readonly violations?: readonly Violation[];
  readonly cause?: unknown;
}

/** A call that got no answer it could use. */
export class JetonError extends Error {
  override readonly name: string = "JetonError";
  /** Why, for programs. */
  readonly reason: Reason;
  /** Whether the same call may succeed later, as it is. */
  readonly retriable: boolean;
  /**
   * `true`: it certainly did not happen (or was a read). `false`: it may have happened, or may still
   * happen. Repeat it under the same `requestId` then. It may also take effect after a read.
   */
  readonly outcomeKnown: boolean;
  /** When to retry, if the cluster named a time. */
  readonly retryAfterMs: number | undefined;
  /** Every field that was wrong, as far as they were looked at. */
  readonly violations: readonly Violation[];

  constructor(reason: Reason, message: string, parts: ErrorParts = {}) {
    super(message, parts.cause === undefined ? undefined : { cause: parts.cause });
    this.reason = reason;
    this.retriable = parts.retriable ?? false;
    this.outcomeKnown = parts.outcomeKnown ?? true;
    this.retryAfterMs = parts.retryAfterMs;
    this.violations = parts.violations ?? [];
  }
}

/** The error of fields that are wrong before anything was sent. */
export function invalid(...violations: readonly Violation[]): JetonError {
  const words = violations.map(({ field, problem }) => `${field} ${problem}`).join("; ");
  return new JetonError("INVALID_REQUEST", `the request is invalid: ${words}`, { violations });
}

/** The error for a malformed answer. The call's outcome is unknown. */
export function malformed(what: string): JetonError {
  const message = `the answer breaks the protocol: ${what}`;
  return new JetonError("MALFORMED_RESPONSE", message, { outcomeKnown: false });
}
