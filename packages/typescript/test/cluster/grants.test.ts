/** Tests grants, token exchange, partial record updates, sign-in details and repeated logins. */

import assert from "node:assert/strict";
import { randomUUID } from "node:crypto";
import { after, before, test } from "node:test";

import { accepted, connect, step, type Client, type Tenant } from "../../src/index.js";
import { dev } from "../support/nodes.js";

let node: Awaited<ReturnType<typeof dev>>;
let client: Client;
let tenant: Tenant;

before(async () => {
  node = await dev();
  client = await connect({ endpoints: [node.address] });
  tenant = client.tenant("default");
});

after(async () => {
  client.close();
  await node.stop();
});

function text(value: Uint8Array): string {
  return Buffer.from(value).toString();
}

test("revoking a grant ends its records, its families and derived records", async () => {
  const { records, tokens, families, revocations } = tenant;
  const grant = randomUUID();
  const key = randomUUID();
  accepted(await records.put({ kind: "code", key, roots: { grant }, lifetimeMs: 60_000 }));
  const code = { kind: "code", key };
  const { token, familyId } = accepted(
    await tokens.issue({ subject: "alice", client: "web", code }),
  );
  const created = { kind: "at", key, value: "v", lifetimeMs: 60_000 };
  accepted(await records.put({ ...created, madeFrom: code }));
  assert.equal(accepted(await records.get("at", key)).record.roots.grant, grant);

  const listed = [];
  for await (const family of families.list({ grant })) {
    listed.push(family.familyId);
  }

  assert.deepEqual(listed, [familyId]);

  accepted(await revocations.revoke({ where: { grant } }));
  assert.equal((await tokens.refresh(token, { client: "web" })).outcome, "refused");
  assert.equal((await records.get("at", key)).outcome, "refused");
  assert.equal((await records.put({ ...created, madeFrom: code })).outcome, "refused");
});

test("revoking a parent family revokes the family from its token exchange", async () => {
  const { tokens, families } = tenant;
  const user = accepted(await tokens.issue({ subject: "alice", client: "web" }));
  const parentFamilyId = user.familyId;
  const agent = accepted(await tokens.issue({ subject: "alice", client: "agent", parentFamilyId }));
  const { family } = accepted(await families.get(agent.familyId));
  assert.equal(family.parentFamilyId, parentFamilyId);
  accepted(await families.revoke(parentFamilyId));
  assert.equal((await tokens.refresh(agent.token, { client: "agent" })).outcome, "refused");
});

test("a record can be partly updated, found by index key, and consumed with keepValue", async () => {
  const { records } = tenant;
  const key = randomUUID();
  const user = randomUUID();
  const expiresAt = new Date(Date.now() + 60_000);
  const put = { kind: "login", key, value: "one", indexKeys: [user], expiresAt, idleMs: 30_000 };
  const { version } = accepted(await records.put(put));
  accepted(await records.update("login", key, { version, value: "two" }));
  const stale = await records.update("login", key, { version, value: "three" });
  assert(stale.outcome === "refused" && stale.refusal.code === "VERSION_MISMATCH");

  accepted(await records.put({ ...put, key: randomUUID(), value: "newer" }));
  assert.equal(text(accepted(await records.newest("login", user)).record.value), "newer");
  const { record } = accepted(await records.get("login", key));
  assert.deepEqual([text(record.value), record.idleMs], ["two", 30_000]);

  const consumed = accepted(await records.consume({ kind: "login", key, keepValue: true }));
  assert.equal(text(consumed.value), "two");
  const { record: after } = accepted(await records.get("login", key));
  assert.equal(text(after.value), "two");
  assert(after.consumedAt instanceof Date);

  const other = randomUUID();
  const steps = [
    step.putRecord({ kind: "login", key: other, value: "one" }),
    step.updateRecord("login", other, { value: "two" }),
  ] as const;
  assert.equal((await tenant.transact({ steps })).outcome, "done");
  assert.equal(text(accepted(await records.get("login", other)).record.value), "two");
});

test("a session stores its sign-in details and clients", async () => {
  const { sessions } = tenant;
  const session = randomUUID();
  const signIn = { methods: ["pwd"], context: "low" };
  accepted(await sessions.create({ session, subject: "alice", signIn }));
  const before = accepted(await sessions.get(session)).session.signIn;
  assert.deepEqual([before?.methods, before?.context], [["pwd"], "low"]);
  assert(before?.at instanceof Date);

  const change = { client: "web", signIn: { methods: ["pwd", "otp"], context: "high" } };
  accepted(await sessions.touch(session, { change }));
  assert.equal(accepted(await sessions.get(session)).session.signIn?.context, "high");
  assert.deepEqual(accepted(await sessions.end(session)).clients, ["web"]);
});

test("a login retried with its request id gets the same token and evicts no family", async () => {
  const cap = { max: 2, of: "subject", beyond: "evict oldest" } as const;
  const family = { subject: randomUUID(), client: "web", cap };
  const earlier = accepted(await tenant.tokens.issue(family));
  const login = { steps: [step.issue(family)] } as const;
  const options = { requestId: crypto.getRandomValues(new Uint8Array(16)) };
  const first = await tenant.transact(login, options);
  const repeated = await tenant.transact(login, options);
  assert(first.outcome === "done" && repeated.outcome === "done");
  assert(first.answers[0].token.equals(repeated.answers[0].token));
  assert.equal((await tenant.tokens.validate(earlier.token)).outcome, "active");
});
