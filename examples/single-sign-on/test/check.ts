/** End-to-end tests. Each test continues from the state that the previous test left. */

import assert from "node:assert/strict";
import { test } from "node:test";

import { decodeProtectedHeader, type JSONWebKeySet } from "jose";

import { System } from "../system/system.js";
import { until } from "../system/until.js";
import { Browser, type Page } from "./browser.js";

const ANNA = { name: "anna", password: "apple" };
const BEN = { name: "ben", password: "banana" };

await test("two services with one login, on a cluster", async (t) => {
  await using system = await System.start({ keyPeriodMs: 6_000 });
  const { cluster, instances, issuer, mailbox, payroll, wiki } = system;

  async function logIn(person: typeof ANNA): Promise<Browser> {
    const browser = new Browser();
    assert.match((await browser.open(wiki)).text, /name="password"/u);
    assertShows(await browser.submit(person), "Wiki", person.name);
    return browser;
  }
  /** Submits the most recently emailed code. */
  async function typeCode(browser: Browser): Promise<Page> {
    return await browser.submit({
      code: /\d{6}/u.exec(mailbox.mails.at(-1)?.text ?? "")?.[0] ?? "",
    });
  }
  async function isOut(browser: Browser): Promise<boolean> {
    const pages = [await browser.open(wiki), await browser.open(payroll)];
    return pages.every(({ text }) => text.includes('name="password"'));
  }
  /** Returns the IDs of the keys that an instance publishes. */
  async function keysAt(url: string): Promise<(string | undefined)[]> {
    const answer = await fetch(`${url}/jwks`);
    return ((await answer.json()) as JSONWebKeySet).keys.map(({ kid }) => kid);
  }

  /** Makes the wiki fetch a new token for a logged-in user, and returns its key ID. */
  async function newKeyOf(browser: Browser): Promise<string | undefined> {
    browser.cookies.delete("wiki_id_token");
    assertShows(await browser.open(wiki), "Wiki", "anna");
    return keyOf(browser);
  }
  /** Returns the number of logout notifications that a service has received. */
  function noticesTo(service: string): number {
    return system.logs(service).split("logged out").length - 1;
  }

  const anna = await logIn(ANNA);
  const firstTokens = new Map(anna.cookies);

  await t.test("one login covers both services, and payroll requires step-up once", async () => {
    assert.match((await anna.open(payroll)).text, /name="code"/u);
    assert.equal((await anna.submit({ code: "none" })).status, 401);
    assertShows(await typeCode(anna), "Payroll", "anna");
    for (const browser of [anna, anna]) {
      assertShows(await browser.open(payroll), "Payroll", "anna");
      assertShows(await browser.open(wiki), "Wiki", "anna");
    }
    assert.equal(mailbox.mails.length, 1);
  });

  await t.test("the provider determines each user's permissions", async () => {
    const ben = await logIn(BEN);
    await ben.open(payroll);
    assert.equal((await typeCode(ben)).status, 403);
  });

  await t.test("the correct code is rejected after too many wrong codes", async () => {
    const ben = await logIn(BEN);
    await ben.open(payroll);
    for (const code of ["1", "2", "3", "4", "5"]) {
      assert.equal((await ben.submit({ code })).status, 401);
    }
    assert.equal((await typeCode(ben)).status, 401);
  });

  await t.test(
    "wrong passwords, forms of other sites and other addresses are refused",
    async () => {
      const stranger = new Browser();
      const { url } = await stranger.open(wiki);
      assert.equal((await stranger.submit(ANNA, "https://elsewhere.example")).status, 403);
      await stranger.open(url);
      const name = "<b>anna</b>";
      const { status, text } = await stranger.submit({ name, password: "pear" });
      assert.equal(status, 401);
      assert(!text.includes(name));
      const redirect = encodeURIComponent(`${wiki}/callback`);
      assert.equal((await anna.open(url.replace(redirect, `${redirect}%2F`))).status, 400);
    },
  );

  await t.test("logins survive a leader crash and a key rotation", async () => {
    const [key] = await Promise.all([newKeyOf(anna), cluster.killLeader()]);
    let shown = await Promise.all(instances.map(keysAt));
    await until("another key signs", async () => {
      const before = shown;
      shown = await Promise.all(instances.map(keysAt));
      const newKey = await newKeyOf(anna);
      assert(before.every((keys) => keys.includes(newKey)));
      assertShows(await anna.open(payroll), "Payroll", "anna");
      return newKey !== key;
    });
  });

  await t.test("tokens signed with a retired key stay valid", async () => {
    const old = new Browser();
    for (const name of ["wiki_id_token", "wiki_access_token"]) {
      old.cookies.set(name, firstTokens.get(name) ?? "");
    }
    assertShows(await old.open(wiki), "Wiki", "anna");
    assert.notEqual(keyOf(old), keyOf(anna));
  });

  await t.test("one click logs out everywhere, at once", async () => {
    const phone = await logIn(ANNA);
    await phone.open(payroll);
    await typeCode(phone);
    const tokens = new Map(phone.cookies);
    await phone.open(wiki);
    assert.match((await phone.submit()).text, /logged out everywhere/u);
    assert.deepEqual([noticesTo("wiki"), noticesTo("payroll")], [1, 1]);
    assert(await isOut(phone));
    // Restoring the old cookies doesn't restore the login.
    tokens.forEach((value, name) => phone.cookies.set(name, value));
    assert(await isOut(phone));
    assertShows(await anna.open(wiki), "Wiki", "anna");
  });

  await t.test("a service that was down is notified after it restarts", async () => {
    await system.stopService("payroll");
    await anna.open(`${issuer}/logout`);
    assert.match((await anna.submit()).text, /logged out everywhere/u);
    assert.equal(noticesTo("wiki"), 2);
    await system.startService("payroll");
    assert(await isOut(anna));
    await until("payroll is notified", () => noticesTo("payroll") === 2);
    assert.equal(noticesTo("wiki"), 2);
  });
});

/** Returns the ID of the key that signed the wiki's token. */
function keyOf(browser: Browser): string | undefined {
  return decodeProtectedHeader(browser.cookies.get("wiki_id_token") ?? "").kid;
}

function assertShows({ status, text }: Page, title: string, person: string): void {
  assert.equal(status, 200);
  assert(text.includes(`<h1>${title}</h1>`) && text.includes(`Hello ${person}`), text);
}
