/** A child process of `crowd.test.ts`. Several of them refresh the same tokens concurrently. */

import { accepted, connect } from "../../src/index.js";

/** The settings that the test passes to this process. */
export interface CrowdSettings {
  readonly endpoints: readonly string[];
  readonly tenant: string;
  readonly secret: string;
  /** The number of concurrent callers for each of the two tokens. */
  readonly callers: number;
  readonly refreshToken: string;
}

const { endpoints, tenant, secret, callers, refreshToken } = JSON.parse(
  process.argv[2] ?? "",
) as CrowdSettings;
const client = await connect({ endpoints, timeoutMs: 60_000 });
const acme = client.tenant(tenant);
const vault = acme.vault({ secret: Buffer.from(secret, "hex") });

/** Waits for the next message from the parent process. */
async function nextMessage(): Promise<void> {
  await new Promise((resolve) => process.once("message", resolve));
}

process.send?.("ready");
await nextMessage();
const everybody = Array.from({ length: callers });
const [successors, upstream] = await Promise.all([
  Promise.all(
    everybody.map(async () => {
      const response = accepted(await acme.tokens.refresh(refreshToken, { client: "web" }));
      return "token" in response ? response.token.expose() : response.outcome;
    }),
  ),
  Promise.all(
    everybody.map(async () => {
      const token = await vault.get("git-host/alice", async () => {
        process.send?.("asks upstream");
        await nextMessage();
        return { accessToken: `of ${String(process.pid)}` };
      });
      return token.expose();
    }),
  ),
]);
process.send?.({ successors, upstream });
process.disconnect();
