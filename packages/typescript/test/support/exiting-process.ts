/**
 * A child process that `vault-exits.test.ts` terminates while it is refreshing an upstream token.
 */

import { connect } from "../../src/index.js";

/** The settings that the test passes to this process. */
export interface ExitSetup {
  readonly endpoints: readonly string[];
  readonly tenant: string;
  readonly secret: string;
  readonly upstream: string;
  readonly name: string;
}

const setup = JSON.parse(process.env["SETUP"] ?? "") as ExitSetup;
const client = await connect({ endpoints: setup.endpoints, timeoutMs: 20_000 });
const vault = client.tenant(setup.tenant).vault({ secret: Buffer.from(setup.secret, "hex") });

process.on("message", (message) => {
  if (message === "throw") {
    throw new Error("a bug, for the test");
  }
  client.close();
  process.disconnect();
});

const refreshing = vault.get(setup.name, async (current) => {
  const response = await fetch(setup.upstream, {
    method: "POST",
    body: current?.refreshToken ?? "none",
  });
  if (!response.ok) {
    throw new Error("the upstream server refuses");
  }
  return (await response.json()) as { accessToken: string; refreshToken: string };
});
await refreshing.catch(() => undefined);
