/** Tests that a request's own revocation neither ends its login nor hides another request's. */

import assert from "node:assert/strict";
import { AsyncLocalStorage } from "node:async_hooks";
import { randomBytes, randomUUID } from "node:crypto";
import { after, before, test } from "node:test";

import fastifyCookie from "@fastify/cookie";
import fastifySession from "@fastify/session";
import fastify from "fastify";

import { JetonStore } from "../../src/express-session/index.js";
import type { Tenant } from "../../src/index.js";
import { Cluster } from "../support/nodes.js";

const secret = randomBytes(32).toString("base64");
const outsideRequest = AsyncLocalStorage.snapshot();
const origin = { ip: "192.0.2.7", device: "phone" };
const unrelated = {
  "old device": { device: "old" },
  "other user": { subject: "mallory" },
  client: { client: "web" },
  "every user's other network": { ip: "198.51.100.0/24" },
  "IPv6 network": { ip: "2001:db8::/32" },
  "older logins": { createdBefore: new Date("2020-01-01") },
  region: { region: "eu" },
  attribute: { attributes: { plan: "trial" } },
};
const criteria = {
  user: {},
  "this device": { device: origin.device },
  "this address": { ip: origin.ip },
  "every user's device": { device: origin.device },
  "every user's address": { ip: origin.ip },
  "this network": { ip: "192.0.2.0/24" },
  "this network in IPv6": { ip: "::ffff:192.0.2.0/120" },
  ...unrelated,
};
type Revocation = keyof typeof criteria;
type OtherRequest = Revocation | "nothing" | "this session";

let cluster: Cluster;
let tenant: Tenant;

before(async () => {
  cluster = await Cluster.start(1);
  const client = await cluster.client({ timeoutMs: 60_000 });
  tenant = client.tenant(await cluster.tenant("own")).strict();
});

after(async () => {
  await cluster[Symbol.asyncDispose]();
});

/** Returns whether a user is logged in after a request that regenerates the user's session. */
async function staysLoggedIn(other: OtherRequest, own: Revocation): Promise<boolean> {
  const subject = randomUUID();
  const revoke = async (name: Revocation): Promise<void> => {
    const where = name.startsWith("every user") ? criteria[name] : { subject, ...criteria[name] };
    const { outcome } = await tenant.revocations.revoke({ where });
    assert.equal(outcome, "revoked");
  };
  const store = new JetonStore(tenant, { secret, subject: true, origin: () => origin });
  const app = fastify();
  await app.register(fastifyCookie);
  const options = { store, secret, saveUninitialized: false, cookie: { secure: false } };
  await app.register(fastifySession, options);
  app.addHook("onRequest", store.trackLogins);
  app.get("/in", (request) => (request.session.user = subject));
  app.get("/out", (request) => request.session.destroy());
  app.get("/me", (request) => request.session.user || "");
  app.get("/again", async (request) => {
    if (other === "this session") {
      await outsideRequest(visit, "/out");
    } else if (other !== "nothing") {
      await outsideRequest(revoke, other);
    }
    await revoke(own);
    await request.session.regenerate(["user"]);
    return "";
  });

  const cookies: Record<string, string> = {};
  async function visit(url: string): Promise<string> {
    const response = await app.inject({ url, cookies });
    for (const { name, value } of response.cookies) {
      cookies[name] = value;
    }
    return response.body;
  }
  await visit("/in");
  await visit("/again");
  return (await visit("/me")) === subject;
}

const cases: [OtherRequest, Revocation[]][] = [
  ["nothing", Object.keys(criteria) as Revocation[]],
  ["user", ["this device", "this address", "old device", "client"]],
  ["user", ["every user's device", "every user's address"]],
  ["this device", ["this address", "old device"]],
  ["this address", Object.keys(unrelated) as Revocation[]],
  ["this session", ["old device", "other user", "region", "attribute"]],
];
for (const [other, revocations] of cases) {
  for (const own of revocations) {
    test(`another request revokes ${other}, and a login then revokes ${own}`, async () => {
      assert.equal(await staysLoggedIn(other, own), other === "nothing");
    });
  }
}
