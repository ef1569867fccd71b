/** Watching revocations, and a resource server's local view of them. */

import assert from "node:assert/strict";
import { after, before, test } from "node:test";

import {
  accepted,
  type AccessClaims,
  type Change,
  type Client,
  type Tenant,
  type Verdict,
} from "../../src/index.js";
import { Cluster } from "../support/nodes.js";
import { until } from "../support/until.js";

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

function basis(verdict: Verdict): string {
  return verdict.verdict === "denied" ? verdict.basis : verdict.verdict;
}

test("every revocation arrives once and in order across a node failure", async () => {
  const watching = await tenant("feed");
  const received: Change[] = [];
  const controller = new AbortController();
  let index = "";
  const listening = (async () => {
    for await (const notice of watching.watch({ from: "snapshot", signal: controller.signal })) {
      received.push(...notice.changes);
      ({ place: index } = notice);
    }
  })();

  const expected: string[] = [];
  for (let round = 0; round < 3; round++) {
    for (let subject = 0; subject < 5; subject++) {
      const name = `${String(round)}-${String(subject)}`;
      accepted(await watching.revocations.revoke({ where: { subject: name } }));
      expected.push(name);
    }
    if (round < 2) {
      await cluster.kill(await cluster.leader());
      await cluster.revive();
    }
  }

  await until("all has arrived", () => received.length >= expected.length);
  controller.abort();
  await listening;
  const subjects = received.map((change) => (change.change === "cutoff" ? change.subject : "?"));
  assert.deepEqual(subjects, expected);

  // Another process resumes from this cursor.
  accepted(await watching.sessions.create({ session: "s", subject: "alice" }));
  accepted(await watching.sessions.end("s"));
  for await (const notice of watching.watch({ from: { place: index } })) {
    assert.deepEqual(notice.changes, [{ change: "sessionEnded", session: "s" }]);
    break;
  }

  await assert.rejects(client.tenant("nobody").watch().next(), { reason: "TENANT_UNKNOWN" });
});

test("a watch resumed from the middle of a snapshot receives a whole snapshot again", async () => {
  const watching = await tenant("snapshots");
  for await (const { snapshot, changes } of watching.watch({ from: "snapshot" })) {
    assert.deepEqual([snapshot, changes], ["first", []], "nothing is revoked yet");
    break;
  }

  for (const subject of ["a", "b", "c"]) {
    accepted(await watching.revocations.revoke({ where: { subject } }));
  }

  let index = "";
  for await (const notice of watching.watch({ from: "snapshot" })) {
    ({ place: index } = notice);
    break;
  }

  const parts: unknown[] = [];
  for await (const notice of watching.watch({ from: { place: index } })) {
    if (parts.push(notice.snapshot) === 3) {
      break;
    }
  }

  assert.deepEqual(parts, ["first", "more", "more"]);
});

test("a view returns the same verdicts as the cluster", async () => {
  const viewing = await tenant("view");
  const { tokens, revocations, sessions, access, families } = viewing;
  const view = viewing.view();
  assert.deepEqual(view.check({ subject: "alice" }), { verdict: "stale", ageMs: undefined });

  const issue = async (subject: string, clientId: string, session?: string) => {
    const issued = accepted(await tokens.issue({ subject, client: clientId, session }));
    const { familyId, position } = issued;
    return { subject, client: clientId, session, familyId, position, jti: familyId };
  };

  accepted(await sessions.create({ session: "s1", subject: "carol" }));
  const claims: AccessClaims[] = [
    await issue("alice", "web"),
    await issue("alice", "app"),
    await issue("bob", "web"),
    await issue("bob", "app"),
    await issue("carol", "web", "s1"),
    await issue("carol", "web"),
    await issue("dave", "web"),
  ];

  const agree = async (position: bigint, expected: string[]): Promise<void> => {
    await view.fresh(position);
    const { answers } = accepted(await access.check(claims));
    assert.deepEqual(answers.map(basis), expected);
    assert.deepEqual(
      claims.map((claims) => basis(view.check(claims))),
      expected,
    );
  };

  const active = claims.map(() => "active");
  await agree(0n, active);
  const [alice, , bob] = claims;
  assert(alice?.familyId && alice.jti && bob?.familyId);

  const steps: [() => Promise<{ position: bigint }>, number[], string][] = [
    [async () => await access.revoke({ jti: alice.jti ?? "", client: "web" }), [0], "JTI"],
    [async () => await families.revoke(bob.familyId ?? ""), [2], "FAMILY"],
    [async () => await sessions.end("s1"), [4], "SESSION"],
    [async () => await revocations.revoke({ where: { subject: "carol" } }), [5], "POSITION"],
    [async () => await revocations.requireReauthentication("dave"), [6], "POSITION"],
    [async () => await revocations.suspend({ client: "app" }), [1, 3], "SUSPENSION"],
  ];

  for (const [revoke, hit, why] of steps) {
    const { position } = await revoke();
    for (const index of hit) {
      active[index] = why;
    }
    await agree(position, active);
  }

  const resumed = accepted(await revocations.resume({ client: "app" }));
  active[1] = "active";
  active[3] = "active";
  await agree(resumed.position, active);

  // A token with an issue time but no log position is denied even if it was issued up to five
  // seconds after the cutoff.
  const recent = { subject: "carol", client: "web", issuedAt: new Date() };
  assert.equal(basis(view.check(recent)), "IAT");
  const later = { ...recent, issuedAt: new Date(Date.now() + 10_000) };
  assert.equal(basis(view.check(later)), "active");

  // A view that starts later returns the same verdicts.
  const second = viewing.view();
  await second.fresh();
  assert.deepEqual(
    claims.map((claims) => basis(second.check(claims))),
    active,
  );

  second.close();
  view.close();
});

test("a disconnected view admits no token, and recovers after reconnecting", async () => {
  const viewing = await tenant("cut-off");
  const view = viewing.view({ maxStalenessMs: 1_000 });
  const trusting = viewing.view({ maxStalenessMs: 1_000, onStale: "allow" });
  await view.fresh();
  const alice = { subject: "alice", client: "web", position: 1n };
  const bob = { subject: "bob", client: "web", position: 1n };
  const { position } = accepted(await viewing.revocations.revoke({ where: { subject: "bob" } }));
  await view.fresh(position);
  await trusting.fresh(position);
  assert.deepEqual([basis(view.check(alice)), basis(view.check(bob))], ["active", "POSITION"]);

  // Without a majority, no node can confirm that the view is complete.
  const leader = await cluster.leader();
  await cluster.kill(leader);
  await cluster.kill((leader + 1) % 3);
  await until("it is stale", () => view.check(alice).verdict === "stale");
  assert((view.stalenessMs ?? 0) > 1_000);
  assert.equal(basis(view.check(bob)), "POSITION", "what is known to be revoked stays denied");
  assert.equal(basis(trusting.check(alice)), "active");
  await assert.rejects(view.checkOrAsk(alice, { timeoutMs: 300 }));

  await cluster.revive();
  await view.fresh(position, { timeoutMs: 30_000 });
  assert.equal(basis(view.check(alice)), "active");
  assert.equal(basis(await view.checkOrAsk(alice)), "active");

  view.close();
  trusting.close();
  await assert.rejects(view.fresh(), { reason: "CLOSED" });
});
