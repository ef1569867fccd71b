/** Tests every operation through the public API, on three real nodes. */

import assert from "node:assert/strict";
import { randomBytes } from "node:crypto";
import { after, before, test } from "node:test";

import {
  accepted,
  digest,
  OpaqueToken,
  Opener,
  Pepper,
  RefusedError,
  step,
  when,
  type Client,
  type Tenant,
} from "../../src/index.js";
import { Cluster } from "../support/nodes.js";

let cluster: Cluster;
let client: Client;

before(async () => {
  cluster = await Cluster.start();
  client = await cluster.client();
});

after(async () => {
  await cluster[Symbol.asyncDispose]();
});

async function tenant(name: string): Promise<Tenant> {
  return client.tenant(await cluster.tenant(name));
}

async function collect<T>(items: AsyncIterable<T>): Promise<T[]> {
  const found: T[] = [];
  for await (const item of items) {
    found.push(item);
  }
  return found;
}

function newOpaqueToken(): OpaqueToken {
  const token = OpaqueToken.parse(randomBytes(24).toString("base64url"));
  assert(token instanceof OpaqueToken);
  return token;
}

test("a family can be created, read, updated and revoked", async () => {
  const { tokens, families } = await tenant("families");
  const issued = accepted(
    await tokens.issue({
      ...{ subject: "alice", client: "web", device: "laptop", ip: "10.0.0.7" },
      attributes: { region: "eu", ["__proto__"]: "a name like any other" },
      payload: Buffer.from("mine"),
      graceMs: 5_000,
      binding: { jkt: "a-thumbprint" },
    }),
  );

  const unproved = await tokens.refresh(issued.token, { client: "web" });
  assert(unproved.outcome === "refused" && unproved.refusal.code === "BINDING_MISMATCH");
  const proved = { client: "web", binding: { jkt: "a-thumbprint" } };
  const second = accepted(await tokens.refresh(issued.token.expose(), proved));
  assert(second.outcome === "rotated");
  assert.equal(second.generation, 1n);

  const { family } = accepted(await families.get(issued.familyId, { atLeast: second.position }));
  assert.deepEqual(
    [family.subject, family.client, family.device, family.ip, family.graceMs, family.dead],
    ["alice", "web", "laptop", "10.0.0.7", 5_000, undefined],
  );
  assert.deepEqual(family.binding, { jkt: "a-thumbprint", x5tS256: undefined });
  assert.deepEqual(Object.entries(family.attributes).sort(), [
    ["__proto__", "a name like any other"],
    ["region", "eu"],
  ]);
  assert.equal(Buffer.from(family.payload).toString(), "mine");
  assert.equal(accepted(await families.get(issued.token)).family.familyId, issued.familyId);

  assert.equal((await tokens.validate(second.token, { client: "web" })).outcome, "active");
  const spent = await tokens.validate(issued.token);
  assert(spent.outcome === "refused" && spent.refusal.code === "SPENT");
  assert.equal(spent.refusal.headGeneration, 1n);
  assert.equal((await tokens.touch(second.token)).outcome, "confirmed");

  const change = { version: family.version, attributes: { region: "us" }, graceMs: 0 };
  const updated = accepted(await families.update(issued.familyId, change));
  const late = await families.update(issued.familyId, change);
  assert(late.outcome === "refused" && late.refusal.code === "VERSION_MISMATCH");
  assert.equal(late.refusal.currentVersion, updated.version);

  const revoked = accepted(await families.revoke(issued.familyId, { reason: "lost" }));
  assert.equal(revoked.outcome, "revoked");
  assert.equal(accepted(await families.revoke(issued.familyId)).outcome, "already");
  assert.equal(accepted(await families.revoke("00".repeat(16))).outcome, "unknown");

  const dead = await tokens.refresh(second.token, proved);
  assert(dead.outcome === "refused" && dead.refusal.code === "REVOKED");
  assert.deepEqual(
    [dead.refusal.by?.cause, dead.refusal.by?.reason, dead.refusal.by?.position],
    ["FAMILY", "lost", revoked.position],
  );
});

test("a malformed token is refused like a forged token", async () => {
  const { tokens } = await tenant("forged");
  const { token } = accepted(await tokens.issue({ subject: "alice", client: "web" }));
  const text = token.expose();
  const forged = text.slice(0, -1) + (text.endsWith("A") ? "Q" : "A");
  for (const wrong of ["", "nonsense", forged]) {
    const response = await tokens.refresh(wrong, { client: "web" });
    assert(response.outcome === "refused" && response.refusal.code === "NOT_FOUND", wrong);
  }
  assert.equal((await tokens.revoke("nonsense", "web")).outcome, "unknown");
  assert.equal((await tokens.revoke(text, "web")).outcome, "revoked");
});

test("concurrent refreshes of the same token in one process share one request", async () => {
  const { tokens, families } = await tenant("sharing");
  const { token, familyId } = accepted(
    await tokens.issue({ subject: "alice", client: "web", graceMs: 0 }),
  );
  const answers = await Promise.all(
    Array.from({ length: 100 }, async () =>
      accepted(await client.tenant("sharing").tokens.refresh(token, { client: "web" })),
    ),
  );
  assert.equal(answers.filter(({ outcome }) => outcome === "rotated").length, 1);

  const texts = new Set(answers.map((response) => "token" in response && response.token.expose()));
  assert.equal(texts.size, 1);
  // All calls returned the very same token object, which proves that they shared one request.
  assert.equal(new Set(answers.map((response) => "token" in response && response.token)).size, 1);
  assert.equal(accepted(await families.get(familyId)).family.generation, 1n);
});

test("a lone UTF-16 surrogate is rejected in a subject, but accepted in a logout reason", async () => {
  const acme = await tenant("halves");
  const half = "bob\ud83d";
  const other = "bob\ufffd";
  const invalid = { reason: "INVALID_REQUEST" };
  const family = { subject: other, client: "web", attributes: { agent: half } };
  const { token } = accepted(await acme.tokens.issue(family));
  await assert.rejects(acme.logOut(half), invalid);
  await assert.rejects(acme.revocations.suspend({ subject: half }), invalid);
  await assert.rejects(acme.sessions.create({ session: "s", subject: half }), invalid);
  await assert.rejects(acme.vault({ secret: Buffer.alloc(16) }).delete(half), invalid);
  assert.equal((await acme.tokens.validate(token)).outcome, "active");

  await acme.logOut(other, { reason: half });
  assert.equal((await acme.tokens.validate(token)).outcome, "refused");
});

test("a lone surrogate is rejected in keys and opaque tokens", async () => {
  const acme = await tenant("half-keys");
  const text = "a text with 128 random bits";
  const invalid = { reason: "INVALID_REQUEST" };
  const half = `${text}\ud83d`;
  const other = `${text}\ufffd`;
  await assert.rejects(acme.records.get("code", half), invalid);
  assert.throws(() => Pepper.of(text).digest(half), invalid);
  assert.throws(() => new Opener(half), invalid);

  accepted(await acme.records.put({ kind: "code", key: `${half}\ude00`, value: half }));
  const family = { subject: "bob", client: "web" };
  accepted(await acme.tokens.issueOpaque(family, OpaqueToken.parse(other) as OpaqueToken));
  assert.equal((await acme.tokens.validate(half)).outcome, "refused");

  const bad = OpaqueToken.parse(half) as OpaqueToken;
  await assert.rejects(acme.tokens.issueOpaque(family, bad), invalid);
  const good = OpaqueToken.parse(other) as OpaqueToken;
  await assert.rejects(acme.tokens.refreshOpaque(good, bad, { client: "web" }), invalid);
  assert.equal((await acme.tokens.validate(other)).outcome, "active");
});

test("attributes, preconditions and suspension targets may be objects with getters", async () => {
  const acme = (await tenant("getters")).strict();
  class User {
    readonly #name = "bob";
    get subject(): string {
      return this.#name;
    }
  }

  const attributes = new User() as { subject: string };
  const family = { subject: "bob", client: "web", attributes };
  const { token } = accepted(await acme.tokens.issue(family));
  assert.equal(accepted(await acme.tokens.validate(token)).family.attributes["subject"], "bob");
  assert.equal(accepted(await acme.revocations.count({ where: { attributes } })).families, 1);

  const code = { kind: "code", key: "a code" };
  accepted(await acme.records.put({ ...code, value: "", preconditions: attributes }));
  assert.equal((await acme.records.consume(code)).outcome, "refused");

  const both = Object.assign(new User(), { client: "web" });
  await assert.rejects(acme.revocations.suspend(both), { reason: "INVALID_REQUEST" });
  accepted(await acme.revocations.suspend(new User()));
  assert.equal((await acme.tokens.validate(token)).outcome, "refused");
});

test("a strict tenant rejects a key binding that is passed in the call options instead of the family", async () => {
  const acme = (await tenant("misplaced")).strict();
  const family = { subject: "bob", client: "web" };
  const options = { timeoutMs: 30_000, binding: { jkt: "a" } };
  await assert.rejects(acme.tokens.issue(family, options), { reason: "INVALID_REQUEST" });
});

test("an option that doesn't apply to a call is rejected by a strict tenant, and ignored otherwise", async () => {
  const acme = await tenant("options");
  const code = { kind: "code", key: "k" };
  const roots = { roots: { subject: "bob" } } as never;
  const version = { version: 9n } as never;
  const adopting = { client: "web", adopt: true };
  const vault = { secret: Buffer.alloc(16) };
  const { token } = accepted(await acme.tokens.issue({ subject: "bob", client: "web" }));

  const calls: ((target: typeof acme) => Promise<unknown>)[] = [
    (target) => target.records.put(code, roots),
    (target) => target.records.put(code, version),
    (target) => target.records.update("code", "k", { value: "v" }, version),
    (target) => target.records.get("code", "k", version),
    (target) => target.records.lookUp("code", { key: "k", indexKey: "i" }, "guesser"),
    (target) => target.records.consume(code, { client: "web" } as never),
    (target) => target.sessions.touch("s", { client: "web" } as never),
    (target) => target.families.page({ subject: "bob" }, { includeEnded: true } as never),
    (target) => target.tokens.refresh(token, adopting),
    (target) => target.tokens.refresh(token, { client: "web" }, { binding: { jkt: "a" } } as never),
    (target) => target.transact({ steps: [step.refresh(token, adopting)] }),
    (target) => target.locks.acquire("l", { requestId: Buffer.alloc(16) } as never),
    (target) =>
      target.tokens.issue({ subject: "bob", client: "web" }, { requestId: Buffer.alloc(16) }),
    (target) => target.vault(vault).put("n", { accessToken: "a" }, version),
    (target) => target.vault(vault).get("n", () => Promise.resolve({ accessToken: "a" }), roots),
    (target) => target.vault(vault).delete("n", version),
  ];

  for (const call of calls) {
    await assert.rejects(call(acme.strict()), /has no effect/u, String(call));
    await call(acme);
  }
});

test("a transaction stops at a step that has a malformed token", async () => {
  const done = await (await tenant("no-text")).transact({ steps: [step.touch("no token")] });
  assert.ok(done.outcome === "stopped" && done.answer.outcome === "refused");
  assert.equal(done.answer.refusal.code, "NOT_FOUND");
  assert.throws(() => accepted(done), { name: "RefusedError" });
});

test("the vault saves a refresh token even if another field can't be serialized as JSON", async () => {
  const vault = (await tenant("odd")).vault({ secret: Buffer.alloc(16) });
  const odd = { accessToken: "a1", refreshToken: "r1", rest: { id: 1n, scope: "all" } };
  const not = await vault.get("host", () => Promise.resolve(odd));
  await vault.get(
    "host",
    (old) => {
      assert.deepEqual([old?.refreshToken, old?.rest], ["r1", { scope: "all" }]);
      return Promise.resolve({ accessToken: "a2" });
    },
    { not },
  );
});

test("a suspended vault entry is not replaced, and is still revoked with its user", async () => {
  const acme = await tenant("returns");
  const vault = acme.vault({ secret: Buffer.alloc(16) });
  const user = { subject: "alice" };
  await vault.put("n", { accessToken: "stored" }, { roots: user });
  await acme.revocations.suspend(user);
  const replace = () => Promise.resolve({ accessToken: "new" });
  await assert.rejects(vault.get("n", replace), { reason: "REFRESH_FAILED" });

  await acme.revocations.resume(user);
  assert.equal((await vault.get("n", replace)).expose(), "stored");
  await acme.logOut(user.subject);
  const again = vault.get("n", () => Promise.reject(new Error("connect again")));
  await assert.rejects(again, { reason: "REFRESH_FAILED" });
});

test("a second refresh of an opaque token gets the first successor, unless adopt is set", async () => {
  const { tokens } = await tenant("opaque");
  const first = newOpaqueToken();
  const second = newOpaqueToken();
  const third = newOpaqueToken();
  const issued = accepted(await tokens.issueOpaque({ subject: "alice", client: "web" }, first));
  assert(issued.token.equals(first));

  const rotated = accepted(await tokens.refreshOpaque(first, second, { client: "web" }));
  assert(rotated.outcome === "rotated" && rotated.token.equals(second));
  const replayed = accepted(await tokens.refreshOpaque(first, third, { client: "web" }));
  assert(replayed.outcome === "replayed" && replayed.token.equals(second));

  const adopting = { client: "web", adopt: true };
  const adopted = accepted(await tokens.refreshOpaque(first, third, adopting));
  assert(adopted.outcome === "adopted" && adopted.token.equals(third));
  assert.equal((await tokens.validate(third.expose())).outcome, "active");
});

test("families are listed and counted across pages", async () => {
  const { tokens, families } = await tenant("listing");
  const created = await Promise.all(
    Array.from({ length: 230 }, async () =>
      accepted(await tokens.issue({ subject: "alice", client: "web" })),
    ),
  );

  const listed = await collect(families.list({ subject: "alice" }));
  assert.deepEqual(
    listed.map(({ familyId }) => familyId).sort(),
    created.map(({ familyId }) => familyId).sort(),
  );

  const page = accepted(await families.page({ client: "web" }, { pageSize: 10 }));
  assert(page.items.length <= 10 && page.nextPageToken !== undefined);
  const counted = accepted(await families.count({ subject: "alice" }));
  assert.deepEqual([counted.families, counted.atLeast], [230, false]);
  await assert.rejects(
    collect(client.tenant("nobody").families.list({ subject: "a" })),
    RefusedError,
  );
});

test("a new family that exceeds the user's cap evicts the oldest family", async () => {
  const { tokens } = await tenant("caps");
  const cap = { max: 2, of: "subject", beyond: "evict oldest" } as const;
  const family = { subject: "alice", client: "web", cap };
  const issued = [];
  for (let family_ = 0; family_ < 3; family_++) {
    issued.push(accepted(await tokens.issue(family)));
  }

  assert.deepEqual(issued[2]?.evictedFamilyIds, [issued[0]?.familyId]);
  const refused = await tokens.issue({ ...family, cap: { ...cap, beyond: "refuse" } });
  assert(refused.outcome === "refused" && refused.refusal.code === "CAP_REACHED");
  assert.equal(refused.refusal.max, 2n);
});

test("ending a session revokes its families and returns the clients to notify", async () => {
  const { sessions, tokens } = await tenant("sessions");
  const made = { session: "sid-1", subject: "alice", attributes: { ip: "10.0.0.7" } };
  const created = accepted(await sessions.create(made));
  assert(created.expiresAt > created.idleExpiresAt);

  const family = { subject: "alice", session: "sid-1" };
  const web = accepted(await tokens.issue({ ...family, client: "web" }));
  accepted(await tokens.issue({ ...family, client: "app" }));
  const { session } = accepted(await sessions.get("sid-1"));
  assert.deepEqual([session.subject, session.clients, session.dead], ["alice", 2, undefined]);

  const touched = accepted(
    await sessions.touch("sid-1", {
      change: { version: session.version, payload: Buffer.from("x") },
    }),
  );
  assert(touched.version > session.version);
  assert.deepEqual((await collect(sessions.clients("sid-1"))).sort(), ["app", "web"]);

  const ended = accepted(await sessions.end("sid-1", { reason: "logout" }));
  assert.equal(ended.outcome, "revoked");
  assert.deepEqual([...ended.clients].sort(), ["app", "web"]);

  const dead = await tokens.refresh(web.token, { client: "web" });
  assert(dead.outcome === "refused" && dead.refusal.code === "REVOKED");
  assert.equal(dead.refusal.by?.cause, "SESSION");
  assert.deepEqual(await collect(sessions.list("alice")), []);

  const [listed] = await collect(sessions.list("alice", { includeEnded: true }));
  assert.equal(listed?.dead?.code, "REVOKED");
});

test("records are put, found, changed, consumed and deleted", async () => {
  const { records } = await tenant("records");
  const indexKeys = ["of alice"];
  const record = { kind: "consent", key: "alice/web", value: "yes", indexKeys };
  const put = accepted(await records.put({ ...record, when: "absent" }));
  const again = await records.put({ ...record, when: "absent" });
  assert(again.outcome === "refused" && again.refusal.code === "ALREADY_EXISTS");

  accepted(await records.put({ ...record, value: "no", when: put.version }));
  const { record: found } = accepted(await records.get("consent", digest("alice/web")));
  assert.equal(Buffer.from(found.value).toString(), "no");
  assert(found.key.equals(digest("alice/web")) && found.expiresAt === undefined);
  assert.equal((await collect(records.find("consent", "of alice"))).length, 1);

  accepted(await records.deleteAll("consent", "of alice"));
  const gone = await records.get("consent", "alice/web");
  assert(gone.outcome === "refused" && gone.refusal.code === "NOT_FOUND");
  assert.equal(accepted(await records.delete("consent", "alice/web")).existed, false);

  // Ann creates a record, and Ben later creates one with the same key. A deletion that is
  // conditional on Ann's creation position must not delete Ben's record.
  const annsPosition = accepted(await records.put({ ...record, when: "absent" })).position;
  accepted(await records.delete("consent", "alice/web", { created: annsPosition }));
  const bensPosition = accepted(await records.put({ ...record, when: "absent" })).position;
  const tooLate = await records.delete("consent", "alice/web", { created: annsPosition });
  assert.equal(tooLate.outcome, "refused");

  accepted(await records.delete("consent", "alice/web", { created: bensPosition }));

  const code = { kind: "code", key: "the code", preconditions: { client: "web" } };
  accepted(await records.put({ ...code, value: "grant", lifetimeMs: 60_000 }));
  const first = accepted(await records.consume(code));
  assert.equal(Buffer.from(first.value).toString(), "grant");

  const second = await records.consume(code);
  assert(second.outcome === "refused" && second.refusal.code === "ALREADY");
  assert(second.refusal.at !== undefined);

  const expiresAt = new Date(Date.now() + 60_000);
  const proof = { kind: "dpop", issuer: "web", id: "7f3c", expiresAt };
  assert.equal((await records.seenOnce(proof)).outcome, "fresh");

  const replay = await records.seenOnce(proof);
  assert(replay.outcome === "refused" && replay.refusal.code === "REPLAY");
  const collected = accepted(await records.collectExpired("consent", new Date()));
  assert.deepEqual([collected.count, collected.more], [0, false]);
});

test("a record value encrypted for several keys can be decrypted with each of them", async () => {
  const { records } = await tenant("sealing");
  const pepper = new Pepper(randomBytes(32));
  const key = pepper.digest("WDJB-MJHT");
  const openers = [new Opener("a device code"), pepper.opener("WDJB-MJHT")];
  const value = records.seal("device", key, "grant", openers);
  accepted(await records.put({ kind: "device", key, value, lifetimeMs: 60_000 }));
  const { record } = accepted(await records.get("device", key));
  for (const opener of openers) {
    const opened = records.open("device", key, record.value, opener);
    assert.equal(Buffer.from(opened ?? []).toString(), "grant");
  }

  assert.equal(records.open("device", key, record.value, new Opener("WDJB-MJHT")), undefined);
});

test("matching families can be revoked atomically, or suspended and resumed", async () => {
  const { tokens, revocations, families } = await tenant("revoking");
  const issue = async (subject: string, region: string): ReturnType<typeof tokens.issue> =>
    await tokens.issue({ subject, client: "web", attributes: { region } });
  const alice = accepted(await issue("alice", "eu"));
  const stored = accepted(await issue("alice", "eu"));
  const bob = accepted(await issue("bob", "us"));

  const state = async (): Promise<string[]> =>
    await Promise.all(
      [alice, stored, bob].map(async ({ token }) => {
        const response = await tokens.validate(token);
        return response.outcome === "active" ? "active" : response.refusal.code;
      }),
    );

  const suspended = accepted(await revocations.suspend({ subject: "alice" }, { reason: "fraud" }));
  assert.equal(suspended.already, false);
  assert.deepEqual(await state(), ["REVOKED", "REVOKED", "active"]);
  assert.equal(accepted(await revocations.resume({ subject: "alice" })).already, false);
  assert.deepEqual(await state(), ["active", "active", "active"]);

  const what = {
    where: { subject: "alice" },
    exceptFamilyIds: [stored.familyId],
    reason: "breach",
  };

  const counted = accepted(await revocations.count({ where: { subject: "alice" } }));
  assert.deepEqual([counted.families, counted.exact], [2, true]);
  const revoked = accepted(await revocations.revoke(what));
  assert.deepEqual([revoked.keptFamilyIds, revoked.predicate], [[stored.familyId], false]);
  assert.deepEqual(await state(), ["REVOKED", "active", "active"]);

  const { revocation } = accepted(await revocations.get(revoked.position));
  assert.deepEqual([revocation.where, revocation.reason], [{ subject: "alice" }, "breach"]);
  const { pending, safeAfterMs } = await revocations.waitForAll(revoked.position, 5_000);
  assert.deepEqual([pending, safeAfterMs], [[], 0]);

  const us = accepted(await revocations.revoke({ where: { region: "us" } }));
  assert.equal(us.predicate, true);
  assert.deepEqual(await state(), ["REVOKED", "active", "REVOKED"]);

  // An `undefined` subject must be rejected. Ignoring it would revoke all users of the client.
  const unset = { subject: undefined as unknown as string, client: "web" };
  await assert.rejects(revocations.revoke({ where: unset }), { reason: "INVALID_REQUEST" });
  await assert.rejects(revocations.revoke({ where: {} }), { reason: "INVALID_REQUEST" });

  const misspelt = { client: "web", user: "bob" };
  await assert.rejects(revocations.revoke({ where: misspelt }), {
    message: /where.user .*subject/u,
  });

  const spared = { where: { subject: "bob" }, exceptFamilies: [bob.familyId] };
  await assert.rejects(revocations.count(spared), { message: /exceptFamilies .*exceptFamilyIds/u });
  accepted(await revocations.requireReauthentication("alice"));
  accepted(await revocations.revoke({ where: "whole tenant" }));
  assert.deepEqual(await state(), ["REVOKED", "REVOKED", "REVOKED"]);
  assert.equal(accepted(await families.count({ client: "web" })).families, 0);
});

test("access tokens are checked by their claims", async () => {
  const { access, tokens, families } = await tenant("access");
  const { familyId, position } = accepted(await tokens.issue({ subject: "alice", client: "web" }));
  const claims = { jti: "1", subject: "alice", client: "web", familyId, position };
  const verdicts = async (): Promise<(string | undefined)[]> => {
    const { answers } = accepted(await access.check([claims, { ...claims, jti: "2" }]));
    return answers.map((response) =>
      response.verdict === "denied" ? response.basis : response.verdict,
    );
  };
  assert.deepEqual(await verdicts(), ["active", "active"]);

  const expiresAt = new Date(Date.now() + 60_000);
  const revoked = await access.revoke({ jti: "1", client: "web", expiresAt });
  assert.equal(revoked.outcome, "revoked");
  assert.deepEqual(await verdicts(), ["JTI", "active"]);

  accepted(await families.revoke(familyId));
  assert.deepEqual(await verdicts(), ["JTI", "FAMILY"]);
});

test("a transaction takes effect as a whole, or not at all", async () => {
  const acme = await tenant("transactions");
  const { records, tokens, locks } = acme;
  accepted(
    await records.put({ kind: "code", key: "the code", value: "grant", lifetimeMs: 60_000 }),
  );

  const exchange = async () =>
    await acme.transact({
      when: [when.recordAbsent("consent", "alice/web")],
      steps: [
        step.consume({ kind: "code", key: "the code" }),
        step.issue({ subject: "alice", client: "web" }),
        step.putRecord({ kind: "consent", key: "alice/web", value: "yes" }),
      ],
      otherwise: [step.consume({ kind: "code", key: "the code" })],
    });

  const done = await exchange();
  assert(done.outcome === "done");
  const [code, family, consent] = done.answers;
  assert.equal(Buffer.from(code.value).toString(), "grant");
  assert.equal(consent.version, 1n);
  assert.equal(family.position, done.position);
  assert.equal((await tokens.validate(family.token)).outcome, "active");

  const stopped = await exchange();
  assert(stopped.outcome === "stopped" && stopped.answer.outcome === "refused");
  assert.deepEqual([stopped.unmet, stopped.step, stopped.answer.refusal.code], [0, 0, "ALREADY"]);

  const rotated = await acme.transact({
    when: [when.familyAlive(family.familyId)],
    steps: [step.refresh(family.token, { client: "web" })],
  });
  assert(rotated.outcome === "done");
  assert.equal(rotated.answers[0].token.generation, 1n);

  await tokens.refresh(rotated.answers[0].token, { client: "web" });
  const behind = await acme.transact({ steps: [step.refresh(family.token, { client: "web" })] });
  assert.throws(() => accepted(behind), { reason: "SUPERSEDED" });

  const acquired = accepted(await locks.acquire("plan"));
  assert(acquired.outcome === "granted");
  const guarded = {
    when: [when.held(acquired.lease)],
    steps: [step.putRecord({ kind: "plan", key: "p", value: "next" })],
  } as const;
  assert.equal((await acme.transact(guarded)).outcome, "done");
  assert.equal(await acquired.lease.release(), true);

  const late = await acme.transact(guarded);
  assert(late.outcome === "otherwise" && late.unmet === 0);
  assert.deepEqual(late.answers, []);
});

test("a write with a requestId is idempotent", async () => {
  const acme = await tenant("names");
  const { records, tokens } = acme;
  const requestId = randomBytes(16);
  const record = { kind: "k", key: "k", value: "v", when: "absent" } as const;
  const first = accepted(await records.put(record, { requestId }));
  assert.deepEqual(await records.put(record, { requestId }), first);

  const other = await records.put({ ...record, value: "w" }, { requestId });
  assert(other.outcome === "refused" && other.refusal.code === "NAME_REUSED");
  await assert.rejects(records.put(record, { requestId: randomBytes(15) }), {
    reason: "INVALID_REQUEST",
  });

  // `issue` generates a new token on each call, so a second call with the same request id creates another family.
  const family = { subject: "alice", client: "web" };
  const lost = accepted(await tokens.issue(family, { requestId }));
  const issued = accepted(await tokens.issue(family, { requestId }));
  assert.notEqual(issued.familyId, lost.familyId);
  assert.equal((await tokens.validate(issued.token)).outcome, "active");

  const once = { requestId: randomBytes(16) };
  const text = newOpaqueToken();
  const created = accepted(await tokens.issueOpaque(family, text, once));
  assert.deepEqual(await tokens.issueOpaque(family, text, once), created);

  const steps = [
    step.issue(family),
    step.issueOpaque(family, newOpaqueToken()),
    step.refresh(issued.token, { client: "web" }),
    step.refreshOpaque(text, newOpaqueToken(), { client: "web" }),
  ] as const;

  const named = { requestId: randomBytes(16) };
  const done = await acme.transact({ steps }, named);
  assert.equal(done.outcome, "done");
  assert.deepEqual(await acme.transact({ steps }, named), done);

  // With another request id, the same step creates another family.
  assert.equal((await acme.transact({ steps: [steps[0]] })).outcome, "done");
});
