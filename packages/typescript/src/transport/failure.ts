/** Converts pipeline failures and gRPC statuses to one type. */

import { BadRequest, ErrorInfo, RetryInfo, Status } from "../generated/google/rpc/details.js";
import type { Failure } from "../generated/jeton/v1/pipeline.js";
import type { Violation } from "../error.js";
import { NO_BYTES } from "../values.js";

/** Names of gRPC's codes, by their numbers. */
const CODES = [
  "OK",
  "CANCELLED",
  "UNKNOWN",
  "INVALID_ARGUMENT",
  "DEADLINE_EXCEEDED",
  "NOT_FOUND",
  "ALREADY_EXISTS",
  "PERMISSION_DENIED",
  "RESOURCE_EXHAUSTED",
  "FAILED_PRECONDITION",
  "ABORTED",
  "OUT_OF_RANGE",
  "UNIMPLEMENTED",
  "INTERNAL",
  "UNAVAILABLE",
  "DATA_LOSS",
  "UNAUTHENTICATED",
] as const;

/** A gRPC code, by its name. */
export type Code = (typeof CODES)[number];

/** An error that a node has returned instead of a response. */
export interface NodeFailure {
  readonly code: Code;
  /**
   * The failure reason that the cluster reported, or `TRANSPORT` if the gRPC status has no reason,
   * for example because a proxy sent it.
   */
  readonly reason: string;
  readonly message: string;
  readonly retryAfterMs: number | undefined;
  /** Whether the request certainly had no effect. */
  readonly notExecuted: boolean;
  readonly violations: readonly Violation[];
  /** The leader's client address, if the failure comes from a follower that knows the leader. */
  readonly leader: string | undefined;
}

/** Converts a failure in a pipeline response. */
export function failureFromOperation(failure: Failure): NodeFailure {
  const { code, reason, message, retryAfterMs, notExecuted, violations, metadata } = failure;
  return {
    code: CODES[code] ?? "UNKNOWN",
    reason,
    message,
    retryAfterMs: retryAfterMs === undefined ? undefined : Number(retryAfterMs),
    notExecuted,
    violations: violations.map(({ field, description }) => ({ field, problem: description })),
    leader: metadata.get("leader"),
  };
}

/** Converts a gRPC status and its optional base64-encoded details. */
export function failureFromStatus(code: number, message: string, details: string): NodeFailure {
  const detail = (name: string): Uint8Array =>
    detailsOf(details).find(({ typeUrl }) => typeUrl.endsWith(`/${name}`))?.value ?? NO_BYTES;
  const { reason, metadata } = ErrorInfo.decode(detail("google.rpc.ErrorInfo"));
  const delay = RetryInfo.decode(detail("google.rpc.RetryInfo")).retryDelay;

  return failureFromOperation({
    code,
    reason: reason || "TRANSPORT",
    message,
    retryAfterMs: delay && delay.seconds * 1_000n + BigInt(Math.ceil(delay.nanos / 1e6)),
    notExecuted: metadata.get("not_executed") === "true",
    violations: BadRequest.decode(detail("google.rpc.BadRequest")).fieldViolations,
    metadata,
  });
}

function detailsOf(encoded: string): Status["details"] {
  try {
    return Status.decode(Buffer.from(encoded, "base64")).details;
  } catch {
    // The status is still usable without its malformed details.
    return [];
  }
}
