/** Operations as a pipeline carries them, with the types that belong together. */

import type { Operation, OperationResult } from "../generated/jeton/v1/pipeline.js";
import type { NodeFailure } from "./failure.js";

/** An operation of any kind. */
export type AnyRequest = NonNullable<Operation["request"]>;
/** An answer of any kind, failures among them. */
export type AnyResponse = NonNullable<OperationResult["response"]>;
/** The kinds of operations, named as in `pipeline.proto`. */
export type Kind = AnyRequest["$case"];
/** The request of an operation of this kind. */
export type RequestOf<K extends Kind> = Extract<AnyRequest, { $case: K }>["value"];
/** What an operation of a kind is answered. */
export type ResponseOf<K extends Kind> = Extract<AnyResponse, { $case: K }>["value"];

/** When an operation was first tried, and when this attempt at it ends, by the monotonic clock. */
export interface Attempt {
  readonly firstAt: number;
  readonly endsAt: number;
}

/** What became of one attempt. */
export type Outcome<T = AnyResponse> = { readonly came: "answer"; readonly response: T } | NoAnswer;

/** What came instead of an answer. */
export type NoAnswer =
  /** It never left this client. */
  | { readonly came: "notSent"; readonly why: string }
  /** It left, and its connection broke. */
  | { readonly came: "lost"; readonly why: string }
  /** The attempt's time is over. */
  | { readonly came: "timeout"; readonly sent: boolean }
  /** Nobody waits for it any more. */
  | { readonly came: "abort"; readonly sent: boolean }
  /** Too many are outstanding to send one more. */
  | { readonly came: "full"; readonly max: number }
  /** The node reported a failure. */
  | { readonly came: "failure"; readonly failure: NodeFailure }
  /** Something that makes no sense. */
  | { readonly came: "garbled"; readonly what: string };
