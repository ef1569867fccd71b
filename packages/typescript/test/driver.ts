/**
 * Lets `conformance/run` of the repository perform its stories with this client.
 *
 * It passes each argument on as it came, so that the client's own checks are what the stories test.
 */

import process from "node:process";
import { createInterface } from "node:readline";
import { setTimeout as sleep } from "node:timers/promises";

import {
  accepted,
  Client,
  JetonError,
  RefusedError,
  step,
  when,
  type AccessClaims,
  type Issued,
  type Lease,
  type Refresh,
  type RevocationView,
  type Tenant,
  type UpstreamTokens,
  type Vault,
  type VaultToken,
} from "../src/index.js";

/** A question as a careful program would put it. The stories also put careless ones. */
interface Question extends Record<Text, string> {
  readonly id: number;
  readonly of: number;
  readonly via?: string;
  readonly strict?: boolean;
  readonly misspelt?: object;
  readonly reach?: "configured";
  readonly work?: string;
  readonly work_ms?: number;
  readonly refused?: boolean;
  readonly allow_stale?: boolean;
  readonly unloaded?: boolean;
  readonly secrets: string[];
  readonly claims: object;
  readonly absent?: { kind: string; key: string };
  readonly puts: { kind: string; key: string; value: string }[];
}

type Text =
  | ("do" | "tenant" | "as" | "handle" | "endpoints" | "subject" | "client" | "session" | "token")
  | ("family" | "kind" | "key" | "index_key" | "guesser" | "event" | "details" | "lock" | "secret")
  | ("result" | "name" | "upstream" | "position" | "before_ms");

type Response = Record<string, unknown> & { readonly outcome: string };
type Verb = (tenant: Tenant, asked: Question, call: { signal: AbortSignal }) => Promise<Response>;

const handles = new Map<string, unknown>();
const running = new Map<number, AbortController>();
const lastTokens = new Map<string, VaultToken>();

const number = (it: unknown): unknown => (it === "NaN" ? NaN : it);
const position = (it: unknown): unknown => (typeof it === "number" ? BigInt(it) : number(it));
const date = (it: unknown): Date => new Date(number(it) as number);
const text = (bytes: Uint8Array): string => Buffer.from(bytes).toString();

/** The fields whose names or types differ between the stories and the client. */
const FIELDS: Record<string, readonly [string, (value: unknown) => unknown]> = {
  family: ["familyId", (it) => it],
  position: ["position", position],
  version: ["version", position],
  request_id: ["requestId", (it) => new TextEncoder().encode(String(it))],
  authenticated_at: ["authenticatedAt", position],
  issued_at_ms: ["issuedAt", date],
  expires_at_ms: ["expiresAt", date],
  created_before_ms: ["createdBefore", date],
  expires_in: ["expiresAt", (it) => (it === null ? it : date(Date.now() + Number(it) * 1_000))],
};

/** The fields with these names that are present, as the client calls them. Their type suits every call. */
function pick(given: object, ...names: string[]): never {
  const present = Object.entries(given).filter(([name]) => names.includes(name));
  const fields = present.map(([name, value]): [string, unknown] => {
    const camel = name.replace(/_(.)/gu, (_, letter: string) => letter.toUpperCase());
    const [ours, convert] = FIELDS[name] ?? [camel, number];
    return [ours, convert(value)];
  });
  return { ...Object.fromEntries(fields), ...(given as Partial<Question>).misspelt } as never;
}

function claimsOf({ claims }: Question): AccessClaims {
  return pick(claims, ...Object.keys(claims));
}

function tokensOf(given: object): UpstreamTokens {
  return pick(given, "access_token", "refresh_token", "expires_in");
}

function issued({
  outcome,
  token,
  familyId,
  position,
  expiresAt,
}: Issued & { outcome: string }): Response {
  return {
    outcome,
    token: token.expose(),
    family: familyId,
    position,
    expires_at_ms: expiresAt.getTime(),
  };
}

/** The outcome and position of a call, perhaps under the stories' name for that outcome. */
async function done(
  call: Promise<{ outcome: string; position: bigint }>,
  name?: string,
): Promise<Response> {
  const { outcome, position } = accepted(await call);
  return { outcome: name ?? outcome, position };
}

async function all<T, U>(items: AsyncIterable<T>, convert: (item: T) => U): Promise<U[]> {
  const converted = [];
  for await (const item of items) {
    converted.push(convert(item));
  }
  return converted;
}

const OF_TOKENS: Record<string, Verb> = {
  async issue({ tokens }, asked, call) {
    const names = ["subject", "client", "device", "session", "grace_ms", "lifetime_ms"];
    return issued(accepted(await tokens.issue(pick(asked, ...names, "authenticated_at"), call)));
  },
  async refresh({ tokens }, asked, call) {
    const it = accepted(await tokens.refresh(asked.token, pick(asked, "client"), call));
    return it.outcome === "superseded" ? { outcome: it.outcome } : issued(it);
  },
  validate: ({ tokens }, { token }, call) => done(tokens.validate(token, call)),
  touch: ({ tokens }, { token }, call) => done(tokens.touch(token, call), "touched"),
  async family({ families }, { family }, call) {
    const { generation, subject, version } = accepted(await families.get(family, call)).family;
    return { outcome: "found", generation, subject, version };
  },
  update_family: ({ families }, asked, call) =>
    done(families.update(asked.family, pick(asked, "version", "attributes"), call)),
  async list_families({ families }, asked, call) {
    const found = families.list(pick(asked, "subject", "client"), call);
    return { outcome: "found", subjects: await all(found, (it) => it.subject) };
  },
  async count_families({ families }, asked, call) {
    const counted = accepted(await families.count(pick(asked, "subject", "client"), call));
    return { outcome: "found", count: counted.families };
  },
  create_session: ({ sessions }, asked, call) =>
    done(sessions.create(pick(asked, "session", "subject", "device"), call)),
  touch_session: ({ sessions }, { session }, call) => done(sessions.touch(session, call)),
  async end_session({ sessions }, { session }, call) {
    return { outcome: "ended", clients: accepted(await sessions.end(session, call)).clients };
  },
  async get_session({ sessions }, { session }, call) {
    const { subject } = accepted(await sessions.get(session, call)).session;
    return { outcome: "found", subject };
  },
  async list_sessions({ sessions }, { subject }, call) {
    return {
      outcome: "found",
      sessions: await all(sessions.list(subject, call), (it) => it.session),
    };
  },
  async list_session_clients({ sessions }, { session }, call) {
    return { outcome: "found", clients: await all(sessions.clients(session, call), String) };
  },
};

const OF_RECORDS: Record<string, Verb> = {
  put({ records }, asked, call) {
    const names = ["kind", "key", "value", "lifetime_ms", "preconditions", "index_keys", "roots"];
    return done(records.put(pick(asked, ...names), call));
  },
  update: ({ records }, asked, call) =>
    done(records.update(asked.kind, asked.key, pick(asked, "value"), call)),
  delete: ({ records }, { kind, key }, call) => done(records.delete(kind, key, call)),
  async get({ records }, { kind, key }, call) {
    const { record } = accepted(await records.get(kind, key, call));
    return { outcome: "found", value: text(record.value) };
  },
  async look_up({ records }, { kind, key, guesser }, call) {
    const { record } = accepted(await records.lookUp(kind, { key }, guesser, call));
    return { outcome: "found", value: text(record.value) };
  },
  async consume({ records }, asked, call) {
    const first = accepted(
      await records.consume(pick(asked, "kind", "key", "preconditions"), call),
    );
    return { outcome: "first", value: text(first.value) };
  },
  seen_once({ records }, asked, call) {
    const names = ["kind", "issuer", "id", "expires_at_ms", "issued_at_ms"];
    const proof = pick({ ...asked, id: asked.key }, ...names);
    return done(records.seenOnce(proof, call), "first");
  },
  async find({ records }, { kind, index_key }, call) {
    const values = await all(records.find(kind, index_key, call), (it) => text(it.value));
    return { outcome: "found", values };
  },
  delete_all: ({ records }, { kind, index_key }, call) =>
    done(records.deleteAll(kind, index_key, call)),
  collect_expired: ({ records }, { kind, before_ms }, call) =>
    done(records.collectExpired(kind, date(before_ms), call)),
  async transact(tenant, { puts, absent }, call) {
    const conditions = absent && [when.recordAbsent(absent.kind, absent.key)];
    const it = await tenant.transact({ when: conditions, steps: puts.map(step.putRecord) }, call);
    const { outcome } = accepted(it.outcome === "stopped" ? it.answer : it);
    return { outcome: outcome === "otherwise" ? "unmet" : outcome };
  },
};

const OF_REVOCATIONS: Record<string, Verb> = {
  log_out: (tenant, { subject }, call) => done(tenant.logOut(subject, call)),
  log_out_all_users: (tenant, _, call) => done(tenant.logOutAllUsers(call)),
  reauthenticate: ({ revocations }, { subject }, call) =>
    done(revocations.requireReauthentication(subject, call), "revoked"),
  revoke_where({ revocations }, asked, call) {
    const names = ["subject", "client", "device", "created_before_ms"];
    return done(revocations.revoke({ where: pick(asked, ...names) }, call));
  },
  revoke: ({ families }, { family }, call) => done(families.revoke(family, call), "revoked"),
  revoke_token: ({ tokens }, { token, client }, call) =>
    done(tokens.revoke(token, client, call), "revoked"),
  revoke_access: ({ access }, asked, call) =>
    done(access.revoke(pick(asked, "jti", "client", "expires_at_ms"), call), "revoked"),
  suspend: ({ revocations }, { subject }, call) => done(revocations.suspend({ subject }, call)),
  resume: ({ revocations }, { subject }, call) => done(revocations.resume({ subject }, call)),
  get_revocation: ({ revocations }, { position }, call) =>
    done(revocations.get(BigInt(position), call)),
  async wait_for_all({ revocations }, { position }, call) {
    const { pending } = await revocations.waitForAll(BigInt(position), 10_000, call);
    return { outcome: pending.length === 0 ? "applied" : "lags" };
  },
  position: async (tenant, _, call) => ({
    outcome: "found",
    position: await tenant.position(call),
  }),
  async check({ access }, asked, call) {
    const { answers } = accepted(await access.check([claimsOf(asked)], call));
    return { outcome: answers[0]?.verdict ?? "error" };
  },
  async track_access({ access }, asked, call) {
    return { outcome: "tracked", uri: accepted(await access.track(claimsOf(asked), call)).uri };
  },
  send_signal: ({ revocations }, { subject, event, details }, call) =>
    done(revocations.sendSignal(subject, event, JSON.parse(details) as never, call)),
};

/** Keeps what a call has made under the question's name. */
function keep(asked: Question, made: unknown, outcome: string): Promise<Response> {
  handles.set(asked.as, made);
  return Promise.resolve({ outcome });
}

function refreshAt(url: string): Refresh {
  return async (old, signal) => {
    const body = JSON.stringify({ refresh_token: old?.refreshToken ?? null });
    const response = await fetch(url, { method: "POST", body, signal });
    if (!response.ok) {
      throw response.status === 400 ? new Error("invalid_grant") : new TypeError("a bug");
    }
    return tokensOf((await response.json()) as object);
  };
}

type Watch = ReturnType<Tenant["watch"]>;

const OF_HANDLES: Record<string, Verb> = {
  connect: (_, asked) =>
    keep(asked, new Client(pick(asked, "endpoints", "reach", "timeout_ms")), "connected"),
  async close(_, { handle }) {
    const it = handles.get(handle) as Client | RevocationView | Watch | undefined;
    if (it instanceof Client) {
      await it[Symbol.asyncDispose]();
    } else if (it !== undefined && "close" in it) {
      it.close();
    } else {
      void it?.return();
    }
    return { outcome: "closed" };
  },
  cancel(_, { of }) {
    running.get(of)?.abort();
    return Promise.resolve({ outcome: "cancelled" });
  },
  async lock({ locks }, asked, call) {
    const options = { ...call, ...(pick(asked, "ttl_ms", "wait_ms") as object) };
    const it = accepted(await locks.acquire(asked.lock, options));
    if (it.outcome === "held") {
      return { outcome: "HELD" };
    }
    return { ...(await keep(asked, it.lease, "granted")), fence: it.lease.fence };
  },
  async get_lock({ locks }, { lock }, call) {
    return { outcome: "found", held: accepted(await locks.get(lock, call)).held !== undefined };
  },
  is_held: (_, { handle }) =>
    Promise.resolve({ outcome: "found", held: (handles.get(handle) as Lease).isHeld }),
  async release(_, { handle }) {
    await (handles.get(handle) as Lease).release();
    return { outcome: "released" };
  },
  async single_flight({ locks }, asked, call) {
    const { lock, secret } = asked;
    const { result, shared } = await locks.singleFlight(
      lock,
      { ...call, secret },
      async ({ signal }) => {
        await sleep(asked.work_ms ?? 0, undefined, { signal });
        if (asked.work !== undefined) {
          throw asked.work === "fails" ? new Error("it has failed") : new TypeError("a bug");
        }
        return asked.result;
      },
    );
    return { outcome: "landed", result: text(result), shared };
  },
  async view(tenant, asked) {
    const view = tenant.view(asked.allow_stale === true ? { onStale: "allow" } : {});
    handles.set(asked.as, view);
    if (asked.unloaded === true) {
      return { outcome: "opened" };
    }
    await view.fresh(0n, { timeoutMs: 30_000 });
    return { outcome: "fresh" };
  },
  view_check(_, asked) {
    const view = handles.get(asked.handle) as RevocationView;
    return Promise.resolve({ outcome: view.check(claimsOf(asked)).verdict });
  },
  async view_ask(_, asked, call) {
    const view = handles.get(asked.handle) as RevocationView;
    return { outcome: (await view.checkOrAsk(claimsOf(asked), call)).verdict };
  },
  watch: (tenant, asked) => keep(asked, tenant.watch({ from: "snapshot" }), "watching"),
  async next(_, { handle }) {
    const watch = handles.get(handle) as Watch;
    let { value } = await watch.next();
    while (value?.isIncomplete === true) {
      ({ value } = await watch.next());
    }
    if (!value) {
      throw new Error("the watch has ended");
    }
    return { outcome: value.snapshot ? "snapshot" : "event", position: value.position };
  },
  vault: (tenant, asked) =>
    keep(asked, tenant.vault({ secret: asked.secrets.map((it) => Buffer.from(it)) }), "opened"),
  async vault_put(_, asked, call) {
    const options = { ...call, ...(pick(asked, "roots") as object) };
    await (handles.get(asked.handle) as Vault).put(asked.name, tokensOf(asked), options);
    return { outcome: "put" };
  },
  async vault_get(_, { handle, name, upstream, refused }, call) {
    const entry = `${handle} ${name}`;
    const options = { ...call, not: refused === true ? lastTokens.get(entry) : undefined };
    const vault = handles.get(handle) as Vault;
    const token = await vault.get(name, refreshAt(upstream), options);
    lastTokens.set(entry, token);
    return { outcome: "token", access_token: token.expose() };
  },
  async vault_delete(_, { handle, name }, call) {
    await (handles.get(handle) as Vault).delete(name, call);
    return { outcome: "deleted" };
  },
};

const VERBS = { ...OF_TOKENS, ...OF_RECORDS, ...OF_REVOCATIONS, ...OF_HANDLES };

async function responseTo(asked: Question, signal: AbortSignal): Promise<Response> {
  try {
    const tenant = (handles.get(asked.via ?? "default") as Client).tenant(asked.tenant);
    const names = ["timeout_ms", "request_id", "include_suspended"];
    const options: object = pick({ ...asked, misspelt: {} }, ...names);
    const call = { signal, ...options };
    const verb = VERBS[asked.do];
    return (
      (await verb?.(asked.strict === true ? tenant.strict() : tenant, asked, call)) ?? {
        outcome: "unsupported",
      }
    );
  } catch (error) {
    if (error instanceof RefusedError) {
      return { outcome: error.refusal.code };
    }
    const { reason, outcomeKnown }: Partial<JetonError> = error instanceof JetonError ? error : {};
    return { outcome: "error", reason, outcome_known: outcomeKnown, why: String(error) };
  }
}

async function respond(asked: Question): Promise<void> {
  const cancel = new AbortController();
  running.set(asked.id, cancel);
  const response = { ...(await responseTo(asked, cancel.signal)), id: asked.id };
  running.delete(asked.id);
  const line = JSON.stringify(response, (_, it: unknown) =>
    typeof it === "bigint" ? Number(it) : it,
  );
  process.stdout.write(`${line}\n`);
}

const endpoints = process.env["JETON_ENDPOINTS"] ?? "";
handles.set("default", new Client({ endpoints, reach: "configured", timeoutMs: 30_000 }));
for await (const line of createInterface({ input: process.stdin })) {
  void respond(JSON.parse(line) as Question);
}
process.exit();
