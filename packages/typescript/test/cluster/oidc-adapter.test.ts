/** Tests the storage contract of `oidc-provider` for each model. */

import assert from "node:assert/strict";
import { AsyncResource } from "node:async_hooks";
import { randomBytes, randomUUID } from "node:crypto";
import { after, before, test } from "node:test";

import { accepted, JetonError, type Tenant } from "../../src/index.js";
import {
  jetonAdapter,
  ProtocolError,
  type JetonAdapter,
  type Payload,
  type PreviousAdapter,
} from "../../src/oidc-provider/index.js";
import { Cluster } from "../support/nodes.js";
import { until } from "../support/until.js";

let cluster: Cluster;
let tenant: Tenant;
let one: (model: string) => JetonAdapter;
let two: (model: string) => JetonAdapter;
const secret = randomBytes(32);

before(async () => {
  cluster = await Cluster.start();
  const name = await cluster.tenant("op");
  tenant = (await cluster.client()).tenant(name);
  one = jetonAdapter(tenant, { secret, namesSubjects: true });
  // Pass inherited options, because the adapter must accept inherited fields and class getters.
  const inherited = Object.create({ secret, namesSubjects: true }) as { secret: Buffer };
  two = jetonAdapter((await cluster.client()).tenant(name), inherited);
});

after(async () => {
  await cluster[Symbol.asyncDispose]();
});

test("replacing or destroying a stored payload takes effect on all replicas", async () => {
  const id = randomUUID();
  await one("Grant").upsert(id, { jti: id, a: 1, list: ["ü", null] }, 60);
  assert.deepEqual(await two("Grant").find(id), { jti: id, a: 1, list: ["ü", null] });

  await two("Grant").upsert(id, { jti: id, b: 2 }, 60);
  assert.deepEqual(await one("Grant").find(id), { jti: id, b: 2 });
  assert.equal(await one("Session").find(id), undefined);

  await one("Grant").destroy(id);
  await one("Grant").destroy(id);
  assert.equal(await two("Grant").find(id), undefined);

  await one("Grant").upsert(id, {}, 1);
  await until("it has ended", async () => (await two("Grant").find(id)) === undefined);
  await one("Client").upsert("web", { client_id: "web", client_secret: "s" });
  assert.deepEqual(await two("Client").find("web"), { client_id: "web", client_secret: "s" });

  const long = { text: "x".repeat(200_000) };
  await one("Client").upsert("long", long);
  assert.deepEqual(await two("Client").find("long"), long);
});

test("a session is found by uid, and a device code by user code", async () => {
  const uid = randomUUID();
  const first = randomUUID();
  const second = randomUUID();
  await one("Session").upsert(first, { uid, n: 1 }, 60);
  await two("Session").destroy(first);
  await two("Session").upsert(second, { uid, n: 2 }, 60);
  assert.deepEqual(await one("Session").findByUid(uid), { uid, n: 2 });
  assert.equal(await one("Session").findByUid(first), undefined);

  const device = { userCode: "WDJBMJHT" };
  await one("DeviceCode").upsert(randomUUID(), device, 60);
  assert.deepEqual(await two("DeviceCode").findByUserCode("WDJBMJHT"), device);
});

test("one caller consumes a code, and the others get an OAuth error", async () => {
  const id = randomUUID();
  await one("AuthorizationCode").upsert(id, { scope: "openid" }, 60);
  const tries = Array.from({ length: 64 }, async (_, n) => {
    await (n % 2 === 0 ? one : two)("AuthorizationCode").consume(id);
  });
  const settled = await Promise.allSettled(tries);
  const errors = settled.flatMap((entry) =>
    entry.status === "rejected" ? [entry.reason as unknown] : [],
  );
  assert.equal(errors.length, 63);

  for (const error of errors) {
    assert(error instanceof ProtocolError);
    const { message, error_description, statusCode, expose } = error;
    assert.deepEqual([message, statusCode, expose], ["invalid_grant", 400, true]);
    assert.match(error_description, /already used/u);
  }

  const found = await two("AuthorizationCode").find(id);
  assert.equal(found?.["scope"], "openid");
  assert(typeof found["consumed"] === "number" && found["consumed"] > 1_700_000_000);
  await assert.rejects(one("AuthorizationCode").consume(randomUUID()), ProtocolError);
  await assert.rejects(one("AuthorizationCode").upsert(id, {}, 60), ProtocolError);
});

test("only one of many concurrent writes of the same ReplayDetection id succeeds", async () => {
  const id = randomUUID();
  assert.equal(await one("ReplayDetection").find(id), undefined);
  const tries = Array.from({ length: 64 }, async (_, n) => {
    await (n % 2 === 0 ? one : two)("ReplayDetection").upsert(id, { iss: "web" }, 60);
  });
  const settled = await Promise.allSettled(tries);
  assert.equal(settled.filter(({ status }) => status === "fulfilled").length, 1);
  assert.deepEqual(await two("ReplayDetection").find(id), { iss: "web" });
});

test("revoking a grant ends its tokens of all models, including tokens being created", async () => {
  const grantId = randomUUID();
  const stored = ["Grant", "Interaction", "Session"];
  const ended = ["AccessToken", "RefreshToken", "DeviceCode"];
  for (const model of [...stored, ...ended]) {
    await one(model).upsert(grantId, { grantId }, 60);
  }

  await two("RefreshToken").consume(grantId);
  await one("AuthorizationCode").upsert("code", { grantId }, 60);

  // Simulate a separate request, with its own async context.
  const revoke = AsyncResource.bind(async () => {
    await Promise.all(ended.map((model) => two(model).revokeByGrantId(grantId)));
  });
  await one("AuthorizationCode").consume("code");
  await revoke();
  await one("AccessToken").upsert("made meanwhile", { grantId }, 60);
  await one("AccessToken").upsert("of another grant", { grantId: "other" }, 60);
  assert.equal(await two("AccessToken").find("made meanwhile"), undefined);
  assert.deepEqual(await two("AccessToken").find("of another grant"), { grantId: "other" });

  for (const model of ended) {
    assert.equal(await two(model).find(grantId), undefined, model);
  }

  for (const model of stored) {
    assert.deepEqual(await two(model).find(grantId), { grantId }, model);
  }

  await one("AccessToken").revokeByGrantId(grantId);
  await one("AccessToken").upsert("made later", { grantId }, 60);
  assert.deepEqual(await two("AccessToken").find("made later"), { grantId });
});

test("with namesSubjects, revoking a subject ends its records", async () => {
  await two("RefreshToken").upsert("of bob", { accountId: "bob", clientId: "web" }, 60);
  await one("RefreshToken").upsert("of eve", { accountId: "eve", clientId: "web" }, 60);
  accepted(await tenant.revocations.revoke({ where: { subject: "bob" } }));
  assert.equal(await two("RefreshToken").find("of bob"), undefined);
  assert.notEqual(await two("RefreshToken").find("of eve"), undefined);
});

test("a slow request doesn't bring back a session that a revocation has ended", async () => {
  const id = randomUUID();
  const session = { accountId: "carol", loginTs: 1, uid: randomUUID() };
  await one("Session").upsert(id, session, 60);
  await new AsyncResource("a request").runInAsyncScope(async () => {
    assert.deepEqual(await one("Session").find(id), session);
    accepted(await tenant.revocations.revoke({ where: { subject: "carol" } }));
    await one("Session").upsert(id, { ...session, seen: true }, 60);
    assert.equal(await two("Session").find(id), undefined);
    // A new login after the revocation is valid.
    await one("Session").upsert(id, { ...session, loginTs: 2 }, 60);
    assert.notEqual(await two("Session").find(id), undefined);
  });
});

test("a slow request doesn't bring back a session after its logout", async () => {
  const id = randomUUID();
  const uid = randomUUID();
  await one("Session").upsert(id, { uid, accountId: "dora" }, 60);
  await two("Session").destroy(id);
  await one("Session").upsert(id, { uid, accountId: "dora", seen: true }, 60);
  assert.equal(await two("Session").find(id), undefined);
  assert.equal(await two("Session").findByUid(uid), undefined);
});

test("data stays readable during a secret rotation, and a wrong secret is reported", async () => {
  const storage = (secrets: readonly Uint8Array[]): ((model: string) => JetonAdapter) =>
    jetonAdapter(tenant, { secret: secrets, prefix: "replaced:" });
  const old = randomBytes(32);
  const fresh = randomBytes(32);
  const wrong = randomBytes(32);
  const [before, oldSecretFirst, newSecretFirst, after] = [
    [old],
    [old, fresh],
    [fresh, old],
    [fresh],
  ].map(storage);
  assert(before && oldSecretFirst && newSecretFirst && after);

  const token = randomUUID();
  const session = randomUUID();
  await before("RefreshToken").upsert(token, { grantId: "g" }, 60);
  await before("Client").upsert("web", { client_id: "web" });
  await before("Client").upsert("unused", { client_id: "unused" });
  await before("Session").upsert(session, { uid: "u", n: 1 }, 60);
  await oldSecretFirst("Session").upsert(session, { uid: "u", n: 2 }, 60);

  // Only some processes have switched to the new order of secrets.
  await newSecretFirst("Session").upsert(session, { uid: "u", n: 3 }, 60);
  assert.deepEqual(await oldSecretFirst("Session").findByUid("u"), { uid: "u", n: 3 });
  await oldSecretFirst("Session").upsert(session, { uid: "u", n: 4 }, 60);
  assert.deepEqual(await newSecretFirst("Session").find(session), { uid: "u", n: 4 });

  await newSecretFirst("Session").upsert(session, { uid: "u", n: 5 }, 60);

  const consumed = await Promise.allSettled(
    [newSecretFirst, oldSecretFirst, newSecretFirst, oldSecretFirst].map((one) =>
      one("RefreshToken").consume(token),
    ),
  );
  assert.equal(consumed.filter(({ status }) => status === "fulfilled").length, 1);

  await newSecretFirst("AccessToken").upsert("a", { grantId: "g" }, 60);
  await newSecretFirst("AccessToken").revokeByGrantId("g");
  assert.equal(await oldSecretFirst("RefreshToken").find(token), undefined);
  assert.equal(await newSecretFirst("AccessToken").find("a"), undefined);

  assert.deepEqual(await after("Session").find(session), { uid: "u", n: 5 });
  // An OAuth client's registration never expires, so reading it re-encrypts it with the new secret.
  assert.deepEqual(await newSecretFirst("Client").find("web"), { client_id: "web" });
  assert.deepEqual(await after("Client").find("web"), { client_id: "web" });
  assert.equal(await after("Client").find("unused"), undefined);

  const withWrongSecret = storage([wrong]);
  const unreadable = { reason: "SEAL_UNREADABLE", message: /another secret/u };
  await assert.rejects(withWrongSecret("Session").find(session), unreadable);
  await assert.rejects(withWrongSecret("Session").upsert(session, {}, 60), unreadable);

  for (const none of ["short", undefined, []]) {
    assert.throws(() => jetonAdapter(tenant, { secret: none }), JetonError);
  }

  const withUnknownTenant = jetonAdapter((await cluster.client()).tenant("nobody's"), { secret });
  await assert.rejects(withUnknownTenant("Session").find(session), { reason: "TENANT_UNKNOWN" });
});

test("reading an OAuth client with an idle timeout re-encrypts it with the new secret", async () => {
  const old = randomBytes(32);
  const fresh = randomBytes(32);
  const [before, newSecretFirst, after] = [[old], [fresh, old], [fresh]].map((secrets) =>
    jetonAdapter(tenant, { secret: secrets, prefix: "idle:", unusedClientsEndAfterMs: 60_000 }),
  );
  await before?.("Client").upsert("web", { client_id: "web" });
  assert.deepEqual(await newSecretFirst?.("Client").find("web"), { client_id: "web" });
  assert.deepEqual(await after?.("Client").find("web"), { client_id: "web" });
});

test("users stay signed in while their data migrates from the previous storage", async () => {
  const stored = new Map<string, Payload>();
  const previous = (model: string): PreviousAdapter => ({
    find: (id) => Promise.resolve(stored.get(`${model} ${id}`)),
    findByUid: (uid) => Promise.resolve([...stored.values()].find((entry) => entry["uid"] === uid)),
    findByUserCode: () => Promise.resolve(undefined),
    destroy: (id) => Promise.resolve(stored.delete(`${model} ${id}`)),
    revokeByGrantId: (grantId) => {
      const ended = [...stored].filter(([, payload]) => payload["grantId"] === grantId);
      ended.forEach(([key]) => stored.delete(key));
      return Promise.resolve();
    },
  });

  const moving = jetonAdapter(tenant, { secret, prefix: "moving:", previous });
  const exp = Math.floor(Date.now() / 1_000) + 60;
  stored.set("Session s", { jti: "s", uid: "u", exp });
  stored.set("RefreshToken r", { jti: "r", grantId: "g", exp });
  stored.set("RefreshToken used", { jti: "used", grantId: "g", exp, consumed: 1 });
  stored.set("AccessToken a", { jti: "a", grantId: "g", exp });
  stored.set("Client web", { client_id: "web" });
  assert.deepEqual(await moving("Client").find("web"), { client_id: "web" });
  assert.deepEqual(await moving("Session").findByUid("u"), { jti: "s", uid: "u", exp });
  assert.deepEqual(await moving("RefreshToken").find("r"), { jti: "r", grantId: "g", exp });
  assert.equal((await moving("RefreshToken").find("used"))?.["consumed"], 1);

  const tokens = moving("RefreshToken");
  const consumed = await Promise.allSettled([tokens.consume("r"), tokens.consume("r")]);
  assert.deepEqual(consumed.map(({ status }) => status).sort(), ["fulfilled", "rejected"]);

  await moving("AccessToken").revokeByGrantId("g");
  assert.equal(await moving("AccessToken").find("a"), undefined);
  assert.equal(await moving("RefreshToken").find("r"), undefined);

  await moving("Session").destroy("s");
  assert.equal(await moving("Session").find("s"), undefined);
});
