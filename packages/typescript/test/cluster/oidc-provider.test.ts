/** Tests the adapter with two real `oidc-provider` processes while nodes are killed in turn. */

import assert from "node:assert/strict";
import { generateKeyPairSync, randomUUID } from "node:crypto";
import { readdir, readFile } from "node:fs/promises";
import { join } from "node:path";
import { after, before, test } from "node:test";

import type { ClientMetadata } from "oidc-provider";

import { Cluster } from "../support/nodes.js";
import {
  authorization,
  Browser,
  codeFrom,
  pkce,
  post,
  Providers,
  REDIRECT,
  type JsonResponse,
} from "../support/providers.js";
import { signed } from "../support/signed.js";

const DEVICE_GRANT_TYPE = "urn:ietf:params:oauth:grant-type:device_code";
const ASSERTION_TYPE = "urn:ietf:params:oauth:client-assertion-type:jwt-bearer";

let cluster: Cluster;
let providers: Providers;
const { privateKey, publicKey } = generateKeyPairSync("ec", { namedCurve: "P-256" });

before(async () => {
  cluster = await Cluster.start();
  const shared = {
    redirect_uris: [REDIRECT],
    grant_types: ["authorization_code", "refresh_token", DEVICE_GRANT_TYPE],
    response_types: ["code"],
  } satisfies Partial<ClientMetadata>;

  providers = await Providers.start(2, {
    endpoints: cluster.endpoints,
    tenant: await cluster.tenant("op"),
    clients: [
      { client_id: "web", token_endpoint_auth_method: "none", ...shared },
      {
        client_id: "backend",
        token_endpoint_auth_method: "private_key_jwt",
        jwks: { keys: [publicKey.export({ format: "jwk" })] },
        ...shared,
      },
    ],
  });
});

after(async () => {
  await providers[Symbol.asyncDispose]();
  await cluster[Symbol.asyncDispose]();
});

/** Kills the nodes in turn, and waits for the cluster to recover in between. */
function startRollingKills(): { stop: () => Promise<number> } {
  let stopped = false as boolean;
  let count = 0;
  const killing = (async () => {
    for (; !stopped; count++) {
      await cluster.kill(count % 3);
      await cluster.revive();
    }
  })();

  return {
    stop: async () => {
      stopped = true;
      await killing;
      return count;
    },
  };
}

async function codeOf(
  browser?: Browser,
  more?: Record<string, string>,
): Promise<Record<string, string>> {
  return await codeFrom(providers.issuer, browser, more);
}

async function redeem(code: Record<string, string>, client = "web"): Promise<JsonResponse> {
  const form = { grant_type: "authorization_code", client_id: client, ...code };
  return await post(`${providers.issuer}/token`, form);
}

async function refresh(token: unknown): Promise<JsonResponse> {
  const form = { grant_type: "refresh_token", client_id: "web", refresh_token: String(token) };
  return await post(`${providers.issuer}/token`, form);
}

/** Returns whether the provider still accepts an access token. */
async function isActive(token: unknown): Promise<boolean> {
  const authorization = `Bearer ${String(token)}`;
  const response = await fetch(`${providers.issuer}/me`, { headers: { authorization } });
  assert([200, 401].includes(response.status), String(response.status));
  return response.ok;
}

function outcomeOf({ status, body }: JsonResponse): unknown {
  return status === 200 ? "tokens" : body["error"];
}

test("a login with one refresh takes at most 20 calls of the storage", async (t) => {
  const before = await providers.calls();
  const { body } = await redeem(await codeOf());
  assert.equal(outcomeOf(await refresh(body["refresh_token"])), "tokens");
  const calls = (await providers.calls()) - before;
  t.diagnostic(`it took ${String(calls)}`);
  assert(calls <= 20);
});

test("provider flows succeed while nodes are killed in turn", async (t) => {
  const deaths = startRollingKills();

  await t.test("refresh tokens rotate; reusing a spent token revokes the grant", async () => {
    const first = (await redeem(await codeOf())).body;
    const second = (await refresh(first["refresh_token"])).body;
    const third = (await refresh(second["refresh_token"])).body;
    assert(await isActive(third["access_token"]));
    assert.equal(outcomeOf(await refresh(first["refresh_token"])), "invalid_grant");
    assert.equal(outcomeOf(await refresh(third["refresh_token"])), "invalid_grant");
    assert(!(await isActive(third["access_token"])));
  });

  await t.test("a device gets its tokens when a person has typed its code", async () => {
    const form = { client_id: "web", scope: "openid offline_access" };
    const { body: device } = await post(`${providers.issuer}/device/auth`, form);
    const poll = {
      client_id: "web",
      grant_type: DEVICE_GRANT_TYPE,
      device_code: String(device["device_code"]),
    };

    const send = async (): Promise<JsonResponse> => await post(`${providers.issuer}/token`, poll);
    assert.equal(outcomeOf(await send()), "authorization_pending");
    const browser = new Browser();
    const typed = { user_code: String(device["user_code"]) };
    const { page } = await browser.open(`${providers.issuer}/device`);
    const xsrf = /name="xsrf" value="([^"]+)"/u.exec(page)?.[1] ?? assert.fail(page);
    await browser.open(`${providers.issuer}/device`, undefined, { ...typed, xsrf });
    const agreed = { ...typed, xsrf, confirm: "yes" };
    const done = await browser.open(`${providers.issuer}/device`, undefined, agreed);
    assert.equal(done.status, 200, done.page);

    const { status, body } = await send();
    assert.equal(status, 200, JSON.stringify(body));
    assert.equal(outcomeOf(await refresh(body["refresh_token"])), "tokens");
    assert.equal(outcomeOf(await send()), "invalid_grant");
  });

  await t.test("a pushed request can be used only once", async () => {
    const { verifier, challenge } = pkce();
    const { body } = await post(`${providers.issuer}/request`, {
      ...{ client_id: "web", response_type: "code", redirect_uri: REDIRECT },
      ...{ scope: "openid", code_challenge: challenge, code_challenge_method: "S256" },
    });
    const pushed = { client_id: "web", request_uri: String(body["request_uri"]) };
    const url = `${providers.issuer}/auth?${new URLSearchParams(pushed).toString()}`;
    const { url: back, page } = await new Browser().open(url, REDIRECT);
    const code = back.searchParams.get("code") ?? assert.fail(page);
    const form = { code, code_verifier: verifier, redirect_uri: REDIRECT };
    assert.equal(outcomeOf(await redeem(form)), "tokens");

    const again = await new Browser().open(url, REDIRECT);
    assert.equal(again.url.searchParams.get("code"), null);
  });

  await t.test(
    "a client can be registered, read, updated and deleted across processes",
    async () => {
      const metadata = { redirect_uris: [REDIRECT], token_endpoint_auth_method: "none" };
      const headers = { "content-type": "application/json" };
      const created = await fetch(`${providers.issuer}/reg`, {
        ...{ method: "POST", headers, body: JSON.stringify(metadata) },
      });
      const client = (await created.json()) as Record<string, string>;
      assert.equal(created.status, 201, JSON.stringify(client));

      const id = client["client_id"] ?? "";
      const code = await codeOf(undefined, { client_id: id, scope: "openid" });
      assert.equal(outcomeOf(await redeem(code, id)), "tokens");

      const authorization = `Bearer ${client["registration_access_token"] ?? ""}`;
      const manage = async (method: string): Promise<number> =>
        (
          await fetch(client["registration_client_uri"] ?? "", {
            method,
            headers: { authorization },
          })
        ).status;
      assert.deepEqual([await manage("GET"), await manage("DELETE")], [200, 204]);
      assert.equal(await manage("GET"), 401);
      assert.equal(outcomeOf(await redeem(code, id)), "invalid_client");
    },
  );

  await t.test("a logout ends the session and its tokens", async () => {
    const browser = new Browser();
    const { body } = await redeem(await codeOf(browser));
    const online = (await redeem(await codeOf(browser, { scope: "openid", prompt: "" }))).body;
    assert(await isActive(online["access_token"]));

    const { page } = await browser.open(`${providers.issuer}/session/end`);
    const xsrf = /name="xsrf" value="([^"]+)"/u.exec(page)?.[1] ?? assert.fail(page);
    const form = { xsrf, logout: "yes" };
    await browser.open(`${providers.issuer}/session/end/confirm`, undefined, form);
    assert(!(await isActive(online["access_token"])));

    // A refresh token with the scope `offline_access` must stay valid after the user's session has
    // ended.
    assert.equal(outcomeOf(await refresh(body["refresh_token"])), "tokens");
    const silent = await browser.open(
      authorization(providers.issuer, { scope: "openid", prompt: "none" }).url,
      REDIRECT,
    );
    assert.equal(silent.url.searchParams.get("error"), "login_required");
  });

  for (let round = 1; round <= 10; round++) {
    await t.test(`only one of 64 concurrent uses succeeds: round ${String(round)}`, async () => {
      const code = await codeOf();
      const codes = await sendConcurrently(async () => await redeem(code));
      assert.deepEqual(countOutcomes(codes), { tokens: 1, invalid_grant: 63 });

      const { body } = await redeem(await codeOf());
      const refreshes = await sendConcurrently(async () => await refresh(body["refresh_token"]));
      assert.deepEqual(countOutcomes(refreshes), { tokens: 1, invalid_grant: 63 });

      const proof = assertion();
      const presented = await sendConcurrently(
        async () =>
          await post(`${providers.issuer}/request`, {
            ...{
              client_assertion_type: ASSERTION_TYPE,
              client_assertion: proof,
              client_id: "backend",
            },
            ...{ response_type: "code", redirect_uri: REDIRECT, scope: "openid" },
            ...{ code_challenge: pkce().challenge, code_challenge_method: "S256" },
          }),
      );
      assert.equal(presented.filter(({ status }) => status === 201).length, 1);
      assert(presented.every(({ status }) => status === 201 || status === 400 || status === 401));
    });
  }

  const count = await deaths.stop();
  assert(count >= 3, `${String(count)} nodes died`);
});

/** Creates a client assertion (RFC 7523). */
function assertion(): string {
  const now = Math.floor(Date.now() / 1_000);
  const claims = { iss: "backend", sub: "backend", aud: providers.issuer, jti: randomUUID() };
  return signed({ ...claims, iat: now, exp: now + 60 }, privateKey);
}

async function sendConcurrently(send: () => Promise<JsonResponse>): Promise<JsonResponse[]> {
  return await Promise.all(Array.from({ length: 64 }, send));
}

function countOutcomes(answers: readonly JsonResponse[]): Record<string, number> {
  const counts: Record<string, number> = {};
  for (const response of answers) {
    const name = String(outcomeOf(response));
    counts[name] = (counts[name] ?? 0) + 1;
  }
  return counts;
}

test("the nodes' files contain no tokens or user names", async () => {
  const code = await codeOf(undefined, { state: "a-state-that-is-kept" });
  const { body } = await redeem(code);
  const secrets = [code["code"], body["access_token"], body["refresh_token"]].map(String);
  secrets.push("alice", "offline_access", "a-state-that-is-kept");
  const files = await readdir(cluster.dir, { recursive: true, withFileTypes: true });
  const contents = await Promise.all(
    files
      .filter((file) => file.isFile())
      .map(async (file) => await readFile(join(file.parentPath, file.name))),
  );

  const size = contents.reduce((sum, { length }) => sum + length, 0);
  assert(size > 10_000);
  for (const secret of secrets) {
    assert(!contents.some((content) => content.includes(secret)), secret);
  }
});
