/** Renews all leases of a client, with one command for each tenant and interval, for up to 256 leases. */

import { now } from "../clock.js";
import type { Lease } from "./lease.js";

/** Leases that one command renews. */
const BATCH_MAX = 256;
/** A lease is renewed when this part of it is over. */
const RENEW_PART = 1 / 3;
/** What is due within this part of its lease is renewed along with what is due now. */
const ALONG_PART = 1 / 6;
/** After this part of the shortest lease, another node is asked. */
const PACE_PART = 1 / 6;
/** A renewal that failed is tried again after this part of the lease. */
const AGAIN_PART = 1 / 30;

/** Renews leases of one tenant. Says which of them, by their places, were lost. */
export type Renew = (
  leases: readonly Lease[],
  times: { paceMs: number; timeoutMs: number },
) => Promise<readonly number[]>;

interface Kept {
  readonly lease: Lease;
  readonly renew: Renew;
  dueAt: number;
}

/** Renews the leases of one client before they end. */
export class Keeper {
  readonly #leases = new Set<Kept>();
  #timer: NodeJS.Timeout | undefined;

  /** Keeps one more, that was granted or renewed on what was sent then. */
  keep(lease: Lease, sentAt: number, renew: Renew): void {
    const kept = { lease, renew, dueAt: sentAt + lease.ttlMs * RENEW_PART };
    this.#leases.add(kept);
    lease.signal.addEventListener("abort", () => this.#leases.delete(kept), { once: true });
    this.#schedule();
  }

  #schedule(): void {
    clearTimeout(this.#timer);
    const next = [...this.#leases].reduce((at, { dueAt }) => Math.min(at, dueAt), Infinity);
    if (next < Infinity) {
      this.#timer = setTimeout(this.#renewDue, Math.max(1, next - now())).unref();
    }
  }

  readonly #renewDue = (): void => {
    const at = now();
    const due = new Map<string, Kept[]>();
    if ([...this.#leases].some(({ dueAt }) => dueAt <= at)) {
      for (const kept of this.#leases) {
        const { tenant, ttlMs, until } = kept.lease;
        if (kept.dueAt <= at + ttlMs * ALONG_PART) {
          // Not again before this renewal was answered, or its lease has ended.
          kept.dueAt = until;
          due.set(tenant, [...(due.get(tenant) ?? []), kept]);
        }
      }
    }
    for (const ofTenant of due.values()) {
      while (ofTenant.length > 0) {
        void this.#renew(ofTenant.splice(0, BATCH_MAX));
      }
    }
    this.#schedule();
  };

  async #renew(batch: readonly Kept[]): Promise<void> {
    const sentAt = now();
    const leases = batch.map(({ lease }) => lease);
    const shortest = Math.min(...leases.map(({ ttlMs }) => ttlMs));
    const until = Math.min(...leases.map((lease) => lease.until));
    const times = { paceMs: shortest * PACE_PART, timeoutMs: Math.max(1, until - sentAt) };
    const lost = await batch[0]?.renew(leases, times).catch(() => undefined);
    for (const [place, kept] of batch.entries()) {
      if (lost === undefined) {
        // It was not renewed, but is still held: try again until its deadline.
        kept.dueAt = now() + kept.lease.ttlMs * AGAIN_PART;
      } else if (lost.includes(place)) {
        kept.lease.lose();
      } else {
        kept.lease.renewed(sentAt);
        kept.dueAt = sentAt + kept.lease.ttlMs * RENEW_PART;
      }
    }
    this.#schedule();
  }
}
