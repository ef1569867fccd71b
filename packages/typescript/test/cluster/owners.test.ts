/** Tests the option `subject` of the session adapters: older sessions, planted cookies and warnings. */

import assert from "node:assert/strict";
import { randomBytes, randomUUID } from "node:crypto";
import { EventEmitter, once } from "node:events";
import { createServer, type RequestListener } from "node:http";
import type { AddressInfo } from "node:net";
import { after, before, test, type TestContext } from "node:test";
import { promisify } from "node:util";

import { Auth } from "@auth/core";
import fastifyCookie from "@fastify/cookie";
import fastifySession from "@fastify/session";
import { betterAuth } from "better-auth";
import { memoryAdapter } from "better-auth/adapters/memory";
import express from "express";
import session from "express-session";
import fastify from "fastify";

import { jetonSessions } from "../../src/auth-js/index.js";
import { Authentication, BEFORE_ALL_LOGOUTS } from "../../src/authentication.js";
import { jetonStorage } from "../../src/better-auth/index.js";
import { JetonStore, type StoreOptions } from "../../src/express-session/index.js";
import type { Tenant } from "../../src/index.js";
import { Cluster } from "../support/nodes.js";

const secret = randomBytes(32).toString("base64");
const warnings: string[] = [];
let cluster: Cluster;
let tenant: Tenant;

before(async () => {
  cluster = await Cluster.start(1);
  const client = await cluster.client({ timeoutMs: 60_000, log: (line) => warnings.push(line) });
  tenant = client.tenant(await cluster.tenant("owners")).strict();
});

after(async () => {
  await cluster[Symbol.asyncDispose]();
});

function newStore(options: Partial<StoreOptions> = {}): JetonStore {
  return new JetonStore(tenant, { secret, subject: true, ...options });
}

async function save(store: session.Store, id: string, data: object): Promise<void> {
  const stored = { cookie: new session.Cookie(), ...data } as session.SessionData;
  await promisify(store.set.bind(store))(id, stored);
}

async function userOf(store: session.Store, id: string): Promise<unknown> {
  return (await promisify(store.get.bind(store))(id))?.user;
}

for (const place of ["Jeton", "the previous store"]) {
  test(`an ownerless session in ${place} gets its owner when read, and ends if that user was logged out`, async () => {
    const previous = new session.MemoryStore();
    const older = place === "Jeton" ? newStore({ subject: false }) : previous;
    const store = newStore({ previous });
    const [active, loggedOut, risky, suspended] = [
      randomUUID(),
      randomUUID(),
      randomUUID(),
      randomUUID(),
    ];
    for (const user of [active, loggedOut, risky, suspended]) {
      await save(older, user, { user });
    }
    await tenant.logOut(loggedOut);
    await tenant.revocations.requireReauthentication(risky);
    await tenant.revocations.suspend({ subject: suspended });

    const reads = await Promise.all([1, 2, 3].map(() => userOf(store, active)));
    assert.deepEqual(reads, [active, active, active]);
    for (const user of [loggedOut, risky, suspended]) {
      assert.equal(await userOf(store, user), undefined);
    }

    await tenant.revocations.resume({ subject: suspended });
    await tenant.logOut(active);
    assert.equal(await userOf(store, suspended), suspended);
    for (const user of [active, loggedOut, risky]) {
      assert.equal(await userOf(older, user), undefined);
    }
  });
}

test("a session keeps its owner when the storage secret is replaced", async () => {
  await save(newStore({ kind: "replaced" }), "id", { user: { id: 0 } });
  const store = newStore({ kind: "replaced", secret: [randomBytes(32), secret] });
  assert(await userOf(store, "id"));
  assert.equal((await tenant.logOut("0")).matched?.records, 1);
  assert.equal(await userOf(store, "id"), undefined);
});

test("a logout ends the logins of Passport and of @fastify/passport, but no anonymous session", async () => {
  const store = newStore();
  const survivesLogout = async (passport: unknown): Promise<boolean> => {
    const id = randomUUID();
    await save(store, id, { passport });
    await tenant.logOut("42");
    return (await promisify(store.get.bind(store))(id)) !== null;
  };
  for (const passport of [{ user: 42 }, "42", 42, { id: 42 }, { sub: "42" }]) {
    assert.equal(await survivesLogout(passport), false, JSON.stringify(passport));
  }
  for (const passport of [{}, { user: null }, { returnTo: "/" }]) {
    assert.equal(await survivesLogout(passport), true, JSON.stringify(passport));
  }

  const withoutId = { passport: { name: "Alice" }, __fastifySessionMetadata: {} };
  await assert.rejects(save(store, randomUUID(), withoutId), /not a string/u);
});

test("better-auth: an older session gets its address with its owner, unless origin is off", async () => {
  const ip = "192.0.2.7";
  const expiresAt = new Date(Date.now() + 600_000);
  const text = JSON.stringify({ session: { userId: "olga", ipAddress: ip, expiresAt } });
  const previous = new Map<string, string>();
  for (const older of [jetonStorage(tenant, { secret, subject: false }), previous]) {
    for (const origin of [true, false]) {
      const token = randomBytes(16).toString("hex");
      await older.set(token, text, 600);
      await tenant.revocations.revoke({ where: { ip } });
      const storage = jetonStorage(tenant, { secret, subject: true, origin, previous });
      assert.equal(await storage.get(token), origin ? null : text);
    }
  }
});

test("each mistake in the option subject is reported once", async () => {
  warnings.length = 0;
  newStore({ subject: false });
  newStore({ subject: undefined });
  const store = newStore({ subject: () => undefined });
  await Promise.all(Array.from({ length: 101 }, () => save(store, randomUUID(), { userId: 7 })));
  const reports = warnings.filter((line) => line.includes("JetonStore"));
  assert.equal(reports.length, 3);
  assert.match(reports.join(), /without an owner.*a user in userId.*100 new sessions/u);
  await assert.rejects(save(newStore(), "id", { user: { name: "Alice" } }), /not a string/u);
});

interface TestRequest {
  readonly url: string;
  readonly session: {
    user?: string;
    seen?: number;
    regenerate(done: (error?: Error) => void): unknown;
  };
}

/** Emits `paused` with a function that continues the paused request. */
const pauses = new EventEmitter();

/** Performs the actions in the query string in order, and returns the session's user. */
async function act(request: TestRequest): Promise<string> {
  for (const [action, user] of new URLSearchParams(request.url.slice(1))) {
    if (action === "regenerate") {
      await promisify(request.session.regenerate.bind(request.session))();
    } else if (action === "logOut") {
      await tenant.logOut(user);
    } else if (action === "pause") {
      await new Promise((resolve) => pauses.emit("paused", resolve));
    } else if (action === "delete") {
      Reflect.deleteProperty(request.session, user);
    } else if (action === "null" || action === "undefined") {
      Reflect.set(request.session, user, action === "null" ? null : undefined);
    } else if (action === "user") {
      request.session.user = user;
    } else {
      request.session.seen = Date.now();
    }
  }
  // Never return an empty body, because Express completes an empty response before it has saved
  // the session.
  return `${request.session.user ?? ""}\n`;
}

const APPLICATIONS: Readonly<Record<string, (store: JetonStore) => Promise<RequestListener>>> = {
  express: (store) => {
    const app = express();
    app.use(session({ store, secret, resave: false, saveUninitialized: false }), store.trackLogins);
    app.all("/", express.json(), async (request, response) => response.send(await act(request)));
    return Promise.resolve(app as RequestListener);
  },
  fastify: async (store) => {
    const app = fastify();
    await app.register(fastifyCookie);
    await app.register(fastifySession, { store, secret, cookie: { secure: false } });
    app.addHook("onRequest", store.trackLogins);
    app.all("/", (request) => act(request));
    await app.ready();
    return app.routing.bind(app);
  },
};

type Visit = (
  actions: string,
  cookie?: string,
  method?: string,
) => Promise<{ text: string; cookie: string }>;

async function serve(t: TestContext, listener: RequestListener): Promise<Visit> {
  const server = createServer(listener).listen(0, "127.0.0.1");
  await once(server, "listening");
  t.after(() => {
    server.close();
    server.closeAllConnections();
  });
  return async (actions, cookie = "", method = "POST") => {
    const url = `http://127.0.0.1:${String((server.address() as AddressInfo).port)}/?${actions}`;
    const headers = { cookie, "content-type": "application/json" };
    const response = await fetch(url, { method, headers, body: method === "POST" ? "{}" : null });
    const newCookie = response.headers.getSetCookie()[0]?.split(";")[0];
    return { text: (await response.text()).trim(), cookie: newCookie ?? cookie };
  };
}

for (const [name, make] of Object.entries(APPLICATIONS)) {
  test(`${name}: a cookie that an attacker planted before a login gives no access to that login`, async (t) => {
    const visit = await serve(t, await make(newStore()));
    for (const actions of ["visit", "user=mallory"]) {
      const planted = await visit(actions);
      const login = await visit("user=alice", planted.cookie);
      assert.notEqual((await visit("", planted.cookie)).text, "alice");
      if (name === "fastify") {
        assert.match(login.text, /regenerate\(\)/u);
      } else {
        assert.equal((await visit("", login.cookie)).text, "alice");
      }
    }
  });

  test(`${name}: a login after a logout succeeds, also in the same request`, async (t) => {
    const visit = await serve(t, await make(newStore()));
    let { cookie } = await visit("visit");
    await tenant.logOut("bob");
    for (const actions of ["regenerate", "logOut=bob&regenerate", "regenerate&logOut=bob"]) {
      const login = await visit(`${actions}&user=bob`, cookie);
      assert.equal((await visit("", login.cookie)).text, "bob", actions);
      assert.equal((await visit("", cookie)).text, "", actions);
      cookie = login.cookie;
    }

    await visit("user=", cookie);
    assert.equal((await visit("", cookie)).text, "");
  });

  test(`${name}: a stored session with an invalid user id reads as empty, and a new login replaces it`, async (t) => {
    const visitOlder = await serve(t, await make(newStore({ subject: false })));
    const subject = ({ user }: { user?: string }): unknown => (user === "object" ? {} : user);
    const visit = await serve(t, await make(newStore({ subject })));
    for (const user of ["object", "x".repeat(257)]) {
      const { cookie } = await visitOlder(`user=${user}`);
      assert.equal((await visit("visit", cookie)).text, "");
      assert.equal((await visitOlder("", cookie)).text, user);

      const login = await visit("regenerate&user=erin", cookie);
      assert.equal((await visit("", login.cookie)).text, "erin");
      assert.equal((await visitOlder("", cookie)).text, "");
    }
  });

  test(`${name}: removing the user during a suspension ends the session`, async (t) => {
    const visit = await serve(t, await make(newStore()));
    for (const action of ["null", "undefined", "delete"]) {
      for (const field of ["user", "seen"]) {
        const { cookie } = await visit("visit&user=heidi");
        await tenant.revocations.suspend({ subject: "heidi" });
        assert.equal((await visit(`${action}=${field}`, cookie)).text, "");
        await tenant.revocations.resume({ subject: "heidi" });
        assert.equal((await visit("", cookie)).text, field === "user" ? "" : "heidi", action);
      }
    }
  });

  test(`${name}: a logout during a GET login refuses that login, unless it is for another user`, async (t) => {
    const visit = await serve(t, await make(newStore()));
    for (const first of ["", "user=ivan"]) {
      for (const user of ["ivan", "judy"]) {
        const cookie = first && (await visit(first, "", "GET")).cookie;
        const login = visit(`pause&regenerate&user=${user}`, cookie, "GET");
        const [proceed] = (await once(pauses, "paused")) as [() => void];
        await tenant.logOut("ivan");
        proceed();
        assert.equal((await visit("", (await login).cookie)).text, user === "ivan" ? "" : user);
        assert.equal((await visit("", cookie)).text, "");
      }
    }
  });

  test(`${name}: a session survives a visit during a suspension, and still ends when its device is revoked`, async (t) => {
    const visit = await serve(t, await make(newStore({ origin: () => ({ device: "phone" }) })));
    const { cookie } = await visit("user=carol");
    await tenant.revocations.suspend({ subject: "carol" });
    assert.equal((await visit("visit", cookie)).text, "");
    await tenant.revocations.resume({ subject: "carol" });
    assert.equal((await visit("visit", cookie)).text, "carol");
    await tenant.revocations.revoke({ where: { device: "phone" } });
    assert.equal((await visit("", cookie)).text, "");
  });
}

test("fastify: a slow request doesn't delete the cookie of a newer login", async (t) => {
  const make = APPLICATIONS["fastify"] ?? assert.fail();
  const visit = await serve(t, await make(newStore()));
  for (const [first, actions] of [
    ["visit", "pause"],
    ["user=frank", "pause&regenerate&user=frank"],
  ] as const) {
    const { cookie } = await visit(first);
    const slow = visit(actions, cookie);
    const [proceed] = (await once(pauses, "paused")) as [() => void];
    const login = await visit("regenerate&user=frank", cookie);
    proceed();
    assert.equal((await slow).cookie, cookie, actions);
    assert.equal((await visit("", login.cookie)).text, "frank");
  }
});

for (const [name, make] of Object.entries(APPLICATIONS)) {
  test(`${name}: both logins of a double click succeed, unless their user is logged out`, async (t) => {
    const visit = await serve(t, await make(newStore()));
    for (const user of ["olga", ""]) {
      const { cookie } = await visit("visit");
      const slow = visit("pause&regenerate&pause&user=olga", cookie);
      const [regenerate] = (await once(pauses, "paused")) as [() => void];
      const first = await visit("regenerate&user=olga", cookie);
      regenerate();
      const failed = slow.then(({ text }) => [() => assert.fail(text)]);
      const [logIn] = (await Promise.race([once(pauses, "paused"), failed])) as [() => void];
      if (user === "") {
        await tenant.logOut("olga");
      }
      logIn();
      const second = await slow;
      assert.equal((await visit("", first.cookie)).text, user);
      assert.equal((await visit("", second.cookie)).text, user);
      assert.equal((await visit("", cookie)).text, "");
    }
  });
}

test("fastify: a slow regenerate() doesn't restore a login that regenerate() has ended", async (t) => {
  const make = APPLICATIONS["fastify"] ?? assert.fail();
  const visit = await serve(t, await make(newStore()));
  const { cookie } = await visit("user=paul");
  const slow = visit("pause&regenerate&user=paul", cookie);
  const [proceed] = (await once(pauses, "paused")) as [() => void];
  await visit("regenerate", cookie);
  proceed();
  assert.equal((await visit("", (await slow).cookie)).text, "");
});

test("better-auth: updating a suspended user ends the sessions that hold the user's old data", async () => {
  const storage = jetonStorage(tenant, { secret, subject: true });
  const { internalAdapter } = await betterAuth({
    baseURL: "http://127.0.0.1:3000",
    secret,
    database: memoryAdapter({ user: [{ id: "grace", name: "guest" }], session: [] }),
    secondaryStorage: storage,
    plugins: [storage.trackLogins],
  }).$context;
  const { token } = await internalAdapter.createSession("grace");
  await internalAdapter.updateUser("grace", { name: "admin" });
  assert.match((await storage.get(token)) ?? "", /"admin"/u);

  await tenant.revocations.suspend({ subject: "grace" });
  await internalAdapter.updateUser("grace", { name: "guest" });
  await tenant.revocations.resume({ subject: "grace" });
  assert.equal(await storage.get(token), null);
});

test("better-auth: a request can log its user out everywhere, and then in again", async () => {
  const storage = jetonStorage(tenant, { secret, subject: true });
  const logOut = async ({ userId }: { userId: string }): Promise<void> => {
    await tenant.logOut(userId);
  };
  const { api } = betterAuth({
    baseURL: "http://127.0.0.1:3000",
    secret,
    database: memoryAdapter({ user: [], account: [], session: [], verification: [] }),
    databaseHooks: { session: { create: { before: logOut } } },
    emailAndPassword: { enabled: true },
    secondaryStorage: storage,
    plugins: [storage.trackLogins],
  });

  const body = { name: "Dave", email: "dave@example.com", password: "correct horse" };
  const first = await api.signUpEmail({ body });
  const second = await api.signInEmail({ body });
  assert.equal(await storage.get(first.token ?? assert.fail()), null);
  assert(await storage.get(second.token));
});

test("if a GET request can't read the log position, its login counts as older than every logout", async () => {
  const position = (): Promise<bigint> => Promise.reject(new Error("timeout"));
  const authentication = new Authentication({ name: "owners", position, access: tenant.access });
  await authentication.beginPageView();
  assert.equal(await authentication.positionFor("alice"), BEFORE_ALL_LOGOUTS);
});

test("better-auth: a suspended session keeps its cookie until the sign-out", async (t) => {
  const storage = jetonStorage(tenant, { secret, subject: true });
  const { api } = betterAuth({
    baseURL: "http://127.0.0.1:3000",
    secret,
    database: memoryAdapter({ user: [], account: [], session: [], verification: [] }),
    emailAndPassword: { enabled: true },
    secondaryStorage: storage,
    plugins: [storage.trackLogins],
  });
  const body = { name: "Kim", email: "kim@example.com", password: "correct horse" };
  const login = await api.signUpEmail({ body, returnHeaders: true });
  const headers = new Headers({ cookie: login.headers.getSetCookie()[0]?.split(";")[0] ?? "" });
  const call = { headers, asResponse: true } as const;
  const deletesCookie = (response: Response): boolean =>
    response.headers.getSetCookie().join().includes("session_token=;");

  await tenant.revocations.suspend({ subject: login.response.user.id });
  assert.equal(await api.getSession({ headers }), null);
  assert.equal(deletesCookie(await api.getSession(call)), false);
  assert.equal(deletesCookie(await api.listSessions(call)), false);
  assert.equal(deletesCookie(await api.signOut(call)), true);

  // For a minute, another tab may just have received a new cookie.
  assert.equal(deletesCookie(await api.getSession(call)), false);
  const later = Date.now() + 61_000;
  t.mock.method(Date, "now", () => later);
  assert.equal(deletesCookie(await api.getSession(call)), true);
});

test("Auth.js: a suspended session keeps its cookie, and doesn't block a sign-in", async () => {
  const user = { id: "leo", email: "leo@example.com", emailVerified: null };
  const getUser = (): typeof user => user;
  const users = {
    getUser,
    createUser: getUser,
    updateUser: getUser,
    getUserByEmail: getUser,
    getUserByAccount: getUser,
    linkAccount: () => undefined,
  };
  const adapter = jetonSessions(tenant, { secret, subject: true, users });
  const config = {
    adapter,
    secret,
    providers: [],
    trustHost: true,
    basePath: "/auth",
    logger: { error: () => undefined },
  };
  const headers = { cookie: "authjs.session-token=token" };
  const visit = (): Promise<Response> =>
    Auth(new Request("http://127.0.0.1:3000/auth/session", { headers }), config);
  const expires = new Date(Date.now() + 600_000);
  await adapter.createSession?.({ sessionToken: "token", userId: "leo", expires });

  await tenant.revocations.suspend({ subject: "leo" });
  const response = await visit();
  assert.equal(await response.json(), null);
  assert.doesNotMatch(response.headers.getSetCookie().join(), /session-token/u);
  await adapter.getUserByAccount?.({ provider: "github", providerAccountId: "7" });
  assert.equal(await adapter.getSessionAndUser?.("token"), null);
  await tenant.revocations.resume({ subject: "leo" });
  assert.match(await (await visit()).text(), /leo@example/u);
});
