/** Tests that this client and the CLI can use each other's tokens. */

import assert from "node:assert/strict";
import { execFile } from "node:child_process";
import { after, before, test } from "node:test";
import { promisify } from "node:util";

import { accepted, connect, type Client } from "../../src/index.js";
import { binary, dev } from "../support/nodes.js";

let node: Awaited<ReturnType<typeof dev>>;
let client: Client;

before(async () => {
  node = await dev();
  client = await connect({ endpoints: [node.address] });
});

after(async () => {
  client.close();
  await node.stop();
});

/** Rotates a token with `jeton token rotate`. */
async function rotate(token: string): Promise<{ token: string }> {
  const args = ["token", "rotate", "--endpoint", node.address, "--client", "web", "-o", "json"];
  const { stdout } = await promisify(execFile)(binary(), [...args, token]);
  return JSON.parse(stdout) as { token: string };
}

test("this client and the CLI open each other's sealed successors", async () => {
  const { tokens } = client.tenant("default");
  const { token: first } = accepted(await tokens.issue({ subject: "alice", client: "web" }));
  const theirs = await rotate(first.expose());
  const replayed = accepted(await tokens.refresh(first, { client: "web" }));
  assert(replayed.outcome === "replayed");
  assert.equal(replayed.token.expose(), theirs.token);

  const ours = accepted(await tokens.refresh(theirs.token, { client: "web" }));
  assert(ours.outcome === "rotated");
  assert.equal((await rotate(theirs.token)).token, ours.token.expose());
});
