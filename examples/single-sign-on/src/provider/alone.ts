/** Mutual exclusion between the provider's instances. */

import type { Lease } from "jeton-client";

import { jeton } from "./environment.js";

/** Runs `work` under a cluster-wide lock. Skips it if another instance holds the lock too long. */
export async function alone(lock: string, work: (lease: Lease) => Promise<void>): Promise<void> {
  const acquired = await jeton.locks.acquire(lock, { waitMs: 5_000 });
  if (acquired.outcome === "granted") {
    const { lease } = acquired;
    try {
      await lease.whileHeld(async () => {
        await work(lease);
      });
    } finally {
      await lease.release();
    }
  }
}
