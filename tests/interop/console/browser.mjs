// What a user does in the console, in a real browser. Run by tests/interop/console/check.

import assert from "node:assert/strict";
import { execFileSync, spawn } from "node:child_process";
import { once } from "node:events";
import { mkdtempSync, readFileSync, rmSync } from "node:fs";
import { createRequire } from "node:module";
import { createServer } from "node:net";
import { tmpdir } from "node:os";
import { join } from "node:path";
import { setTimeout as pause } from "node:timers/promises";

import { chromium } from "playwright-core";

const TIMEOUT_MS = 30_000;
const axe = readFileSync(createRequire(import.meta.url).resolve("axe-core"), "utf8");
const folder = mkdtempSync(join(tmpdir(), "jeton-console-"));
let node;
process.on("exit", () => {
  node?.kill("SIGKILL");
  rmSync(folder, { recursive: true, force: true, maxRetries: 10 });
});
for (const signal of ["SIGINT", "SIGTERM"]) process.on(signal, () => process.exit(1));

async function freePort() {
  const server = createServer().listen(0, "127.0.0.1");
  await once(server, "listening");
  const { port } = server.address();
  server.close();
  await once(server, "close");
  return port;
}

const address = `127.0.0.1:${await freePort()}`;
const peer = `127.0.0.1:${await freePort()}`;

async function start(...more) {
  const own = ["--data-dir", join(folder, "data"), "--client-listen", address, "--peer-listen", peer];
  const flags = [...own, "--log-filter", "warn", "--console", "true", ...more];
  node = spawn(process.env.JETON, ["server", ...flags], { stdio: ["ignore", "inherit", "inherit"] });
  const deadline = Date.now() + TIMEOUT_MS;
  const ready = () => fetch(`http://${address}/readyz`).then((answer) => answer.ok, () => false);
  while (!(await ready())) {
    assert(node.exitCode === null && Date.now() < deadline, "the node does not serve");
    await pause(50);
  }
}

function jeton(...words) {
  const env = { ...process.env, JETON_ENDPOINTS: address };
  return execFileSync(process.env.JETON, words, { env, encoding: "utf8" }).trim();
}

// The first keys, from before callers need one.
await start();
jeton("tenant", "create", "acme");
jeton("access", "grant", "support", "auth-server", "--tenant", "acme");
jeton("access", "grant", "root", "operator");
const [support, root] = ["support", "root"].map((name) => {
  jeton("access", "key", "add", name, "--to", join(folder, name));
  return readFileSync(join(folder, name), "utf8").trim();
});
const stopped = once(node, "exit");
node.kill("SIGTERM");
await stopped;
await start("--access-control", "true");

const as = ["--tenant", "acme", "--api-key-file", join(folder, "support")];
jeton("session", "create", ...as, "--subject", "alice <b>", "--device", "laptop", "s-1");
const login = ["--subject", "alice <b>", "--client", "web", "--device", "laptop", "--session", "s-1", "--ip", "203.0.113.7"];
const token = JSON.parse(jeton("token", "create", ...as, ...login, "-o", "json")).token;
jeton("session", "create", ...as, "--subject", "alice <b>", "--device", "tablet", "s-2");
const again = ["--subject", "alice <b>", "--client", "phone", "--grace", "0s", "--attribute", "release=4.1"];
const spent = JSON.parse(jeton("token", "create", ...as, ...again, "-o", "json")).token;
jeton("token", "rotate", ...as, "--client", "phone", spent);
assert.throws(() => jeton("token", "rotate", ...as, "--client", "phone", spent), "that may be a thief");

const browser = await chromium.launch({ executablePath: process.env.CHROMIUM ?? "/usr/bin/chromium", args: ["--no-sandbox"] });
const page = await browser.newPage({ baseURL: `http://${address}` });
page.setDefaultTimeout(TIMEOUT_MS);
const troubles = [];
page.on("pageerror", (error) => troubles.push(String(error)));
page.on("request", (request) => {
  if (!request.url().startsWith(`http://${address}/`)) troubles.push(`it calls ${request.url()}`);
});

/** Checks a page for people who see little, in both colours; keeps pictures of it if they are wanted. */
async function look(name) {
  for (const colorScheme of ["light", "dark"]) {
    await page.emulateMedia({ colorScheme });
    const tags = ["wcag2a", "wcag2aa", "wcag21aa"];
    await page.evaluate(axe);
    const { violations } = await page.evaluate((values) => globalThis.axe.run({ runOnly: { type: "tag", values } }), tags);
    const found = violations.map(({ id, nodes }) => `${id}: ${nodes.map((it) => it.html).join(" ")}`);
    assert.deepEqual(found, [], `${name}, ${colorScheme}`);
    for (const [screen, width] of process.env.SCREENSHOTS ? [["screen", 1200], ["phone", 390]] : []) {
      await page.setViewportSize({ width, height: 800 });
      const path = join(process.env.SCREENSHOTS, `${name}-${colorScheme}-${screen}.png`);
      await page.screenshot({ path, fullPage: true });
    }
  }
}

async function signIn(key) {
  await page.getByLabel("API key").fill(key);
  await page.getByRole("button", { name: "Sign in" }).click();
}

await page.goto("/console");
await look("sign-in");
await signIn("jkey_wrong");
await page.getByRole("alert").waitFor();
await signIn(support);
await page.getByText("No problems.").waitFor();
assert.equal(await page.getByRole("link", { name: "Settings" }).count(), 0, "support sees no settings");
await look("cluster");

await page.getByRole("link", { name: "People" }).click();
await look("people");
await page.getByLabel("Tenant").fill("acme");
await page.getByLabel("Person").fill("alice <b>");
await page.keyboard.press("Enter");
await page.getByRole("heading", { name: "alice <b>" }).waitFor();
await look("person");
await page.locator(".item", { hasText: "laptop" }).getByRole("button", { name: "End all others…" }).click();
await page.getByRole("button", { name: "Log out everywhere else" }).click();
await page.locator(".ended", { hasText: "tablet" }).waitFor();
jeton("token", "create", ...as, "--subject", "alice <b>", "--client", "phone");
await page.locator(".item", { hasText: "last seen" }).getByRole("button", { name: "End", exact: true }).click();
await page.getByLabel("Reason").fill("lost <i>laptop");
await page.getByRole("button", { name: "End it" }).click();
await page.getByText("the session ended").first().waitFor();
await look("ended");
assert.throws(() => jeton("token", "validate", ...as, token), "its token is refused");

await page.getByRole("link", { name: "web" }).click();
await page.getByRole("heading", { name: "Login at web" }).waitFor();
await page.getByText("lost <i>laptop").waitFor();
await page.getByRole("listitem").filter({ hasText: /^Signed in .* from 203.0.113.7 on laptop/ }).waitFor();
await look("login");
await page.getByRole("link", { name: "Revoke" }).click();
await page.getByLabel("App").fill("phone");
await page.getByRole("button", { name: "Count" }).click();
await page.getByRole("dialog").getByText("1 login and 0 sessions match.").waitFor();
await look("revoke");
await page.getByRole("button", { name: "Revoke", exact: true }).click();
await page.getByText("All nodes have applied it.").waitFor();
await look("revoked");
await page.getByRole("link", { name: "Alarms" }).click();
await page.getByRole("row", { name: /^phone 4.1 1 / }).waitFor();
await look("alarms");

await page.getByRole("button", { name: "Sign out" }).click();
await signIn(root);
await page.getByRole("link", { name: "Settings" }).click();
await page.getByRole("cell", { name: "acme" }).first().waitFor();
await look("settings");
assert.equal(await page.getByRole("link", { name: "People" }).count(), 0, "operators see no people");

await browser.close();
assert.deepEqual(troubles, []);
console.log("a person signed in, ended a session, and read why a login had ended");
process.exit(0);
