/** The errors of failed calls. Refusals are returned as values instead: see `refusal.ts`. */

/** An invalid field of a request. */
export interface Violation {
  /** The path of the field, such as `where.subject`. */
  readonly field: string;
  /** Why the field is invalid, and how to correct it. */
  readonly problem: string;
}

/**
 * Why a call failed: a reason from the cluster (see `docs/reference/requests.md`) or from this client. Newer
 * clusters may return further reasons.
 */
export type Reason =
  /** A field is invalid: see {@link JetonError.violations}. */
  | "INVALID_REQUEST"
  /** The deadline passed before a response arrived. */
  | "DEADLINE_EXCEEDED"
  /** No node could be reached. */
  | "UNREACHABLE"
  /** The caller's signal was aborted: see `cause`. */
  | "ABORTED"
  /** The client was closed. */
  | "CLOSED"
  /** The tenant's rate limit was exceeded. */
  | "RATE_LIMITED"
  /** Too many requests are pending in the client or on the node. */
  | "OVERLOADED"
  /** The request exceeds the size limit. */
  | "TOO_LARGE"
  /** The response violates the protocol, because of a bug or incompatible versions. */
  | "MALFORMED_RESPONSE"
  /** A sealed value, such as a successor token, can't be decrypted. */
  | "SEAL_UNREADABLE"
  /** A lease was lost before the protected work finished. */
  | "LEASE_LOST"
  /** The refresh of an upstream token failed, in this process or in another. */
  | "REFRESH_FAILED"
  | (string & Record<never, never>);

/** The optional properties of a {@link JetonError}. */
export interface ErrorParts {
  readonly retriable?: boolean;
  readonly outcomeKnown?: boolean;
  readonly retryAfterMs?: number | undefined;
  readonly violations?: readonly Violation[];
  readonly cause?: unknown;
}

/** The error of a failed call. Check `retriable` and `outcomeKnown` before you retry. */
export class JetonError extends Error {
  override readonly name: string = "JetonError";
  /** The machine-readable cause. */
  readonly reason: Reason;
  /** Whether the unchanged call may succeed later. */
  readonly retriable: boolean;
  /**
   * `true` if the call had no effect, or was a read. `false` if the write may have been applied, or may still
   * be applied, even after a later read. In that case, retry with the same `requestId`.
   */
  readonly outcomeKnown: boolean;
  /** How long to wait before a retry, if the cluster specified a delay. */
  readonly retryAfterMs: number | undefined;
  /** The invalid fields that validation found. */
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

/** Creates the error for arguments that fail client-side validation. */
export function invalid(...violations: readonly Violation[]): JetonError {
  const message = violations.map(({ field, problem }) => `${field} ${problem}`).join("; ");
  return new JetonError("INVALID_REQUEST", `the request is invalid: ${message}`, { violations });
}

/** The error for a malformed response. The call's outcome is unknown. */
export function malformed(description: string): JetonError {
  const message = `the response violates the protocol: ${description}`;
  return new JetonError("MALFORMED_RESPONSE", message, { outcomeKnown: false });
}
