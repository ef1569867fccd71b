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
  readonly renew: Renew;
  dueAt: number;
}

/** Renews the leases of one client before they end. */
export class Keeper {
  readonly #leases = new Map<Lease, Kept>();
  #timer: NodeJS.Timeout | undefined;

  /** Keeps one more, that was granted or renewed on what was sent then. */
  keep(lease: Lease, sentAt: number, renew: Renew): void {
    this.#leases.set(lease, { renew, dueAt: sentAt + lease.ttlMs * RENEW_PART });
    lease.signal.addEventListener("abort", () => this.#leases.delete(lease), { once: true });
    this.#schedule();
  }

  #schedule(): void {
    clearTimeout(this.#timer);
    const next = [...this.#leases.values()].reduce(
      (at, { dueAt }) => Math.min(at, dueAt),
      Infinity,
    );
    if (next < Infinity) {
      this.#timer = setTimeout(
        () => {
          this.#renewDue();
        },
        Math.max(1, next - now()),
      );
      this.#timer.unref();
    }
  }

  #renewDue(): void {
    const at = now();
    const due = new Map<string, Lease[]>();
    if ([...this.#leases.values()].some(({ dueAt }) => dueAt <= at)) {
      for (const [lease, kept] of this.#leases) {
        if (kept.dueAt <= at + lease.ttlMs * ALONG_PART) {
          // Not again before this renewal was answered, or its lease has ended.
          kept.dueAt = lease.until;
          due.set(lease.tenant, [...(due.get(lease.tenant) ?? []), lease]);
        }
      }
    }
    for (const leases of due.values()) {
      for (let from = 0; from < leases.length; from += BATCH_MAX) {
        void this.#renew(leases.slice(from, from + BATCH_MAX));
      }
    }
    this.#schedule();
  }

  async #renew(leases: readonly Lease[]): Promise<void> {
    const sentAt = now();
    const kept = leases.map((lease) => this.#leases.get(lease));
    const shortest = Math.min(...leases.map(({ ttlMs }) => ttlMs));
    const until = Math.min(...leases.map((lease) => lease.until));
    const times = { paceMs: shortest * PACE_PART, timeoutMs: Math.max(1, until - sentAt) };
    try {
      const lost = (await kept[0]?.renew(leases, times)) ?? [];
      for (const [place, lease] of leases.entries()) {
        const entry = kept[place];
        if (lost.includes(place)) {
          lease.lose();
        } else if (entry !== undefined) {
          lease.renewed(sentAt);
          entry.dueAt = sentAt + lease.ttlMs * RENEW_PART;
        }
      }
    } catch {
      // It was not renewed, but is still held: try again until its deadline.
      for (const [place, lease] of leases.entries()) {
        const entry = kept[place];
        if (entry !== undefined) {
          entry.dueAt = now() + lease.ttlMs * AGAIN_PART;
        }
      }
    }
    this.#schedule();
  }
}
