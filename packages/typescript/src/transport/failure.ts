/** The one form of a node's failure: inside the answers of a pipeline, or as a gRPC status. */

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

/** A node's failure, instead of an answer. */
export interface NodeFailure {
  readonly code: Code;
  /** The cluster's own reason; `TRANSPORT` for a status that was made up on the way. */
  readonly reason: string;
  readonly message: string;
  readonly retryAfterMs: number | undefined;
  /** It certainly did not happen. */
  readonly notExecuted: boolean;
  readonly violations: readonly Violation[];
  /** Client address of the node that leads, if this one knows it and is another. */
  readonly leader: string | undefined;
}

/** A failure inside a pipeline's answer. */
export function ofOperation(failure: Failure): NodeFailure {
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

/** A failure as the end of a stream: its code, its words and, if there are any, its details. */
export function ofStatus(code: number, message: string, details: string): NodeFailure {
  const detail = (name: string): Uint8Array =>
    detailsOf(details).find(({ typeUrl }) => typeUrl.endsWith(`/${name}`))?.value ?? NO_BYTES;
  const { reason, metadata } = ErrorInfo.decode(detail("google.rpc.ErrorInfo"));
  const delay = RetryInfo.decode(detail("google.rpc.RetryInfo")).retryDelay;
  return ofOperation({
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
    // Whatever it is, the status itself still stands.
    return [];
  }
}
