import assert from "node:assert/strict";
import { test } from "node:test";

import { connect, type ConnectOptions } from "../../src/index.js";
import { certificate } from "../support/certificate.js";
import { FakeNode, freeLock } from "../support/fake-node.js";

test("TLS verifies the node's name, and carries the client certificate and API key", async () => {
  const server = certificate("node-1");
  const client = certificate("a client");
  const fake = await FakeNode.start(freeLock, {
    ...{ cert: server.cert, key: server.key, ca: client.cert },
    ...{ requestCert: true, rejectUnauthorized: true },
  });

  const call = async (options: Partial<ConnectOptions>): Promise<string> => {
    const connected = await connect({ endpoints: [fake.address], ...options });
    try {
      return (await connected.tenant("acme").locks.get("l")).outcome;
    } finally {
      connected.close();
    }
  };

  try {
    const own = { cert: client.cert, key: client.key };
    const tls = { ca: server.cert, serverName: "node-1", ...own };
    assert.equal(await call({ tls, apiKey: "a-key" }), "found");
    assert(fake.headers.length > 0);
    assert(fake.headers.every(({ authorization }) => authorization === "Bearer a-key"));

    const refused = { reason: "UNREACHABLE" };
    // Verification stays on even if the environment disables it for the process.
    process.env["NODE_TLS_REJECT_UNAUTHORIZED"] = "0";
    await assert.rejects(call({ tls: { ...tls, serverName: "node-2" } }), refused);
    await assert.rejects(call({ tls: { ...tls, ca: client.cert } }), refused);
    await assert.rejects(call({ tls: { ca: server.cert, serverName: "node-1" } }), refused);
    await assert.rejects(call({}), refused);
    await assert.rejects(call({ tls: { ...tls, serverName: undefined } }), refused);
  } finally {
    delete process.env["NODE_TLS_REJECT_UNAUTHORIZED"];
    await fake.stop();
  }
});
