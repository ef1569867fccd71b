/**
 * Tests what a sign-in does to the browser's former session, and how a refused sign-in is reported.
 */

import assert from "node:assert/strict";
import { randomBytes } from "node:crypto";
import { once } from "node:events";
import type { AddressInfo } from "node:net";
import { after, before, test } from "node:test";
import { promisify } from "node:util";

import { Auth, skipCSRFCheck, type AuthConfig } from "@auth/core";
import type { AdapterUser } from "@auth/core/adapters";
import fastifyCookie from "@fastify/cookie";
import fastifySession from "@fastify/session";
import { betterAuth } from "better-auth";
import { memoryAdapter } from "better-auth/adapters/memory";
import { magicLink } from "better-auth/plugins/magic-link";
import { multiSession } from "better-auth/plugins/multi-session";
import express from "express";
import session from "express-session";
import fastify from "fastify";

import { jetonSessions } from "../../src/auth-js/index.js";
import { jetonStorage } from "../../src/better-auth/index.js";
import { JetonStore } from "../../src/express-session/index.js";
import type { Tenant } from "../../src/index.js";
import { Cluster } from "../support/nodes.js";

const baseURL = "http://127.0.0.1:3000";
const secret = randomBytes(32).toString("base64");
let cluster: Cluster;
let tenant: Tenant;

before(async () => {
  cluster = await Cluster.start(1);
  const client = await cluster.client({ timeoutMs: 60_000 });
  tenant = client.tenant(await cluster.tenant("sign-ins")).strict();
});

after(async () => {
  await cluster[Symbol.asyncDispose]();
});

function sessionCookie({ headers }: Response): string {
  const line = headers.getSetCookie().find((cookie) => /(?:session.token|sid)=/u.test(cookie));
  return line?.split(";")[0] ?? "";
}

test("Auth.js: a logout or suspension refuses an email link, and only an accepted link ends the former session", async () => {
  const getUser = (id: string): AdapterUser => ({ id, email: id, emailVerified: null });
  const updateUser = ({ id }: { id: string }): AdapterUser => getUser(id);
  const users = { getUser, getUserByEmail: getUser, updateUser };
  let link = "";
  const sendVerificationRequest = ({ url }: { url: string }): void => void (link = url);
  const config: AuthConfig = {
    adapter: jetonSessions(tenant, { secret, subject: true, users }),
    providers: [{ id: "mail", name: "mail", type: "email", sendVerificationRequest }],
    secret,
    skipCSRFCheck,
    trustHost: true,
    basePath: "/auth",
    logger: { error: () => undefined, warn: () => undefined },
  };
  const open = (url: string, cookie: string): Promise<Response> =>
    Auth(new Request(url, { headers: { cookie } }), config);
  const isActive = async (cookie: string): Promise<boolean> =>
    (await (await open(`${baseURL}/auth/session`, cookie)).json()) !== null;
  const mailLink = async (email: string): Promise<string> => {
    const body = new URLSearchParams({ email });
    await Auth(new Request(`${baseURL}/auth/signin/mail`, { method: "POST", body }), config);
    return link;
  };

  const subject = "alice@example.com";
  const outdated = await mailLink(subject);
  await tenant.logOut(subject);
  const refused = await open(outdated, "");
  assert.equal(sessionCookie(refused), "");
  assert.match(refused.headers.get("location") ?? "", /error/u);

  const first = sessionCookie(await open(await mailLink(subject), ""));
  assert(await isActive(first));
  const second = sessionCookie(await open(await mailLink(subject), first));
  assert.deepEqual([await isActive(first), await isActive(second)], [false, true]);

  for (const email of [subject, "bob@example.com"]) {
    await tenant.revocations.suspend({ subject });
    const cookie = sessionCookie(await open(await mailLink(email), second));
    await tenant.revocations.resume({ subject });
    assert.equal(cookie === "", email === subject);
    assert.equal(await isActive(second), email === subject);
  }
});

test("better-auth: only an accepted sign-in ends the former session", async () => {
  for (const isMultiSession of [false, true]) {
    const storage = jetonStorage(tenant, { secret, subject: true });
    const password = { hash: () => Promise.resolve("hash"), verify: () => Promise.resolve(true) };
    let link = "";
    const links = magicLink({ sendMagicLink: ({ url }) => void (link = url) });
    const { api, handler } = betterAuth({
      baseURL,
      secret,
      database: memoryAdapter({ user: [], account: [], session: [], verification: [] }),
      emailAndPassword: { enabled: true, password },
      logger: { disabled: true },
      secondaryStorage: storage,
      plugins: [storage.trackLogins, links, ...(isMultiSession ? [multiSession()] : [])],
    });
    const post = (path: string, cookie = "", email = "carol@example.com"): Promise<Response> => {
      const headers = { cookie, origin: baseURL, "content-type": "application/json" };
      const body = JSON.stringify({ name: "Carol", email, password: "correct horse" });
      return handler(new Request(`${baseURL}/api/auth/${path}`, { method: "POST", headers, body }));
    };
    const userOf = async (cookie: string): Promise<string | undefined> =>
      (await api.getSession({ headers: { cookie } }))?.user.id;

    const first = sessionCookie(await post("sign-up/email"));
    const subject = (await userOf(first)) ?? assert.fail();
    for (const target of [{ subject }, "whole tenant"] as const) {
      await tenant.revocations.suspend(target);
      const { status } = await post("sign-in/email", first);
      await tenant.revocations.resume(target);
      assert.equal(status, 401);
    }
    await post("sign-in/email", first.replace(/\.[^.]+$/u, ".unsigned"));
    assert.equal(await userOf(first), subject);
    assert(await userOf(sessionCookie(await post("sign-up/email", first, "dave@example.com"))));
    assert.equal(await userOf(first), isMultiSession ? subject : undefined);

    await post("sign-in/magic-link");
    await tenant.logOut(subject);
    assert.equal(sessionCookie(await handler(new Request(link))), "");
    await post("sign-in/magic-link");
    assert.equal(await userOf(sessionCookie(await handler(new Request(link)))), subject);
  }
});

test("better-auth: a switch to a suspended account keeps that account's cookie", async () => {
  const storage = jetonStorage(tenant, { secret, subject: true });
  const password = { hash: () => Promise.resolve("hash"), verify: () => Promise.resolve(true) };
  const { api, handler } = betterAuth({
    baseURL,
    secret,
    database: memoryAdapter({ user: [], account: [], session: [], verification: [] }),
    emailAndPassword: { enabled: true, password },
    secondaryStorage: storage,
    plugins: [storage.trackLogins, multiSession()],
  });
  const signUp = await api.signUpEmail({
    body: { name: "Erin", email: "erin@example.com", password: "correct horse" },
    returnHeaders: true,
  });
  const subject = signUp.response.user.id;
  const cookie = signUp.headers.getSetCookie().find((line) => line.includes("_multi-")) ?? "";
  const switchAccount = async (): Promise<[status: number, changesCookies: boolean]> => {
    const headers = { cookie, origin: baseURL, "content-type": "application/json" };
    const body = JSON.stringify({ sessionToken: signUp.response.token });
    const url = `${baseURL}/api/auth/multi-session/set-active`;
    const response = await handler(new Request(url, { method: "POST", headers, body }));
    return [response.status, response.headers.has("set-cookie")];
  };

  await tenant.revocations.suspend({ subject });
  assert.deepEqual(await switchAccount(), [401, false]);
  await tenant.revocations.resume({ subject });
  assert.deepEqual(await switchAccount(), [200, true]);
  await tenant.logOut(subject);
  assert.deepEqual(await switchAccount(), [401, true]);
});

test("Express: a suspended user's login fails, and keeps the suspended session", async (t) => {
  const store = new JetonStore(tenant, { secret, subject: true });
  const app = express().use(session({ store, secret, resave: false, saveUninitialized: false }));
  app.set("env", "test").use(store.trackLogins);
  app.get("/", (request, response) => response.send(request.session.user));
  app.get("/:user", async (request, response) => {
    request.session.user = request.params.user;
    if ("save" in request.query) {
      await promisify(request.session.save.bind(request.session))();
    }
    response.end();
  });
  const server = app.listen(0, "127.0.0.1");
  await once(server, "listening");
  t.after(() => {
    server.close().closeAllConnections();
  });

  const url = `http://127.0.0.1:${String((server.address() as AddressInfo).port)}/`;
  const headers = { cookie: sessionCookie(await fetch(`${url}erin`)) };
  for (const path of ["erin", "erin?save", "frank"]) {
    await tenant.revocations.suspend({ subject: "erin" });
    const response = await fetch(url + path, { headers });
    await response.text();
    await tenant.revocations.resume({ subject: "erin" });
    assert.equal(response.status, path === "erin?save" ? 403 : 200);
    assert.equal(sessionCookie(response) !== "", path === "frank");
    assert.equal(await (await fetch(url, { headers })).text(), path === "frank" ? "" : "erin");
  }
});

test("Fastify: a login during a suspension gets status 403", async () => {
  const store = new JetonStore(tenant, { secret, subject: true });
  const app = fastify();
  await app.register(fastifyCookie);
  const options = { store, secret, saveUninitialized: false, cookie: { secure: false } };
  await app.register(fastifySession, options);
  app.addHook("onRequest", store.trackLogins);
  app.get("/", async (request) => {
    await request.session.regenerate();
    return (request.session.user = "grace");
  });
  for (const target of [{ subject: "grace" }, "whole tenant"] as const) {
    const { name, value } = (await app.inject("/")).cookies[0] ?? assert.fail();
    await tenant.revocations.suspend(target);
    const newcomer = await app.inject("/");
    const returning = await app.inject({ url: "/", cookies: { [name]: value } });
    await tenant.revocations.resume(target);
    assert.deepEqual([newcomer.statusCode, returning.statusCode], [403, 403]);
  }
});
