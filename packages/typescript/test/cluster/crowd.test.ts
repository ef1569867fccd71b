/** A hundred callers in four processes refresh the same tokens while the leader is killed. */

import assert from "node:assert/strict";
import { fork } from "node:child_process";
import { randomBytes } from "node:crypto";
import { once } from "node:events";
import { test } from "node:test";

import { accepted } from "../../src/index.js";
import type { CrowdSettings } from "../support/crowd-process.js";
import { Cluster } from "../support/nodes.js";

interface ReceivedTokens {
  readonly successors: readonly string[];
  readonly upstream: readonly string[];
}

test("concurrent callers share one rotation and one upstream refresh", async () => {
  const cluster = await Cluster.start();
  try {
    const name = await cluster.tenant("crowd");
    const tenant = (await cluster.client()).tenant(name);
    const issued = accepted(await tenant.tokens.issue({ subject: "alice", client: "web" }));
    const settings: CrowdSettings = {
      ...{ endpoints: cluster.endpoints, tenant: name, callers: 25 },
      secret: randomBytes(32).toString("hex"),
      refreshToken: issued.token.expose(),
    };

    const program = new URL("../support/crowd-process.js", import.meta.url);
    const processes = Array.from({ length: 4 }, () => fork(program, [JSON.stringify(settings)]));
    const ready = processes.map(async (process) => {
      await once(process, "message");
    });
    await Promise.all(ready);

    let refreshCount = 0;
    const received = processes.map(
      async (process) =>
        await new Promise<ReceivedTokens>((resolve) => {
          process.on("message", (message: string | ReceivedTokens) => {
            if (typeof message !== "string") {
              resolve(message);
              return;
            }

            refreshCount++;
            // The upstream server responds only after the leader was killed.
            void cluster
              .leader()
              .then(async (leader) => {
                await cluster.kill(leader);
              })
              .then(() => process.send("it answers"));
          });
        }),
    );

    processes.forEach((process) => process.send("all want them now"));
    const all = await Promise.all(received);
    const successors = all.flatMap(({ successors }) => successors);
    const upstream = all.flatMap(({ upstream }) => upstream);
    assert.deepEqual([successors.length, upstream.length, refreshCount], [100, 100, 1]);
    assert.deepEqual([new Set(successors).size, new Set(upstream).size], [1, 1]);

    const { family } = accepted(await tenant.families.get(issued.familyId));
    assert.equal(family.generation, 1n);
  } finally {
    await cluster[Symbol.asyncDispose]();
  }
});
