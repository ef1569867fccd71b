import assert from "node:assert/strict";
import { test } from "node:test";

import { refreshOnce as express } from "../../src/express/index.js";
import { refreshOnce as fastify } from "../../src/fastify/index.js";
import { Client, refreshOnce } from "../../src/index.js";
import { refreshOnce as koa } from "../../src/koa/index.js";
import { refreshOnce as mcp } from "../../src/mcp/index.js";
import { refreshGrace } from "../../src/oidc-provider/index.js";
import { responseFor, lockOf, textOf } from "../../src/refreshes/refresh-once.js";
import { flightSealParams, open } from "../../src/sealing/seal.js";
import { bytes, conformance } from "../support/conformance.js";

test("stored refresh responses match the conformance vectors", () => {
  const vector = conformance("vectors/refresh-answers.json") as Record<string, string> & {
    answer: object;
  };
  const { tenant = "", refreshToken = "", client = "", key, lock = "", text, fence = "" } = vector;
  assert.equal(lockOf(refreshToken), lock);
  assert.equal(textOf({ client, key }, vector.answer), text);

  const sealParams = flightSealParams(tenant, lock, BigInt(fence), Buffer.from(refreshToken));
  const opened = open(sealParams, bytes(vector["sealed"] ?? "")) ?? assert.fail("it doesn't open");
  assert.equal(opened.toString(), text);
  assert.deepEqual(responseFor({ client, key }, opened), vector.answer);

  for (const other of [{ client: "other", key }, { client, key: "another" }, { client }]) {
    assert.equal(responseFor(other, opened), undefined);
  }
});

test("a response is replayed for the same scopes and resources, in any order", () => {
  const client = "web";
  const response = { access_token: "a" };
  const text = textOf({ client, form: { scope: "write read", resource: "https://a" } }, response);
  assert.match(text, /"asked":"resource=https:\/\/a scope=read scope=write"/u);
  const repeated = (form: object, stored = text): unknown =>
    responseFor({ client, form }, Buffer.from(stored));
  assert.deepEqual(repeated({ scope: "read write", resource: ["https://a"] }), response);
  assert.equal(repeated({ scope: "read write" }), undefined);
  // Earlier releases didn't store the requested scopes and resources.
  assert.deepEqual(repeated({ scope: "read" }, textOf({ client }, response)), response);
});

test("refreshOnce rejects an invalid graceMs before it exchanges the refresh token", async (t) => {
  const client = new Client({ endpoints: ["127.0.0.1:1"] });
  const tenant = client.tenant("acme");
  const refresh = t.mock.fn(() => Promise.resolve({ access_token: "a" }));
  const authenticate = (): undefined => undefined;
  const provider = {} as Parameters<typeof mcp>[0];

  for (const graceMs of ["60000", NaN, -1, 7_200_000] as number[]) {
    const wrong = { reason: "INVALID_REQUEST", message: /graceMs is / };
    const presented = { refreshToken: "r", client: "web" };
    await assert.rejects(refreshOnce(tenant, presented, refresh, { graceMs }), wrong);

    const options = { tenant, authenticate, graceMs };
    assert.throws(() => express(options), wrong);
    assert.throws(() => fastify(options), wrong);
    assert.throws(() => koa(options), wrong);
    assert.throws(() => mcp(provider, options), wrong);
    assert.throws(() => refreshGrace(options), wrong);

    const flight = { secret: "s", resultTtlMs: graceMs };
    const work = async (): Promise<string> => JSON.stringify(await refresh());
    await assert.rejects(tenant.locks.singleFlight("l", flight, work), /resultTtlMs is /);
  }

  // A grace of 0 is valid.
  const none = { graceMs: 0, timeoutMs: 100 };
  const presented = { refreshToken: "r", client: "web" };
  await assert.rejects(refreshOnce(tenant, presented, refresh, none), { reason: "UNREACHABLE" });

  express({ tenant, authenticate, graceMs: 0 });
  assert.equal(refresh.mock.callCount(), 0);
  client.close();
});
