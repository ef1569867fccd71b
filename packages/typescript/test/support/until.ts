/** Waits for a condition instead of sleeping for a fixed time. */

import { setTimeout as sleep } from "node:timers/promises";

/** Polls until `condition` holds. On timeout, fails with the condition's description. */
export async function until(
  what: string,
  condition: () => boolean | Promise<boolean>,
  timeoutMs = 60_000,
): Promise<void> {
  const deadline = performance.now() + timeoutMs;
  while (!(await condition())) {
    if (performance.now() > deadline) {
      throw new Error(`not within ${String(timeoutMs)} ms: ${what}`);
    }
    await sleep(10);
  }
}
