import assert from "node:assert/strict";
import { test } from "node:test";
import { setTimeout } from "node:timers/promises";

import {
  connect,
  type Client,
  type RevocationView,
  type Tenant,
  type ViewOptions,
} from "../../src/index.js";
import type { RevocationChange, WatchResponse } from "../../src/generated/jeton/v1/watch.js";
import { FakeFeed } from "../support/fake-feed.js";
import { FakeNode } from "../support/fake-node.js";
import { until } from "../support/until.js";

/** Creates a tenant with a fake revocation feed. */
async function setUpFakeFeed(
  work: (
    feed: FakeFeed,
    view: (options?: ViewOptions) => RevocationView,
    acme: Tenant,
    client: Client,
  ) => unknown,
): Promise<void> {
  const fake = await FakeNode.start(() => "silence");
  const feed = new FakeFeed();
  fake.feed = feed;
  const client = await connect({ endpoints: [fake.address], log: () => undefined });
  const acme = client.tenant("acme");
  try {
    await work(feed, (options) => acme.view({ probeEveryMs: 20, ...options }), acme, client);
  } finally {
    client.close();
    await fake.stop();
  }
}

/** Waits until a view reports this cause of staleness. */
async function untilReported(view: RevocationView, cause: string): Promise<void> {
  await until(`it reports ${cause}`, async () => {
    const error = await view.fresh(0n, { timeoutMs: 20 }).then(() => "", String);
    return error.includes(cause);
  });
}

const ALICE = { subject: "alice", client: "web", session: "s", position: 1n };
const UNKNOWN_CHANGE: RevocationChange = { change: undefined };
const UNKNOWN_ROOT: RevocationChange = { change: { $case: "resumed", value: { root: undefined } } };
const SESSION_ENDED_CHANGE: RevocationChange = { change: { $case: "sessionEnded", value: "s" } };

for (const [description, change] of Object.entries({ kind: UNKNOWN_CHANGE, root: UNKNOWN_ROOT })) {
  test(`a revocation of an unknown ${description} makes a view stale`, async () => {
    await setUpFakeFeed(async (feed, view) => {
      const open = view();
      await open.fresh();
      assert.equal(open.check(ALICE).verdict, "active");

      const { position } = open;
      const created = feed.send(change);
      await until("it is stale", () => open.check(ALICE).verdict === "stale", 1_000);
      const later = feed.send(SESSION_ENDED_CHANGE);
      await until("it goes on denying", () => open.check(ALICE).verdict === "denied", 1_000);
      assert(open.position === position && position < created && created < later);

      await untilReported(open, "doesn't know");

      feed.inForce = [change];
      const laterView = view();
      await untilReported(laterView, "doesn't know");
      assert.equal(laterView.check(ALICE).verdict, "stale");
    });
  });
}

test("a view that has never loaded is stale, even if its options allow stale data", async () => {
  await setUpFakeFeed(async (feed, view) => {
    feed.inForce = [SESSION_ENDED_CHANGE];
    const open = view({ maxStalenessMs: Infinity });
    assert.equal(open.check(ALICE).verdict, "stale");
    await open.fresh();
    assert.equal(open.check(ALICE).verdict, "denied");
    assert.equal(open.check({ ...ALICE, session: "other" }).verdict, "active");
  });
});

test("a view loads but stays stale while the node reports pending revocation events", async () => {
  await setUpFakeFeed(async (feed, view) => {
    feed.echo.incomplete = true;
    const strict = view();
    const trusting = view({ onStale: "allow" });
    assert.equal(trusting.check(ALICE).verdict, "stale");
    await until("it has loaded", () => trusting.check(ALICE).verdict === "active");
    await untilReported(strict, "still writing");
    assert.equal(strict.check(ALICE).verdict, "stale");
    feed.echo.incomplete = false;
    await strict.fresh();
  });
});

test("a view doesn't accept a token that predates its revocation history", async () => {
  await setUpFakeFeed(async (feed, view) => {
    Object.assign(feed.echo, { horizonUnixMs: 10_000n, horizonPosition: 7n });
    feed.inForce = [SESSION_ENDED_CHANGE];
    const open = view({ onStale: "allow" });
    await open.fresh();
    assert.equal(open.check({ issuedAt: new Date(9_999), position: 7n }).verdict, "stale");
    assert.equal(open.check({ issuedAt: new Date(10_000), position: 6n }).verdict, "active");
    assert.equal(open.check({ position: 6n }).verdict, "stale");
    assert.equal(open.check({ position: 7n }).verdict, "active");
    assert.equal(open.check(ALICE).verdict, "denied");
  });
});

test("invalid claims are rejected even if they are inherited or defined as getters", async () => {
  await setUpFakeFeed(async (_, view, acme) => {
    const open = view();
    await open.fresh();
    for (const [name, value] of Object.entries({ position: NaN, issuedAt: new Date(NaN) })) {
      for (const field of [{ get: () => value }, { value }]) {
        const claims = Object.create(Object.defineProperty({}, name, field)) as typeof ALICE;
        const error = { reason: "INVALID_REQUEST", message: new RegExp(`${name} is not`, "u") };
        assert.throws(() => open.check(claims), error);
        await assert.rejects(acme.access.check([claims]), error);
      }
    }

    assert.equal(open.check(Object.create(ALICE) as typeof ALICE).verdict, "active");
  });
});

const UNREADABLE_MESSAGES: Record<string, WatchResponse["response"]> = {
  "a message of an unknown kind": undefined,
  "an event without a position": {
    $case: "event",
    value: { at: undefined, untilUnixMs: undefined, changes: [SESSION_ENDED_CHANGE] },
  },
};

for (const [description, response] of Object.entries(UNREADABLE_MESSAGES)) {
  test(`a view stays stale after ${description}, despite later heartbeat responses`, async () => {
    await setUpFakeFeed(async (feed, view) => {
      feed.afterStart = { response };
      const open = view();
      await untilReported(open, "doesn't know");
      assert.equal(open.check(ALICE).verdict, "stale");
    });
  });
}

test("a watch reports an unknown root type as unrecognized, and flags partial snapshots", async () => {
  await setUpFakeFeed(async (feed, _, acme) => {
    feed.inForce = [UNKNOWN_ROOT];
    feed.secondSnapshotChanges = [SESSION_ENDED_CHANGE];
    const watch = acme.watch({ from: "snapshot" });
    const first = (await watch.next()).value;
    const last = (await watch.next()).value;
    await watch.return();
    assert.deepEqual(first?.changes, [{ change: "unrecognized" }]);
    assert.deepEqual([first.isIncomplete, last?.isIncomplete], [true, undefined]);
  });
});

test("a token with a null position is checked by its issue time", async () => {
  await setUpFakeFeed(async (feed, view) => {
    feed.inForce = [{ change: { $case: "reauthenticationOf", value: "alice" } }];
    const open = view();
    await open.fresh();
    const claims = { ...ALICE, position: null as never };
    const verdictAt = (ms: number): string =>
      open.check({ ...claims, issuedAt: new Date(Date.now() + ms) }).verdict;
    assert.deepEqual([verdictAt(-60_000), verdictAt(60_000)], ["denied", "active"]);
  });
});

test("a view throws INVALID_REQUEST for a claim with a lone UTF-16 surrogate", async () => {
  await setUpFakeFeed(async (_, view) => {
    const open = view();
    await open.fresh();
    assert.throws(() => open.check({ device: "phone\ud83d" }), { reason: "INVALID_REQUEST" });
    assert.equal(open.check({ device: "phone\ud83d\ude00" }).verdict, "active");
  });
});

test("a watch reconnects with backoff, and honours the node's retry delay", async (t) => {
  const random = t.mock.method(Math, "random", () => 0.99);
  await setUpFakeFeed(async (feed, view) => {
    feed.failure = { code: 14, reason: "NOT_STARTED" };
    const waiting = view();
    await setTimeout(1_000);
    const snapshotCount = feed.snapshots.length;
    assert(snapshotCount >= 2 && snapshotCount <= 6, `it was asked ${String(snapshotCount)} times`);

    waiting.close();

    random.mock.mockImplementation(() => 0);
    feed.failure = { ...feed.failure, retryAfterMs: 400 };
    feed.snapshots.length = 0;
    view();
    await until("it is asked again", () => feed.snapshots.length > 1, 5_000);
    const [first = 0, second = 0] = feed.snapshots;
    assert(second - first >= 399, `it was asked again after ${String(second - first)} ms`);
  });
});

test("a view that can't load reports the cause in its error", async () => {
  await setUpFakeFeed(async (feed, view, acme) => {
    feed.failure = { code: 14, reason: "NOT_STARTED" };
    await untilReported(view(), "NOT_STARTED");
    feed.failure = { code: 16, reason: "UNAUTHENTICATED" };
    await assert.rejects(view().fresh(), { reason: "UNAUTHENTICATED" });
    await assert.rejects(acme.watch().next(), { reason: "UNAUTHENTICATED" });
  });
});

test("a view opens no connection after its client is closed", async () => {
  await setUpFakeFeed(async (feed, view, _, client) => {
    client.close();
    await assert.rejects(view().fresh(0n, { timeoutMs: 200 }), { reason: "CLOSED" });
    assert.equal(feed.snapshots.length, 0);
  });
});

test("a view loads once its tenant is created", async (t) => {
  t.mock.method(Math, "random", () => 0);
  await setUpFakeFeed(async (feed, view) => {
    feed.failure = { code: 5, reason: "NOT_FOUND" };
    const early = view();
    await assert.rejects(early.fresh(), { reason: "TENANT_UNKNOWN" });
    feed.failure = undefined;
    await until("it is there", () => early.check(ALICE).verdict === "active", 5_000);
    await early.fresh();
    assert.equal(feed.snapshots.length, 2);
  });
});

test("after the machine resumes, a view is stale until the next heartbeat response", async (t) => {
  await setUpFakeFeed(async (_, view) => {
    const open = view();
    await open.fresh();
    const wall = Date.now.bind(Date);
    t.mock.method(Date, "now", () => wall() + 10_000);
    assert.equal(open.check(ALICE).verdict, "stale");
    await until("it is fresh again", () => open.check(ALICE).verdict === "active", 5_000);
  });
});
