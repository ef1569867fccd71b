/** Tests the number of round trips that `oidc-provider` makes, and that pipelining is safe. */

import assert from "node:assert/strict";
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
import type { Answered } from "../support/providers.js";
import { Waves } from "../support/waves.js";

const API = "https://api.example.com";
const server = createServer();
let cluster: Cluster;
let tenant: Tenant;
let provider: Provider;
let issuer: string;
let waves: Waves;
/** The storage of another replica, which has no middleware and so writes what release 0.2.0 wrote. */
let other: ReturnType<typeof jetonAdapter>;
let grantId: string;

before(async () => {
  cluster = await Cluster.start(1);
  const name = await cluster.tenant("op");
  const options = { secret: randomBytes(32), namesSubjects: true };
  tenant = (await cluster.client()).tenant(name);
  other = jetonAdapter(tenant, options);
  const counted = (await cluster.client()).tenant(name).strict();
  waves = new Waves(counted);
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
  // The first call of a process also checks its secret.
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
  const result = { login: { accountId: "alice" }, consent: { grantId } };
  await provider.interactionFinished(request, response, result);
}

async function redeem(code: Record<string, string>): Promise<Answered> {
  return await post(`${issuer}/token`, {
    ...{ grant_type: "authorization_code", client_id: "web", ...code },
  });
}

async function refresh({ body }: Answered, more = {}): Promise<Answered> {
  const form = { client_id: "web", refresh_token: String(body["refresh_token"]), ...more };
  return await post(`${issuer}/token`, { grant_type: "refresh_token", ...form });
}

function outcomeOf({ status, body }: Answered): unknown {
  return status === 200 ? "tokens" : `${String(status)} ${String(body["error"])}`;
}

async function isActive({ body }: Answered): Promise<boolean> {
  return (await provider.AccessToken.find(String(body["access_token"]))) !== undefined;
}

/** A login whose access tokens are JWTs, which the provider doesn't store. */
async function withJwts(): Promise<Answered> {
  const more = { scope: "openid offline_access api", resource: API };
  return await redeem(await codeFrom(issuer, undefined, more));
}

test("a login takes 8 round trips, a code exchange 3, and a refresh 2", async () => {
  const [code, login] = await waves.count(() => codeFrom(issuer));
  const [first, exchange] = await waves.count(() => redeem(code));
  const [second, rotation] = await waves.count(() => refresh(first));
  const [third, next] = await waves.count(() => refresh(second));
  assert.deepEqual([login, exchange, rotation, next], [8, 3, 2, 2]);
  assert(await isActive(third));
});

test("a grant that another replica has rewritten costs one more call, once", async () => {
  const first = await redeem(await codeFrom(issuer));
  const grant = await other("Grant").find(grantId);
  await other("Grant").upsert(grantId, { ...grant, openid: { scope: "offline_access" } }, 60);
  const [second, without] = await waves.count(() => refresh(first));
  const [third, again] = await waves.count(() => refresh(second));
  assert.deepEqual([without, again], [3, 2]);
  assert.deepEqual([second.body["scope"], third.body["scope"]], Array(2).fill("offline_access"));
});

test("an ended grant is not prefetched", async () => {
  const first = await redeem(await codeFrom(issuer));
  await other("Grant").destroy(grantId);
  assert.equal(outcomeOf(await refresh(first)), "400 invalid_grant");
});

const ENDS = {
  logout: () => tenant.logOut("alice"),
  revocation: () =>
    Promise.all([other("Grant").destroy(grantId), other("AccessToken").revokeByGrantId(grantId)]),
};
for (const [name, end] of Object.entries(ENDS)) {
  test(`a ${name} before any call of a code or a refresh leaves nothing active`, async () => {
    for (const [flow, calls] of [["code", 6] as const, ["refresh", 5] as const]) {
      for (let call = 0; call < calls; call++) {
        const code = await codeFrom(issuer);
        const first = flow === "refresh" ? await redeem(code) : undefined;
        const ended = waves.before(call, end);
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

test("a failed early write causes a server error, and ends no login", async () => {
  const errors: unknown[] = [];
  provider.on("server_error", (_, error) => errors.push(error));
  const outage = (): Promise<never> => Promise.reject(new Error("the cluster is unreachable"));
  for (const more of [{}, { resource: API }]) {
    const first = await withJwts();
    void waves.before(2, outage);
    assert.equal(outcomeOf(await refresh(first, more)), "500 server_error");
    assert.equal(outcomeOf(await refresh(first, more)), "tokens");
  }
  // The ninth call of a login stores its code.
  void waves.before(8, outage);
  const responses: ServerResponse[] = [];
  server.on("request", (_, response) => responses.push(response));
  await new Browser().open(authorization(issuer).url, REDIRECT);
  assert.equal(responses.at(-1)?.statusCode, 500);
  assert.equal(errors.length, 3);
});

test("with JWTs as access tokens, the response still waits for the exchange", async () => {
  const first = await withJwts();
  const both = await Promise.all([0, 1].map(() => refresh(first, { resource: API })));
  assert.equal(new Set(both.map(({ body }) => body["refresh_token"])).size, 1);
  const [last, calls] = await waves.count(() => refresh(both[0] ?? first, { resource: API }));
  assert.match(String(last.body["access_token"]), /^ey/u);
  assert(calls <= 3);
  void waves.before(2, ENDS.revocation);
  assert.equal(outcomeOf(await refresh(last, { resource: API })), "400 invalid_grant");
});
