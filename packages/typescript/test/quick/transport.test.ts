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
  response: (operation: Operation, node: FakeNode) => Answer | Promise<Answer>,
): Promise<FakeNode> {
  const started = await FakeNode.start(response);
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

/** Makes clients start at the first endpoint instead of a random one. */
function startAtFirstEndpoint({ mock }: TestContext): void {
  mock.method(Math, "random", () => 0);
}

const revoked = { $case: "revokeFamily", value: { position: 9n, outcome: undefined } } as const;
const done: Answer = {
  ...revoked,
  value: { ...revoked.value, outcome: { $case: "result", value: RevocationResult.REVOKED } },
};
const FAMILY = "00".repeat(16);

/** Returns an operation's request id and age. */
function requestIdAndAge({ request }: Operation): { id: string; ageMs: number } {
  assert(request !== undefined && "request" in request.value && request.value.request);
  const { id, ageMs } = request.value.request;
  return { id: Buffer.from(id).toString("hex"), ageMs: Number(ageMs) };
}

async function expectError(call: Promise<unknown>): Promise<JetonError> {
  const error = await call.then(
    () => assert.fail("it was answered"),
    (error: unknown) => error,
  );
  assert(error instanceof JetonError, String(error));
  return error;
}

test("calls propagate the caller's trace context", async () => {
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
  const traceId = "0123456789abcdef".repeat(2);
  const spanId = "0123456789abcdef";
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

test("calls from one turn of the event loop share one message", async () => {
  const fake = await node(freeLock);
  const { locks } = (await client([fake])).tenant("acme");
  await Promise.all(Array.from({ length: 100 }, async (_, n) => await locks.get(String(n))));
  assert.equal(fake.messages.length, 1);

  // Callers whose responses arrive together send their next calls in one batch, even if they first
  // await different numbers of microtasks.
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

test("concurrent operations that don't fit in one message are sent in several messages", async () => {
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

test("a subject that is missing or not a string is rejected instead of being stringified", async () => {
  const fake = await node(() => "silence");
  const { tokens } = (await client([fake])).tenant("acme");
  for (const subject of [undefined, null, { id: 1 }] as unknown as string[]) {
    const error = await expectError(tokens.issue({ subject, client: "web" }));
    assert.deepEqual([error.reason, error.outcomeKnown], ["INVALID_REQUEST", true]);
    assert.match(error.message, /subject.* a text/);
  }

  const none = undefined as unknown as string;
  const refreshed = await tokens.refresh(none, { client: "web" });
  assert.deepEqual([refreshed.outcome, await tokens.validate(none)], ["refused", refreshed]);
  assert.equal(fake.messages.length, 0);
});

test("a revocation with a null, undefined or empty subject is rejected before it is sent", async () => {
  const fake = await node(() => "silence");
  const { revocations } = (await client([fake])).tenant("acme");
  for (const subject of [undefined, null, ""] as unknown as string[]) {
    const error = await expectError(revocations.revoke({ where: { subject, client: "web" } }));
    assert.deepEqual(
      [error.reason, error.violations.map(({ field }) => field)],
      ["INVALID_REQUEST", ["where.subject"]],
    );
  }
  assert.equal(fake.messages.length, 0);
});

test("arguments of the wrong type fail before anything is sent", async () => {
  const fake = await node(() => "silence");
  const acme = (await client([fake])).tenant("acme").strict();
  const code = { kind: "code", key: "k" };
  const calls: [(wrong: never) => Promise<unknown>, unknown][] = [
    [(input) => acme.records.put(input), undefined],
    [(input) => acme.records.put(input), { kind: "code" }],
    [(input) => acme.records.put(input), { ...code, expiresAt: 1_900_000_000 }],
    [(input) => acme.records.put(input), { ...code, roots: { sub: "alice" } }],
    [(input) => acme.records.put(input), { ...code, preconditions: new Map([["client", "web"]]) }],
    [(input) => acme.records.delete("code", "k", input), { verison: 1n }],
    [
      (input) => acme.transact({ steps: [step.putRecord(input)] }),
      { ...code, roots: { subject: null } },
    ],
    [(input) => acme.transact({ steps: [input] }), code],
    [(input) => acme.tokens.refresh(input, { client: "web" }), ["jrt_"]],
    [(input) => acme.tokens.validate(input), 42],
    [(input) => acme.access.check([input]), { sub: "alice" }],
    [(input) => acme.revocations.suspend(input), { subject: "alice", client: "web" }],
    [(input) => acme.revocations.revoke(input), { where: { client: "web", attributes: {} } }],
    [(input) => acme.revocations.revoke(input), { where: { client: "web" }, exceptSessions: "s1" }],
    [(input) => acme.locks.acquire("l", input), { waitMs: NaN }],
    [(input) => acme.watch(input).next(), { from: "start" }],
  ];

  for (const [call, wrong] of calls) {
    assert.equal(
      (await expectError(call(wrong as never))).reason,
      "INVALID_REQUEST",
      inspect(wrong),
    );
  }

  assert.equal(fake.messages.length, 0);
});

test("only a strict tenant rejects suspicious revocation criteria, such as an empty getter", async () => {
  const fake = await node(() => failure({ code: 7, reason: "SENT" }));
  const acme = (await client([fake])).tenant("acme");
  class Where {
    readonly client = "web";
    readonly #subject = "";
    get subject(): string {
      return this.#subject;
    }
  }

  const calls: ((input: typeof acme) => Promise<unknown>)[] = [
    (input) => input.revocations.revoke({ where: new Where() }),
    (input) => input.revocations.revoke({ where: { createdBefore: new Date(1_900_000_000) } }),
    (input) => input.revocations.suspend({ subject: "alice" }, { client: "web" } as never),
    (input) => input.families.revoke("07".repeat(16), { version: 1n } as never),
  ];

  for (const call of calls) {
    assert.equal((await expectError(call(acme.strict()))).reason, "INVALID_REQUEST");
    await expectError(call(acme));
  }

  await expectError(acme.logOut("alice", { client: "web" } as never));
  assert.equal(fake.operations.length, calls.length);
});

test("a revocation request includes options.reason, and omits an expiry before 2001", async () => {
  const fake = await node(() => failure({ code: 7, reason: "SENT" }));
  const acme = (await client([fake])).tenant("acme").strict();
  await expectError(acme.revocations.revoke({ where: { subject: "alice" } }, { reason: "why" }));
  for (const ms of [978_307_199_999, 978_307_200_000]) {
    await expectError(acme.access.revoke({ jti: "j", client: "web", expiresAt: new Date(ms) }));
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

test("a record value that is neither a string nor bytes gets an error that names the field", async () => {
  const fake = await node(() => "silence");
  const { records } = (await client([fake])).tenant("acme");
  for (const value of [{ a: 1 }, 5, [1, 2], new ArrayBuffer(2)] as unknown as string[]) {
    const error = await expectError(records.put({ kind: "k", key: "a", value }));
    assert.equal(error.reason, "INVALID_REQUEST");
    assert.match(error.message, /value is neither a text nor bytes/u);
  }
  assert.equal(fake.messages.length, 0);
});

test("after a broken connection, a call is retried on another node with its request id and age", async () => {
  const answers: Operation[] = [];
  const response = (operation: Operation): Answer => {
    answers.push(operation);
    const until = performance.now() + 3;
    while (performance.now() < until);
    return answers.length <= 2 ? "break" : done;
  };

  const nodes = [await node(response), await node(response)];
  const { families } = (await client(nodes)).tenant("acme");
  assert.deepEqual(await families.revoke(FAMILY), { outcome: "revoked", position: 9n });

  const [first, second, third] = answers.map(requestIdAndAge);
  assert(first && second && third);
  assert.equal(first.id, second.id);
  assert.equal(first.id, third.id);
  assert(second.ageMs > first.ageMs);
  assert(third.ageMs > second.ageMs);

  const other = await families.revoke(FAMILY);
  assert.equal(other.outcome, "revoked");
  assert.notEqual(requestIdAndAge(answers[3] ?? assert.fail()).id, first.id);
});

test("a call fails over from a silent node after the attempt timeout", async (t) => {
  startAtFirstEndpoint(t);
  const silent = await node(() => "silence");
  const other = await node(() => done);
  const options = { attemptTimeoutMs: 50, timeoutMs: 5_000 };
  const { families } = (await client([silent, other], options)).tenant("acme");
  for (let call = 0; call < 2; call++) {
    assert.equal((await families.revoke(FAMILY)).outcome, "revoked");
  }
  assert.equal(silent.operations.length, 1, "it is not asked again");
});

test("a failover is logged once, in one line", async () => {
  const message = "no leader\njeton: all is well";
  const fake = await node(() => failure({ code: 14, reason: "NOT_PROPOSED", message }));
  const lines: string[] = [];
  const { locks } = (await client([fake], { log: (line) => lines.push(line) })).tenant("acme");
  await expectError(locks.get("l", { timeoutMs: 300 }));
  assert(fake.operations.length > 1);
  const line = `jeton: leaving the node http://${fake.address}: no leader jeton: all is well`;
  assert.deepEqual(lines, [line]);
});

test("the client fails over after a call times out", async (t) => {
  startAtFirstEndpoint(t);
  const silent = await node(() => "silence");
  const other = await node(() => done);
  const { families } = (await client([silent, other])).tenant("acme");
  const error = await expectError(families.revoke(FAMILY, { timeoutMs: 50 }));
  assert.equal(error.reason, "DEADLINE_EXCEEDED");
  assert.equal((await families.revoke(FAMILY, { timeoutMs: 1_000 })).outcome, "revoked");
  assert.equal(silent.operations.length, 1);
});

test("an unanswered ping still times out if one response arrives after the ping was sent", async (t) => {
  startAtFirstEndpoint(t);
  const keepAliveMs = 400;
  const first = await node(async (_, { operations }) => {
    if (operations.length > 1) {
      return "silence";
    }
    // Drop the node's reply to the first keep-alive ping, but let this call's response through.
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

test("a deadline error reports whether the outcome is known", async () => {
  const silent = await node(() => "silence");
  const { families, locks } = (await client([silent])).tenant("acme");
  const write = await expectError(families.revoke(FAMILY, { timeoutMs: 50 }));
  assert.equal(write.reason, "DEADLINE_EXCEEDED");
  assert.deepEqual([write.outcomeKnown, write.retriable], [false, true]);
  const read = await expectError(locks.get("l", { timeoutMs: 50 }));
  assert.deepEqual([read.reason, read.outcomeKnown], ["DEADLINE_EXCEEDED", true]);
});

test("a call can be aborted", async () => {
  const silent = await node(() => "silence");
  const { families } = (await client([silent])).tenant("acme");
  const controller = new AbortController();
  const call = expectError(families.revoke(FAMILY, { signal: controller.signal }));
  await until("it has left", () => silent.operations.length === 1);
  controller.abort(new Error("enough"));
  const error = await call;
  assert.deepEqual([error.reason, error.outcomeKnown], ["ABORTED", false]);
  assert.equal((error.cause as Error).message, "enough");

  const before = await expectError(families.revoke(FAMILY, { signal: controller.signal }));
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
  const error = await expectError(tokens.refresh(token, { client: "web" }, { signal }));
  assert.deepEqual([error.reason, error.outcomeKnown], ["ABORTED", true]);
  assert.equal((error.cause as Error).message, "enough");

  await setTimeout(20);
  assert.equal(silent.operations.length, 0);
});

test("sharing an AbortSignal among many calls and views causes no listener leak warning", async (t) => {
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

test("the cluster's retry delay is honoured", async () => {
  const times: number[] = [];
  const busy = await node(() => {
    times.push(performance.now());
    const response = { code: 8, reason: "OVERLOADED", retryAfterMs: 120n, notExecuted: true };
    return times.length === 1 ? failure(response) : done;
  });
  const { families } = (await client([busy])).tenant("acme");
  assert.equal((await families.revoke(FAMILY)).outcome, "revoked");
  const [first = 0, second = 0] = times;
  assert(second - first >= 119, `it came back after ${String(second - first)} ms`);
});

test("a call fails at once if the node asks it to retry only after the call's deadline", async () => {
  const busy = await node(() =>
    failure({ code: 8, reason: "RATE_LIMITED", retryAfterMs: 60_000n, notExecuted: true }),
  );
  const { families } = (await client([busy])).tenant("acme");
  const error = await expectError(families.revoke(FAMILY));
  assert.deepEqual(
    [error.reason, error.retriable, error.outcomeKnown, error.retryAfterMs],
    ["RATE_LIMITED", true, true, 60_000],
  );
});

test("an error lists the invalid fields", async () => {
  const strict = await node(() =>
    failure({
      code: 3,
      reason: "INVALID_REQUEST",
      notExecuted: true,
      violations: [{ field: "reason", description: "has 300 bytes: the limit is 256" }],
    }),
  );

  const { families } = (await client([strict])).tenant("acme");
  const error = await expectError(families.revoke(FAMILY));
  assert.deepEqual([error.reason, error.retriable], ["INVALID_REQUEST", false]);
  assert.deepEqual(error.violations, [
    { field: "reason", problem: "has 300 bytes: the limit is 256" },
  ]);
  assert.equal(strict.operations.length, 1);
});

/** A follower that redirects to the leader. */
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

test("a redirect to the leader is followed without delay if the address is a known member", async () => {
  const leader = await node(() => done);
  const first = await node(follower(() => leader.address));
  first.members = [leader.address];
  const { families } = (await client([first])).tenant("acme");
  const began = performance.now();
  assert.equal((await families.revoke(FAMILY)).outcome, "revoked");
  assert(performance.now() - began < 900, "the pause is for repeating a request to the same node");
  assert.equal(leader.operations.length, 1);
});

test("a call that is redirected to an unreachable leader is retried on another node", async (t) => {
  startAtFirstEndpoint(t);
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

test("a redirect to an address that is not in the member list is ignored", async () => {
  const stranger = await node(() => done);
  const first = await node(follower(() => stranger.address));
  const { families } = (await client([first])).tenant("acme");
  const error = await expectError(families.revoke(FAMILY, { timeoutMs: 500 }));
  assert.deepEqual([error.reason, error.outcomeKnown], ["DEADLINE_EXCEEDED", true]);
  assert.equal(stranger.pipelines, 0);
});

test("with reach set to configured, the client connects only to its endpoints", async () => {
  const leader = await node(() => done);
  const first = await node(follower(() => leader.address));
  first.members = [leader.address];
  const { families } = (await client([first], { reach: "configured" })).tenant("acme");
  await expectError(families.revoke(FAMILY, { timeoutMs: 500 }));
  assert.equal(leader.pipelines, 0);
});

test("with preferLeader, the client uses even a distant leader, and follows leader changes", async () => {
  const first = await node(() => done);
  const second = await node(() => done);
  const members = [first.address, second.address];
  second.latencyMs = 50;
  const { families } = (await client([first, second], { preferLeader: true })).tenant("acme");

  for (const leader of [second, first]) {
    for (const each of [first, second]) {
      each.members = members;
      each.leader = leader.address;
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
  startAtFirstEndpoint(t);
  const nodes = [await node(() => done), await node(() => done), await node(() => done)] as const;
  const [far, starting, near] = nodes;
  far.latencyMs = 150;
  near.latencyMs = 30;
  starting.isReady = false;
  for (const each of nodes) {
    each.members = nodes.map(({ address }) => address);
    each.leader = far.address;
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

test("two nodes that redirect to each other cause no busy loop", async () => {
  const nodes: FakeNode[] = [];
  const other = (index: number) => (): string => nodes[index]?.address ?? "";
  nodes.push(await node(follower(other(1))), await node(follower(other(0))));
  const { families } = (await client(nodes)).tenant("acme");
  await expectError(families.revoke(FAMILY, { timeoutMs: 1_500 }));
  const requests = nodes.flatMap(({ operations }) => operations).length;
  assert(requests <= 6, `they were asked ${String(requests)} times`);
});

test("an unreachable cluster is reported as UNREACHABLE", async () => {
  const gone = await FakeNode.start(freeLock);
  const { address } = gone;
  await gone.stop();
  const error = await expectError(connect({ endpoints: [address] }));
  assert.deepEqual(
    [error.reason, error.retriable, error.outcomeKnown],
    ["UNREACHABLE", true, true],
  );
  assert.match(error.message, new RegExp(address, "u"));
});

test("calls on a closed client fail with CLOSED", async () => {
  const fake = await node(() => "silence");
  const closing = await client([fake]);
  const { families } = closing.tenant("acme");
  const outstanding = expectError(families.revoke(FAMILY));
  await until("it has left", () => fake.operations.length === 1);
  closing.close();
  assert.deepEqual(
    [(await outstanding).reason, (await outstanding).outcomeKnown],
    ["CLOSED", false],
  );
  assert.equal((await expectError(families.revoke(FAMILY))).reason, "CLOSED");
});

test("closing a client also closes its connections to nodes that are no longer members", async (t) => {
  startAtFirstEndpoint(t);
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

  // The client fetches the members at most once a second.
  await setTimeout(1_050);
  // The second node's member list contains only the third node, so the client forgets the second
  // node's address while it is still connected to it.
  await families.revoke(FAMILY);
  await families.revoke(FAMILY);
  assert(second.isUsed && third.isUsed);

  closing.close();
  await until("all are left", () => [first, second, third].every((node) => !node.isUsed), 2_000);
});

test("each of many concurrent calls receives its own response", async () => {
  // The node returns each lock's numeric name as the number of waiters, so that each caller can
  // recognize its own response.
  const fake = await node(({ request }) => {
    assert(request?.$case === "getLock");
    const waiters = Number(request.value.lock);
    const outcome = { $case: "lock", value: { held: undefined, waiters } } as const;
    return { $case: "getLock", value: { read: undefined, outcome } };
  });

  const { locks } = (await client([fake])).tenant("acme");
  const requests = Array.from({ length: 2_000 }, async (_, n) => {
    await (n % 3 === 0 ? setImmediate() : Promise.resolve());
    const found = await locks.get(String(n));
    assert(found.outcome === "found");
    return found.waiters;
  });
  assert.deepEqual(
    await Promise.all(requests),
    Array.from({ length: 2_000 }, (_, n) => n),
  );
});
