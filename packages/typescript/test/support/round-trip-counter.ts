/**
 * Counts the sequential round trips of a tenant's calls, independently of timing. Tests can also
 * inject an action between two calls.
 */

import assert from "node:assert/strict";
import { AsyncResource } from "node:async_hooks";

import type { Tenant } from "../../src/index.js";

type Call = (...args: unknown[]) => Promise<unknown>;

/**
 * Counts sequential round trips. Responses are withheld until the next iteration of the event loop, and until the node
 * has responded to all calls. They are then released together, so concurrent calls count as one round trip.
 */
export class RoundTripCounter {
  #roundTripCount = 0;
  #pendingCalls = 0;
  #withheldResponses: (() => void)[] = [];
  #scheduledAction: { callsLeft: number; run: () => Promise<unknown> } | undefined;

  /**
   * Intercepts the tenant's calls. Pass the result of `strict()`, because the adapters make their
   * calls on that object.
   */
  constructor(tenant: Tenant) {
    this.#wrap(tenant, ["transact", "position"]);
    this.#wrap(tenant.tokens, ["refreshOpaque"]);
    this.#wrap(tenant.families, ["get", "page", "revoke"]);
    this.#wrap(tenant.records, ["get", "newest", "put", "update", "consume", "delete"]);
    this.#wrap(tenant.revocations, ["revoke"]);
  }

  /**
   * Runs a flow, and returns its result and its number of sequential round trips. Fails if a call is still pending
   * afterwards.
   */
  async count<T>(flow: () => Promise<T>): Promise<[T, number]> {
    const start = this.#roundTripCount;
    const result = await flow();
    assert.equal(
      this.#pendingCalls + this.#withheldResponses.length,
      0,
      "the response didn't wait for a call",
    );
    return [result, this.#roundTripCount - start];
  }

  /** Runs an action after the given number of calls. If the action fails, the next call fails. */
  async before(calls: number, step: () => Promise<unknown>): Promise<void> {
    await new Promise((done) => {
      // Bind the action to the test's async context, so that it doesn't run as part of the request
      // that it interrupts.
      const run = AsyncResource.bind(() => step().finally(done as () => void));
      this.#scheduledAction = { callsLeft: calls, run };
    });
  }

  #wrap(owner: object, names: readonly string[]): void {
    for (const name of names) {
      const call = (Reflect.get(owner, name) as Call).bind(owner);
      Reflect.set(owner, name, (...args: unknown[]) => this.#hold(() => call(...args)));
    }
  }

  async #hold(call: Call): Promise<unknown> {
    this.#pendingCalls++;
    try {
      if (this.#scheduledAction !== undefined && this.#scheduledAction.callsLeft-- === 0) {
        await this.#scheduledAction.run();
      }
      return await call();
    } finally {
      await new Promise<void>((release) => {
        this.#pendingCalls--;
        this.#withheldResponses.push(release);
        setImmediate(() => {
          this.#release();
        });
      });
    }
  }

  #release(): void {
    if (this.#pendingCalls === 0 && this.#withheldResponses.length > 0) {
      this.#roundTripCount++;
      for (const release of this.#withheldResponses.splice(0)) {
        release();
      }
    }
  }
}
