/** Tests that an ended session neither returns nor replaces the cookie of a newer login. */

import assert from "node:assert/strict";
import { AsyncLocalStorage } from "node:async_hooks";
import { randomBytes, randomUUID } from "node:crypto";
import { once } from "node:events";
import type { AddressInfo } from "node:net";
import { Readable } from "node:stream";
import { after, before, test } from "node:test";
import { promisify } from "node:util";

import fastifyCookie from "@fastify/cookie";
import fastifySession from "@fastify/session";
import { betterAuth, type BetterAuthOptions } from "better-auth";
import { memoryAdapter } from "better-auth/adapters/memory";
import { createAuthMiddleware } from "better-auth/api";
import { admin } from "better-auth/plugins/admin";
import { emailOTP } from "better-auth/plugins/email-otp";
import { phoneNumber } from "better-auth/plugins/phone-number";
import { twoFactor } from "better-auth/plugins/two-factor";
import express from "express";
import session from "express-session";
import fastify from "fastify";

import { jetonSessions } from "../../src/auth-js/index.js";
import { jetonStorage } from "../../src/better-auth/index.js";
import { now } from "../../src/clock.js";
import { JetonStore } from "../../src/express-session/index.js";
import type { Tenant } from "../../src/index.js";
import { Cluster } from "../support/nodes.js";
import { until } from "../support/until.js";

const secret = randomBytes(32).toString("base64");
let cluster: Cluster;
let tenant: Tenant;

before(async () => {
  cluster = await Cluster.start(1);
  const client = await cluster.client({ timeoutMs: 60_000 });
  tenant = client.tenant(await cluster.tenant("ended")).strict();
});

after(async () => {
  await cluster[Symbol.asyncDispose]();
});

function cookiesOf({ headers }: { headers: Headers }): string {
  return headers
    .getSetCookie()
    .map((line) => line.split(";")[0])
    .join("; ");
}

function outage(): Promise<never> {
  return Promise.reject(new Error("the cluster is unreachable"));
}

for (const subject of [true, false]) {
  test(`Express, subject ${String(subject)}: the cookie isn't renewed if the session ends during the request`, async (t) => {
    const store = new JetonStore(tenant, { secret, subject });
    const options = { store, secret, resave: false, saveUninitialized: false, rolling: true };
    const app = express().use(session({ ...options, cookie: { maxAge: 60_000 } }));
    if (subject) {
      app.use(store.trackLogins);
    }
    const chunks = Array.from({ length: 100 }, () => "x".repeat(5_000));
    app.get("/in", (request, response) => {
      request.session.user = "alice";
      response.end();
    });
    app.get("/:kind", async (request, response) => {
      if ("ended" in request.query) {
        await promisify(store.destroy.bind(store))(request.sessionID);
      }
      response.cookie("user", request.session.user);
      if (request.params.kind === "change") {
        request.session.seen = Math.random();
      }
      if (request.params.kind === "stream") {
        Readable.from(chunks).pipe(response);
      } else {
        response.send(chunks.join(""));
      }
    });
    const server = app.listen(0, "127.0.0.1");
    await once(server, "listening");
    t.after(() => {
      server.close().closeAllConnections();
    });

    const url = `http://127.0.0.1:${String((server.address() as AddressInfo).port)}/`;
    for (const kind of ["change", "read", "stream"]) {
      const cookie = cookiesOf(await fetch(`${url}in`));
      for (const query of ["", "?ended"]) {
        const response = await fetch(url + kind + query, { headers: { cookie } });
        assert.equal(cookiesOf(response), query ? "user=alice" : `user=alice; ${cookie}`);
        assert.equal(await response.text(), chunks.join(""));
      }
    }
  });
}

test("Express: a request that lasts an hour doesn't restore an expired session", async (t) => {
  const store = new JetonStore(tenant, { secret, subject: true, kind: "lasting" });
  const save = promisify(store.set.bind(store));
  const reads = t.mock.method(tenant.records, "get");
  await save("id", { cookie: new session.Cookie(), user: "alice", seen: 0 });
  const loaded = (await promisify(store.load.bind(store))("id")) ?? assert.fail();
  const [kind, key] = reads.mock.calls.at(-1)?.arguments ?? assert.fail();
  await tenant.records.delete(kind, key);

  // Advance the client's clock by an hour. One reading of the later system time is enough, because
  // the client's clock never goes back.
  const later = Date.now() + 3_600_000;
  t.mock.method(Date, "now", () => later, { times: 1 });
  now();
  await save("id", loaded);
  assert.equal(await promisify(store.get.bind(store))("id"), null);
});

test("Fastify: a request with an ended session doesn't delete the browser's cookie", async () => {
  const store = new JetonStore(tenant, { secret, subject: true });
  const app = fastify();
  await app.register(fastifyCookie);
  const options = { store, secret, saveUninitialized: false, cookie: { secure: false } };
  await app.register(fastifySession, options);
  app.addHook("onRequest", store.trackLogins);
  app.get("/in", (request) => (request.session.user = "bob"));
  app.get("/", () => "a page");
  const { name, value } = (await app.inject("/in")).cookies[0] ?? assert.fail();
  await tenant.logOut("bob");
  assert.deepEqual((await app.inject({ url: "/", cookies: { [name]: value } })).cookies, []);
});

test("Express: a login succeeds despite a double click, but fails if its user is logged out meanwhile", async (t) => {
  const outsideRequest = AsyncLocalStorage.snapshot();
  const store = new JetonStore(tenant, { secret, subject: true });
  const app = express().use(session({ store, secret, resave: false, saveUninitialized: false }));
  app.use(store.trackLogins);
  app.get("/me", (request, response) => response.send(request.session.user));
  app.get("/:meanwhile", async (request, response) => {
    if (request.params.meanwhile === "click") {
      await fetch(`${url}/nothing`, { headers: { cookie: request.headers.cookie ?? "" } });
    } else if (request.params.meanwhile === "revocation") {
      await outsideRequest(() => tenant.logOut("erin"));
    }
    await promisify(request.session.regenerate.bind(request.session))();
    request.session.user = "erin";
    await new Promise((resolve) => request.session.save(resolve));
    response.end();
  });
  const server = app.listen(0, "127.0.0.1");
  await once(server, "listening");
  t.after(() => {
    server.close().closeAllConnections();
  });

  const url = `http://127.0.0.1:${String((server.address() as AddressInfo).port)}`;
  for (const path of ["/click", "/revocation"]) {
    const headers = { cookie: cookiesOf(await fetch(`${url}/nothing`)) };
    const cookie = cookiesOf(await fetch(url + path, { headers }));
    const page = await fetch(`${url}/me`, { headers: { cookie } });
    assert.equal(await page.text(), path === "/click" ? "erin" : "");
  }
});

test("Fastify: an early save doesn't resend the cookie of an ended login", async (t) => {
  const store = new JetonStore(tenant, { secret, subject: true });
  const app = fastify({ forceCloseConnections: true });
  await app.register(fastifyCookie);
  const options = { store, secret, saveUninitialized: false, rolling: false };
  await app.register(fastifySession, { ...options, cookie: { secure: false } });
  app.addHook("onRequest", store.trackLogins);
  app.get("/in", async (request) => {
    await request.session.regenerate();
    return (request.session.user = "grace");
  });
  app.get("/out", (request) => request.session.destroy());
  app.get("/page", () => "a page");
  app.get<{ Params: { meanwhile: string } }>("/slow/:meanwhile", async (request) => {
    await request.session.save();
    const headers = { cookie: request.headers.cookie ?? "" };
    await fetch(`${url}/${request.params.meanwhile}`, { headers });
    return "done";
  });
  const url = await app.listen({ host: "127.0.0.1", port: 0 });
  t.after(() => app.close());

  for (const meanwhile of ["page", "in", "out"]) {
    const cookie = cookiesOf(await fetch(`${url}/in`));
    const response = await fetch(`${url}/slow/${meanwhile}`, { headers: { cookie } });
    assert.equal(cookiesOf(response), meanwhile === "page" ? cookie : "", meanwhile);
    assert.equal(await response.text(), "done");
  }
});

const account = { name: "Carol", email: "carol@example.com", password: "correct horse" };

/** Returns options for better-auth, with a new database and without slow password hashes. */
function baseOptions(): BetterAuthOptions {
  const password = { hash: () => Promise.resolve("hash"), verify: () => Promise.resolve(true) };
  return {
    baseURL: "http://127.0.0.1:3000",
    secret,
    database: memoryAdapter({
      user: [],
      account: [],
      session: [],
      verification: [],
      twoFactor: [],
    }),
    emailAndPassword: { enabled: true, password },
    logger: { disabled: true },
  };
}

test("better-auth: the database's copy of a session doesn't restore a revoked session", async () => {
  const ends: Record<string, (subject: string, device: string) => Promise<unknown>> = {
    logout: (subject) => tenant.logOut(subject),
    device: (_, device) => tenant.revocations.revoke({ where: { device } }),
    reauthentication: (subject) => tenant.revocations.requireReauthentication(subject),
  };
  for (const [name, end] of Object.entries(ends)) {
    const device = randomUUID();
    const storage = jetonStorage(tenant, { secret, subject: true, origin: () => ({ device }) });
    const options = { ...baseOptions(), session: { storeSessionInDatabase: true } };
    const former = betterAuth(options).api;
    const { user, token: older } = await former.signUpEmail({ body: account });
    const { token: unread } = await former.signInEmail({ body: account });
    const auth = betterAuth({
      ...options,
      secondaryStorage: storage,
      plugins: [storage.trackLogins],
    });
    const { internalAdapter } = await auth.$context;
    const login = await auth.api.signInEmail({ body: account, returnHeaders: true });
    const headers = { cookie: cookiesOf(login) };
    const tokens = [login.response.token, older ?? ""];

    await tenant.revocations.suspend({ subject: user.id });
    assert.deepEqual(await internalAdapter.findSessions(tokens), []);
    assert.equal(await auth.api.getSession({ headers }), null);
    await tenant.revocations.resume({ subject: user.id });
    for (const found of await Promise.all(
      [1, 2, 3].map(() => internalAdapter.findSessions(tokens)),
    )) {
      assert.equal(found.length, 2);
    }

    await end(user.id, device);
    assert.equal(await auth.api.getSession({ headers }), null, name);
    const remaining = name === "device" ? 2 : 0;
    assert.equal((await internalAdapter.findSessions([...tokens, unread])).length, remaining, name);
    assert.equal((await internalAdapter.listSessions(user.id)).length, remaining, name);

    const secondaryStorage = jetonStorage(tenant, { secret, subject: true });
    await assert.rejects(betterAuth({ ...options, secondaryStorage }).api.getSession({ headers }));
  }
});

test("better-auth: the database's copy doesn't undo a logout of all users", async () => {
  const own = (await cluster.client()).tenant(await cluster.tenant("everybody"));
  for (const subject of [true, false]) {
    const storage = jetonStorage(own, { secret, subject });
    const { api } = betterAuth({
      ...baseOptions(),
      session: { storeSessionInDatabase: true },
      secondaryStorage: storage,
      plugins: [storage.trackLogins],
    });
    const headers = {
      cookie: cookiesOf(await api.signUpEmail({ body: account, asResponse: true })),
    };
    assert(await api.getSession({ headers }));
    await own.logOutAllUsers();
    assert.equal(await api.getSession({ headers }), null);
  }
});

test("better-auth: a failed sign-out doesn't delete the cookie, and an ended session doesn't renew it", async (t) => {
  const storage = jetonStorage(tenant, { secret, subject: true });
  const logOut = async ({ id }: { id: string }): Promise<void> => {
    await tenant.logOut(id);
  };
  const { api } = betterAuth({
    ...baseOptions(),
    databaseHooks: { user: { update: { after: logOut } } },
    secondaryStorage: storage,
    plugins: [storage.trackLogins],
  });
  const cookie = cookiesOf(await api.signUpEmail({ body: account, asResponse: true }));
  const call = { headers: { cookie }, asResponse: true } as const;

  const reads = t.mock.method(tenant.records, "get", outage);
  const failed = await api.signOut(call);
  reads.mock.restore();
  const slow = await api.updateUser({ ...call, body: { name: "Caroline" } });
  assert.deepEqual([failed.status, slow.status], [503, 200]);
  assert.doesNotMatch(cookiesOf(failed) + cookiesOf(slow), /session_token/u);
  assert.match(cookiesOf(await api.signOut(call)), /session_token=;/u);
});

test("better-auth: a logout ends a sign-in that waits for its second factor", async () => {
  const storage = jetonStorage(tenant, { secret, subject: true });
  const { api } = betterAuth({
    ...baseOptions(),
    secondaryStorage: storage,
    plugins: [storage.trackLogins, twoFactor({ skipVerificationOnEnable: true })],
  });
  const signUp = await api.signUpEmail({ body: account, returnHeaders: true });
  const enabled = await api.enableTwoFactor({
    body: account,
    headers: { cookie: cookiesOf(signUp) },
  });
  assert("backupCodes" in enabled);

  for (const isLoggedOut of [true, false]) {
    const cookie = cookiesOf(await api.signInEmail({ body: account, asResponse: true }));
    if (isLoggedOut) {
      await tenant.logOut(signUp.response.user.id);
    }
    const body: { code: string } = { code: enabled.backupCodes.pop() ?? "" };
    const { status } = await api.verifyBackupCode({ body, headers: { cookie }, asResponse: true });
    assert.equal(status, isLoggedOut ? 401 : 200);
  }
});

test("Auth.js: a sign-out during an outage takes effect afterwards", async (t) => {
  const user = { id: "dave", email: "dave@example.com", emailVerified: null };
  const options = { secret, subject: true, users: { getUser: () => user } };
  const one = jetonSessions(tenant, options);
  const other = jetonSessions(tenant, options);
  const expires = new Date(Date.now() + 600_000);
  await one.createSession?.({ sessionToken: "token", userId: user.id, expires });
  assert(await other.getSessionAndUser?.("token"));

  t.mock.method(tenant.records, "get", outage, { times: 1 });
  await assert.rejects(async () => await one.deleteSession?.("token"));
  assert.equal(await one.getSessionAndUser?.("token"), null);
  await until("the session has ended", async () => !(await other.getSessionAndUser?.("token")));
});

test("better-auth: a password change ends a sign-in in progress", async (t) => {
  const outsideRequest = AsyncLocalStorage.snapshot();
  const storage = jetonStorage(tenant, { secret, subject: true });
  const verify = t.mock.fn(() => Promise.resolve(true));
  const password = { hash: () => Promise.resolve("hash"), verify };
  const { api } = betterAuth({
    ...baseOptions(),
    emailAndPassword: { enabled: true, password },
    secondaryStorage: storage,
    plugins: [storage.trackLogins],
  });
  const headers = { cookie: cookiesOf(await api.signUpEmail({ body: account, asResponse: true })) };
  for (const newPassword of ["second password", "third password"]) {
    verify.mock.mockImplementationOnce(async () => {
      const body = { currentPassword: account.password, newPassword, revokeOtherSessions: true };
      const change = outsideRequest(() => api.changePassword({ body, headers, asResponse: true }));
      headers.cookie = cookiesOf(await change);
      return true;
    });
    assert.equal((await api.signInEmail({ body: account, asResponse: true })).status, 401);
    assert.equal((await api.listSessions({ headers })).length, 1);
    assert.equal((await api.signInEmail({ body: account, asResponse: true })).status, 200);
  }
});

test("better-auth: a password change ends a session that is created during the change", async () => {
  const outsideRequest = AsyncLocalStorage.snapshot();
  const storage = jetonStorage(tenant, { secret, subject: true });
  let intruder = "";
  // better-auth calls this hook after it has listed the sessions, and before it deletes them.
  const signIn = async (): Promise<void> => {
    const response = outsideRequest(() => api.signInEmail({ body: account, asResponse: true }));
    intruder = cookiesOf(await response);
    assert(await api.getSession({ headers: { cookie: intruder } }));
  };
  const { api } = betterAuth({
    ...baseOptions(),
    databaseHooks: { account: { update: { before: signIn } } },
    secondaryStorage: storage,
    plugins: [storage.trackLogins],
  });
  const headers = { cookie: cookiesOf(await api.signUpEmail({ body: account, asResponse: true })) };
  const newPassword = "second password";
  const body = { currentPassword: account.password, newPassword, revokeOtherSessions: true };
  const cookie = cookiesOf(await api.changePassword({ body, headers, asResponse: true }));
  assert(await api.getSession({ headers: { cookie } }));
  assert.match(intruder, /session_token/u);
  assert.equal(await api.getSession({ headers: { cookie: intruder } }), null);
});

for (const hasSecondFactor of [false, true]) {
  const name = hasSecondFactor ? "a sign-in with a second factor" : "a sign-in";
  test(`better-auth: ${name} succeeds although a hook of the same request ends all sessions`, async (t) => {
    const storage = jetonStorage(tenant, { secret, subject: true });
    const hook = t.mock.fn(() => Promise.resolve());
    const before = [{ matcher: () => true, handler: createAuthMiddleware(() => hook()) }];
    const { api } = betterAuth({
      ...baseOptions(),
      secondaryStorage: storage,
      plugins: [
        storage.trackLogins,
        twoFactor({ skipVerificationOnEnable: true }),
        { id: "single-session", hooks: { before } },
      ],
    });
    const call = { body: account, asResponse: true } as const;
    const headers = { cookie: cookiesOf(await api.signUpEmail(call)) };
    let code: string | undefined;
    if (hasSecondFactor) {
      const enabled = await api.enableTwoFactor({ body: account, headers, returnHeaders: true });
      assert("backupCodes" in enabled.response);
      headers.cookie = cookiesOf(enabled);
      code = enabled.response.backupCodes.pop() ?? assert.fail();
    }

    hook.mock.mockImplementationOnce(async () => {
      await api.revokeSessions({ headers });
    });
    let response = await api.signInEmail(call);
    if (code !== undefined) {
      const cookie = cookiesOf(response);
      response = await api.verifyBackupCode({ ...call, body: { code }, headers: { cookie } });
    }
    assert.equal(response.status, 200);
    assert(await api.getSession({ headers: { cookie: cookiesOf(response) } }));
    assert.equal(await api.getSession({ headers }), null);
  });
}

for (const isIdentical of [true, false]) {
  const name = isIdentical
    ? "a double-clicked password change leaves the browser logged in"
    : "a password change refuses a concurrent change to another password";
  test(`better-auth: ${name}`, async (t) => {
    const outsideRequest = AsyncLocalStorage.snapshot();
    const storage = jetonStorage(tenant, { secret, subject: true });
    const pause = t.mock.fn<(step: string) => Promise<void>>(() => Promise.resolve());
    const set: typeof storage.set = async (key, value, ttl) => {
      await pause(key.startsWith("revoked-") ? "logout" : "");
      await storage.set(key, value, ttl);
    };
    const { get, getAndDelete, increment } = storage;
    const { api } = betterAuth({
      ...baseOptions(),
      databaseHooks: { account: { update: { before: () => pause("update") } } },
      secondaryStorage: { get, set, getAndDelete, increment, delete: storage.delete },
      plugins: [storage.trackLogins],
    });
    await api.signUpEmail({ body: account });

    // The second request runs while the first waits, before or after it has stored its session.
    for (const step of isIdentical ? ["update", "logout"] : ["update"]) {
      const first = cookiesOf(await api.signInEmail({ body: account, asResponse: true }));
      let cookie = first;
      const change = async (newPassword: string): Promise<number> => {
        const body = { currentPassword: account.password, newPassword, revokeOtherSessions: true };
        const headers = { cookie: first };
        const response = await api.changePassword({ body, headers, asResponse: true });
        cookie = cookiesOf(response).includes("session_token") ? cookiesOf(response) : cookie;
        return response.status;
      };
      pause.mock.mockImplementation(async (reached) => {
        if (reached === step) {
          pause.mock.mockImplementation(() => Promise.resolve());
          await outsideRequest(() => change(isIdentical ? "new password" : "other password"));
        }
      });
      assert.equal(await change("new password"), isIdentical ? 200 : 401, step);
      assert.equal(await change("new password"), 401, step);
      if (isIdentical) {
        assert(await api.getSession({ headers: { cookie } }), step);
      }
    }
  });
}

test("better-auth: an impersonation is suspended and ended with its administrator", async () => {
  const storage = jetonStorage(tenant, { secret, subject: true });
  const { api } = betterAuth({
    ...baseOptions(),
    secondaryStorage: storage,
    plugins: [storage.trackLogins, admin({ defaultRole: "admin", allowImpersonatingAdmins: true })],
  });
  const subject = (await api.signUpEmail({ body: account })).user.id;
  const body = { ...account, email: "dave@example.com" };
  const own = await api.signUpEmail({ body, returnHeaders: true });
  const signIn = async (): Promise<{ cookie: string }> => ({
    cookie: cookiesOf(await api.signInEmail({ body: account, asResponse: true })),
  });

  for (const end of [
    () => tenant.logOut(subject),
    () => tenant.revocations.requireReauthentication(subject),
    async () => await api.revokeOtherSessions({ headers: await signIn() }),
  ]) {
    const call = { body: { userId: own.response.user.id }, headers: await signIn() };
    const response = await api.impersonateUser({ ...call, asResponse: true });
    const headers = { cookie: cookiesOf(response).replaceAll(/[^ ]+=; /gu, "") };
    await tenant.revocations.suspend({ subject });
    assert.equal(await api.getSession({ headers }), null);
    await tenant.revocations.resume({ subject });
    assert(await api.getSession({ headers }));
    await end();
    assert.equal(await api.getSession({ headers }), null);
  }
  assert(await api.getSession({ headers: { cookie: cookiesOf(own) } }));
});

test("better-auth: a logout ends the codes that were sent before it, even after a wrong guess", async () => {
  const storage = jetonStorage(tenant, { secret, subject: true });
  let sent = "";
  const { api } = betterAuth({
    ...baseOptions(),
    secondaryStorage: storage,
    plugins: [
      storage.trackLogins,
      emailOTP({ sendVerificationOTP: ({ otp }) => Promise.resolve(void (sent = otp)) }),
      phoneNumber({
        sendOTP: ({ code }) => void (sent = code),
        signUpOnVerification: { getTempEmail: () => "phone@example.com" },
      }),
    ],
  });
  const { email } = account;
  const phone = { phoneNumber: "+15550100" };
  const ways = [
    {
      send: () => api.sendVerificationOTP({ body: { email, type: "sign-in" } }),
      present: (otp: string) => api.signInEmailOTP({ body: { email, otp } }),
    },
    {
      send: () => api.sendPhoneNumberOTP({ body: phone }),
      present: (code: string) => api.verifyPhoneNumber({ body: { ...phone, code } }),
    },
  ];

  for (const { send, present } of ways) {
    await send();
    const { user } = await present(sent);
    await send();
    await tenant.logOut(user.id);
    await assert.rejects(present("wrong"), { statusCode: 400 });
    await assert.rejects(present(sent), { statusCode: 401 });
    await send();
    assert((await present(sent)).token);
  }
});

test("better-auth: a logout ends a sign-in whose user is at an OAuth provider", async (t) => {
  const storage = jetonStorage(tenant, { secret, subject: true });
  const profile = { id: "7", name: "Carol", email: account.email, emailVerified: true };
  const getUserInfo = (): Promise<never> =>
    Promise.resolve({ user: profile, data: profile } as never);
  const { api, handler } = betterAuth({
    ...baseOptions(),
    socialProviders: { github: { clientId: "id", clientSecret: "secret", getUserInfo } },
    secondaryStorage: storage,
    plugins: [storage.trackLogins],
  });
  t.mock.method(globalThis, "fetch", () => Promise.resolve(Response.json({ access_token: "a" })));
  const signIn = async (meanwhile?: () => Promise<unknown>): Promise<string | undefined> => {
    const start = await api.signInSocial({ body: { provider: "github" }, returnHeaders: true });
    await meanwhile?.();
    const state = new URL(start.response.url ?? "").searchParams.get("state") ?? "";
    const url = `http://127.0.0.1:3000/api/auth/callback/github?code=code&state=${state}`;
    const response = await handler(new Request(url, { headers: { cookie: cookiesOf(start) } }));
    return (await api.getSession({ headers: { cookie: cookiesOf(response) } }))?.user.id;
  };

  const subject = (await signIn()) ?? assert.fail();
  assert.equal(await signIn(() => tenant.logOut(subject)), undefined);
  assert.equal(await signIn(), subject);
});

for (const subject of [true, false]) {
  test(`better-auth, subject ${String(subject)}: a failed read looks like neither a revocation nor a logout`, async (t) => {
    const storage = jetonStorage(tenant, { secret, subject });
    const { api } = betterAuth({
      ...baseOptions(),
      secondaryStorage: storage,
      plugins: [storage.trackLogins],
    });
    const call = { body: account, asResponse: true } as const;
    const headers = { cookie: cookiesOf(await api.signUpEmail(call)) };
    const other = { cookie: cookiesOf(await api.signInEmail(call)) };
    const reads = t.mock.method(tenant.records, "get");

    // Fail the first read of the request, then the second, and so on, until the request succeeds.
    let isRevoked = false;
    for (let index = 0; !isRevoked; index++) {
      assert(index < 20);
      const failing = reads.mock.callCount() + index;
      reads.mock.mockImplementationOnce(outage, failing);
      isRevoked = await api.revokeOtherSessions({ headers }).then(
        () => true,
        (error: unknown) => {
          assert.notEqual(Reflect.get(error as object, "statusCode"), 401);
          return false;
        },
      );
      assert.equal(isRevoked, reads.mock.callCount() <= failing);
    }
    reads.mock.restore();
    assert.equal(await api.getSession({ headers: other }), null);
  });
}

test("Fastify: a logout can remove the user, save, and then regenerate the session", async () => {
  const store = new JetonStore(tenant, { secret, subject: true });
  const app = fastify();
  await app.register(fastifyCookie);
  const options = { store, secret, saveUninitialized: false, cookie: { secure: false } };
  await app.register(fastifySession, options);
  app.addHook("onRequest", store.trackLogins);
  app.get("/in", (request) => (request.session.user = "heidi"));
  app.get("/", (request) => [request.session.user, request.session.seen].join(""));
  app.get<{ Params: { state: string } }>("/out/:state", async (request) => {
    if (request.params.state === "revoked") {
      await tenant.logOut("heidi");
    }
    Reflect.set(request.session, "user", null);
    await request.session.save();
    await request.session.save();
    await request.session.regenerate();
    return (request.session.seen = 1);
  });

  const cookiesFrom = ({
    cookies,
  }: {
    cookies: { name: string; value: string }[];
  }): Record<string, string> => Object.fromEntries(cookies.map(({ name, value }) => [name, value]));
  for (const state of ["active", "revoked", "suspended"]) {
    const cookies = cookiesFrom(await app.inject("/in"));
    if (state === "suspended") {
      await tenant.revocations.suspend({ subject: "heidi" });
    }
    const logout = await app.inject({ url: `/out/${state}`, cookies });
    if (state === "suspended") {
      await tenant.revocations.resume({ subject: "heidi" });
    }
    assert.equal(logout.statusCode, 200, state);
    assert.equal((await app.inject({ url: "/", cookies })).body, "", state);
    assert.equal((await app.inject({ url: "/", cookies: cookiesFrom(logout) })).body, "1", state);
  }
});

for (const storeSessionInDatabase of [false, true]) {
  test(`better-auth, database ${String(storeSessionInDatabase)}: a revoked session's password change gets no new session`, async (t) => {
    const outsideRequest = AsyncLocalStorage.snapshot();
    const storage = jetonStorage(tenant, { secret, subject: true });
    const verify = t.mock.fn(() => Promise.resolve(true));
    const hash = (): Promise<string> => Promise.resolve("hash");
    const { api } = betterAuth({
      ...baseOptions(),
      emailAndPassword: { enabled: true, password: { hash, verify } },
      session: { storeSessionInDatabase },
      secondaryStorage: storage,
      plugins: [storage.trackLogins],
    });
    const owner = { cookie: cookiesOf(await api.signUpEmail({ body: account, asResponse: true })) };

    for (const revoke of ["revokeOtherSessions", "revokeSessions"] as const) {
      const cookie = cookiesOf(await api.signInEmail({ body: account, asResponse: true }));
      verify.mock.mockImplementationOnce(async () => {
        await outsideRequest(() => api[revoke]({ headers: owner }));
        return true;
      });
      const body = {
        currentPassword: "old",
        newPassword: "new password",
        revokeOtherSessions: true,
      };
      const response = await api.changePassword({ body, headers: { cookie }, asResponse: true });
      assert.equal(response.status, 401);
      assert.equal(
        (await api.getSession({ headers: owner })) === null,
        revoke === "revokeSessions",
      );
    }
  });
}

test("better-auth: a password change's own logout doesn't hide an earlier one", async (t) => {
  const outsideRequest = AsyncLocalStorage.snapshot();
  const storage = jetonStorage(tenant, { secret, subject: true });
  const { get, getAndDelete, increment } = storage;
  const set = t.mock.fn(storage.set);
  const { api } = betterAuth({
    ...baseOptions(),
    session: { storeSessionInDatabase: true },
    secondaryStorage: { get, set, getAndDelete, increment, delete: storage.delete },
    plugins: [storage.trackLogins],
  });
  const headers = { cookie: cookiesOf(await api.signUpEmail({ body: account, asResponse: true })) };
  set.mock.mockImplementationOnce(async (...call) => {
    await outsideRequest(() => api.revokeSessions({ headers }));
    await storage.set(...call);
  });
  const body = { currentPassword: "old", newPassword: "new password", revokeOtherSessions: true };
  const { token } = await api.changePassword({ body, headers });
  assert.equal(await get(token ?? assert.fail()), null);
});

test("Express: a changed maxAge is stored, without the request's outdated data", async () => {
  const store = new JetonStore(tenant, { secret, subject: true });
  const save = promisify(store.set.bind(store));
  const load = promisify(store.load.bind(store));
  const id = randomUUID();
  await save(id, { cookie: new session.Cookie(), user: "heidi", seen: 0 });
  const slow = (await load(id)) ?? assert.fail();
  await save(id, { cookie: new session.Cookie(), user: "heidi", seen: 1 });
  slow.cookie.originalMaxAge = 1e9;
  await promisify(store.touch.bind(store))(id, slow);
  const stored = await load(id);
  assert.deepEqual([stored?.cookie.originalMaxAge, stored?.seen], [1e9, 1]);
});

for (const framework of ["Express", "Fastify"]) {
  for (const way of ["maxAge", "expires", "reload"]) {
    test(`${framework}: a logout by ${way} holds, also during a suspension`, async (t) => {
      const store = new JetonStore(tenant, { secret, subject: true });
      const subject = randomUUID();
      const route = async (input: object): Promise<string> => {
        const request = input as express.Request;
        if (request.url === "/in") {
          request.session.user = subject;
        } else if (request.url === "/expires") {
          Object.assign(request.session.cookie, { expires: new Date(0) });
        } else if (request.url === "/maxAge") {
          request.session.cookie.maxAge = 0;
        } else if (request.url === "/reload") {
          await promisify(request.session.reload.bind(request.session))();
          delete request.session.user;
        }
        // Express waits for the store only if the response has a body.
        return request.session.user ?? "nobody";
      };
      const cookie = { secure: false, maxAge: 600_000 };
      const options = { store, secret, resave: false, saveUninitialized: false, cookie };
      let server;
      if (framework === "Express") {
        const app = express().use(session(options), store.trackLogins);
        app.use(async (request, response) => response.send(await route(request)));
        server = app.listen(0, "127.0.0.1");
        await once(server, "listening");
      } else {
        const app = fastify();
        await app.register(fastifyCookie).register(fastifySession, options);
        app.addHook("onRequest", store.trackLogins).get("/*", route);
        await app.listen({ host: "127.0.0.1", port: 0 });
        server = app.server;
      }
      t.after(() => {
        server.close().closeAllConnections();
      });

      const url = `http://127.0.0.1:${String((server.address() as AddressInfo).port)}/`;
      for (const isSuspended of [false, true]) {
        const headers = { cookie: cookiesOf(await fetch(`${url}in`)) };
        assert.equal(await (await fetch(url, { headers })).text(), subject);
        if (isSuspended) {
          await tenant.revocations.suspend({ subject });
        }
        await (await fetch(url + way, { headers })).text();
        await tenant.revocations.resume({ subject });
        assert.equal(await (await fetch(url, { headers })).text(), "nobody");
      }
    });
  }
}

test("better-auth: get-session doesn't clear a cookie that may just have been replaced", async (t) => {
  const storage = jetonStorage(tenant, { secret, subject: true });
  const plugins = [storage.trackLogins];
  const { api } = betterAuth({ ...baseOptions(), secondaryStorage: storage, plugins });
  const headers = { cookie: cookiesOf(await api.signUpEmail({ body: account, asResponse: true })) };
  const body = { currentPassword: "old", newPassword: "new password", revokeOtherSessions: true };
  await api.changePassword({ body, headers });
  const poll = await api.getSession({ headers, asResponse: true });
  assert.equal(await poll.json(), null);
  assert.doesNotMatch(cookiesOf(poll), /session_token/u);

  t.mock.timers.enable({ apis: ["Date"], now: Date.now() + 120_000 });
  assert.match(cookiesOf(await api.getSession({ headers, asResponse: true })), /session_token=;/u);
});

test("Fastify: an expired cookie causes no warning about trackLogins", async (t) => {
  const warn = t.mock.method(tenant, "warn");
  const store = new JetonStore(tenant, { secret, subject: true });
  const app = fastify();
  const options = { store, secret, cookie: { secure: false, expires: new Date(1) } };
  await app.register(fastifyCookie).register(fastifySession, options);
  app.addHook("onRequest", store.trackLogins).get("/", () => "a page");
  const { name, value } = (await app.inject("/")).cookies[0] ?? assert.fail();
  await app.inject({ url: "/", cookies: { [name]: value } });
  assert.equal(warn.mock.callCount(), 0);
});

test("a login keeps its age when a read or a write moves it to another secret", async (t) => {
  const secrets = [secret, randomBytes(32).toString("base64")];
  const options = { subject: true, kind: "moving" };
  const old = new JetonStore(tenant, { ...options, secret: secrets });
  const current = new JetonStore(tenant, { ...options, secret: [...secrets].reverse() });
  const data = { cookie: new session.Cookie(), user: randomUUID(), seen: 0 };
  await promisify(old.set.bind(old))("id", data);
  const reads = t.mock.method(tenant.records, "get");
  const creationTime = async (): Promise<Date> => {
    await promisify(old.get.bind(old))("id");
    const read = await reads.mock.calls.at(-1)?.result;
    return read && "record" in read ? read.record.createdAt : assert.fail();
  };
  const createdAt = await creationTime();

  assert(await promisify(current.get.bind(current))("id"));
  await promisify(old.set.bind(old))("id", data);
  assert.deepEqual(await creationTime(), createdAt);
});
