/** Tests that a process that exits during a vault refresh saves the new tokens, so that the upstream login survives. */

import assert from "node:assert/strict";
import { fork } from "node:child_process";
import { randomBytes } from "node:crypto";
import { once } from "node:events";
import { createServer } from "node:http";
import type { AddressInfo } from "node:net";
import { after, before, test } from "node:test";
import { setTimeout as pause } from "node:timers/promises";

import { connect, type Client, type UpstreamTokens, type Vault } from "../../src/index.js";
import type { ExitSetup } from "../support/exiting-process.js";
import { dev } from "../support/nodes.js";
import { rounds } from "../support/rounds.js";

const PROGRAM = new URL("../support/exiting-process.js", import.meta.url);

let node: Awaited<ReturnType<typeof dev>>;
let client: Client;

before(async () => {
  node = await dev();
  client = await connect({ endpoints: [node.address], timeoutMs: 20_000 });
});

after(async () => {
  client.close();
  await node.stop();
});

/** An upstream server that ends the login if a refresh token is reused. */
async function upstream(onRequest: () => void): Promise<{
  url: string;
  refreshes: () => number;
  stop: () => void;
}> {
  let current = "r0";
  let count = 0;
  const server = createServer((request, response) => {
    const parts: Buffer[] = [];
    request.on("data", (part: Buffer) => parts.push(part));
    request.on("end", () => {
      const isGood = Buffer.concat(parts).toString() === current;
      count++;
      current = isGood ? `r${String(count)}` : "none is good any more";
      onRequest();
      // Delay the response, so that it arrives while the process is trying to exit.
      setTimeout(() => {
        response.statusCode = isGood ? 200 : 400;
        response.end(JSON.stringify({ accessToken: `a${String(count)}`, refreshToken: current }));
      }, 150);
    });
  });

  server.listen(0, "127.0.0.1");
  await once(server, "listening");
  const url = `http://127.0.0.1:${String((server.address() as AddressInfo).port)}`;
  return { url, refreshes: () => count, stop: () => server.close() };
}

const EXIT_CASES = {
  "by SIGINT": { end: (child) => child.kill("SIGINT"), code: null, signal: "SIGINT" },
  "by an exception": { end: (child) => child.send("throw"), code: 1, signal: null },
  "after closing its client": { end: (child) => child.send("close"), code: 0, signal: null },
} satisfies Record<
  string,
  { end: (child: ReturnType<typeof fork>) => boolean; code: number | null; signal: string | null }
>;

for (const [how, { end, code, signal }] of Object.entries(EXIT_CASES)) {
  test(`the upstream login survives a process that ends ${how}`, async () => {
    const secret = randomBytes(32);
    const vault = client.tenant("default").vault({ secret });
    for (let round = 0; round < rounds(50, 2); round++) {
      const name = `round ${String(round)}`;
      await vault.put(name, { accessToken: "a0", refreshToken: "r0", expiresAt: new Date(0) });
      const processes: ReturnType<typeof fork>[] = [];
      const server = await upstream(() => {
        processes.forEach(end);
      });
      const setup: ExitSetup = {
        ...{ endpoints: [node.address], tenant: "default", secret: secret.toString("hex") },
        ...{ upstream: server.url, name },
      };
      const env = { ...process.env, SETUP: JSON.stringify(setup) };
      const ending = fork(PROGRAM, { env, silent: true });
      processes.push(ending);
      assert.deepEqual(await once(ending, "exit"), [code, signal]);

      // The exiting process must have saved the new tokens, so another vault reads them without a
      // refresh.
      const next = client.tenant("default").vault({ secret });
      const token = await next.get(name, () => Promise.reject(new Error("it was lost")));
      assert.deepEqual([token.expose(), server.refreshes()], ["a1", 1]);

      server.stop();
    }
  });
}

test("the vault's secret can be rotated while processes refresh tokens", async () => {
  const old = randomBytes(32);
  const fresh = randomBytes(32);
  const tenant = client.tenant("default");
  const vaults = (...lists: Uint8Array[][]): Vault[] =>
    lists.map((secret) => tenant.vault({ secret, failureMs: 1 }));

  for (let round = 0; round < rounds(50, 5); round++) {
    const name = `replaced ${String(round)}`;
    const roots = { grant: name };
    let count = 0;
    const refresh = async (current?: UpstreamTokens): Promise<UpstreamTokens> => {
      assert.equal(current?.refreshToken, `r${String(count)}`, "it was spent");
      count++;
      await pause(5);
      return { accessToken: "a", refreshToken: `r${String(count)}`, expiresAt: new Date() };
    };

    const expired = { accessToken: "a", refreshToken: "r0", expiresAt: new Date(0) };
    for (const vault of vaults([old])) {
      await vault.put(name, expired, { roots });
    }

    for (const together of [
      vaults([old], [old, fresh]),
      vaults([old, fresh], [fresh, old]),
      vaults([fresh, old]),
      vaults([fresh, old], [fresh]),
    ]) {
      await Promise.all(together.map(async (vault) => await vault.get(name, refresh)));
    }

    await tenant.revocations.revoke({ where: roots });
    for (const vault of vaults([fresh, old])) {
      const ended = vault.get(name, refresh);
      await assert.rejects(ended, { reason: "REFRESH_FAILED" }, "it ends with its grant");
    }
  }
});
