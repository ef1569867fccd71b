/**
 * Tests the Express and Fastify guards with tokens in cookies. `conformance/adapters/guards.json` covers the other
 * cases.
 */

import assert from "node:assert/strict";
import { generateKeyPairSync, randomUUID } from "node:crypto";
import { createServer } from "node:http";
import type { AddressInfo } from "node:net";
import { after, before, test } from "node:test";

import express from "express";
import fastify from "fastify";

import { accepted, type Tenant } from "../../src/index.js";
import {
  guard as expressGuard,
  type GuardOptions,
  type TokenResponse,
} from "../../src/express/index.js";
import { guard as fastifyGuard } from "../../src/fastify/index.js";
import { Cluster } from "../support/nodes.js";
import { signed } from "../support/signed.js";

const ISSUER = "https://op.example.com";
const { privateKey, publicKey } = generateKeyPairSync("ec", { namedCurve: "P-256" });
const jwks = { keys: [{ ...publicKey.export({ format: "jwk" }), kid: "one" }] };

let cluster: Cluster;
let tenant: Tenant;
let name: string;
const stops: (() => unknown)[] = [];

before(async () => {
  cluster = await Cluster.start();
  name = await cluster.tenant("api");
  tenant = (await cluster.client()).tenant(name);
});

after(async () => {
  await Promise.all(stops.map((stop) => stop()));
  await cluster[Symbol.asyncDispose]();
});

function signToken(claims: object, lifetimeSeconds = 300): string {
  const now = Math.floor(Date.now() / 1_000);
  const usual = { iss: ISSUER, aud: "api", sub: "alice", client_id: "web", jti: randomUUID() };
  return signed({ ...usual, iat: now, exp: now + lifetimeSeconds, ...claims }, privateKey, {
    kid: "one",
  });
}

/** Starts one server for each framework, and returns their URLs. */
async function startServers(
  options: Partial<GuardOptions> = {},
): Promise<{ express: string; fastify: string }> {
  const clients = [await cluster.client(), await cluster.client()];
  const [one, two] = clients.map((client): GuardOptions => {
    const own = { tenant: client.tenant(name), keys: jwks, issuer: ISSUER, audience: "api" };
    return { ...own, ...options };
  });
  assert(one !== undefined && two !== undefined);

  const app = express();
  const guard = expressGuard(one);
  app.use(guard);
  app.get("/me", (request, response) => response.send(request.auth?.["sub"]));
  app.post("/me", guard.scopes("write"), (_, response) => response.send("written"));
  const server = createServer(app);
  await new Promise<void>((resolve) => server.listen(0, "127.0.0.1", resolve));
  stops.push(() => {
    server.closeAllConnections();
    server.close();
  });

  const other = fastify({ forceCloseConnections: true });
  const hook = fastifyGuard(two);
  other.addHook("onRequest", hook);
  other.get("/me", (request) => request.auth?.["sub"]);
  other.post("/me", { onRequest: hook.scopes("write") }, () => "written");
  stops.push(async () => {
    await other.close();
  });
  const port = String((server.address() as AddressInfo).port);
  return {
    express: `http://127.0.0.1:${port}`,
    fastify: await other.listen({ host: "127.0.0.1", port: 0 }),
  };
}

async function send(
  server: string,
  headers: Record<string, string>,
  method = "GET",
): Promise<{ status: number; text: string; cookies: string[]; challenge: string }> {
  const response = await fetch(`${server}/me`, { method, headers });
  return {
    status: response.status,
    text: await response.text(),
    cookies: response.headers.getSetCookie(),
    challenge: response.headers.get("www-authenticate") ?? "",
  };
}

function bearer(token: string): Record<string, string> {
  return { authorization: `Bearer ${token}` };
}

test("a token cookie is accepted, except beside a different bearer token or in a cross-site POST", async () => {
  const { express, fastify } = await startServers({ cookie: "access" });
  for (const server of [express, fastify]) {
    const status = async (headers: Record<string, string>, method?: string): Promise<number> =>
      (await send(server, headers, method)).status;
    const token = signToken({ scope: "read" });
    assert.equal((await send(server, bearer(token))).text, "alice");
    assert.equal((await send(server, { cookie: `other=1; access=${token}` })).text, "alice");

    const { status: nobody, challenge } = await send(server, {});
    assert.deepEqual([nobody, challenge], [401, "Bearer"]);
    assert.match((await send(server, bearer("x"))).challenge, /error="invalid_token"/u);

    const different = { ...bearer(token), cookie: `access=${signToken({})}` };
    assert.equal(await status(different), 401);

    const writer = signToken({ scope: "read write" });
    assert.equal(await status(bearer(writer), "POST"), 200);
    const forged = { cookie: `access=${writer}`, "sec-fetch-site": "cross-site" };
    assert.equal(await status(forged, "POST"), 403);
  }
});

test("an expired token is refreshed once for all concurrent requests", async () => {
  let refreshes = 0;
  const { token: first } = accepted(await tenant.tokens.issue({ subject: "alice", client: "web" }));
  const { express, fastify } = await startServers({
    ...{ cookie: "access", refreshCookie: "refresh" },
    refresh: async (old) => {
      refreshes++;
      const response = await tenant.tokens.refresh(old, { client: "web" });
      return "token" in response
        ? { access_token: signToken({}), refresh_token: response.token.expose() }
        : undefined;
    },
  });

  const old = { cookie: `access=${signToken({}, -60)}; refresh=${first.expose()}` };
  const answers = await Promise.all(
    Array.from({ length: 100 }, async (_, n) => await send(n % 2 === 0 ? express : fastify, old)),
  );
  assert(answers.every(({ status, text }) => status === 200 && text === "alice"));
  assert.equal(refreshes, 1);

  const cookies = new Set(answers.map(({ cookies }) => cookies.join("\n")));
  assert.equal(cookies.size, 1);
  const [next = ""] = cookies;
  assert.match(next, /^access=.+; HttpOnly; SameSite=Lax; Secure\nrefresh=jrt_.+/u);

  const spent = { cookie: "refresh=jrt_nothing" };
  assert.equal((await send(express, spent)).status, 401);
});

test("refreshed cookies have the configured attributes and preserve the refresh token", async () => {
  const answers = [{ access_token: signToken({}), refresh_token: "" }, { refresh_token: "next" }];
  const { express } = await startServers({
    ...{ cookie: "access", refreshCookie: "refresh" },
    ...{ secure: false, cookieDomain: "example.com", cookieMaxAgeMs: 86_400_000 },
    refresh: async () => await Promise.resolve(answers.shift() as TokenResponse),
  });

  const attributes = "Path=/; Domain=example.com; Max-Age=86400; HttpOnly; SameSite=Lax";
  for (const [old, status, next] of [
    ["short", 200, "short"],
    ["other", 401, "next"],
  ] as const) {
    const response = await send(express, { cookie: `refresh=${old}` });
    assert.deepEqual(
      [response.status, response.cookies[1]],
      [status, `refresh=${next}; ${attributes}`],
    );
  }
});

test("a refused or failed refresh is not cached", async () => {
  const answers: (() => { access_token: string } | undefined)[] = [
    () => undefined,
    () => assert.fail("busy"),
    () => ({ access_token: signToken({}) }),
  ];

  const { express, fastify } = await startServers({
    ...{ cookie: "access", refreshCookie: "refresh" },
    refresh: async () => await Promise.resolve(answers.shift()?.()),
  });
  const cookie = `refresh=${randomUUID()}`;
  const statuses: number[] = [];
  for (const server of [express, fastify, express]) {
    statuses.push((await send(server, { cookie })).status);
  }

  assert.deepEqual(statuses, [401, 503, 200]);
});
