/**
 * Benchmarks the provider's storage on three nodes against one Redis with fsync on every write. The runs
 * alternate, so that background load affects both equally. Run it with `scripts/measure`.
 */

import { randomBytes } from "node:crypto";

import { jetonAdapter } from "../../src/oidc-provider/index.js";
import { Cluster, freePorts } from "../support/nodes.js";
import { Redis } from "./redis.js";

const ROUNDS = 12;
const CALLS = 320;

type Call = (id: string) => Promise<unknown>;

const [port = 0] = await freePorts(1);
const redis = await Redis.start(process.env["REDIS"] ?? "redis-server", port);
const cluster = await Cluster.start();
const client = await cluster.client();
const tenant = client.tenant(await cluster.tenant("measured"));
const stored = jetonAdapter(tenant, { secret: randomBytes(32) })("RefreshToken");

/** A typical payload of a provider's refresh token. */
const payload = { accountId: "alice", clientId: "web", scope: "openid", more: "x".repeat(400) };
const text = JSON.stringify(payload);
const calls: readonly (readonly [string, Call, Call])[] = [
  [
    "write",
    async (id) => await redis.call("SET", id, text, "EX", "3600"),
    async (id) => {
      await stored.upsert(id, payload, 3_600);
    },
  ],
  ["read", async (id) => await redis.call("GET", id), async (id) => await stored.find(id)],
];

/** The measurements of one store. */
interface Cost {
  readonly times: number[];
  /** CPU time of this process, in microseconds. */
  cpu: number;
}

/** Runs calls with the given concurrency. */
async function measureCalls(cost: Cost, call: Call, inFlight: number): Promise<void> {
  const before = process.cpuUsage();
  let next = 0;
  const caller = async (): Promise<void> => {
    while (next < CALLS) {
      const id = `a refresh token ${String(next++)}`;
      const began = performance.now();
      await call(id);
      cost.times.push(performance.now() - began);
    }
  };

  await Promise.all(Array.from({ length: inFlight }, caller));
  const { user, system } = process.cpuUsage(before);
  cost.cpu += user + system;
}

function median(times: readonly number[]): number {
  return [...times].sort((a, b) => a - b)[Math.floor(times.length / 2)] ?? NaN;
}

console.log("              p50 of a call, in ms    CPU time of Node.js, in µs a call");
console.log("in flight       Redis   Jeton  times    Redis   Jeton");
for (const [name, theirs, ours] of calls) {
  for (const inFlight of [1, 32]) {
    const costs = [theirs, ours].map((call) => ({ call, times: [] as number[], cpu: 0 }));
    for (let n = 0; n < ROUNDS; n++) {
      for (const cost of costs) {
        await measureCalls(cost, cost.call, inFlight);
      }
    }

    const [one = NaN, other = NaN] = costs.map(({ times }) => median(times));
    const p50s = [one.toFixed(2), other.toFixed(2), (other / one).toFixed(1)];
    const cpu = costs.map(({ cpu, times }) => (cpu / times.length).toFixed(0));
    const columns = [...p50s, "", ...cpu].map((column) => column.padStart(column === "" ? 1 : 7));
    console.log(`${name.padEnd(6)}${String(inFlight).padStart(3)}     ${columns.join("")}`);
  }
}
await cluster[Symbol.asyncDispose]();
await redis[Symbol.asyncDispose]();
