/** This region's in-memory revocation view, and its staleness. */

import { jeton } from "./environment.js";

/**
 * The longest time for which a partitioned region may miss a logout. It exceeds the 4 s of a leader
 * change, so that the other regions keep serving during the election.
 */
export const STALENESS_MAX_MS = 8_000;

export const revocations = jeton.view({ maxStalenessMs: STALENESS_MAX_MS });
await revocations.fresh(0n, { timeoutMs: 30_000 });

/** Returns the time since the view was last known to be up to date. */
export function staleness(): number {
  return Math.round(revocations.stalenessMs ?? Infinity);
}
