/** Tests that a slow request can't restore a session that has ended. */

import assert from "node:assert/strict";
import { randomBytes } from "node:crypto";
import { EventEmitter, once } from "node:events";
import { createServer, type RequestListener, type Server } from "node:http";
import type { AddressInfo } from "node:net";
import { after, before, test } from "node:test";
import { callbackify, promisify } from "node:util";

import { Auth, type AuthConfig } from "@auth/core";
import type { Adapter, AdapterUser } from "@auth/core/adapters";
import fastifyCookie from "@fastify/cookie";
import fastifySession from "@fastify/session";
import { betterAuth } from "better-auth";
import { memoryAdapter, type MemoryDB } from "better-auth/adapters/memory";
import express from "express";
import session from "express-session";
import fastify from "fastify";

import { jetonSessions } from "../../src/auth-js/index.js";
import { jetonStorage } from "../../src/better-auth/index.js";
import { JetonStore } from "../../src/express-session/index.js";
import type { Tenant } from "../../src/index.js";
import {
  jetonAdapter,
  type JetonAdapter,
  type Payload,
  type PreviousAdapter,
} from "../../src/oidc-provider/index.js";
import { Owners } from "../../src/storage/owners.js";
import { ReadSessions } from "../../src/storage/read-sessions.js";
import { SealedRecords } from "../../src/storage/sealed-records.js";
import { StorageSecrets } from "../../src/storage/secrets.js";
import { Cluster } from "../support/nodes.js";
import { rounds } from "../support/rounds.js";
import { until } from "../support/until.js";

declare module "express-session" {
  interface SessionData {
    user: string;
    seen: number;
  }
}
declare module "fastify" {
  interface Session {
    user: string;
    seen: number;
  }
}

const SECRET = randomBytes(32).toString("base64");

/** A generous timeout: these tests check races, not latency. */
const LONG_TIMEOUT = { timeoutMs: 60_000 };

let cluster: Cluster;
let tenants: readonly Tenant[];

before(async () => {
  cluster = await Cluster.start();
  const name = await cluster.tenant("sessions");
  const clients = [await cluster.client(LONG_TIMEOUT), await cluster.client(LONG_TIMEOUT)];
  tenants = clients.map((client) => client.tenant(name));
});

after(async () => {
  await cluster[Symbol.asyncDispose]();
});

function tenant(index: number): Tenant {
  return tenants[index % tenants.length] ?? assert.fail("no tenants");
}

/** Pauses and resumes slow requests. */
const gate = new EventEmitter();

/**
 * The same application for each framework. `/in` logs in, `/out` logs out, and `/me` returns the
 * user. `/slow` waits for `gate`, and then changes the session.
 */
const APPLICATIONS: Readonly<Record<string, (store: JetonStore) => Promise<RequestListener>>> = {
  "express-session": (store) => {
    const app = express();
    const cookie = { maxAge: 60_000 };
    app.use(session({ store, secret: SECRET, resave: false, saveUninitialized: false, cookie }));
    app.get("/in", (request, response) => {
      request.session.user = "alice";
      response.send("in");
    });
    app.get("/slow", async (request, response) => {
      gate.emit("waiting");
      await once(gate, "go");
      request.session.seen = Date.now();
      response.send("slow");
    });

    app.get("/out", (request, response, next) => {
      request.session.destroy((error) => {
        if (error) {
          next(error);
        } else {
          response.send("out");
        }
      });
    });

    app.get("/me", (request, response) => {
      response.send(request.session.user ?? "nobody");
    });
    return Promise.resolve(app as RequestListener);
  },
  "@fastify/session": async (store) => {
    const app = fastify();
    await app.register(fastifyCookie);
    const cookie = { maxAge: 60_000, secure: false };
    await app.register(fastifySession, { store, secret: SECRET, saveUninitialized: false, cookie });
    app.get("/in", (request) => {
      request.session.user = "alice";
      return "in";
    });
    app.get("/slow", async (request) => {
      gate.emit("waiting");
      await once(gate, "go");
      request.session.seen = Date.now();
      return "slow";
    });

    app.get("/out", async (request) => {
      await request.session.destroy();
      return "out";
    });
    app.get("/me", (request) => (request.session as { user?: string }).user ?? "nobody");
    await app.ready();
    return (request, response) => {
      app.routing(request, response);
    };
  },
};

function failIfCalled(): never {
  throw new Error("sessions need no other users");
}

async function serve(listener: RequestListener): Promise<{ server: Server; url: string }> {
  const server = createServer(listener).listen(0, "127.0.0.1");
  await once(server, "listening");
  return { server, url: `http://127.0.0.1:${String((server.address() as AddressInfo).port)}` };
}

for (const [name, make] of Object.entries(APPLICATIONS)) {
  test(`${name}: a slow request doesn't undo a logout`, async (t) => {
    const servers = await Promise.all(
      tenants.map(async (tenant) => {
        return await serve(await make(new JetonStore(tenant, { secret: SECRET, kind: name })));
      }),
    );

    t.after(() => {
      servers.forEach(({ server }) => {
        server.close();
        server.closeAllConnections();
      });
    });

    const [one = "", two = ""] = servers.map(({ url }) => url);
    const get = async (url: string, cookie = ""): Promise<Response> =>
      await fetch(url, { headers: { cookie } });
    for (let round = 0; round < rounds(200, 5); round++) {
      const signedIn = await get(`${one}/in`);
      // Read the whole body, because the session may not be stored yet when the headers arrive.
      assert.equal(await signedIn.text(), "in");
      const cookie = signedIn.headers.getSetCookie()[0]?.split(";")[0] ?? "";
      assert.equal(await (await get(`${two}/me`, cookie)).text(), "alice");

      const waiting = once(gate, "waiting");
      const slow = get(`${one}/slow`, cookie);
      await waiting;
      assert.equal(await (await get(`${two}/out`, cookie)).text(), "out");

      gate.emit("go");
      assert.equal(await (await slow).text(), "slow");
      for (const url of [one, two]) {
        assert.equal(await (await get(`${url}/me`, cookie)).text(), "nobody");
      }
    }
  });

  test(`${name}: a logout during a suspension ends the session, and a visit doesn't`, async (t) => {
    const store = new JetonStore(tenant(0), { secret: SECRET, kind: name });
    const { server, url } = await serve(await make(store));
    t.after(() => {
      server.close();
      server.closeAllConnections();
    });
    const logIn = async (): Promise<string> => {
      const response = await fetch(`${url}/in`);
      await response.text();
      return response.headers.getSetCookie()[0]?.split(";")[0] ?? "";
    };

    const visit = async (path: string, cookie: string): Promise<string> =>
      await (await fetch(url + path, { headers: { cookie } })).text();
    const ended = await logIn();
    const stored = await logIn();
    await tenant(1).revocations.suspend("whole tenant");
    const during = [await visit("/out", ended), await visit("/me", stored)];
    await tenant(1).revocations.resume("whole tenant");
    assert.deepEqual(during, ["out", "nobody"]);
    assert.deepEqual([await visit("/me", ended), await visit("/me", stored)], ["nobody", "alice"]);
  });
}

test("a slow request doesn't renew a session that has expired", async () => {
  for (const secret of [[SECRET], [SECRET, randomBytes(32)]]) {
    const storage = jetonStorage(tenant(0), { secret, kind: "expiring" });
    const id = randomBytes(16).toString("hex");
    await storage.set(id, "alice", 600);
    assert.equal(await storage.get(id), "alice");
    await storage.set(id, "alice", 0.001);
    await until("it has expired", async () => (await storage.get(id)) === null);
    await storage.set(id, "alice", 600);
    assert.equal(await storage.get(id), null);
  }
});

test("a slow request can't restore an ended session, however many other sessions are read meanwhile", async (t) => {
  const record = { originPosition: 3n, createdPosition: 4n, roots: {} };
  const put = t.mock.fn<(...call: unknown[]) => object>(() => ({ outcome: "put" }));
  const records = { get: () => ({ outcome: "found", record, text: "alice" }), put };
  const owners = new Owners(tenant(0), "the test", [], { subject: false });
  const sessions = new ReadSessions(records as never, undefined, {
    owners,
    lifetimeOf: () => ({}),
  });
  for (let id = 0; id <= 100_000; id++) {
    await sessions.read(String(id));
  }
  await sessions.save("0", "alice", {});
  assert.deepEqual(put.mock.calls[0]?.arguments[2], {
    authenticatedAt: 3n,
    created: 4n,
    login: { anonymous: false },
  });
});

const TENANT_WIDE_REVOCATIONS: Readonly<Record<string, (tenant: Tenant) => Promise<unknown>>> = {
  "whole-tenant": (tenant) => tenant.revocations.revoke({ where: "whole tenant" }),
  "all-users": (tenant) => tenant.logOutAllUsers(),
};

for (const [name, end] of Object.entries(TENANT_WIDE_REVOCATIONS)) {
  test(`${name}: a revocation during a slow request stays in force`, async () => {
    const own = (await cluster.client(LONG_TIMEOUT)).tenant(await cluster.tenant(name));
    const store = new JetonStore(own, { secret: SECRET });
    const load = promisify(store.get.bind(store));
    const save = promisify(store.set.bind(store));
    const storage = jetonStorage(own, { secret: SECRET });
    const id = randomBytes(16).toString("hex");
    const write = async (name: string): Promise<void> => {
      await save(name, { cookie: new session.Cookie(), user: "alice", seen: 0 });
      await storage.set(name, "alice", 60);
    };
    const read = async (name: string): Promise<boolean[]> =>
      [await load(name), await storage.get(name)].map((found) => found !== null);
    await write(id);
    assert.deepEqual(await read(id), [true, true]);

    await end(own);
    assert.deepEqual(await read(id), [false, false]);
    await write(id);
    assert.deepEqual(await read(id), [false, false]);

    const later = randomBytes(16).toString("hex");
    await write(later);
    assert.deepEqual(await read(later), [true, true]);
  });
}

test("better-auth: a process that starts during a suspension can still log users out", async () => {
  const database = memoryAdapter({ user: [], account: [], session: [], verification: [] });
  const [first, second] = await Promise.all(
    tenants.map(async (tenant) => {
      const secondaryStorage = jetonStorage(tenant, { secret: SECRET });
      const options = {
        baseURL: "http://127.0.0.1:3000",
        secret: SECRET,
        database,
        secondaryStorage,
      };
      return (await betterAuth(options).$context).internalAdapter;
    }),
  );
  assert(first !== undefined && second !== undefined);

  const storage = jetonStorage(tenant(0), { secret: SECRET });
  const one = await first.createSession("alice");
  const stored = await first.createSession("alice");
  const all = await first.createSession("bob");
  await tenant(1).revocations.suspend("whole tenant");
  try {
    await second.deleteSession(one.token);
    await second.deleteUserSessions("bob");
  } finally {
    await tenant(1).revocations.resume("whole tenant");
  }

  const left = await Promise.all([one, stored, all].map(({ token }) => storage.get(token)));
  assert.deepEqual(left.map(Boolean), [false, true, false]);
});

test("better-auth: logouts during a suspension end sessions in the previous storage", async () => {
  const values = new Map<string, string>();
  const previous = {
    get: (key: string) => values.get(key),
    set: (key: string, value: string) => values.set(key, value),
    delete: (key: string) => {
      values.delete(key);
    },
    getAndDelete: failIfCalled,
    increment: failIfCalled,
  };

  const database = memoryAdapter({ user: [], account: [], session: [], verification: [] });
  const options = { baseURL: "http://127.0.0.1:3000", secret: SECRET, database };
  const secondaryStorage = jetonStorage(tenant(0), { secret: SECRET, previous });
  const { internalAdapter: former } = await betterAuth({ ...options, secondaryStorage: previous })
    .$context;
  const { internalAdapter: current } = await betterAuth({ ...options, secondaryStorage }).$context;

  const sessionOf = async (userId: string): Promise<string> => {
    const { token, ...session } = await former.createSession(userId);
    const createdAt = new Date(Date.now() - 1_000);
    values.set(
      token,
      JSON.stringify({ session: { ...session, token, createdAt }, user: { id: userId } }),
    );
    return token;
  };

  const single = await sessionOf("carol");
  const remaining = await sessionOf("carol");
  const unlisted = await sessionOf("dave");
  values.delete("active-sessions-dave");
  const listed = await sessionOf("dave");

  // Store an old logout time in Jeton. The logout below writes its time to the previous storage,
  // and that later time must take precedence.
  await secondaryStorage.set("revoked-sessions-before-dave", "1", 60);
  assert(await current.findSession(unlisted));
  await tenant(1).revocations.suspend("whole tenant");
  try {
    await current.deleteSession(single);
    await current.deleteUserSessions("dave");
  } finally {
    await tenant(1).revocations.resume("whole tenant");
  }

  const sessions = await Promise.all(
    [single, remaining, unlisted, listed].map((token) => current.findSession(token)),
  );
  assert.deepEqual(sessions.map(Boolean), [false, true, false, false]);
});

test("Auth.js: a slow request doesn't undo a logout", async () => {
  // @auth/pg-adapter returns numeric ids, despite the declared type.
  const alice: AdapterUser = {
    id: 1 as unknown as string,
    email: "alice@example.com",
    emailVerified: null,
  };

  let isSlow = false;
  const users: Adapter = {
    ...{ createUser: failIfCalled, updateUser: failIfCalled, linkAccount: failIfCalled },
    ...{ getUserByEmail: failIfCalled, getUserByAccount: failIfCalled },
    getUser: async () => {
      if (isSlow) {
        gate.emit("waiting");
        await once(gate, "go");
      }
      return alice;
    },
  };

  const adapter = jetonSessions(tenant(0), { secret: SECRET, users, namesSubjects: true });
  const config: AuthConfig = {
    ...{ adapter, secret: SECRET, trustHost: true, providers: [], basePath: "/auth" },
    // Set `updateAge` to 0, so that each request writes the session.
    session: { strategy: "database", updateAge: 0 },
    logger: {
      error: (error) => {
        throw error;
      },
    },
  };

  const sessionToken = async (): Promise<string> => {
    const token = randomBytes(32).toString("hex");
    const expires = new Date(Date.now() + 60_000);
    await adapter.createSession?.({ sessionToken: token, userId: alice.id, expires });
    return token;
  };

  const send = async (token: string): Promise<unknown> => {
    const headers = { cookie: `authjs.session-token=${token}` };
    const response = await Auth(new Request("http://localhost/auth/session", { headers }), config);
    return ((await response.json()) as { user?: { email: string } } | null)?.user?.email;
  };

  for (let round = 0; round < rounds(200, 5); round++) {
    const token = await sessionToken();
    assert.equal(await send(token), alice.email);
    isSlow = true;
    const waiting = once(gate, "waiting");
    const slow = send(token);
    await waiting;
    isSlow = false;
    assert.equal((await adapter.deleteSession?.(token))?.userId, alice.id, "for the event signOut");

    gate.emit("go");
    await slow;
    assert.equal(await send(token), undefined);
  }

  const token = await sessionToken();
  await tenant(1).logOut("1");
  assert.equal(await send(token), undefined, "logged out everywhere");

  const mailed = { identifier: alice.email, token: "a token that was mailed" };
  await adapter.createVerificationToken?.({ ...mailed, expires: new Date(Date.now() + 60_000) });
  const used = await Promise.all(
    [1, 2, 3].map(async () => await adapter.useVerificationToken?.(mailed)),
  );
  assert.equal(used.filter((value) => value !== null).length, 1);
});

test("Auth.js: a database session migrates to Jeton when it is extended, and can be revoked", async () => {
  const alice: AdapterUser = { id: "of old", email: "alice@example.com", emailVerified: null };
  const expires = new Date(Date.now() + 60_000);
  const stored = new Map(["one", "two"].map((sessionToken) => [sessionToken, { sessionToken }]));
  const users: Adapter = {
    getUser: () => alice,
    getSessionAndUser: (sessionToken) =>
      stored.has(sessionToken)
        ? { session: { sessionToken, userId: alice.id, expires }, user: alice }
        : null,
    updateSession: failIfCalled,
    // Some databases throw when they delete a missing session.
    deleteSession: (sessionToken) => {
      assert(stored.delete(sessionToken), "there is no such session");
    },
  };

  const adapter = jetonSessions(tenant(0), { secret: SECRET, users, namesSubjects: true });
  const read = async (token: string): Promise<unknown> =>
    (await adapter.getSessionAndUser?.(token))?.session ?? null;
  const later = new Date(Date.now() + 120_000);
  const extended = { sessionToken: "one", userId: alice.id, expires: later };
  const extend = async (): Promise<unknown> =>
    await adapter.updateSession?.({ sessionToken: "one", expires: later });
  await Promise.all([extend(), extend(), extend()]);
  assert.deepEqual([[...stored.keys()], await read("one")], [["two"], extended]);

  await tenant(1).revocations.revoke({ where: { subject: alice.id } });
  assert.equal(await read("one"), null);
  await adapter.deleteSession?.("two");
  assert.deepEqual([stored.size, await read("two")], [0, null]);
});

test("better-auth: four concurrent sign-ins are all listed and revoked together", async () => {
  const database: MemoryDB = { user: [], account: [], session: [], verification: [] };
  const baseURL = "http://127.0.0.1:3000";
  // Skip real password hashing, which would make the sign-ins run one after another.
  const password = {
    hash: (password: string) => Promise.resolve(password),
    verify: ({ hash, password }: { hash: string; password: string }) =>
      Promise.resolve(hash === password),
  };

  const auths = tenants.map((tenant) =>
    betterAuth({
      ...{ baseURL, secret: SECRET, database: memoryAdapter(database) },
      emailAndPassword: { enabled: true, password },
      rateLimit: { enabled: false },
      secondaryStorage: jetonStorage(tenant, { secret: SECRET }),
    }),
  );

  const [one, two] = auths;
  assert(one !== undefined && two !== undefined);
  const headersOf = (answered: Headers): Headers => {
    const cookies = answered.getSetCookie().map((set) => set.split(";")[0]);
    return new Headers({ cookie: cookies.join("; "), origin: baseURL });
  };

  for (let round = 0; round < rounds(200, 5); round++) {
    const body = { email: `${String(round)}@example.com`, password: "correct horse" };
    await one.api.signUpEmail({ body: { ...body, name: "Alice" } });
    const signIns: readonly Headers[] = await Promise.all(
      [one, two, one, two].map(async ({ api }) => {
        const { headers } = await api.signInEmail({ body, returnHeaders: true });
        return headersOf(headers);
      }),
    );

    const [first, ...others] = signIns;
    assert(first !== undefined);
    assert.equal((await two.api.listSessions({ headers: first })).length, 5, "none is missing");

    await two.api.revokeOtherSessions({ headers: first });
    const left: readonly unknown[] = await Promise.all(
      others.map((headers) => one.api.getSession({ headers })),
    );
    assert.deepEqual(left, [null, null, null], "none survives");
    assert.equal((await one.api.listSessions({ headers: first })).length, 1);
  }
});

test("values read during a secret rotation stay readable after the old secret is removed", async () => {
  const fresh = randomBytes(32);
  const secrets = [[SECRET], [fresh, SECRET], [fresh]];
  const stores = secrets.map((secret) => new JetonStore(tenant(0), { secret, kind: "replaced" }));
  const read = async (store: JetonStore | undefined, id: string): Promise<string | undefined> =>
    await new Promise((resolve) => {
      store?.get(id, (_, session?: session.SessionData | null) => {
        resolve(session?.user);
      });
    });

  const cookie = new session.Cookie();
  for (const user of ["alice", "bob"]) {
    await new Promise((resolve) => stores[0]?.set(user, { cookie, user, seen: 0 }, resolve));
  }

  assert.equal(await read(stores[1], "alice"), "alice");
  assert.deepEqual(
    [await read(stores[2], "alice"), await read(stores[2], "bob")],
    ["alice", undefined],
  );

  const storages = secrets.map((secret) =>
    jetonStorage(tenant(1), { secret, kind: "replaced-kv" }),
  );
  const list = (...tokens: string[]): string =>
    JSON.stringify(tokens.map((token) => ({ token, expiresAt: Date.now() + 60_000 })));
  await storages[0]?.set("active-sessions-alice", list("one"), 60);
  await storages[1]?.set("active-sessions-alice", list("one", "two"), 60);
  assert.equal(
    await storages[2]?.get("active-sessions-alice"),
    await storages[1]?.get("active-sessions-alice"),
  );
  assert.match((await storages[2]?.get("active-sessions-alice")) ?? "", /one.*two/u);
});

test("a value stays readable while two processes re-encrypt it with different secrets", async () => {
  const fresh = randomBytes(32);
  const at = (node: number, secrets: (string | Buffer)[]): SealedRecords =>
    new SealedRecords(tenant(node), "moving", new StorageSecrets(tenant(node), "moving", secrets));
  const one = at(0, [SECRET, fresh]);
  const other = at(1, [fresh, SECRET]);
  await one.put("id", "alice");
  const use = async (records: SealedRecords): Promise<void> => {
    for (let round = 0; round < 50; round++) {
      assert.equal((await records.find("id"))?.text, "alice");
      await records.put("id", "alice");
    }
  };

  await Promise.all([one, other, one, other, one, other].map(use));
  assert.equal(await other.find("another id"), undefined);
});

test(
  "a lookup with two storage secrets never loops forever, whatever the record's state",
  { timeout: 120_000 },
  async () => {
    const acme = tenant(0);
    const secrets = new StorageSecrets(acme, "gone", [randomBytes(32), SECRET]);
    const records = new SealedRecords(acme, "gone", secrets);
    const ends: Record<string, (id: string) => Promise<unknown>> = {
      revoked: (subject) => acme.logOut(subject),
      suspended: (subject) => acme.revocations.suspend({ subject }),
      deleted: (id) => records.delete(id),
      ended: (id) => records.end(id),
      consumedAndDeleted: (id) => records.consume(id).then(() => records.delete(id)),
    };

    for (const [id, end] of Object.entries(ends)) {
      const writeOptions = { roots: { subject: id }, lifetimeMs: 600_000 };
      assert.equal((await records.put(id, "a value", writeOptions)).outcome, "put");
      await end(id);
      assert.equal((await records.find(id))?.text, undefined, id);
      assert.equal((await records.consume(id)).outcome, "refused", id);
    }
  },
);

test("a lookup fails with OVERLOADED if the value is re-encrypted during every attempt", async (t) => {
  const acme = (await cluster.client(LONG_TIMEOUT)).tenant(tenant(0).name).strict();
  const secrets = new StorageSecrets(acme, "restless", [randomBytes(32), SECRET]);
  // After finding nothing, a lookup uses a transaction to confirm that the value is absent. Make
  // that transaction always report that the value exists.
  t.mock.method(acme, "transact", () => Promise.resolve({ outcome: "otherwise" }));
  const lookup = new SealedRecords(acme, "restless", secrets).find("id");
  await assert.rejects(lookup, { reason: "OVERLOADED", retriable: true });
});

test("a read by index key finds the newest value while processes use different secrets", async () => {
  const fresh = randomBytes(32);
  const [one, other] = [
    [SECRET, fresh],
    [fresh, SECRET],
  ].map((secret) => jetonAdapter(tenant(0), { secret, prefix: "indexed:" })("Session"));
  assert(one !== undefined && other !== undefined);

  await one.upsert("first id", { uid: "u", n: 1 }, 600);
  await other.destroy("first id");
  await other.upsert("second id", { uid: "u", n: 2 }, 600);
  const use = async (sessions: JetonAdapter): Promise<void> => {
    for (let round = 0; round < 20; round++) {
      assert.deepEqual(await sessions.findByUid("u"), { uid: "u", n: 2 });
      await sessions.upsert("second id", { uid: "u", n: 2 }, 600);
    }
  };

  await Promise.all([one, other, one, other].map(use));
  assert.equal(await one.findByUid("another uid"), undefined);
});

test("a logout during a suspension ends the session", async () => {
  const alice: AdapterUser = { id: "away", email: "alice@example.com", emailVerified: null };
  const users: Adapter = { getUser: () => alice };
  const adapter = jetonSessions(tenant(0), { secret: SECRET, users, namesSubjects: true });
  const expires = new Date(Date.now() + 600_000);
  await adapter.createSession?.({ sessionToken: "stays", userId: alice.id, expires });

  for (const what of [{ subject: alice.id }, "whole tenant"] as const) {
    const sessionToken = JSON.stringify(what);
    await adapter.createSession?.({ sessionToken, userId: alice.id, expires });
    await tenant(1).revocations.suspend(what);
    const ended = await adapter.deleteSession?.(sessionToken);
    await tenant(1).revocations.resume(what);
    assert.equal(ended?.userId, alice.id, "for the event signOut");
    // A slow request stores the session again.
    await adapter.createSession?.({ sessionToken, userId: alice.id, expires });
    assert.equal(await adapter.getSessionAndUser?.(sessionToken), null, sessionToken);
  }

  assert.equal((await adapter.getSessionAndUser?.("stays"))?.user, alice);
});

/** A previous store that holds one user's session. */
class FakePreviousStore {
  readonly id = randomBytes(16).toString("hex");
  readonly session = { cookie: { originalMaxAge: 600_000 }, user: "alice", seen: 0 };
  isThere = true;
  /**
   * An action to run during the next read, which simulates a concurrent change by another process.
   */
  meanwhile: (() => Promise<unknown>) | undefined;

  async read<T>(value: T): Promise<T | undefined> {
    const { meanwhile } = this;
    this.meanwhile = undefined;
    await meanwhile?.();
    return this.isThere ? value : undefined;
  }

  remove(): Promise<void> {
    this.isThere = false;
    return Promise.resolve();
  }
}

/**
 * Loads and saves a session through a Jeton adapter. The session is initially in the previous
 * store.
 */
interface MigrationActions {
  readonly load: () => Promise<unknown>;
  readonly save: () => Promise<unknown>;
}

const MIGRATION_CASES: Readonly<
  Record<string, (tenant: Tenant, former: FakePreviousStore) => MigrationActions>
> = {
  "express-session": (tenant, former) => {
    const stored = former.session as session.SessionData;
    const get = callbackify(async (id: string) => await former.read({ ...stored, id }));
    const destroy = (_: string, done?: () => void): void => void former.remove().then(done);
    const store = new JetonStore(tenant, { secret: SECRET, previous: { get, destroy } });
    return {
      load: () => promisify(store.get.bind(store))(former.id),
      save: () => promisify(store.touch.bind(store))(former.id, stored),
    };
  },
  "better-auth": (tenant, former) => {
    const previous = { get: () => former.read("alice"), delete: () => former.remove() };
    const storage = jetonStorage(tenant, { secret: SECRET, previous });
    return { load: () => storage.get(former.id), save: () => storage.set(former.id, "alice", 600) };
  },
  "Auth.js": (tenant, former) => {
    const user = { id: "alice", email: "alice@example.com", emailVerified: null };
    const expires = new Date(Date.now() + 600_000);
    const session = { sessionToken: former.id, userId: user.id, expires };
    const users: Adapter = {
      getUser: () => user,
      getSessionAndUser: async () => (await former.read({ session, user })) ?? null,
      deleteSession: () => former.remove(),
    };

    const adapter = jetonSessions(tenant, { secret: SECRET, users });
    return {
      load: async () => await adapter.getSessionAndUser?.(former.id),
      save: async () => await adapter.updateSession?.(session),
    };
  },
  "oidc-provider": (tenant, former) => {
    const payload = { jti: former.id, uid: "u", accountId: "alice", loginTs: 1 };
    const find = (): Promise<Payload | undefined> => former.read(payload);
    const destroy = (): Promise<void> => former.remove();
    const previous = (): PreviousAdapter => ({
      ...{ find, findByUid: find, destroy },
      ...{ findByUserCode: failIfCalled, revokeByGrantId: failIfCalled },
    });
    const options = { secret: SECRET, namesSubjects: true, previous };
    const sessions = jetonAdapter(tenant, options)("Session");
    return {
      load: () => sessions.find(former.id),
      save: () => sessions.upsert(former.id, payload, 600),
    };
  },
};

for (const [index, [name, make]] of Object.entries(MIGRATION_CASES).entries()) {
  test(`${name}: a session stays readable during its migration, and isn't restored after it has ended`, async () => {
    const own = (await cluster.client(LONG_TIMEOUT)).tenant(
      await cluster.tenant(`moving-${String(index)}`),
    );
    const former = new FakePreviousStore();
    const slow = make(own, former);
    const other = make(own, former);
    former.meanwhile = async () => {
      assert(await other.load(), "it is read from the former store");
      await other.save();
    };
    assert(await slow.load(), "it is found although it has just moved");

    await own.revocations.revoke({ where: "whole tenant" });
    await slow.save();
    assert.equal((await other.load()) ?? null, null);
  });
}
