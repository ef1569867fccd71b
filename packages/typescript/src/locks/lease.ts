/// <reference lib="esnext.disposable" preserve="true" />
/**
 * A held lock. It is renewed automatically, and its holder learns that the lease is lost before
 * another caller can acquire the lock.
 *
 * ```text
 *  sent ─────────────── ttl × (1 − 2ε) ──────────▶ own deadline: `signal` is aborted
 *    └─▶ cluster: granted or renewed ─────────── ttl ──────────▶ the lock is free
 * ```
 *
 * The holder counts from the moment when it *sent* the granted request, by its own monotonic clock,
 * and subtracts ε = 2 % for its clock, and as much for the leader's. The cluster starts counting
 * later, and counts no faster, so the lease expires for the holder first. After a pause or
 * suspension, a process finds that its deadline has passed: check {@link Lease.isHeld} just before
 * each critical step, and send the fence with each request to the protected resource.
 */

import { now, sleep, within } from "../clock.js";
import { JetonError } from "../error.js";
import type { LeaseName } from "../generated/jeton/v1/lock.js";

/**
 * The fraction of the TTL by which the holder shortens its lease, to allow for clock drift: 2 % for
 * the holder's clock, and 2 % for the leader's.
 */
const CLOCK_DRIFT_MARGIN = 0.04;

/**
 * The interval at which a lease checks whether it has expired. One long timer would fire too late,
 * because timers stop while the machine is suspended.
 */
const DEADLINE_CHECK_INTERVAL_MS = 1_000;

/** Releases a lease on the cluster, and returns whether it was still held. */
export type Release = (name: LeaseName, options: { timeoutMs?: number }) => Promise<boolean>;

/** A lock that the caller holds. It is renewed until it is released or lost. */
export class Lease implements AsyncDisposable {
  /** The lock's name. */
  readonly lock: string;
  /** The holder's name. */
  readonly holder: string;
  /**
   * The fencing token, which increases with each acquisition of this lock. Send it to the protected resource, which
   * should reject any token below the highest that it has seen.
   */
  readonly fence: bigint;
  /** The duration of the lease after each renewal. */
  readonly ttlMs: number;
  /** The name of the lock's tenant. */
  readonly tenant: string;
  readonly #release: Release;
  readonly #lost = new AbortController();
  #expiresAt: number;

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
    this.#expiresAt = this.#deadline(sentAt);
    void this.#watchExpiry();
  }

  /** Whether the lease is still valid. */
  get isHeld(): boolean {
    return !this.#lost.signal.aborted && now() < this.#expiresAt;
  }

  /** A signal that aborts when the lease is lost or released. */
  get signal(): AbortSignal {
    return this.#lost.signal;
  }

  /** The remaining time until the lease expires, unless it is renewed. */
  get leftMs(): number {
    return this.isHeld ? this.#expiresAt - now() : 0;
  }

  /**
   * Releases the lock. Returns `false` if the lease had already ended.
   *
   * @throws JetonError `INVALID_REQUEST` for an invalid argument, or a reason such as `UNREACHABLE` or
   * `DEADLINE_EXCEEDED` if the call fails.
   */
  async release(options: { timeoutMs?: number } = {}): Promise<boolean> {
    const wasHeld = !this.#lost.signal.aborted;
    // Invalidate the lease locally first, because the release request may take long.
    this.lose("the lock was released");
    return wasHeld && (await this.#release(this.name, options));
  }

  /** Releases the lock and ignores errors. If the release fails, the lease expires. */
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
      // If the process was paused, the expiry timer may not have fired yet, so mark the lease as lost now.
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

  /** The holder's deadline, on the monotonic clock. @internal */
  get until(): number {
    return this.#expiresAt;
  }

  /** Extends the deadline for a renewal that was sent at `sentAt`. A lost lease stays lost. @internal */
  renewed(sentAt: number): void {
    if (this.isHeld) {
      this.#expiresAt = Math.max(this.#expiresAt, this.#deadline(sentAt));
    }
  }

  /** Ends the lease before its deadline. @internal */
  lose(why = "the lease was lost: another holder may have the lock"): void {
    if (!this.#lost.signal.aborted) {
      this.#lost.abort(new JetonError("LEASE_LOST", why, { outcomeKnown: false }));
    }
  }

  #deadline(sentAt: number): number {
    return sentAt + this.ttlMs * (1 - CLOCK_DRIFT_MARGIN);
  }

  /** Marks the lease as lost once its current deadline has passed. */
  async #watchExpiry(): Promise<void> {
    do {
      await sleep(Math.min(DEADLINE_CHECK_INTERVAL_MS, this.leftMs), {
        signal: this.signal,
        background: true,
      });
    } while (this.isHeld);
    this.lose();
  }
}
