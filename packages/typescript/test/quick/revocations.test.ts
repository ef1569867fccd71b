import assert from "node:assert/strict";
import { test } from "node:test";

import { TrackAccessTokenResponse } from "../../src/generated/jeton/v1/access.js";
import { RevokeWhereResponse } from "../../src/generated/jeton/v1/revocation.js";
import { Client, connect } from "../../src/index.js";
import { FakeNode } from "../support/fake-node.js";

test("a revocation reports the numbers of matching records and Redis keys", async (t) => {
  for (const exact of [false, true]) {
    const flags = { exact, othersExact: !exact };
    const value = RevokeWhereResponse.decode(new Uint8Array());
    value.position = 7n;
    value.matched = { families: 1n, sessions: 2n, records: 3n, redisKeys: 4n, ...flags };
    const fake = await FakeNode.start(() => ({ $case: "revokeWhere", value }));
    const client = await connect({ endpoints: [fake.address] });
    t.after(async () => {
      client.close();
      await fake.stop();
    });
    const counted = await client.tenant("acme").revocations.count({ where: { subject: "alice" } });
    const numbers = { families: 1, sessions: 2, records: 3, redisKeys: 4 };
    assert.deepEqual(counted, { outcome: "counted", ...numbers, ...flags });
  }
});

test("tracking an access token also sends claims that are defined as getters", async (t) => {
  const value = TrackAccessTokenResponse.decode(new Uint8Array());
  value.position = 7n;
  value.outcome = { $case: "place", value: { uri: "https://list.example", idx: 1 } };
  let subject: string | undefined;
  const fake = await FakeNode.start(({ request }) => {
    subject = request?.$case === "trackAccessToken" ? request.value.claims?.subject : undefined;
    return { $case: "trackAccessToken", value };
  });
  const client = await connect({ endpoints: [fake.address] });
  t.after(async () => {
    client.close();
    await fake.stop();
  });

  class Claims {
    readonly client = "web";
    readonly #user = "alice";
    get subject(): string {
      return this.#user;
    }
  }

  await client.tenant("acme").access.track(new Claims());
  assert.equal(subject, "alice");
});

test("a misspelt revocation criterion is rejected even if it is defined as a getter", async (t) => {
  const client = new Client({ endpoints: ["127.0.0.1:1"] });
  t.after(() => {
    client.close();
  });

  class Where {
    readonly client = "web";
    readonly #user = "alice";
    get subjectId(): string {
      return this.#user;
    }
  }

  const revoked = client.tenant("acme").revocations.revoke({ where: new Where() });
  await assert.rejects(revoked, /where\.subjectId/u);
});

test("if a node is too old for logOutAllUsers, the error advises an upgrade, not whole_tenant", async (t) => {
  const fake = await FakeNode.start(() => ({
    $case: "failure",
    value: {
      code: 3,
      reason: "INVALID_REQUEST",
      message: "whole_tenant is false: set it",
      notExecuted: true,
      violations: [{ field: "whole_tenant", description: "is false: set it" }],
      metadata: new Map<string, string>(),
    },
  }));

  const client = await connect({ endpoints: [fake.address] });
  t.after(async () => {
    client.close();
    await fake.stop();
  });
  await assert.rejects(client.tenant("acme").logOutAllUsers(), {
    reason: "INVALID_REQUEST",
    message: "the request is invalid: all_users needs release 0.4.0: upgrade all nodes first",
  });
});
