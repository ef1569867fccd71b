/** The arguments for consuming a one-time record. */

import { entriesOf, validated } from "../arguments.js";
import type { Consumption as WireConsumption, Precondition } from "../generated/jeton/v1/types.js";
import { digestOf, type Key } from "../tokens/digest.js";
import { NO_BYTES } from "../values.js";

/** Named values that a caller must present to consume a record. The cluster receives only their digests. */
export type Preconditions = Readonly<Record<string, Key>>;

/** Identifies a record to consume, such as an authorization code. */
export interface Consumption {
  /** The record kind. */
  readonly kind: string;
  /** The record's key. */
  readonly key: Key;
  /** The presented values, which must match the record's preconditions exactly: at most 8. */
  readonly preconditions?: Preconditions | undefined;
  /**
   * Identifies the caller, for example by session or IP address. If the record kind limits guesses,
   * failed attempts are counted for this identity.
   */
  readonly guesser?: Key | undefined;
  /**
   * If `true` and the record was already consumed, the call atomically revokes the family that was created from the
   * record, and everything that belongs to the record's grant.
   */
  readonly revokeOnReplay?: boolean | undefined;
  /** Whether later reads still return the value, along with `consumedAt`. By default, the value is erased. */
  readonly keepValue?: boolean | undefined;
}

/** Converts a consumption to its protobuf message. */
export function consumption(input: Consumption): WireConsumption {
  return {
    kind: validated(input, "record").kind,
    key: digestOf(input.key),
    preconditions: preconditions(input.preconditions),
    guesser: input.guesser === undefined ? NO_BYTES : digestOf(input.guesser),
    revokeOnReplay: input.revokeOnReplay ?? false,
    keepValue: input.keepValue ?? false,
  };
}

/** Converts preconditions to protobuf messages. */
export function preconditions(input: Preconditions | undefined): Precondition[] {
  return entriesOf(input ?? {}).map(([name, value]) => ({ name, digest: digestOf(value) }));
}
