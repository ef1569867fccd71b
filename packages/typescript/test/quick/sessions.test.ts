import assert from "node:assert/strict";
import { test } from "node:test";

import session from "express-session";

import { JetonStore } from "../../src/express-session/index.js";
import { connect } from "../../src/index.js";
import { FakeNode } from "../support/fake-node.js";
import { FakeVault } from "../support/fake-vault.js";

test("a session whose cookie has no expiry gets the default idle timeout", async () => {
  const fake = await FakeNode.start(new FakeVault().answer);
  const client = await connect({ endpoints: [fake.address] });
  try {
    const store = new JetonStore(client.tenant("acme"), { secret: new Uint8Array(32) });
    const cookie = new session.Cookie();
    // The manual of express-session recommends this assignment.
    Object.assign(cookie, { expires: false });
    const error = await new Promise((resolve) => {
      store.set("id", { cookie } as session.SessionData, resolve);
    });
    assert.equal(error, null);

    const { request } = fake.operations.at(-1) ?? assert.fail();
    assert(request?.$case === "putRecord");
    assert.equal(request.value.idleMs, 86_400_000n);
  } finally {
    client.close();
    await fake.stop();
  }
});
