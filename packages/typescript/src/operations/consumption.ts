/** What is shown for a record that is consumed once. */

import { entriesOf, usable } from "../arguments.js";
import type { Consumption as WireConsumption, Precondition } from "../generated/jeton/v1/types.js";
import { digestOf, type Key } from "../tokens/digest.js";
import { NO_BYTES } from "../values.js";

/** Names, and what has to be shown for each: digests of it reach the cluster. */
export type Preconditions = Readonly<Record<string, Key>>;

/** A record to be consumed: a code, for example. */
export interface Consumption {
  readonly kind: string;
  readonly key: Key;
  /** Exactly the record's preconditions: at most 8. */
  readonly preconditions?: Preconditions | undefined;
  /** The session or address whose misses are counted, in kinds that do so. */
  readonly guesser?: Key | undefined;
  /**
   * If the record was consumed before, revokes what was made from it in the same command: its family, and
   * everything of its grant.
   */
  readonly revokeOnReplay?: boolean | undefined;
  /** Later reads still show the value, and `consumedAt`. Default: it is erased. */
  readonly keepValue?: boolean | undefined;
}

/** It as protobuf has it. */
export function consumption(given: Consumption): WireConsumption {
  return {
    kind: usable(given, "record").kind,
    key: digestOf(given.key),
    preconditions: preconditions(given.preconditions),
    guesser: given.guesser === undefined ? NO_BYTES : digestOf(given.guesser),
    revokeOnReplay: given.revokeOnReplay ?? false,
    keepValue: given.keepValue ?? false,
  };
}

/** Preconditions as protobuf has them. */
export function preconditions(given: Preconditions | undefined): Precondition[] {
  return entriesOf(given ?? {}).map(([name, value]) => ({ name, digest: digestOf(value) }));
}
