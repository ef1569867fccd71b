/** The request and response types of pipeline operations. */

import type { Operation, OperationResult } from "../generated/jeton/v1/pipeline.js";
import type { NodeFailure } from "./failure.js";

/** An operation of any kind. */
export type AnyRequest = NonNullable<Operation["request"]>;
/** A response of any kind, including failures. */
export type AnyResponse = NonNullable<OperationResult["response"]>;
/** The kinds of operations, named as in `pipeline.proto`. */
export type Kind = AnyRequest["$case"];
/** The request of an operation of this kind. */
export type RequestOf<K extends Kind> = Extract<AnyRequest, { $case: K }>["value"];
/** The response to an operation of this kind. */
export type ResponseOf<K extends Kind> = Extract<AnyResponse, { $case: K }>["value"];

/**
 * The monotonic times at which an operation's first attempt began, and at which its current attempt
 * times out.
 */
export interface Attempt {
  readonly firstAt: number;
  readonly endsAt: number;
}

/** The outcome of one attempt. */
export type Outcome<T = AnyResponse> =
  { readonly status: "answer"; readonly response: T } | FailedAttempt;

/** The outcome of a failed attempt. */
export type FailedAttempt =
  /** The request was never sent. */
  | { readonly status: "notSent"; readonly why: string }
  /** The connection broke after the request was sent. */
  | { readonly status: "lost"; readonly why: string }
  /** The attempt timed out. */
  | { readonly status: "timeout"; readonly sent: boolean }
  /** The caller aborted the call. */
  | { readonly status: "abort"; readonly sent: boolean }
  /** Too many requests are outstanding. */
  | { readonly status: "full"; readonly max: number }
  /** The node reported a failure. */
  | { readonly status: "failure"; readonly failure: NodeFailure }
  /** The response was malformed. */
  | { readonly status: "garbled"; readonly what: string };
