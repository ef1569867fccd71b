/** Tests `oidc-provider` with the option `subject`, beside a process with the library of release 0.3.0. */

import assert from "node:assert/strict";
import { execFileSync, fork, type ChildProcess } from "node:child_process";
import { randomBytes } from "node:crypto";
import { once } from "node:events";
import { createServer, type IncomingMessage, type ServerResponse } from "node:http";
import type { AddressInfo } from "node:net";
import { after, before, test } from "node:test";
import { fileURLToPath } from "node:url";

import Provider, { type ClientMetadata } from "oidc-provider";

import { accepted, OpaqueToken, type Family, type Tenant } from "../../src/index.js";
import { jetonAdapter, refreshGrace } from "../../src/oidc-provider/index.js";
import { Cluster } from "../support/nodes.js";
import {
  authorization,
  Browser,
  codeFrom,
  post,
  REDIRECT,
  type JsonResponse,
} from "../support/providers.js";
import { until } from "../support/until.js";

const GRACE_MS = 3_000;
const BUILD_RELEASE = fileURLToPath(new URL("../../../scripts/build-release", import.meta.url));
const server = createServer();
let cluster: Cluster;
let tenant: Tenant;
let provider: Provider;
let releasedProcess: ChildProcess;
/** The URLs of the provider with today's library, and of the provider with the released library. */
let current: string;
let released: string;
let rotates = true;
let outlastsSession = false;

before(async () => {
  const program = execFileSync(BUILD_RELEASE, ["0.3.0"], { encoding: "utf8" }).trim();
  cluster = await Cluster.start(1);
  const client = await cluster.client({ timeoutMs: 60_000 });
  tenant = client.tenant(await cluster.tenant("op")).strict();
  await once(server.listen(0, "127.0.0.1"), "listening");
  current = `http://127.0.0.1:${String((server.address() as AddressInfo).port)}`;

  const secret = randomBytes(32).toString("base64");
  const clients: ClientMetadata[] = [
    {
      client_id: "web",
      token_endpoint_auth_method: "none",
      redirect_uris: [REDIRECT],
      grant_types: ["authorization_code", "refresh_token"],
    },
  ];
  provider = new Provider(current, {
    adapter: jetonAdapter(tenant, { secret, subject: true }),
    clients,
    cookies: { keys: [secret] },
    expiresWithSession: (_, code) => !outlastsSession && !code.scopes.has("offline_access"),
    features: { devInteractions: { enabled: false } },
    findAccount: (_, id) => ({ accountId: id, claims: () => ({ sub: id }) }),
    rotateRefreshToken: () => rotates,
  });
  provider.use(refreshGrace({ graceMs: GRACE_MS }));
  const handleRequest = provider.callback();
  server.on("request", (request, response) => {
    void (request.url?.startsWith("/interaction/") ? interact : handleRequest)(request, response);
  });

  const { endpoints } = cluster;
  const setup = {
    endpoints,
    tenant: tenant.name,
    issuer: current,
    secret,
    clients,
    graceMs: GRACE_MS,
  };
  releasedProcess = fork(program, { env: { SETUP: JSON.stringify(setup) } });
  const [port] = (await once(releasedProcess, "message")) as [number];
  released = `http://127.0.0.1:${String(port)}`;
});

after(async () => {
  releasedProcess.kill();
  server.close();
  server.closeAllConnections();
  await cluster[Symbol.asyncDispose]();
});

async function interact(request: IncomingMessage, response: ServerResponse): Promise<void> {
  await provider.interactionDetails(request, response);
  if (request.url?.endsWith("?form")) {
    response.end();
    return;
  }
  if (request.url?.endsWith("?new-password")) {
    await tenant.logOut("alice");
  }

  const grant = new provider.Grant({ accountId: "alice", clientId: "web" });
  grant.addOIDCScope("openid offline_access");
  const result = { login: { accountId: "alice" }, consent: { grantId: await grant.save() } };
  await provider.interactionFinished(request, response, result);
}

async function logIn(
  at: string,
  browser?: Browser,
  more?: Record<string, string>,
): Promise<JsonResponse> {
  const form = { grant_type: "authorization_code", client_id: "web" };
  return await post(`${at}/token`, { ...form, ...(await codeFrom(at, browser, more)) });
}

function tokenOf({ status, body }: JsonResponse): string {
  assert.equal(status, 200, JSON.stringify(body));
  return String(body["refresh_token"]);
}

async function refresh(at: string, tokens: JsonResponse): Promise<JsonResponse> {
  const form = { grant_type: "refresh_token", client_id: "web", refresh_token: tokenOf(tokens) };
  return await post(`${at}/token`, form);
}

async function assertRefused(at: string, tokens: JsonResponse): Promise<void> {
  assert.equal((await refresh(at, tokens)).body["error"], "invalid_grant");
}

async function isActive({ body }: JsonResponse): Promise<boolean> {
  return (await provider.AccessToken.find(String(body["access_token"]))) !== undefined;
}

async function familyOf(tokens: JsonResponse): Promise<Family> {
  return accepted(await tenant.families.get(OpaqueToken.parse(tokenOf(tokens)))).family;
}

/**
 * Waits until a whole grace period has passed. Polls with writes, because the cluster treats a gap
 * in its log as an outage, which pauses the grace period.
 */
async function outlastGrace(): Promise<void> {
  await tenant.records.put({ kind: "timer", key: "grace", lifetimeMs: GRACE_MS + 1 });
  const isOver = async (): Promise<boolean> =>
    (await tenant.records.update("timer", "grace", {})).outcome === "refused";
  await until("the grace is over", isOver);
}

test("this release and 0.3.0 refresh one login in turn, and parallel refreshes get one successor", async () => {
  for (const first of [released, current]) {
    let tokens = await logIn(first);
    for (const at of [current, current, released, released, current]) {
      const spent = tokens;
      tokens = await refresh(at, spent);
      assert.equal(tokenOf(await refresh(current, spent)), tokenOf(tokens));
      assert.equal(tokenOf(await refresh(released, spent)), tokenOf(tokens));
    }
    assert.equal((await familyOf(tokens)).subject, "alice");

    for (let round = 0; round < 10; round++) {
      const spent = round % 2 === 0 ? await logIn(first) : tokens;
      const tabs = await Promise.all(
        [current, released, current, released].map((at) => refresh(at, spent)),
      );
      assert.equal(new Set(tabs.map(tokenOf)).size, 1);
      tokens = tabs[0] ?? assert.fail();
    }
  }
});

test("reusing a spent token ends the login, whichever release rotated it or sees the reuse", async () => {
  const thefts = [];
  for (const spender of [released, current]) {
    for (const receiver of [released, current]) {
      const stolen = await logIn(released);
      const newest = await refresh(current, await refresh(spender, stolen));
      thefts.push({ receiver, stolen, newest });
    }
  }

  await outlastGrace();
  for (const { receiver, stolen, newest } of thefts) {
    await assertRefused(receiver, stolen);
    await assertRefused(current, newest);
    await assertRefused(released, newest);
    assert(!(await isActive(newest)));
    const { dead } = await familyOf(newest);
    assert(dead?.code === "REVOKED");
    assert.equal(dead.by?.cause, receiver === current ? "REUSE" : "CUTOFF");
  }
});

test("a login that release 0.3.0 stored without an owner is refused after its user's logout", async () => {
  const browser = new Browser();
  const ended = await logIn(released, browser);
  await tenant.logOut("alice");
  const bound = await logIn(released, undefined, { scope: "openid" });
  assert.deepEqual([await isActive(ended), await isActive(bound)], [false, true]);
  await assertRefused(current, ended);
  await assert.rejects(codeFrom(current, browser, { prompt: "none" }), /login_required/u);
});

test("a token from two rotations ago is refused within its grace period, but the login stays active", async () => {
  const first = await logIn(current);
  const third = await refresh(current, await refresh(current, first));
  await assertRefused(current, first);
  assert(await isActive(await refresh(current, third)));
});

test("with rotation off, a spent token gets its successor in the grace period, and later ends the login", async (t) => {
  const first = await logIn(current);
  const second = await refresh(current, first);
  rotates = false;
  t.after(() => (rotates = true));
  assert.equal(tokenOf(await refresh(current, first)), tokenOf(second));
  assert(await isActive(await refresh(current, await logIn(released))));
  await outlastGrace();
  await assertRefused(current, first);
  await assertRefused(current, second);
});

test("revoking a family ends its tokens, and destroying its refresh token ends the family", async () => {
  const first = await logIn(current);
  const second = await refresh(current, first);
  await tenant.families.revoke((await familyOf(first)).familyId);
  assert.deepEqual([await isActive(first), await isActive(second)], [false, false]);
  await assertRefused(released, second);

  const login = await logIn(current);
  await (await provider.RefreshToken.find(tokenOf(login)))?.save();
  const newest = await refresh(current, login);
  await (await provider.RefreshToken.find(tokenOf(newest)))?.destroy();
  assert((await familyOf(login)).dead);
});

test("a refresh that fails after its rotation can be retried after the grace period", async (t) => {
  const login = await logIn(current);
  const transact = tenant.transact.bind(tenant);
  const fail = (): Promise<never> => Promise.reject(new Error("the cluster is unreachable"));
  const loseResponse = (transaction: Parameters<typeof transact>[0]): Promise<never> =>
    transact(transaction).then(fail);
  t.mock.method(tenant, "transact", loseResponse, { times: 1 });
  t.mock.method(tenant.tokens, "markUndelivered", fail, { times: 1 });
  assert.equal((await refresh(current, login)).status, 500);

  await outlastGrace();
  assert(await isActive(await refresh(current, await refresh(current, login))));
});

test("a login succeeds despite a logout before the form is submitted, or by the login request itself", async () => {
  for (const submission of ["", "?new-password"]) {
    const browser = new Browser();
    const form = await browser.open(authorization(current).url, `${current}/interaction`);
    await browser.open(`${form.url.href}?form`);
    await tenant.logOut("alice");
    const { url } = await browser.open(form.url.href + submission, REDIRECT);
    assert(url.searchParams.has("code"), submission);
  }
});

test("after a grant's tokens are revoked, the browser's session can still get new tokens", async () => {
  const browser = new Browser();
  const login = await logIn(current, browser);
  const token = await provider.RefreshToken.find(tokenOf(login));
  await provider.RefreshToken.revokeByGrantId(token?.grantId ?? assert.fail());
  assert(await isActive(await logIn(current, browser, { scope: "openid", prompt: "none" })));
});

test("a browser that visits during a suspension is logged in again when the suspension ends", async () => {
  const browser = new Browser();
  await logIn(current, browser);
  const silent = { prompt: "none", scope: "openid" };
  await tenant.revocations.suspend({ subject: "alice" });
  await assert.rejects(codeFrom(current, browser, silent), /login_required/u);
  await browser.open(authorization(current).url, `${current}/interaction/`);
  await tenant.revocations.resume({ subject: "alice" });
  assert(await codeFrom(current, browser, silent));
});

test("a code from before a revocation of its address yields no access token", async () => {
  const form = { grant_type: "authorization_code", client_id: "web", ...(await codeFrom(current)) };
  await tenant.revocations.revoke({ where: { ip: "127.0.0.1" } });
  assert.equal((await post(`${current}/token`, form)).body["error"], "invalid_grant");
  assert(await isActive(await logIn(current)));
});

test("a revocation by time ends access tokens that have neither a family nor a session", async (t) => {
  outlastsSession = true;
  t.after(() => (outlastsSession = false));
  const unread = await logIn(released);
  const adopted = await logIn(released);
  const alone = await logIn(current, undefined, { scope: "openid" });
  assert((await isActive(adopted)) && (await isActive(alone)));

  await tenant.revocations.revoke({ where: { subject: "alice", createdBefore: new Date() } });
  assert.deepEqual(await Promise.all([unread, adopted, alone].map(isActive)), [
    false,
    false,
    false,
  ]);
  assert(await isActive(await logIn(released)));
  assert(await isActive(await logIn(current, undefined, { scope: "openid" })));
});
