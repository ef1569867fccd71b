/** Waits for a condition. */

import { setTimeout as sleep } from "node:timers/promises";

/** Polls until the condition holds. @throws Error on timeout. */
export async function until(
  what: string,
  condition: () => boolean | Promise<boolean>,
  timeoutMs = 20_000,
): Promise<void> {
  const deadline = performance.now() + timeoutMs;
  while (!(await condition())) {
    if (performance.now() > deadline) {
      throw new Error(`not within ${String(timeoutMs)} ms: ${what}`);
    }
    await sleep(50);
  }
}
