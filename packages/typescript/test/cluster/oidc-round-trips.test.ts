/** Tests the number of round trips that `oidc-provider` makes, and that pipelining is safe. */

import assert from "node:assert/strict";
import { AsyncLocalStorage } from "node:async_hooks";
import { randomBytes } from "node:crypto";
import { once } from "node:events";
import { createServer, type IncomingMessage, type ServerResponse } from "node:http";
import type { AddressInfo } from "node:net";
import { after, before, test } from "node:test";

import Provider from "oidc-provider";

import type { Tenant } from "../../src/index.js";
import { jetonAdapter, refreshGrace } from "../../src/oidc-provider/index.js";
import { Cluster } from "../support/nodes.js";
import { authorization, Browser, codeFrom, post, REDIRECT } from "../support/providers.js";
import type { JsonResponse } from "../support/providers.js";
import { RoundTripCounter } from "../support/round-trip-counter.js";

const API = "https://api.example.com";
const server = createServer();
let cluster: Cluster;
let tenant: Tenant;
let provider: Provider;
let issuer: string;
let roundTrips: RoundTripCounter;
/**
 * An adapter that simulates a second provider process. It runs without `refreshGrace`, so the
 * grants that it stores can't be prefetched by their token. Release 0.2.0 stored grants in the same
 * way.
 */
let other: ReturnType<typeof jetonAdapter>;
let grantId: string;
/**
 * A fixed login time. If it changed, the provider would treat a browser's second interaction as a
 * new login.
 */
const LOGIN_TIME = Math.floor(Date.now() / 1_000);

before(async () => {
  cluster = await Cluster.start(1);
  const name = await cluster.tenant("op");
  const options = { secret: randomBytes(32), subject: true };
  tenant = (await cluster.client()).tenant(name);
  other = jetonAdapter(tenant, options);
  const counted = (await cluster.client()).tenant(name).strict();
  roundTrips = new RoundTripCounter(counted);
  await once(server.listen(0, "127.0.0.1"), "listening");
  issuer = `http://127.0.0.1:${String((server.address() as AddressInfo).port)}`;

  provider = new Provider(issuer, {
    adapter: jetonAdapter(counted, options),
    clients: [
      {
        ...{ client_id: "web", token_endpoint_auth_method: "none", redirect_uris: [REDIRECT] },
        grant_types: ["authorization_code", "refresh_token"],
      },
    ],
    features: {
      devInteractions: { enabled: false },
      resourceIndicators: {
        getResourceServerInfo: () => ({ scope: "api", accessTokenFormat: "jwt" }),
      },
    },
    findAccount: (_, id) => ({ accountId: id, claims: () => ({ sub: id }) }),
  });

  provider.use(refreshGrace());
  const result = provider.callback();
  server.on("request", (request, response) => {
    void (request.url?.startsWith("/interaction/") ? interact : result)(request, response);
  });

  // Warm up with one login, because an adapter's first call needs extra round trips to verify its secret.
  await codeFrom(issuer);
});

after(async () => {
  server.close();
  server.closeAllConnections();
  await cluster[Symbol.asyncDispose]();
});

async function interact(request: IncomingMessage, response: ServerResponse): Promise<void> {
  await provider.interactionDetails(request, response);
  const grant = new provider.Grant({ accountId: "alice", clientId: "web" });
  grant.addOIDCScope("openid offline_access");
  grant.addResourceScope(API, "api");
  grantId = await grant.save();
  const result = { login: { accountId: "alice", ts: LOGIN_TIME }, consent: { grantId } };
  await provider.interactionFinished(request, response, result);
}

async function redeem(code: Record<string, string>): Promise<JsonResponse> {
  return await post(`${issuer}/token`, {
    ...{ grant_type: "authorization_code", client_id: "web", ...code },
  });
}

async function refresh({ body }: JsonResponse, more = {}): Promise<JsonResponse> {
  const form = { client_id: "web", refresh_token: String(body["refresh_token"]), ...more };
  return await post(`${issuer}/token`, { grant_type: "refresh_token", ...form });
}

function outcomeOf({ status, body }: JsonResponse): unknown {
  return status === 200 ? "tokens" : `${String(status)} ${String(body["error"])}`;
}

async function isActive({ body }: JsonResponse): Promise<boolean> {
  return (await provider.AccessToken.find(String(body["access_token"]))) !== undefined;
}

/** A login whose access tokens are JWTs, which the provider doesn't store. */
async function logInWithJwts(): Promise<JsonResponse> {
  const more = { scope: "openid offline_access api", resource: API };
  return await redeem(await codeFrom(issuer, undefined, more));
}

test("a login takes 8 round trips, a code exchange 3, and a refresh 2", async () => {
  const [code, login] = await roundTrips.count(() => codeFrom(issuer));
  const [first, exchange] = await roundTrips.count(() => redeem(code));
  const [second, rotation] = await roundTrips.count(() => refresh(first));
  const [third, next] = await roundTrips.count(() => refresh(second));
  assert.deepEqual([login, exchange, rotation, next], [8, 3, 2, 2]);
  assert(await isActive(third));
});

test("a session that ends while its id is changing is not stored again, and gets no cookie", async (t) => {
  const outsideRequest = AsyncLocalStorage.snapshot();
  const browser = new Browser();
  await codeFrom(issuer, browser);
  let uid = "";
  let slowResponse: ServerResponse | undefined;
  // The provider calls this method just before it stores the session under its new id.
  const sessions = provider.Session.adapter;
  const destroy = sessions.destroy.bind(sessions);
  t.mock.method(sessions, "destroy", async (id: string) => {
    uid = Provider.ctx?.oidc.session?.uid ?? "";
    slowResponse = Provider.ctx?.res;
    await destroy(id);
    await outsideRequest(() => destroy(id)); // A concurrent logout.
  });
  await codeFrom(issuer, browser);
  assert(slowResponse);
  assert.equal(await provider.Session.findByUid(uid), undefined);
  assert.doesNotMatch(String(slowResponse.getHeader("set-cookie")), /_session=/u);
});

test("after another replica rewrites a grant, only one refresh needs an extra round trip", async () => {
  const first = await redeem(await codeFrom(issuer));
  const grant = await other("Grant").find(grantId);
  await other("Grant").upsert(grantId, { ...grant, openid: { scope: "offline_access" } }, 60);
  const [second, without] = await roundTrips.count(() => refresh(first));
  const [third, again] = await roundTrips.count(() => refresh(second));
  assert.deepEqual([without, again], [3, 2]);
  assert.deepEqual([second.body["scope"], third.body["scope"]], Array(2).fill("offline_access"));
});

test("a refresh fails with invalid_grant after another replica destroys the grant", async () => {
  const first = await redeem(await codeFrom(issuer));
  await other("Grant").destroy(grantId);
  assert.equal(outcomeOf(await refresh(first)), "400 invalid_grant");
});

const LOGIN_ENDING_ACTIONS = {
  logout: () => tenant.logOut("alice"),
  revocation: () =>
    Promise.all([other("Grant").destroy(grantId), other("AccessToken").revokeByGrantId(grantId)]),
};
for (const [name, end] of Object.entries(LOGIN_ENDING_ACTIONS)) {
  test(`a ${name} at any point during a code exchange or a refresh leaves no token active`, async () => {
    for (const [flow, calls] of [["code", 6] as const, ["refresh", 5] as const]) {
      for (let call = 0; call < calls; call++) {
        const code = await codeFrom(issuer);
        const first = flow === "refresh" ? await redeem(code) : undefined;
        const ended = roundTrips.before(call, end);
        const raced = await (first ? refresh(first) : redeem(code));
        await ended;
        assert.match(String(outcomeOf(raced)), /^(tokens|400 invalid_grant)$/u);
        assert(!(await isActive(raced)), `${flow}, call ${String(call)}`);
        assert.equal(outcomeOf(await refresh(raced)), "400 invalid_grant");
        assert.equal(await other("Grant").find(grantId), undefined);
      }
    }
  });
}

test("a failed background write causes a server error, and the refresh can be retried", async () => {
  const errors: unknown[] = [];
  provider.on("server_error", (_, error) => errors.push(error));
  const outage = (): Promise<never> => Promise.reject(new Error("the cluster is unreachable"));
  for (const more of [{}, { resource: API }]) {
    const first = await logInWithJwts();
    void roundTrips.before(2, outage);
    assert.equal(outcomeOf(await refresh(first, more)), "500 server_error");
    assert.equal(outcomeOf(await refresh(first, more)), "tokens");
  }

  // Fail the login's ninth storage call, which stores the authorization code.
  void roundTrips.before(8, outage);
  const responses: ServerResponse[] = [];
  server.on("request", (_, response) => responses.push(response));
  await new Browser().open(authorization(issuer).url, REDIRECT);
  assert.equal(responses.at(-1)?.statusCode, 500);
  assert.equal(errors.length, 3);
});

test("a refresh that issues a JWT access token responds only once the rotation is stored", async () => {
  const first = await logInWithJwts();
  const both = await Promise.all([0, 1].map(() => refresh(first, { resource: API })));
  assert.equal(new Set(both.map(({ body }) => body["refresh_token"])).size, 1);
  const [last, calls] = await roundTrips.count(() => refresh(both[0] ?? first, { resource: API }));
  assert.match(String(last.body["access_token"]), /^ey/u);
  assert(calls <= 3);
  // The rotation follows two reads and the update of the grant's index key.
  void roundTrips.before(3, LOGIN_ENDING_ACTIONS.revocation);
  assert.equal(outcomeOf(await refresh(last, { resource: API })), "400 invalid_grant");
});
