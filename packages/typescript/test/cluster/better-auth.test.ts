/** Tests the `better-auth` storage with concurrent servers, directly and through the framework. */

import assert from "node:assert/strict";
import { after, before, test } from "node:test";

import { betterAuth, type SecondaryStorage } from "better-auth";
import { memoryAdapter, type MemoryDB } from "better-auth/adapters/memory";

import { jetonStorage, type JetonStorage } from "../../src/better-auth/index.js";
import { Cluster } from "../support/nodes.js";
import { until } from "../support/until.js";

const SECRET = "a text with as much in it as 32 random bytes";

let cluster: Cluster;
let servers: readonly JetonStorage[];

before(async () => {
  cluster = await Cluster.start();
  const tenant = await cluster.tenant("auth");
  const clients = [await cluster.client(), await cluster.client(), await cluster.client()];
  servers = clients.map((client) => jetonStorage(client.tenant(tenant), { secret: SECRET }));
});

after(async () => {
  await cluster[Symbol.asyncDispose]();
});

function server(index: number): JetonStorage {
  return servers[index % servers.length] ?? assert.fail("no servers");
}

/** Makes `count` concurrent calls, spread over all servers. */
async function callConcurrently<T>(
  count: number,
  send: (server: JetonStorage) => Promise<T>,
): Promise<T[]> {
  return await Promise.all(Array.from({ length: count }, async (_, n) => await send(server(n))));
}

test("a value is readable until it is deleted, replaced or expired", async () => {
  await server(0).set("k", "one", 60);
  assert.equal(await server(1).get("k"), "one");
  await server(1).set("k", "two");
  assert.equal(await server(0).get("k"), "two");

  await server(2).delete("k");
  assert.equal(await server(0).get("k"), null);
  await server(0).set("k", "three", 60);
  assert.equal(await server(1).get("k"), "three");

  await server(0).set("k", "over", 0);
  assert.equal(await server(1).get("k"), null);
  assert.equal(await server(1).get("nothing"), null);
});

test("a write that arrives after a sign-out doesn't restore the session", async () => {
  const token = "s".repeat(32);
  await server(0).set(token, "signed in", 60);
  await server(1).delete(token);
  await server(2).set(token, "renewed", 60);
  assert.equal(await server(0).get(token), null);
  const over = "o".repeat(32);
  await server(0).set(over, "signed in", 1);
  await until("it is over", async () => (await server(0).get(over)) === null);
  await server(1).delete(over);
});

test("exactly one concurrent getAndDelete receives the value in each round", async () => {
  for (let round = 0; round < 5; round++) {
    const value = `round ${String(round)}`;
    await server(round).set("verification", value, 60);
    const taken = await callConcurrently(
      60,
      async ({ getAndDelete }) => await getAndDelete("verification"),
    );
    assert.deepEqual(
      taken.filter((value) => value !== null),
      [value],
    );
  }
});

test("concurrent increments are each counted once", async () => {
  const counts = await callConcurrently(
    300,
    async ({ increment }) => await increment("1.2.3.4", 60),
  );
  assert.deepEqual(
    counts.sort((a, b) => a - b),
    Array.from({ length: 300 }, (_, n) => n + 1),
  );
  await server(0).delete("1.2.3.4");
  assert.equal(await server(1).increment("1.2.3.4", 60), 1);
});

test("a sign-in and a sign-out apply on all servers", async () => {
  const database: MemoryDB = { user: [], account: [], session: [], verification: [] };
  const auths = servers.map((secondaryStorage: SecondaryStorage) =>
    betterAuth({
      baseURL: "http://127.0.0.1:3000",
      secret: SECRET,
      database: memoryAdapter(database),
      emailAndPassword: { enabled: true },
      secondaryStorage,
    }),
  );

  const [one, two, three] = auths;
  assert(one !== undefined && two !== undefined && three !== undefined);
  const body = { email: "alice@example.com", password: "correct horse", name: "Alice" };
  const { headers: answered } = await one.api.signUpEmail({ body, returnHeaders: true });
  const cookie = answered
    .getSetCookie()
    .map((set) => set.split(";")[0])
    .join("; ");
  const headers = new Headers({ cookie });
  assert.equal((await two.api.getSession({ headers }))?.user.email, body.email);
  assert.equal((await three.api.listSessions({ headers })).length, 1);
  assert.deepEqual(database["session"], []);

  await two.api.signOut({ headers });
  assert.equal(await three.api.getSession({ headers }), null);
});
