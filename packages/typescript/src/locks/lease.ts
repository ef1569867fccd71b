/// <reference lib="esnext.disposable" preserve="true" />
/**
 * A held lock. It is renewed automatically, and its holder learns of a loss before another caller can get it.
 *
 * ```text
 *  sent ─────────────── ttl × (1 − 2ε) ──────────▶ own deadline: `signal` is aborted
 *    └─▶ cluster: granted or renewed ─────────── ttl ──────────▶ the next one may have it
 * ```
 *
 * The holder counts from the moment when it *sent* the granted request, by its own monotonic clock, and subtracts ε
 * = 2 % for its clock, and as much for the leader's. The cluster counts from a later moment, and not faster. After
 * a pause or suspension, a process finds that its deadline has passed: check {@link Lease.isHeld} just before each
 * critical step, and send the fence with it.
 */

import { now, sleep, within } from "../clock.js";
import { JetonError } from "../error.js";
import type { LeaseName } from "../generated/jeton/v1/lock.js";

/** Largest error of the rate of a monotonic clock, twice. */
const RATE_ERRORS = 0.04;

/** Timers stand still while the machine is suspended: its end is noticed after this time at most. */
const LOOK_EVERY_MS = 1_000;

/** Gives leases back. */
export type Release = (name: LeaseName, options: { timeoutMs?: number }) => Promise<boolean>;

/** A lock that the caller holds. It is renewed until it is released or lost. */
export class Lease implements AsyncDisposable {
  readonly lock: string;
  readonly holder: string;
  /**
   * Larger than the fence of every earlier grant of this lock. Send it to the protected resource, which should
   * refuse smaller fences than it has seen.
   */
  readonly fence: bigint;
  /** How long each renewal makes it last. */
  readonly ttlMs: number;
  /** Whose lock it is. */
  readonly tenant: string;
  readonly #release: Release;
  readonly #lost = new AbortController();
  #until: number;

  /** @internal */
  constructor(
    tenant: string,
    { lock, holder, fence }: LeaseName,
    ttlMs: number,
    sentAt: number,
    release: Release,
  ) {
    this.tenant = tenant;
    this.lock = lock;
    this.holder = holder;
    this.fence = fence;
    this.ttlMs = ttlMs;
    this.#release = release;
    this.#until = this.#deadline(sentAt);
    void this.#watch();
  }

  /** Whether it may be acted on now. */
  get isHeld(): boolean {
    return !this.#lost.signal.aborted && now() < this.#until;
  }

  /** Aborted when it must not be acted on any more: it was lost, or given back. */
  get signal(): AbortSignal {
    return this.#lost.signal;
  }

  /** How long it may be acted on if nothing renews it. */
  get leftMs(): number {
    return this.isHeld ? this.#until - now() : 0;
  }

  /** Gives the lock back. `false`: the lease had ended before. */
  async release(options: { timeoutMs?: number } = {}): Promise<boolean> {
    const wasHeld = !this.#lost.signal.aborted;
    // From here on the lease must not be used, however long the release takes.
    this.lose("the lock was given back");
    return wasHeld && (await this.#release(this.name, options));
  }

  /** Gives the lock back, best effort: it ends by itself else. */
  async [Symbol.asyncDispose](): Promise<void> {
    await this.release().catch(() => false);
  }

  /**
   * Runs `work` while the lock is held. The signal aborts when the lease is lost.
   *
   * @throws JetonError `LEASE_LOST` if the lease is lost first.
   */
  async whileHeld<T>(work: (signal: AbortSignal) => Promise<T>): Promise<T> {
    const { signal } = this.#lost;
    if (!this.isHeld) {
      // After a pause, the timer may not have run yet.
      this.lose();
      throw signal.reason as Error;
    }
    const done = await within(Promise.resolve(work(signal)), Infinity, { signal });
    if (done === undefined) {
      throw signal.reason as Error;
    }
    return done.value;
  }

  /** @internal */
  get name(): LeaseName {
    return { lock: this.lock, holder: this.holder, fence: this.fence };
  }

  /** When its holder has to stop, by the monotonic clock. @internal */
  get until(): number {
    return this.#until;
  }

  /** The cluster has renewed it, on what was sent then. One that was lost meanwhile stays so. @internal */
  renewed(sentAt: number): void {
    if (this.isHeld) {
      this.#until = Math.max(this.#until, this.#deadline(sentAt));
    }
  }

  /** Ends the lease before its deadline. @internal */
  lose(why = "the lease was lost: another holder may have the lock"): void {
    if (!this.#lost.signal.aborted) {
      this.#lost.abort(new JetonError("LEASE_LOST", why, { outcomeKnown: false }));
    }
  }

  #deadline(sentAt: number): number {
    return sentAt + this.ttlMs * (1 - RATE_ERRORS);
  }

  /** Ends the lease when its deadline has passed, which renewals put off. */
  async #watch(): Promise<void> {
    do {
      await sleep(Math.min(LOOK_EVERY_MS, this.leftMs), { signal: this.signal, background: true });
    } while (this.isHeld);
    this.lose();
  }
}
