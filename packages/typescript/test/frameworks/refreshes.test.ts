/** Tests that each framework exchanges a refresh token once, and replays the response to authorized callers. */

import assert from "node:assert/strict";
import { generateKeyPairSync, randomUUID, type KeyObject } from "node:crypto";
import { EventEmitter, once } from "node:events";
import { finished } from "node:stream";
import { after, before, test } from "node:test";

import fastify from "fastify";
import type { ClientMetadata } from "oidc-provider";

import * as forFastify from "../../src/fastify/index.js";
import type { Tenant } from "../../src/index.js";
import { Cluster } from "../support/nodes.js";
import { codeFrom, post, Providers, REDIRECT, type JsonResponse } from "../support/providers.js";
import { LONG, rounds } from "../support/rounds.js";
import { signed } from "../support/signed.js";
import { FRAMEWORKS, TokenEndpoint } from "../support/token-endpoints.js";
import { until } from "../support/until.js";

const ASSERTION_TYPE = "urn:ietf:params:oauth:client-assertion-type:jwt-bearer";
const CONCURRENCY = 64;
/** A grace period that outlasts a leader election, even on a busy machine. */
const GRACE_MS = 60_000;
const SHORT_GRACE_MS = 4_000;

/** A generous timeout: these tests check races, not latency. */
const LONG_TIMEOUT = { timeoutMs: 60_000 };

let cluster: Cluster;
let tenants: readonly Tenant[];
const { privateKey, publicKey } = generateKeyPairSync("ec", { namedCurve: "P-256" });

before(async () => {
  cluster = await Cluster.start();
  const name = await cluster.tenant("refreshes");
  const clients = [await cluster.client(LONG_TIMEOUT), await cluster.client(LONG_TIMEOUT)];
  tenants = clients.map((client) => client.tenant(name));
});

after(async () => {
  await cluster[Symbol.asyncDispose]();
});

type Form = Record<string, string>;
/** An OAuth client, which generates fresh credentials for each request. */
type Client = (url: string) => { form: Form; headers?: Form };

/** Retries until a response arrives, like a client whose connection breaks. */
async function postWithRetries(url: string, client: Client, form: Form): Promise<JsonResponse> {
  for (let tries = 0; ; tries++) {
    const { form: own, headers } = client(url);
    try {
      return await post(url, { ...form, ...own }, headers);
    } catch (error) {
      if (tries === 20) {
        throw error;
      }
    }
  }
}

/**
 * Sends many concurrent refreshes of one token while the balancer drops every fifth response, and
 * optionally kills the leader. Asserts that all callers get the same successor, and returns it.
 */
async function refreshConcurrently(
  endpoint: { balancer: { dropEveryNth: number } },
  present: () => Promise<JsonResponse>,
  killsLeader = true,
): Promise<string> {
  endpoint.balancer.dropEveryNth = 5;
  const requests = Array.from({ length: CONCURRENCY }, present);
  if (killsLeader) {
    await cluster.kill(await cluster.leader());
  }

  const answers = await Promise.all(requests);
  await cluster.revive();
  endpoint.balancer.dropEveryNth = 0;
  assert.deepEqual([...new Set(answers.map(({ status }) => status))], [200], describe(answers));

  const successors = new Set(answers.map(({ body }) => body["refresh_token"]));
  assert.equal(successors.size, 1, describe(answers));
  return String([...successors][0]);
}

function describe(answers: readonly JsonResponse[]): string {
  return JSON.stringify(answers.find(({ status }) => status !== 200) ?? answers.slice(0, 2));
}

/** Creates a DPoP proof (RFC 9449). */
function proof(url: string, pair: { privateKey: KeyObject; publicKey: KeyObject }): Form {
  const claims = { jti: randomUUID(), htm: "POST", htu: url, iat: Math.floor(Date.now() / 1_000) };
  const header = { typ: "dpop+jwt", jwk: pair.publicKey.export({ format: "jwk" }) };
  return { dpop: signed(claims, pair.privateKey, header) };
}

function providers(graceMs: number, tenant: string): Promise<Providers> {
  const shared = {
    redirect_uris: [REDIRECT],
    grant_types: ["authorization_code", "refresh_token"],
    response_types: ["code"],
  } satisfies Partial<ClientMetadata>;

  const jwks = { keys: [publicKey.export({ format: "jwk" })] };
  return Providers.start(2, {
    endpoints: cluster.endpoints,
    tenant,
    graceMs,
    clients: [
      { client_id: "web", token_endpoint_auth_method: "none", ...shared },
      { client_id: "other", token_endpoint_auth_method: "none", ...shared },
      { client_id: "backend", token_endpoint_auth_method: "private_key_jwt", jwks, ...shared },
    ],
  });
}

test("two oidc-provider processes exchange each refresh token once", async (t) => {
  await using provider = await providers(GRACE_MS, await cluster.tenant("op"));
  const url = `${provider.issuer}/token`;
  const key = generateKeyPairSync("ec", { namedCurve: "P-256" });
  const web: Client = () => ({ form: { client_id: "web" } });
  const phone: Client = (url) => ({ form: { client_id: "web" }, headers: proof(url, key) });

  const backend: Client = () => {
    const now = Math.floor(Date.now() / 1_000);
    const claims = { iss: "backend", sub: "backend", aud: provider.issuer, jti: randomUUID() };
    const assertion = signed({ ...claims, iat: now, exp: now + 60 }, privateKey);
    const form = { client_id: "backend", client_assertion: assertion };
    return { form: { ...form, client_assertion_type: ASSERTION_TYPE } };
  };

  const logIn = async (client: Client): Promise<string> => {
    const { form } = client(url);
    const more = { client_id: form["client_id"] ?? "" };
    const code = await codeFrom(provider.issuer, undefined, more);
    const { body } = await postWithRetries(url, client, {
      grant_type: "authorization_code",
      ...code,
    });
    assert(typeof body["refresh_token"] === "string", JSON.stringify(body));
    return body["refresh_token"];
  };

  const refresh = async (client: Client, token: string): Promise<JsonResponse> =>
    await postWithRetries(url, client, { grant_type: "refresh_token", refresh_token: token });

  for (const [name, client] of Object.entries({ web, phone, backend })) {
    await t.test(
      `${String(CONCURRENCY)} concurrent refreshes share a successor: ${name}`,
      async () => {
        const kills = LONG || client === web;
        for (let round = 0; round < rounds(1, 1); round++) {
          const old = await logIn(client);
          const next = await refreshConcurrently(
            provider,
            async () => await refresh(client, old),
            kills,
          );
          assert.notEqual(next, old);
          const { status, body } = await refresh(client, old);
          assert.deepEqual([status, body["refresh_token"]], [200, next], "also later");
          assert.equal((await refresh(client, next)).status, 200);
        }
      },
    );
  }

  await t.test("a wrong client, key or secret is refused, and the login survives", async () => {
    const old = await logIn(phone);
    assert.equal((await refresh(phone, old)).status, 200);
    const stranger = generateKeyPairSync("ec", { namedCurve: "P-256" });
    const others: Client[] = [
      web,
      () => ({ form: { client_id: "other" } }),
      (url) => ({ form: { client_id: "web" }, headers: proof(url, stranger) }),
      () => ({ form: { ...backend(url).form, client_assertion: "x.y.z" } }),
    ];

    for (const other of others) {
      const { status, body } = await refresh(other, old);
      assert(status === 400 || status === 401, JSON.stringify(body));
      assert.equal(body["refresh_token"] ?? body["access_token"], undefined);
    }

    assert.equal((await refresh(phone, old)).status, 200);
  });
});

const WEB = { client_id: "web", client_secret: "secret of web" };

for (const [framework, make] of Object.entries(FRAMEWORKS)) {
  test(`${framework}: a token endpoint exchanges each refresh token once`, async () => {
    const client: Client = () => ({ form: WEB });
    await using endpoint = await TokenEndpoint.start(make, tenants, GRACE_MS);
    const { logins, balancer } = endpoint;
    const url = `${balancer.url}/token`;
    const refresh = async (client: Client, token: string): Promise<JsonResponse> =>
      await postWithRetries(url, client, { grant_type: "refresh_token", refresh_token: token });

    let old = "";
    for (let round = 1; round <= rounds(5, 1); round++) {
      old = logins.current;
      const kills = LONG || framework === "Express";
      const next = await refreshConcurrently(
        endpoint,
        async () => await refresh(client, old),
        kills,
      );
      assert.deepEqual([logins.rotations, logins.isEnded, next], [round, false, logins.current]);
    }

    const other: Client = () => ({
      form: { client_id: "other", client_secret: "secret of other" },
    });
    const wrong: Client = () => ({ form: { client_id: "web", client_secret: "wrong" } });
    const keys = framework === "the MCP SDK" ? [] : [{ "x-proved-key": "another" }];
    const elsewhere = [{ scope: "admin" }, { resource: "https://other.example.com" }].map(
      (more): Client =>
        () => ({ form: { ...WEB, ...more } }),
    );
    const others = [
      other,
      wrong,
      ...elsewhere,
      ...keys.map((headers) => () => ({ ...client(url), headers })),
    ];

    for (const stranger of others) {
      const { status, body } = await refresh(stranger, old);
      assert(status === 400 || status === 401, JSON.stringify(body));
      assert.equal(body["refresh_token"], undefined);
    }

    assert.equal(logins.isEnded, false);
  });
}

/**
 * Presents a token twice within its grace period, and then keeps presenting it until the server detects reuse and ends
 * the login.
 */
async function reuseUntilRevoked(url: string, form: Form): Promise<void> {
  const present = async (): Promise<JsonResponse> => await post(url, form);
  const first = await present();
  const second = await present();
  assert.deepEqual([first.status, second.status], [200, 200]);
  assert.equal(second.body["refresh_token"], first.body["refresh_token"]);
  await until("the token is refused", async () => (await present()).status !== 200);
}

test("a token that is reused after its grace ends the login", async () => {
  const endpoints = Object.values(FRAMEWORKS).map(async (make) => {
    await using endpoint = await TokenEndpoint.start(make, tenants, SHORT_GRACE_MS);
    const { logins, balancer } = endpoint;
    const form = { grant_type: "refresh_token", refresh_token: logins.current, ...WEB };
    await reuseUntilRevoked(`${balancer.url}/token`, form);
    assert.equal(logins.isEnded, true);
  });
  await Promise.all(endpoints);
});

test("Fastify skips the route if the client disconnects while a hook responds", async (t) => {
  const [tenant = assert.fail("no tenants")] = tenants;
  const guard = forFastify.guard({ tenant, keys: { keys: [] }, issuer: "i", audience: "api" });
  const authenticate = (): forFastify.Presenter => ({ client: "web" });
  const refresh = forFastify.refreshOnce({ tenant, graceMs: 600_000, authenticate });
  const app = fastify();
  const events = new EventEmitter();
  t.after(() => app.close());
  let runs = 0;
  let leaves = false;
  app.addHook("onRequest", (_, reply, done) => {
    // Simulate Fastify before 5.12.9, in which `await reply` also resolves when the connection
    // closes.
    reply.then = (fulfilled) =>
      void finished(reply.raw, () => void Promise.resolve().then(fulfilled));
    done();
  });

  app.addHook("onSend", async (request) => {
    if (leaves) {
      request.socket.destroy();
      await once(events, "never");
    }
  });

  const route = (): object => ({ access_token: String(++runs) });
  const observed =
    (hook: forFastify.RefreshHooks["preHandler"]): typeof hook =>
    async (request, reply) => {
      await hook(request, reply);
      // If Fastify runs the route at all, it does so before the next iteration of the event loop.
      setImmediate(() => events.emit("decided"));
    };

  app.post("/guarded", { preHandler: observed(guard) }, route);
  app.post("/token", { ...refresh, preHandler: observed(refresh.preHandler) }, route);
  const url = await app.listen({ host: "127.0.0.1", port: 0 });
  const body = JSON.stringify({ grant_type: "refresh_token", refresh_token: randomUUID() });

  const send = async (path: string): Promise<number | "left"> => {
    const headers = { "content-type": "application/json", connection: "close" };
    const requests = fetch(url + path, { method: "POST", headers, body }).then(
      ({ status }) => status,
      () => "left" as const,
    );
    return (await Promise.all([requests, once(events, "decided")]))[0];
  };
  assert.deepEqual([await send("/token"), runs], [200, 1]);

  leaves = true;
  assert.deepEqual([await send("/token"), runs], ["left", 1], "a repeated refresh");
  assert.deepEqual([await send("/guarded"), runs], ["left", 1], "a request without a token");
});
