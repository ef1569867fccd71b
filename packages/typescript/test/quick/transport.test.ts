import assert from "node:assert/strict";
import { AsyncLocalStorage } from "node:async_hooks";
import { after, test, type TestContext } from "node:test";
import { setImmediate, setTimeout } from "node:timers/promises";
import { inspect } from "node:util";

import {
  context,
  ROOT_CONTEXT,
  trace,
  TraceFlags,
  type Context,
  type ContextManager,
} from "@opentelemetry/api";

import {
  connect,
  JetonError,
  RefreshToken,
  step,
  type Client,
  type ConnectOptions,
} from "../../src/index.js";
import { RevocationResult } from "../../src/generated/jeton/v1/access.js";
import type { Operation } from "../../src/generated/jeton/v1/pipeline.js";
import { FakeFeed } from "../support/fake-feed.js";
import { failure, FakeNode, freeLock, type Answer } from "../support/fake-node.js";
import { Relay } from "../support/relay.js";
import { until } from "../support/until.js";

const stops: (() => unknown)[] = [];
after(async () => {
  await Promise.all(stops.map((stop) => stop()));
});

async function node(
  answer: (operation: Operation, node: FakeNode) => Answer | Promise<Answer>,
): Promise<FakeNode> {
  const started = await FakeNode.start(answer);
  stops.push(async () => {
    await started.stop();
  });
  return started;
}

async function client(
  nodes: { address: string }[],
  options: Partial<ConnectOptions> = {},
): Promise<Client> {
  const endpoints = nodes.map(({ address }) => address);
  const connected = await connect({
    endpoints,
    timeoutMs: 5_000,
    log: () => undefined,
    ...options,
  });
  stops.push(() => {
    connected.close();
  });
  return connected;
}

/** Clients begin at a random endpoint: here, at the first. */
function beginAtTheFirst({ mock }: TestContext): void {
  mock.method(Math, "random", () => 0);
}

const revoked = { $case: "revokeFamily", value: { position: 9n, outcome: undefined } } as const;
const done: Answer = {
  ...revoked,
  value: { ...revoked.value, outcome: { $case: "result", value: RevocationResult.REVOKED } },
};
const FAMILY = "00".repeat(16);

/** Name and age of an operation that has them. */
function named({ request }: Operation): { id: string; ageMs: number } {
  assert(request !== undefined && "request" in request.value && request.value.request);
  const { id, ageMs } = request.value.request;
  return { id: Buffer.from(id).toString("hex"), ageMs: Number(ageMs) };
}

async function failed(call: Promise<unknown>): Promise<JetonError> {
  const error = await call.then(
    () => assert.fail("it was answered"),
    (error: unknown) => error,
  );
  assert(error instanceof JetonError, String(error));
  return error;
}

test("calls belong to their callers' span", async () => {
  const storage = new AsyncLocalStorage<Context>();
  const manager: ContextManager = {
    active: () => storage.getStore() ?? ROOT_CONTEXT,
    with: (active, run, self, ...args) => storage.run(active, () => run.apply(self, args)),
    bind: (_, target) => target,
    enable: () => manager,
    disable: () => manager,
  };
  context.setGlobalContextManager(manager);
  after(() => {
    context.disable();
  });
  const fake = await node(freeLock);
  const { locks } = (await client([fake])).tenant("acme");
  const [traceId, spanId] = ["0123456789abcdef".repeat(2), "0123456789abcdef"];
  const span = trace.wrapSpanContext({ traceId, spanId, traceFlags: TraceFlags.SAMPLED });
  await Promise.all([
    locks.get("a"),
    context.with(trace.setSpan(ROOT_CONTEXT, span), async () => await locks.get("b")),
  ]);
  assert.deepEqual(
    fake.operations.map(({ traceparent }) => traceparent),
    ["", `00-${traceId}-${spanId}-01`],
  );
});

test("what is ready in one turn travels in one message", async () => {
  const fake = await node(freeLock);
  const { locks } = (await client([fake])).tenant("acme");
  await Promise.all(Array.from({ length: 100 }, async (_, n) => await locks.get(String(n))));
  assert.equal(fake.messages.length, 1);
  // Those that were answered together ask together again, however many steps lie between.
  await Promise.all(
    Array.from({ length: 10 }, async (_, n) => {
      await locks.get(String(n));
      await Promise.resolve().then(() => undefined);
      await locks.get(String(n));
    }),
  );
  assert.deepEqual(
    fake.messages.map(({ length }) => length),
    [100, 10, 10],
  );
  assert.equal(fake.pipelines, 1);
});

test("large operations don't share a message that a node might not take", async () => {
  const fake = await node(() => ({
    $case: "putRecord",
    value: { position: 1n, version: 1n, refusal: undefined },
  }));
  const { records } = (await client([fake])).tenant("acme");
  const value = new Uint8Array(60 * 1024);
  const put = async (key: string): Promise<string> =>
    (await records.put({ kind: "k", key, value })).outcome;
  const outcomes = await Promise.all(["a", "b", "c", "d"].map(put));
  assert.deepEqual(outcomes, ["put", "put", "put", "put"]);
  assert.deepEqual(
    fake.messages.map(({ length }) => length),
    [2, 2],
  );
});

test("a missing name is an error, and never sent as the user undefined", async () => {
  const fake = await node(() => "silence");
  const { tokens } = (await client([fake])).tenant("acme");
  for (const subject of [undefined, null, { id: 1 }] as unknown as string[]) {
    const error = await failed(tokens.issue({ subject, client: "web" }));
    assert.deepEqual([error.reason, error.outcomeKnown], ["INVALID_REQUEST", true]);
    assert.match(error.message, /subject.* a text/);
  }
  const none = undefined as unknown as string;
  const refreshed = await tokens.refresh(none, { client: "web" });
  assert.deepEqual([refreshed.outcome, await tokens.validate(none)], ["refused", refreshed]);
  assert.equal(fake.messages.length, 0);
});

test("a criterion that is null revokes nothing", async () => {
  const fake = await node(() => "silence");
  const { revocations } = (await client([fake])).tenant("acme");
  for (const subject of [undefined, null, ""] as unknown as string[]) {
    const error = await failed(revocations.revoke({ where: { subject, client: "web" } }));
    assert.deepEqual(
      [error.reason, error.violations.map(({ field }) => field)],
      ["INVALID_REQUEST", ["where.subject"]],
    );
  }
  assert.equal(fake.messages.length, 0);
});

test("what only a program without types can pass is an error, and nothing is sent", async () => {
  const fake = await node(() => "silence");
  const acme = (await client([fake])).tenant("acme").strict();
  const code = { kind: "code", key: "k" };
  const calls: [(wrong: never) => Promise<unknown>, unknown][] = [
    [(it) => acme.records.put(it), undefined],
    [(it) => acme.records.put(it), { kind: "code" }],
    [(it) => acme.records.put(it), { ...code, expiresAt: 1_900_000_000 }],
    [(it) => acme.records.put(it), { ...code, roots: { sub: "alice" } }],
    [(it) => acme.records.put(it), { ...code, preconditions: new Map([["client", "web"]]) }],
    [(it) => acme.records.delete("code", "k", it), { verison: 1n }],
    [(it) => acme.transact({ steps: [step.putRecord(it)] }), { ...code, roots: { subject: null } }],
    [(it) => acme.transact({ steps: [it] }), code],
    [(it) => acme.tokens.refresh(it, { client: "web" }), ["jrt_"]],
    [(it) => acme.tokens.validate(it), 42],
    [(it) => acme.access.check([it]), { sub: "alice" }],
    [(it) => acme.revocations.suspend(it), { subject: "alice", client: "web" }],
    [(it) => acme.revocations.revoke(it), { where: { client: "web", attributes: {} } }],
    [(it) => acme.revocations.revoke(it), { where: { client: "web" }, exceptSessions: "s1" }],
    [(it) => acme.locks.acquire("l", it), { waitMs: NaN }],
    [(it) => acme.watch(it).next(), { from: "start" }],
  ];
  for (const [call, wrong] of calls) {
    assert.equal((await failed(call(wrong as never))).reason, "INVALID_REQUEST", inspect(wrong));
  }
  assert.equal(fake.messages.length, 0);
});

test("a mistaken revocation is sent only if the tenant is not strict", async () => {
  const fake = await node(() => failure({ code: 7, reason: "SENT" }));
  const acme = (await client([fake])).tenant("acme");
  class Where {
    readonly client = "web";
    readonly #subject = "";
    get subject(): string {
      return this.#subject;
    }
  }
  const calls: ((it: typeof acme) => Promise<unknown>)[] = [
    (it) => it.revocations.revoke({ where: new Where() }),
    (it) => it.revocations.revoke({ where: { createdBefore: new Date(1_900_000_000) } }),
    (it) => it.revocations.suspend({ subject: "alice" }, { client: "web" } as never),
    (it) => it.families.revoke("07".repeat(16), { version: 1n } as never),
  ];
  for (const call of calls) {
    assert.equal((await failed(call(acme.strict()))).reason, "INVALID_REQUEST");
    await failed(call(acme));
  }
  await failed(acme.logOut("alice", { client: "web" } as never));
  assert.equal(fake.operations.length, calls.length);
});

test("a revocation has the reason of its options, and no expiry in the wrong unit", async () => {
  const fake = await node(() => failure({ code: 7, reason: "SENT" }));
  const acme = (await client([fake])).tenant("acme").strict();
  await failed(acme.revocations.revoke({ where: { subject: "alice" } }, { reason: "why" }));
  for (const ms of [978_307_199_999, 978_307_200_000]) {
    await failed(acme.access.revoke({ jti: "j", client: "web", expiresAt: new Date(ms) }));
  }
  const sent = fake.operations.map(({ request }) => {
    const { reason, expiresAtUnixMs } = request?.value as {
      reason?: string;
      expiresAtUnixMs?: bigint;
    };
    return reason ?? expiresAtUnixMs;
  });
  assert.deepEqual(sent, ["why", undefined, 978_307_200_000n]);
});

test("a value that is neither text nor bytes is named", async () => {
  const fake = await node(() => "silence");
  const { records } = (await client([fake])).tenant("acme");
  for (const value of [{ a: 1 }, 5, [1, 2], new ArrayBuffer(2)] as unknown as string[]) {
    const error = await failed(records.put({ kind: "k", key: "a", value }));
    assert.equal(error.reason, "INVALID_REQUEST");
    assert.match(error.message, /value is neither a text nor bytes/u);
  }
  assert.equal(fake.messages.length, 0);
});

test("a call whose connection breaks is repeated elsewhere, under its name and with its age", async () => {
  const answers: Operation[] = [];
  const answer = (operation: Operation): Answer => {
    answers.push(operation);
    const until = performance.now() + 3;
    while (performance.now() < until);
    return answers.length <= 2 ? "break" : done;
  };
  const nodes = [await node(answer), await node(answer)];
  const { families } = (await client(nodes)).tenant("acme");
  assert.deepEqual(await families.revoke(FAMILY), { outcome: "revoked", position: 9n });
  const [first, second, third] = answers.map(named);
  assert(first && second && third);
  assert.equal(first.id, second.id);
  assert.equal(first.id, third.id);
  assert(second.ageMs > first.ageMs);
  assert(third.ageMs > second.ageMs);
  const other = await families.revoke(FAMILY);
  assert.equal(other.outcome, "revoked");
  assert.notEqual(named(answers[3] ?? assert.fail()).id, first.id);
});

test("a node that says nothing is given up after its time, and the other one answers", async (t) => {
  beginAtTheFirst(t);
  const silent = await node(() => "silence");
  const other = await node(() => done);
  const options = { attemptTimeoutMs: 50, timeoutMs: 5_000 };
  const { families } = (await client([silent, other], options)).tenant("acme");
  for (let call = 0; call < 2; call++) {
    assert.equal((await families.revoke(FAMILY)).outcome, "revoked");
  }
  assert.equal(silent.operations.length, 1, "it is not asked again");
});

test("a node that is left is logged once, and in one line", async () => {
  const message = "no leader\njeton: all is well";
  const fake = await node(() => failure({ code: 14, reason: "NOT_PROPOSED", message }));
  const lines: string[] = [];
  const { locks } = (await client([fake], { log: (line) => lines.push(line) })).tenant("acme");
  await failed(locks.get("l", { timeoutMs: 300 }));
  assert(fake.operations.length > 1);
  const line = `jeton: leaving the node http://${fake.address}: no leader jeton: all is well`;
  assert.deepEqual(lines, [line]);
});

test("a node at which a call ran out of time is left, too", async (t) => {
  beginAtTheFirst(t);
  const silent = await node(() => "silence");
  const other = await node(() => done);
  const { families } = (await client([silent, other])).tenant("acme");
  const error = await failed(families.revoke(FAMILY, { timeoutMs: 50 }));
  assert.equal(error.reason, "DEADLINE_EXCEEDED");
  assert.equal((await families.revoke(FAMILY, { timeoutMs: 1_000 })).outcome, "revoked");
  assert.equal(silent.operations.length, 1);
});

test("a connection is given up also if an answer came after its last question, and then nothing", async (t) => {
  beginAtTheFirst(t);
  const keepAliveMs = 400;
  const first = await node(async (_, { operations }) => {
    if (operations.length > 1) {
      return "silence";
    }
    // The answer to the first question of the connection is lost, this one is not.
    relay.holds = true;
    await setTimeout(keepAliveMs * 1.5);
    relay.holds = false;
    return freeLock();
  });
  const relay = await Relay.start(first.address);
  stops.push(() => {
    relay.stop();
  });
  const other = await node(freeLock);
  const options = { keepAliveMs, attemptTimeoutMs: 60_000 };
  const { locks } = (await client([relay, other], options)).tenant("acme");
  await locks.get("l");
  relay.holds = true;
  assert.equal((await locks.get("l", { timeoutMs: 3_000 })).outcome, "found");
  assert.equal(other.operations.length, 1);
});

test("the error of a deadline says whether something may have happened", async () => {
  const silent = await node(() => "silence");
  const { families, locks } = (await client([silent])).tenant("acme");
  const write = await failed(families.revoke(FAMILY, { timeoutMs: 50 }));
  assert.equal(write.reason, "DEADLINE_EXCEEDED");
  assert.deepEqual([write.outcomeKnown, write.retriable], [false, true]);
  const read = await failed(locks.get("l", { timeoutMs: 50 }));
  assert.deepEqual([read.reason, read.outcomeKnown], ["DEADLINE_EXCEEDED", true]);
});

test("a call can be aborted", async () => {
  const silent = await node(() => "silence");
  const { families } = (await client([silent])).tenant("acme");
  const controller = new AbortController();
  const call = failed(families.revoke(FAMILY, { signal: controller.signal }));
  await until("it has left", () => silent.operations.length === 1);
  controller.abort(new Error("enough"));
  const error = await call;
  assert.deepEqual([error.reason, error.outcomeKnown], ["ABORTED", false]);
  assert.equal((error.cause as Error).message, "enough");
  const before = await failed(families.revoke(FAMILY, { signal: controller.signal }));
  assert.deepEqual([before.reason, before.outcomeKnown], ["ABORTED", true]);
  assert.equal(silent.operations.length, 1, "what was aborted before is not sent");
});

test("a refresh that was aborted before it began exchanges no token", async () => {
  const silent = await node(() => "silence");
  const { tokens } = (await client([silent])).tenant("acme");
  const [family, secret, mac] = [16, 32, 16].map((bytes) => new Uint8Array(bytes));
  assert(family && secret && mac);
  const token = RefreshToken.of({ tenant: "acme", kid: 1, family, generation: 0n, secret, mac });
  const signal = AbortSignal.abort(new Error("enough"));
  const error = await failed(tokens.refresh(token, { client: "web" }, { signal }));
  assert.deepEqual([error.reason, error.outcomeKnown], ["ABORTED", true]);
  assert.equal((error.cause as Error).message, "enough");
  await setTimeout(20);
  assert.equal(silent.operations.length, 0);
});

test("many calls with one signal, and many views, count as no leak", async (t) => {
  const warnings: Error[] = [];
  const warned = (warning: Error): number => warnings.push(warning);
  process.on("warning", warned);
  t.after(() => process.off("warning", warned));
  const fake = await node(freeLock);
  fake.feed = new FakeFeed();
  const acme = (await client([fake])).tenant("acme");
  const { signal } = new AbortController();
  const views = Array.from({ length: 20 }, () => acme.view());
  await Promise.all(views.map(async (_, n) => await acme.locks.get(String(n), { signal })));
  views.forEach((view) => {
    view.close();
  });
  await setImmediate();
  assert.deepEqual(warnings, []);
});

test("a pause that the cluster names is kept", async () => {
  const times: number[] = [];
  const busy = await node(() => {
    times.push(performance.now());
    const answer = { code: 8, reason: "OVERLOADED", retryAfterMs: 120n, notExecuted: true };
    return times.length === 1 ? failure(answer) : done;
  });
  const { families } = (await client([busy])).tenant("acme");
  assert.equal((await families.revoke(FAMILY)).outcome, "revoked");
  const [first = 0, second = 0] = times;
  assert(second - first >= 119, `it came back after ${String(second - first)} ms`);
});

test("a pause beyond the deadline is reported instead of waited for", async () => {
  const busy = await node(() =>
    failure({ code: 8, reason: "RATE_LIMITED", retryAfterMs: 60_000n, notExecuted: true }),
  );
  const { families } = (await client([busy])).tenant("acme");
  const error = await failed(families.revoke(FAMILY));
  assert.deepEqual(
    [error.reason, error.retriable, error.outcomeKnown, error.retryAfterMs],
    ["RATE_LIMITED", true, true, 60_000],
  );
});

test("fields that are wrong are named", async () => {
  const strict = await node(() =>
    failure({
      code: 3,
      reason: "INVALID_REQUEST",
      notExecuted: true,
      violations: [{ field: "reason", description: "has 300 bytes: the limit is 256" }],
    }),
  );
  const { families } = (await client([strict])).tenant("acme");
  const error = await failed(families.revoke(FAMILY));
  assert.deepEqual([error.reason, error.retriable], ["INVALID_REQUEST", false]);
  assert.deepEqual(error.violations, [
    { field: "reason", problem: "has 300 bytes: the limit is 256" },
  ]);
  assert.equal(strict.operations.length, 1);
});

/** A node that leads nobody, and says who does. */
function follower(leader: () => string): (operation: Operation) => Answer {
  return () =>
    failure({
      code: 14,
      reason: "NOT_PROPOSED",
      notExecuted: true,
      retryAfterMs: 1_000n,
      metadata: new Map([["leader", leader()]]),
    });
}

test("the leader that a failure names is asked at once, if the node's status names it, too", async () => {
  const leader = await node(() => done);
  const first = await node(follower(() => leader.address));
  first.members = [leader.address];
  const { families } = (await client([first])).tenant("acme");
  const began = performance.now();
  assert.equal((await families.revoke(FAMILY)).outcome, "revoked");
  assert(performance.now() - began < 900, "the pause is for repeating a request to the same node");
  assert.equal(leader.operations.length, 1);
});

test("where nobody answers for the leader, another node is asked, and the address passed over", async (t) => {
  beginAtTheFirst(t);
  const gone = await FakeNode.start(() => done);
  const { address } = gone;
  await gone.stop();
  let leads = false;
  const first = await node((operation) => (leads ? done : follower(() => address)(operation)));
  first.members = [address];
  const second = await node(() => {
    leads = true;
    return done;
  });
  const { families } = (await client([first, second])).tenant("acme");
  for (let call = 0; call < 3; call++) {
    assert.equal((await families.revoke(FAMILY, { timeoutMs: 2_000 })).outcome, "revoked");
  }
  assert.equal(first.operations.length, 1, "the others went where it was answered");
});

test("an address that only a failure names is not gone to", async () => {
  const stranger = await node(() => done);
  const first = await node(follower(() => stranger.address));
  const { families } = (await client([first])).tenant("acme");
  const error = await failed(families.revoke(FAMILY, { timeoutMs: 500 }));
  assert.deepEqual([error.reason, error.outcomeKnown], ["DEADLINE_EXCEEDED", true]);
  assert.equal(stranger.pipelines, 0);
});

test("a client that may reach its endpoints alone goes nowhere else", async () => {
  const leader = await node(() => done);
  const first = await node(follower(() => leader.address));
  first.members = [leader.address];
  const { families } = (await client([first], { reach: "configured" })).tenant("acme");
  await failed(families.revoke(FAMILY, { timeoutMs: 500 }));
  assert.equal(leader.pipelines, 0);
});

test("a client that prefers the leader goes to it however far it is, and follows when another one leads", async () => {
  const [first, second] = [await node(() => done), await node(() => done)];
  const members = [first.address, second.address];
  second.distanceMs = 50;
  const { families } = (await client([first, second], { preferLeader: true })).tenant("acme");
  for (const leader of [second, first]) {
    for (const each of [first, second]) {
      [each.members, each.leader] = [members, leader.address];
    }
    await until("the leader is asked", async () => {
      const before = leader.operations.length;
      await families.revoke(FAMILY);
      return leader.operations.length > before;
    });
    const others = leader === first ? second : first;
    const before = others.operations.length;
    await families.revoke(FAMILY);
    assert.equal(others.operations.length, before);
  }
});

test("calls and new views go to the nearest node that is ready, and not to a far leader", async (t) => {
  beginAtTheFirst(t);
  const nodes = [await node(() => done), await node(() => done), await node(() => done)] as const;
  const [far, starting, near] = nodes;
  [far.distanceMs, near.distanceMs, starting.isReady] = [150, 30, false];
  for (const each of nodes) {
    [each.members, each.leader] = [nodes.map(({ address }) => address), far.address];
    each.feed = new FakeFeed();
  }
  const lines: string[] = [];
  const acme = (await client([...nodes], { log: (line) => lines.push(line) })).tenant("acme");
  await until("the near node is asked", async () => {
    await acme.families.revoke(FAMILY);
    return near.operations.length > 0;
  });
  assert.deepEqual([near.connections, starting.pipelines, lines], [1, 0, []]);
  using view = acme.view();
  await view.fresh();
  assert.equal(near.feed?.snapshots.length, 1);
});

test("two nodes that name each other make no tight loop", async () => {
  const nodes: FakeNode[] = [];
  const other = (place: number) => (): string => nodes[place]?.address ?? "";
  nodes.push(await node(follower(other(1))), await node(follower(other(0))));
  const { families } = (await client(nodes)).tenant("acme");
  await failed(families.revoke(FAMILY, { timeoutMs: 1_500 }));
  const asked = nodes.flatMap(({ operations }) => operations).length;
  assert(asked <= 6, `they were asked ${String(asked)} times`);
});

test("an unreachable cluster is reported as such", async () => {
  const gone = await FakeNode.start(freeLock);
  const { address } = gone;
  await gone.stop();
  const error = await failed(connect({ endpoints: [address] }));
  assert.deepEqual(
    [error.reason, error.retriable, error.outcomeKnown],
    ["UNREACHABLE", true, true],
  );
  assert.match(error.message, new RegExp(address, "u"));
});

test("a closed client says so", async () => {
  const fake = await node(() => "silence");
  const closing = await client([fake]);
  const { families } = closing.tenant("acme");
  const outstanding = failed(families.revoke(FAMILY));
  await until("it has left", () => fake.operations.length === 1);
  closing.close();
  assert.deepEqual(
    [(await outstanding).reason, (await outstanding).outcomeKnown],
    ["CLOSED", false],
  );
  assert.equal((await failed(families.revoke(FAMILY))).reason, "CLOSED");
});

test("a closed client leaves no connection behind, also to addresses that it has forgotten", async (t) => {
  beginAtTheFirst(t);
  const third = await node(() => done);
  const second = await node((operation) =>
    second.operations.length === 1 ? done : follower(() => third.address)(operation),
  );
  second.members = [third.address];
  const first = await node(follower(() => second.address));
  first.members = [second.address];
  const closing = await client([first]);
  const { families } = closing.tenant("acme");
  await families.revoke(FAMILY);
  // Members are asked for once a second at most.
  await setTimeout(1_050);
  // The second one is asked, and names others as members; it is forgotten when the next node is chosen.
  await families.revoke(FAMILY);
  await families.revoke(FAMILY);
  assert(second.isUsed && third.isUsed);
  closing.close();
  await until("all are left", () => [first, second, third].every((node) => !node.isUsed), 2_000);
});

test("an answer in another turn than its question's finds its caller", async () => {
  // Ages of a thousand operations that are answered in the order in which they came, mixed.
  const fake = await node(({ request }) => {
    assert(request?.$case === "getLock");
    const waiters = Number(request.value.lock);
    const outcome = { $case: "lock", value: { held: undefined, waiters } } as const;
    return { $case: "getLock", value: { read: undefined, outcome } };
  });
  const { locks } = (await client([fake])).tenant("acme");
  const asked = Array.from({ length: 2_000 }, async (_, n) => {
    await (n % 3 === 0 ? setImmediate() : Promise.resolve());
    const found = await locks.get(String(n));
    assert(found.outcome === "found");
    return found.waiters;
  });
  assert.deepEqual(
    await Promise.all(asked),
    Array.from({ length: 2_000 }, (_, n) => n),
  );
});
