/** Runs each example that scripts/manual.js extracts from the manual as a separate program, against `jeton dev`. */

import assert from "node:assert/strict";
import { execFile } from "node:child_process";
import { randomBytes } from "node:crypto";
import { readdirSync } from "node:fs";
import { after, before, test } from "node:test";
import { fileURLToPath } from "node:url";
import { promisify } from "node:util";

import { dev } from "../support/nodes.js";

let node: Awaited<ReturnType<typeof dev>>;

before(async () => {
  node = await dev();
});

after(async () => {
  await node.stop();
});

/** The first program, whose output the manual shows. */
const FIRST_EXAMPLE = "typescript-1.js";
const SECRETS = [
  "STORAGE_SECRET",
  "STORAGE_SECRETS",
  "COOKIE_SECRET",
  "BETTER_AUTH_SECRET",
  "WEB_SECRET",
  "VAULT_KEY",
];

const folder = new URL("../manual/", import.meta.url);
const examples = readdirSync(folder).filter((file) => file.endsWith(".js"));

test("examples were extracted from the manual", () => {
  assert(examples.length >= 20);
  assert(examples.includes(FIRST_EXAMPLE));
});

for (const file of examples) {
  test(`example ${file.replace(".js", "")} succeeds and exits on its own`, async () => {
    const program = fileURLToPath(new URL(file, folder));
    const secrets = SECRETS.map((name) => [name, randomBytes(32).toString("base64")] as const);
    const env = { ...process.env, ADDRESS: node.address, ...Object.fromEntries(secrets) };
    const { stdout } = await promisify(execFile)(process.execPath, [program], {
      env,
      timeout: 30_000,
    });
    if (file === FIRST_EXAMPLE) {
      assert.equal(stdout, "the next refresh token has 110 characters\n");
    }
  });
}
