/** The choice among endpoints. `conformance/stories/nodes.json` has the rest. */

import assert from "node:assert/strict";
import { spawnSync } from "node:child_process";
import { test, type TestContext } from "node:test";
import { setTimeout } from "node:timers/promises";

import { resolveSettings } from "../../src/settings.js";
import { Connection } from "../../src/transport/connection.js";
import { Distances } from "../../src/transport/distances.js";
import { FakeNode } from "../support/fake-node.js";

const A = "http://127.0.0.1:1";
const B = "http://127.0.0.1:2";
const C = "http://127.0.0.1:3";

/** Measures the given distances in turn, with a fake clock and fake connections. */
async function measured(t: TestContext, times: Record<string, number>): Promise<Distances> {
  let clock = 0;
  let decision = Promise.resolve();
  t.mock.method(performance, "now", () => clock);
  t.mock.method(Connection, "open", async (origin: string) => {
    const send = (): Promise<object[]> => {
      clock += times[origin] ?? 0;
      return Promise.resolve([{ ready: true }]);
    };
    decision = decision.then(() => setTimeout(1));
    await (times[origin] === Infinity ? new Promise(() => undefined) : decision);
    return { request: send, close: () => undefined };
  });
  const settings = resolveSettings({ endpoints: Object.keys(times) });
  const distances = new Distances(settings, new AbortController().signal);
  distances.measure(A);
  await decision;
  await setTimeout(1);
  return distances;
}

test("the client prefers a near leader, then a near current node, then the nearest node", async (t) => {
  const distances = await measured(t, { [A]: 10, [B]: 14, [C]: 16 });
  assert.equal(distances.choose(A, B), B);
  assert.equal(distances.choose(B, C), B);
  assert.equal(distances.choose(C, C), A);
  distances.forget(A);
  assert.equal(distances.choose(A, A), B);
  distances.forget(B);
  distances.forget(C);
  assert.equal(distances.choose(C, A), C);
});

test("a client stays while its own node's first measurement is under way", async (t) => {
  const distances = await measured(t, { [A]: Infinity, [B]: 1 });
  assert.deepEqual([distances.choose(A, B), distances.choose(C, "")], [A, B]);
});

test("a client at its only endpoint measures nothing", async (t) => {
  assert.equal((await measured(t, { [A]: 1 })).choose(B, ""), B);
});

test("a measurement of a silent node lets the process end", async (t) => {
  // While this process blocks on the child, its node accepts connections but never responds.
  const silent = await FakeNode.start(() => "silence");
  t.after(async () => {
    await silent.stop();
  });
  const source = (file: string): string => new URL(`../../src/${file}`, import.meta.url).href;
  const program = `
    import { resolveSettings } from "${source("settings.js")}";
    import { Distances } from "${source("transport/distances.js")}";
    const settings = resolveSettings({ endpoints: "${silent.address}", connectTimeoutMs: 60_000 });
    new Distances(settings, new AbortController().signal).measure("elsewhere");`;
  const flags = ["--input-type=module", "--eval", program];
  assert.equal(spawnSync(process.execPath, flags, { timeout: 20_000 }).status, 0);
});
