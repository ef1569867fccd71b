/**
 * Counts a tenant's sequential round trips for records without a clock, and lets tests inject actions between
 * calls.
 */

import assert from "node:assert/strict";
import { AsyncResource } from "node:async_hooks";

import type { Tenant } from "../../src/index.js";

type Call = (...args: unknown[]) => Promise<unknown>;

/**
 * Responses are held back until the event loop has turned and the node has answered all calls. They then return
 * together, as one wave. So calls that don't wait for each other share a wave.
 */
export class Waves {
  #returned = 0;
  #unanswered = 0;
  #held: (() => void)[] = [];
  #plan: { callsLeft: number; run: () => Promise<unknown> } | undefined;

  /** Wraps the calls of this tenant, which must be in its strict form. */
  constructor(tenant: Tenant) {
    this.#wrap(tenant, ["transact"]);
    this.#wrap(tenant.records, ["get", "newest", "put", "update", "consume", "delete"]);
    this.#wrap(tenant.revocations, ["revoke"]);
  }

  /** Returns the result of a flow, and the number of its waves. No call may be left when it ends. */
  async count<T>(flow: () => Promise<T>): Promise<[T, number]> {
    const start = this.#returned;
    const result = await flow();
    assert.equal(this.#unanswered + this.#held.length, 0, "the response didn't wait for a call");
    return [result, this.#returned - start];
  }

  /** Runs an action after the given number of calls. If the action fails, the next call fails. */
  async before(calls: number, step: () => Promise<unknown>): Promise<void> {
    await new Promise((done) => {
      // Run the action outside the async context of the interrupted request.
      const run = AsyncResource.bind(() => step().finally(done as () => void));
      this.#plan = { callsLeft: calls, run };
    });
  }

  #wrap(owner: object, names: readonly string[]): void {
    for (const name of names) {
      const call = (Reflect.get(owner, name) as Call).bind(owner);
      Reflect.set(owner, name, (...args: unknown[]) => {
        // The start of a grace follows the response, which doesn't wait for it: see oidc-outages.test.ts.
        const startsGrace = name === "update" && args[0] === "oidc:Successor";
        return startsGrace ? call(...args) : this.#hold(() => call(...args));
      });
    }
  }

  async #hold(call: Call): Promise<unknown> {
    this.#unanswered++;
    try {
      if (this.#plan !== undefined && this.#plan.callsLeft-- === 0) {
        await this.#plan.run();
      }
      return await call();
    } finally {
      await new Promise<void>((release) => {
        this.#unanswered--;
        this.#held.push(release);
        setImmediate(() => {
          this.#release();
        });
      });
    }
  }

  #release(): void {
    if (this.#unanswered === 0 && this.#held.length > 0) {
      this.#returned++;
      for (const release of this.#held.splice(0)) {
        release();
      }
    }
  }
}
