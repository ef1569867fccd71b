/** Tests the client during event loop stalls and at shutdown. */

import assert from "node:assert/strict";
import { after, before, test } from "node:test";

import { accepted, connect } from "../../src/index.js";
import { dev } from "../support/nodes.js";
import { until } from "../support/until.js";

let node: Awaited<ReturnType<typeof dev>>;

before(async () => {
  node = await dev();
});

after(async () => {
  await node.stop();
});

/** Blocks the event loop. */
function blockEventLoop(ms: number): void {
  const end = performance.now() + ms;
  while (performance.now() < end);
}

test("responses that arrive during an event loop stall are accepted", async () => {
  const client = await connect({ endpoints: [node.address], keepAliveMs: 50 });
  const { locks, access } = client.tenant("default");
  const view = client.tenant("default").view({ silenceMaxMs: 100, probeEveryMs: 20 });
  await view.fresh();

  for (let round = 0; round < 5; round++) {
    // The call's deadline passes long before the process can read the response.
    const call = locks.get("l", { timeoutMs: 100 });
    await new Promise((resolve) => setImmediate(resolve));
    await new Promise((resolve) => setImmediate(resolve));
    blockEventLoop(300);
    assert.equal((await call).outcome, "found");
  }

  // The time for which the event loop is blocked counts towards the view's staleness.
  blockEventLoop(3_100);
  assert.equal(view.check({ subject: "alice", client: "web" }).verdict, "stale");
  await view.fresh();
  assert.equal(accepted(await access.check([{ subject: "alice" }])).answers.length, 1);

  client.close();
});

test("connecting succeeds despite an event loop stall", async () => {
  const connecting = connect({ endpoints: [node.address], connectTimeoutMs: 200 });
  blockEventLoop(500);
  const client = await connecting;
  assert.equal((await client.tenant("default").locks.get("l")).outcome, "found");
  client.close();
});

test("closing the client ends its watches and views", async () => {
  const client = await connect({ endpoints: [node.address] });
  const acme = client.tenant("default");
  const view = acme.view();
  await view.fresh();
  let ended = false;
  const watching = (async () => {
    for await (const notice of acme.watch()) {
      assert.fail(`nothing was revoked: ${String(notice.position)}`);
    }
    ended = true;
  })();

  client.close();
  await watching;
  await until("the watch has ended", () => ended);
  await assert.rejects(view.fresh(), { reason: "CLOSED" });
  await assert.rejects(acme.locks.get("l"), { reason: "CLOSED" });
});
