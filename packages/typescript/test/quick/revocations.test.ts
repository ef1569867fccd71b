import assert from "node:assert/strict";
import { test } from "node:test";

import { RevokeWhereResponse } from "../../src/generated/jeton/v1/revocation.js";
import { connect } from "../../src/index.js";
import { FakeNode } from "../support/fake-node.js";

test("a revocation counts records and Redis keys", async (t) => {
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
