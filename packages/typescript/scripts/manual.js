/**
 * Extracts the manual's `ts` examples into modules, which are compiled and run with the tests. An example
 * that doesn't connect by itself imports a shared `tenant`.
 */

import { mkdirSync, readFileSync, rmSync, writeFileSync } from "node:fs";
import { basename } from "node:path";
import { URL } from "node:url";

const PAGES = [
  "clients/typescript.md",
  "develop/guard.md",
  "develop/refresh-once.md",
  "develop/storage-secrets.md",
  "develop/vault.md",
  "frameworks/better-auth.md",
  "frameworks/node-sessions.md",
  "frameworks/oidc-provider.md",
];
const TENANT = 'import { tenant } from "../support/manual-tenant.js";\n';

const folder = new URL("../test/manual/", import.meta.url);

rmSync(folder, { recursive: true, force: true });
mkdirSync(folder);
for (const page of PAGES) {
  const text = readFileSync(new URL(`../../../docs/${page}`, import.meta.url), "utf8");
  const examples = [...text.matchAll(/```ts\n(.*?)```/gsu)];
  if (examples.length === 0) {
    throw new Error(`docs/${page} has no example in TypeScript`);
  }
  for (const [place, [, example]] of examples.entries()) {
    const code = example
      .replaceAll(/"jeton-client(\/[a-z-]+)?"/gu, (_, part = "") => `"../../src${part}/index.js"`)
      .replaceAll('"127.0.0.1:7401"', 'process.env["ADDRESS"] ?? ""');
    const file = new URL(`${basename(page, ".md")}-${String(place + 1)}.ts`, folder);
    writeFileSync(file, (/connect\(|new Client\(/u.test(example) ? "" : TENANT) + code);
  }
}
