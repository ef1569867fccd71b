/**
 * Monotonic time, for deadlines, ages and leases.
 *
 * On many systems such clocks stop while the machine is suspended, but the cluster's time continues. Wall clocks
 * don't stop: if one has advanced some seconds more, the machine was suspended. If the wall clock was only set
 * ahead, leases and views end early, which is safe. Setting it back has no effect.
 */

import { performance } from "node:perf_hooks";

/** A wall clock that is further by this since the last look shows that the machine was suspended. */
const SUSPENDED_MIN_MS = 1_000;

let suspendedMs = 0;
let aheadMs = Date.now() - performance.now();

/** Milliseconds since this process began, those that the machine was suspended for included. */
export function now(): number {
  const at = performance.now();
  const ahead = Date.now() - at;
  if (ahead - aheadMs >= SUSPENDED_MIN_MS) {
    suspendedMs += ahead - aheadMs;
  }
  aheadMs = ahead;
  return at + suspendedMs;
}

/** How a wait may end early. */
export interface SleepOptions {
  /** Ends the wait. */
  readonly signal?: AbortSignal | undefined;
  /** Lets the process end meanwhile. */
  readonly background?: boolean | undefined;
}

/** A pause. Ends early, without an error, when the signal is aborted. */
export async function sleep(ms: number, options: SleepOptions = {}): Promise<void> {
  await within(new Promise<never>(() => undefined), ms, options);
}

/** Waits for work, which goes on in any case. Returns nothing once `ms` have passed, or the signal is aborted. */
export async function within<T>(
  work: Promise<T>,
  ms: number,
  { signal, background }: SleepOptions = {},
): Promise<{ readonly value: T } | undefined> {
  return await new Promise((resolve, reject) => {
    const cleanUp = (): void => {
      clearTimeout(timer);
      signal?.removeEventListener("abort", giveUp);
    };
    const giveUp = (): void => {
      cleanUp();
      resolve(undefined);
    };
    const timer = ms === Infinity ? undefined : setTimeout(giveUp, Math.max(0, ms));
    if (background === true) {
      timer?.unref();
    }
    signal?.addEventListener("abort", giveUp);
    work
      .then((value) => ({ value }))
      .finally(cleanUp)
      .then(resolve, reject);
    if (signal?.aborted === true) {
      giveUp();
    }
  });
}

/** In how many parts {@link patiently} waits. */
const PARTS = 10;

/**
 * Calls back after so long, of which time that this process was busy counts for a tenth at most: what has
 * arrived meanwhile, and what has to be answered before more arrives, gets its turn. Returns what cancels it.
 */
export function patiently(ms: number, callback: () => void, background = false): () => void {
  let left = PARTS;
  const timer = setInterval(() => {
    if (--left === 0) {
      clearInterval(timer);
      callback();
    }
  }, ms / PARTS);
  if (background) {
    timer.unref();
  }
  return () => {
    clearInterval(timer);
  };
}
