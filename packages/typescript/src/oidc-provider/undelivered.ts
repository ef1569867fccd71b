/**
 * Reports rotations whose response didn't carry the successor, so that the client's retry isn't
 * treated as a theft, however late it comes. The report is retried in the background, because the
 * cause of the failure is often an outage of the cluster.
 */

import { setTimeout } from "node:timers/promises";

import { now } from "../clock.js";
import { TIMEOUT_MS_MAX } from "../settings.js";
import type { Tenant } from "../tenant.js";

const RETRY_INTERVAL_MS = 1_000;
const PENDING_MAX = 10_000;

/**
 * Queues the spent tokens whose successor was not delivered, until they are reported to the
 * cluster.
 */
export class UndeliveredTokens {
  readonly #tenant: Tenant;
  /** For each token, the time at which the retries stop. */
  readonly #pending = new Map<string, number>();
  #isSending = false;

  constructor(tenant: Tenant) {
    this.#tenant = tenant;
  }

  /** Reports in the background that a token's successor was not delivered. */
  report(token: string): void {
    if (this.#pending.size < PENDING_MAX) {
      this.#pending.set(token, now() + TIMEOUT_MS_MAX);
    }
    if (!this.#isSending) {
      void this.#sendAll();
    }
  }

  /** Sends a token's pending report, if it has one. A refusal is ignored, and a failure is thrown. */
  async flush(token: string): Promise<void> {
    if (now() < (this.#pending.get(token) ?? -Infinity)) {
      await this.#tenant.tokens.markUndelivered(token);
    }
    this.#pending.delete(token);
  }

  async #sendAll(): Promise<void> {
    this.#isSending = true;
    while (this.#pending.size > 0) {
      const tokens = [...this.#pending.keys()];
      const results = await Promise.allSettled(tokens.map((token) => this.flush(token)));
      if (results.some(({ status }) => status === "rejected")) {
        await setTimeout(RETRY_INTERVAL_MS, undefined, { ref: false });
      }
    }
    this.#isSending = false;
  }
}
