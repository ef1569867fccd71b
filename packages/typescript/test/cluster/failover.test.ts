/** Tests that no refresh is lost or applied twice while leaders are killed. */

import assert from "node:assert/strict";
import { test } from "node:test";

import { accepted, Client } from "../../src/index.js";
import { Cluster } from "../support/nodes.js";
import { until } from "../support/until.js";

test("repeated rotations of many families keep succeeding while leaders are killed", async () => {
  const cluster = await Cluster.start();
  try {
    const name = await cluster.tenant("chains");
    const clients = [await cluster.client(), await cluster.client(), await cluster.client()];
    let refreshed = 0;
    let stop = false;

    const chains = Array.from({ length: 30 }, async (_, chain) => {
      const { tokens, families } = (clients[chain % 3] ?? assert.fail()).tenant(name);
      // Use no grace period. If the cluster wrongly treated a retry as a second use of the token,
      // it would then revoke the family, and the test would fail.
      const family = { subject: `user ${String(chain)}`, client: "web", graceMs: 0 };
      let { token, familyId } = accepted(await tokens.issue(family));
      let length = 0n;

      while (!stop) {
        const response = accepted(await tokens.refresh(token, { client: "web" }));
        assert.equal(response.outcome, "rotated");
        ({ token, familyId } = response);
        length++;
        refreshed++;
        assert.equal(response.generation, length);
      }

      const { family: stored } = accepted(await families.get(familyId));
      assert.deepEqual([stored.generation, stored.dead], [length, undefined]);
    });

    const more = async (count: number): Promise<void> => {
      const before = refreshed;
      await until("refreshes go on", () => refreshed >= before + count);
    };
    for (let death = 0; death < 3; death++) {
      await more(300);
      await cluster.kill(await cluster.leader());
      await more(300);
      await cluster.revive();
    }

    stop = true;
    await Promise.all(chains);
  } finally {
    await cluster[Symbol.asyncDispose]();
  }
});

test("a client waits for a cluster that is still starting", async () => {
  const cluster = await Cluster.start();
  const client = new Client({ endpoints: cluster.endpoints, timeoutMs: 60_000 });
  try {
    for (const index of cluster.endpoints.keys()) {
      await cluster.kill(index);
    }

    const call = client.tenant("nobody").locks.get("l");
    const [response] = await Promise.all([call, cluster.revive()]);
    assert(response.outcome === "refused" && response.refusal.code === "TENANT_UNKNOWN");
  } finally {
    client.close();
    await cluster[Symbol.asyncDispose]();
  }
});
