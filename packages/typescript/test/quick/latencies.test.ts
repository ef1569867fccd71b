/** Tests how the client chooses an endpoint by latency. `conformance/stories/nodes.json` covers further cases. */

import assert from "node:assert/strict";
import { spawnSync } from "node:child_process";
import { test, type TestContext } from "node:test";
import { setTimeout } from "node:timers/promises";

import { resolveSettings } from "../../src/settings.js";
import { Connection } from "../../src/transport/connection.js";
import { EndpointLatencies } from "../../src/transport/latencies.js";
import { FakeNode } from "../support/fake-node.js";

const A = "http://127.0.0.1:1";
const B = "http://127.0.0.1:2";
const C = "http://127.0.0.1:3";

/** Simulates a measurement of the given round-trip time for each endpoint, with a fake clock and fake connections. */
async function simulateMeasurements(
  t: TestContext,
  times: Record<string, number>,
): Promise<EndpointLatencies> {
  let clock = 0;
  let connectionQueue = Promise.resolve();
  t.mock.method(performance, "now", () => clock);
  t.mock.method(Connection, "open", async (origin: string) => {
    const send = (): Promise<object[]> => {
      clock += times[origin] ?? 0;
      return Promise.resolve([{ ready: true }]);
    };
    connectionQueue = connectionQueue.then(() => setTimeout(1));
    await (times[origin] === Infinity ? new Promise(() => undefined) : connectionQueue);
    return { request: send, close: () => undefined };
  });

  const settings = resolveSettings({ endpoints: Object.keys(times) });
  const latencies = new EndpointLatencies(settings, new AbortController().signal);
  latencies.measure(A);
  await connectionQueue;
  await setTimeout(1);
  return latencies;
}

test("among low-latency nodes, the client prefers the leader and then its current node", async (t) => {
  const latencies = await simulateMeasurements(t, { [A]: 10, [B]: 14, [C]: 16 });
  assert.equal(latencies.choose(A, B), B);
  assert.equal(latencies.choose(B, C), B);
  assert.equal(latencies.choose(C, C), A);
  latencies.forget(A);
  assert.equal(latencies.choose(A, A), B);
  latencies.forget(B);
  latencies.forget(C);
  assert.equal(latencies.choose(C, A), C);
});

test("a client doesn't switch nodes before its current node's latency is known", async (t) => {
  const latencies = await simulateMeasurements(t, { [A]: Infinity, [B]: 1 });
  assert.deepEqual([latencies.choose(A, B), latencies.choose(C, "")], [A, B]);
});

test("a client that is connected to its only endpoint doesn't measure latency", async (t) => {
  assert.equal((await simulateMeasurements(t, { [A]: 1 })).choose(B, ""), B);
});

test("measuring an unresponsive node's latency doesn't prevent the process from exiting", async (t) => {
  // The fake node runs in this process. While `spawnSync` blocks the process, the child can connect
  // to the node, but gets no response.
  const silent = await FakeNode.start(() => "silence");
  t.after(async () => {
    await silent.stop();
  });
  const source = (file: string): string => new URL(`../../src/${file}`, import.meta.url).href;
  const program = `
    import { resolveSettings } from "${source("settings.js")}";
    import { EndpointLatencies } from "${source("transport/latencies.js")}";
    const settings = resolveSettings({ endpoints: "${silent.address}", connectTimeoutMs: 60_000 });
    new EndpointLatencies(settings, new AbortController().signal).measure("elsewhere");`;

  const flags = ["--input-type=module", "--eval", program];
  assert.equal(spawnSync(process.execPath, flags, { timeout: 20_000 }).status, 0);
});
