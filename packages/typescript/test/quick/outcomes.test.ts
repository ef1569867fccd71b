import assert from "node:assert/strict";
import { test } from "node:test";

import { RevokeWhereResponse } from "../../src/generated/jeton/v1/revocation.js";
import { connect } from "../../src/index.js";
import { consistency } from "../../src/operations/step.js";
import { NO_BYTES } from "../../src/values.js";
import { FakeNode } from "../support/fake-node.js";

test("a response with neither a result nor a refusal is reported as malformed", async (t) => {
  const answers = [{ verdict: { $case: "active", value: false } as const }];
  const node = await FakeNode.start(({ request }) =>
    request?.$case === "checkAccess"
      ? {
          $case: "checkAccess",
          value: { read: { position: 7n, ageMs: 0n }, answers, refusal: undefined },
        }
      : { $case: "revokeWhere", value: RevokeWhereResponse.decode(NO_BYTES) },
  );

  const client = await connect({ endpoints: [node.address] });
  t.after(async () => {
    client.close();
    await node.stop();
  });
  const malformed = { reason: "MALFORMED_RESPONSE" };
  await assert.rejects(client.tenant("acme").logOut("alice"), malformed);
  await assert.rejects(client.tenant("acme").access.check([{}]), malformed);
});

test("a read with both atLeast and maxAgeMs is linearizable", () => {
  assert.equal(consistency({ atLeast: 7n, maxAgeMs: 1_000 }), undefined);
});
