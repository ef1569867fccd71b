import assert from "node:assert/strict";
import { test } from "node:test";
import { setTimeout } from "node:timers/promises";

import { Guard } from "../../src/guard/guard.js";
import { connect, refreshOnce } from "../../src/index.js";
import type { Operation } from "../../src/generated/jeton/v1/pipeline.js";
import { FakeFeed } from "../support/fake-feed.js";
import { FakeNode, type Answer } from "../support/fake-node.js";
import { FakeVault } from "../support/fake-vault.js";
import { until } from "../support/until.js";

const RENEWAL_RESPONSE: Answer = {
  $case: "renew",
  value: { position: 2n, lost: [], refusal: undefined },
};

/** Grants a lock after a delay longer than its TTL, and accepts every renewal. */
async function respondWithDelay({ request }: Operation): Promise<Answer> {
  if (request?.$case !== "acquire") {
    // Delay the renewal. A client that wrongly measured the TTL from its acquire request would
    // report the lease as lost during this delay.
    await setTimeout(20);
    return RENEWAL_RESPONSE;
  }

  await setTimeout(250);
  const granted = { fence: 1n, ttlMs: request.value.ttlMs, waited: true };
  return {
    $case: "acquire",
    value: { position: 1n, outcome: { $case: "granted", value: granted } },
  };
}

test("after waiting for a lock, the client renews the lease before returning it", async () => {
  const fake = await FakeNode.start(respondWithDelay);
  const client = await connect({ endpoints: [fake.address] });
  try {
    const { locks } = client.tenant("acme");
    const acquired = await locks.acquire("l", { ttlMs: 200, waitMs: 5_000 });
    assert(acquired.outcome === "granted");
    assert(acquired.lease.isHeld && !acquired.lease.signal.aborted);
    const kinds = fake.operations.map(({ request }) => request?.$case);
    assert.deepEqual(kinds, ["acquire", "renew"]);
  } finally {
    client.close();
    await fake.stop();
  }
});

test("a lease is lost if the machine is suspended for longer than the TTL", async (t) => {
  const fake = await FakeNode.start(new FakeVault().answer);
  const client = await connect({ endpoints: [fake.address] });
  try {
    const { locks } = client.tenant("acme");
    const acquired = await locks.acquire("l", { ttlMs: 60_000 });
    const another = await locks.acquire("m", { ttlMs: 60_000 });
    assert(acquired.outcome === "granted" && another.outcome === "granted");

    const { lease } = acquired;
    // While the machine is suspended, only the wall clock advances.
    const wall = Date.now.bind(Date);
    const { mock } = t.mock.method(Date, "now", () => wall() + 30_000);
    assert(lease.isHeld && lease.leftMs < 30_000);

    mock.mockImplementation(() => wall() + 65_000);
    assert(!lease.isHeld);
    const work = t.mock.fn(() => Promise.resolve());
    await assert.rejects(another.lease.whileHeld(work), { reason: "LEASE_LOST" });
    assert.equal(work.mock.callCount(), 0);

    await until("its holder is notified", () => lease.signal.aborted, 3_000);
  } finally {
    client.close();
    await fake.stop();
  }
});

test("a refresh that finishes after its lease expired still shares and returns its tokens", async (t) => {
  const fake = await FakeNode.start(new FakeVault().answer);
  fake.feed = new FakeFeed();
  const client = await connect({ endpoints: [fake.address] });
  t.after(async () => {
    client.close();
    await fake.stop();
  });
  const tenant = client.tenant("acme");
  const tokens = { access_token: "a", refresh_token: "new" };
  const waiting: ((value: typeof tokens) => void)[] = [];
  const refresh = (): Promise<typeof tokens> => new Promise((done) => waiting.push(done));
  const cookies = { cookie: "at", refreshCookie: "rt", refresh };
  const guard = new Guard({ tenant, keys: { keys: [] }, issuer: "i", audience: "a", ...cookies });
  const guardDecision = guard.evaluate({ headers: { cookie: "rt=old" } });
  const once = refreshOnce(tenant, { refreshToken: "old", client: "web" }, refresh);
  await until("both exchanges have begun", () => waiting.length === 2);
  const work = async (): Promise<string> => (await refresh()).access_token;
  const plainFlight = tenant.locks.singleFlight("l", { secret: new Uint8Array(16) }, work);
  await until("the work has begun", () => waiting.length === 3);
  const wall = Date.now.bind(Date);

  // Advance the clock, so that all three leases expire while their work is still running.
  t.mock.method(Date, "now", () => wall() + 200_000);
  await assert.rejects(plainFlight, { reason: "LEASE_LOST" });

  const closed = client[Symbol.asyncDispose]();
  for (const done of waiting.reverse()) {
    done(tokens);
  }

  await closed;
  assert.equal(fake.operations.filter(({ request }) => request?.$case === "publish").length, 3);
  assert.match((await guardDecision).cookies.join(), /rt=new/u);
  assert.equal(await once, tokens);
});
