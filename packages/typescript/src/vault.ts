/**
 * Upstream tokens that many processes share: of a Git host, a model provider. Such a server rotates its
 * refresh token too, and kills it when two processes use it at once. So one caller in the world
 * refreshes, and the others get its result.
 *
 * ```text
 * get ─▶ in memory? ─▶ in the record? ─▶ single flight: read the record again, refresh, put it ─▶ all
 * ```
 *
 * The record is durable and sealed: the cluster can't read it. It is put at the version that was read,
 * so a caller that was paused for too long overwrites nothing newer. Clients in other languages keep the
 * same: `conformance/vectors/vault.json`.
 */

import { createHmac } from "node:crypto";

import { entriesOf, fieldsOf, isMissing, isText, usable } from "./arguments.js";
import { now, within } from "./clock.js";
import { finishFirst } from "./exit-guard.js";
import { invalid, JetonError, malformed } from "./error.js";
import type { Lease } from "./locks/lease.js";
import type { AcquireOptions, Locks } from "./locks/locks.js";
import type { NewRecord, Records, Roots } from "./operations/records.js";
import { Sharing } from "./operations/sharing.js";
import { Scope, type ChangeOptions } from "./operations/step.js";
import { step, transact } from "./operations/transactions.js";
import { accepted, acceptedOr, type Refused } from "./refusal.js";
import { LIFETIME_MAX_MS, TIMEOUT_MS_MAX } from "./settings.js";
import { Opener, Pepper, type Digest } from "./tokens/digest.js";
import { Hidden } from "./tokens/hidden.js";
import type { CallOptions } from "./transport/call-options.js";
import type { Caller } from "./transport/caller.js";
import { bytesOf, hex, NO_BYTES } from "./values.js";

/** What an upstream server has issued. */
export interface UpstreamTokens {
  readonly accessToken: string;
  /** When the access token ends. Missing: it doesn't, as far as is known. */
  readonly expiresAt?: Date | undefined;
  readonly refreshToken?: string | undefined;
  /** What else the token endpoint has answered, as JSON has it. */
  readonly rest?: Readonly<Record<string, unknown>> | undefined;
}

/** An access token that can be used now. It doesn't print itself. */
export class VaultToken extends Hidden {
  readonly #text: string;
  /** When it ends, if that is known. */
  readonly expiresAt: Date | undefined;

  /** @internal */
  constructor(text: string, expiresAt: Date | undefined) {
    super("VaultToken");
    this.#text = text;
    this.expiresAt = expiresAt;
  }

  /** Its text. */
  expose(): string {
    return this.#text;
  }
}

/** What an upstream server has issued, and the store doesn't have yet. It doesn't print itself. */
export class UnsavedTokens extends Hidden {
  readonly #tokens: UpstreamTokens;

  /** @internal */
  constructor(tokens: UpstreamTokens) {
    super("UnsavedTokens");
    this.#tokens = tokens;
  }

  /** The tokens. Nobody else has this refresh token, and the one before it may be spent. */
  expose(): UpstreamTokens {
    return this.#tokens;
  }
}

/** A failure after the upstream server has answered: what it has issued would be lost with the vault. */
export class UnsavedError extends JetonError {
  override readonly name = "UnsavedError";
  /** The tokens that are not stored yet. The vault stores them before the next refresh; so can `put`. */
  readonly unsaved: UnsavedTokens;

  /** @internal */
  constructor(cause: JetonError, tokens: UpstreamTokens) {
    const message = `${cause.message}; the upstream server's newest answer is not saved yet`;
    const { retriable, outcomeKnown, retryAfterMs } = cause;
    super(cause.reason, message, { retriable, outcomeKnown, retryAfterMs, cause });
    this.unsaved = new UnsavedTokens(tokens);
  }
}

/**
 * Requests new tokens from the upstream server. `current` has the stored tokens, if any. If the answer's refresh
 * token is missing or empty, the old one is kept. The signal aborts after `refreshTimeoutMs`.
 */
export type Refresh = (
  current: UpstreamTokens | undefined,
  signal: AbortSignal,
) => Promise<UpstreamTokens>;

/** How a vault is kept. */
export interface VaultOptions {
  /**
   * At least 16 random bytes, the same in all processes that share the vault. They seal its tokens. To replace them,
   * give a list: the first secret stores, all read.
   */
  readonly secret: Uint8Array | readonly Uint8Array[];
  /** The kind of the records that it is kept in. Default `vault`. */
  readonly kind?: string | undefined;
  /** A token is refreshed so long before it ends. Default 30 s. */
  readonly marginMs?: number | undefined;
  /** How long callers get the error of a failed refresh before one of them tries again. Default 2 s. */
  readonly failureMs?: number | undefined;
  /**
   * How long a refresh may take before it counts as failed, and another caller may try. It continues even if its
   * callers give up, and a late answer is stored, too. Default 60 s, at most 10 min.
   */
  readonly refreshTimeoutMs?: number | undefined;
}

/** Options for getting a token. */
export interface GetOptions extends CallOptions {
  /** A token that the upstream server has refused although it has not ended: get a newer one. */
  readonly not?: VaultToken | undefined;
}

/** How tokens are put. */
export interface PutOptions extends CallOptions {
  /** Whose they are: they end with their subject's logins, or with their grant, as records do. */
  readonly roots?: Roots | undefined;
}

/** What is kept, and sealed. */
interface Entry extends UpstreamTokens {
  /** Which grant of the lock it was made under: results of earlier ones are no news. */
  readonly fence: bigint;
  /** The roots of its record. */
  readonly roots?: Roots | undefined;
}

/** An entry as JSON has it, or the kind of error of a refresh that has failed. */
type Kept = Omit<UpstreamTokens, "expiresAt"> & {
  expiresAt: number;
  fence: string;
  failed: string;
};

/** An entry as it was read. */
interface Read {
  readonly entry?: Entry;
  readonly version?: bigint;
  readonly created?: bigint;
}

/** What the upstream server has issued, and the call that stores it in place of the entry that was refreshed. */
interface Unsaved {
  readonly made: Entry;
  readonly put: (options?: CallOptions) => ReturnType<Records["put"]>;
}

/** What all vaults of one client share, since a program may make a vault for each request. */
interface Shared {
  /** What could not be saved yet, by its tenant and lock. */
  readonly unsaved: Map<string, Unsaved>;
  /** The refreshes that are under way, likewise. */
  readonly running: Map<string, Promise<unknown>>;
  /** The markers that were put, and those that were looked for. */
  readonly marked: Set<string>;
  readonly sought: Set<string>;
}

const SHARED = new WeakMap<Caller, Shared>();

/** The name of the record which shows that a secret is in use, and the index key of all such records. */
const [MARKER, MARKERS] = ["\0marker", "jeton/vault/1/marker"];
/** A change that is always refused. Unlike a read, it shows whether an entry is missing or suspended. */
const PROBE = { version: 1n << 62n, lifetimeMs: 1 };
/** The end of an access token that is only stored for the sake of a new refresh token. */
const LONG_AGO = new Date(1);
/** How long a new refresh token is tried to be saved: longer than any failover. */
const SAVE_MS = 60_000;
/**
 * A caller that puts tokens waits for a refresh for this part of the time. The rest is for the put.
 */
const WAIT_PART = 0.75;
/** How long a process remembers a token: another process may have put one of another account. */
const MEMORY_MS = 60_000;
/** How long it then waits for the store. Without an answer, it goes on with what it remembers. */
const REREAD_MS = 1_000;
/** A greater number is an instant in milliseconds. */
const SECONDS_MAX = 1e11;
/** Tokens that a process remembers. */
const KNOWN_MAX = 10_000;

/** Keeps the tokens that other servers have issued, and lets one process at a time refresh them. */
export class Vault {
  readonly #scope: Scope;
  /** Checks the options of calls: it is only strict if the tenant is. */
  readonly #tenantScope: Scope;
  readonly #records: Records;
  readonly #locks: Locks;
  readonly #kind: string;
  readonly #marginMs: number;
  readonly #failureMs: number;
  readonly #refreshTimeoutMs: number;
  readonly #pepper: Pepper;
  readonly #opener: Opener;
  readonly #flightSecret: Uint8Array;
  /** Of the secrets that the first one replaces. */
  readonly #older: readonly Vault[];
  readonly #sharing = new Sharing<Entry>();
  readonly #known = new Map<string, { readonly entry: Entry; readonly until: number }>();
  readonly #shared: Shared;
  /** Counts puts and deletions. What was read before one of them may be outdated. */
  #writes = 0;

  /** @internal */
  constructor(scope: Scope, records: Records, locks: Locks, options: VaultOptions) {
    const { kind = "vault", marginMs = 30_000, failureMs = 2_000 } = usable(options, "vault");
    const { refreshTimeoutMs = 60_000 } = options;
    const [secret = NO_BYTES, ...older] = [options.secret]
      .flat()
      .map((it) => bytesOf(it, "secret"));
    if (secret.length < 16) {
      const problem = `has ${String(secret.length)} bytes: give at least 16 random ones`;
      throw invalid({ field: "secret", problem });
    }
    if (!(refreshTimeoutMs >= 1 && refreshTimeoutMs <= TIMEOUT_MS_MAX)) {
      const problem = `is ${String(refreshTimeoutMs)}: give 1 to ${String(TIMEOUT_MS_MAX)} milliseconds`;
      throw invalid({ field: "refreshTimeoutMs", problem });
    }
    this.#scope = new Scope(scope.caller, scope.tenant, true);
    this.#tenantScope = scope;
    this.#shared = SHARED.get(scope.caller) ?? {
      unsaved: new Map(),
      running: new Map(),
      marked: new Set(),
      sought: new Set(),
    };
    SHARED.set(scope.caller, this.#shared);
    this.#records = records;
    this.#locks = locks;
    this.#kind = kind;
    this.#marginMs = marginMs;
    this.#failureMs = failureMs;
    this.#refreshTimeoutMs = refreshTimeoutMs;
    this.#pepper = new Pepper(purposed(secret, "names"));
    this.#opener = new Opener(purposed(secret, "records"));
    this.#flightSecret = purposed(secret, "flights");
    this.#older = older.map(
      (secret) => new Vault(scope, records, locks, { ...fieldsOf(options), secret }),
    );
  }

  /**
   * A valid access token. If it has to be refreshed, one caller in the world does it, and all get its
   * result.
   *
   * @throws JetonError `REFRESH_FAILED` if that one failed, with the kind of its error; where it was this
   * process, `cause` is what `refresh` threw. {@link UnsavedError} if the upstream server has answered.
   */
  async get(name: string, refresh: Refresh, options: GetOptions = {}): Promise<VaultToken> {
    const until = this.#tenantScope.deadlineOf(options, "vault.get");
    const not = options.not?.expose();
    const known = this.#known.get(name);
    if (known !== undefined && now() < known.until && this.#isGood(known.entry, not)) {
      return tokenOf(known.entry);
    }
    const { signal } = options;
    const current = (deadline: () => number): Promise<Entry> =>
      this.#current(name, refresh, not, () => ({ timeoutMs: Math.max(1, deadline() - now()) }));
    try {
      for (;;) {
        const key = JSON.stringify([name, not, this.#writes]);
        const { answer, first } = await this.#sharing.ask(key, until, signal, current);
        if (first || answer.roots === undefined) {
          return tokenOf(answer);
        }
        // The shared read may be older than a revocation that came before this call.
        const left = { signal, timeoutMs: Math.max(1, until - now()) };
        if ((await this.#read(this.#key(name), left)).entry?.fence === answer.fence) {
          return tokenOf(answer);
        }
      }
    } catch (error) {
      const unsaved = this.#shared.unsaved.get(this.#place(this.#key(name)));
      throw unsaved !== undefined && error instanceof JetonError
        ? new UnsavedError(error, issuedOf(unsaved.made))
        : error;
    }
  }

  /**
   * Keeps what the upstream server has issued: after a user has connected an account, for example. Waits
   * for a refresh that is under way, and replaces its result.
   */
  async put(name: string, tokens: UpstreamTokens, options: PutOptions = {}): Promise<void> {
    const key = this.#key(name);
    const { signal } = options;
    const until = this.#tenantScope.deadlineOf(options, "vault.put");
    this.#tenantScope.narrowing(usable(options.roots ?? {}, "roots"));
    const named = entriesOf(options.roots ?? {}).filter(([, root]) => !isMissing(root));
    const roots = options.roots && Object.fromEntries(named);
    const leftMs = until - now();
    const waitMs = leftMs * WAIT_PART;
    const timeoutMs = Math.max(1, leftMs - waitMs);
    const lease = await this.#acquire(key, { signal, waitMs, timeoutMs });
    try {
      const entry = { ...complete(tokens), fence: lease.fence, roots };
      const left = { signal, timeoutMs: Math.max(1, until - now()) };
      await this.#replace(name, this.#record(key, entry, undefined), left);
      this.#remember(name, entry);
    } finally {
      void lease.release().catch(() => false);
    }
    await this.#mark();
  }

  /** Forgets what is kept under a name. Other processes use what they remember for up to a minute. */
  async delete(name: string, options?: CallOptions): Promise<void> {
    const given = this.#tenantScope.checked<ChangeOptions>(options ?? {}, "vault.delete");
    const own = { timeoutMs: given.timeoutMs, signal: given.signal, requestId: given.requestId };
    await this.#replace(name, undefined, own);
  }

  /** Deletes the records of all secrets, and creates this one. A replaced record would keep its origin. */
  async #replace(name: string, record?: NewRecord, options?: CallOptions): Promise<void> {
    try {
      const removals = this.#keys(name).map((key) => step.deleteRecord(this.#kind, key));
      const put = record === undefined ? [] : [step.putRecord(record)];
      const steps = [...removals.slice(0, 1), ...put, ...removals.slice(1)];
      const done = await transact(this.#scope, { steps }, options);
      accepted(done.outcome === "stopped" ? (done.answer as Refused) : done);
      this.#shared.unsaved.delete(this.#place(this.#key(name)));
    } finally {
      // A change that has failed may have happened, too.
      this.#writes++;
      this.#known.delete(name);
    }
  }

  /** What is kept, if it is good; else what a refresh gives. */
  async #current(
    name: string,
    refresh: Refresh,
    not: string | undefined,
    left: () => CallOptions,
  ): Promise<Entry> {
    const known = this.#known.get(name)?.entry;
    const writes = this.#writes;
    const isUsable = known !== undefined && this.#isGood(known, not);
    let entry: Entry | undefined;
    try {
      const options = isUsable ? { timeoutMs: REREAD_MS } : left();
      ({ entry } = await this.#read(this.#key(name), options));
    } catch (error) {
      if (isUsable && error instanceof JetonError && error.retriable) {
        return known;
      }
      throw error;
    }
    this.#known.delete(name);
    if (entry === undefined || !this.#isGood(entry, not)) {
      entry = await this.#renewed(name, entry, refresh, not, left);
    }
    if (writes === this.#writes) {
      this.#remember(name, entry);
    }
    return entry;
  }

  /** What the one caller that refreshes gets in place of `entry`. */
  async #renewed(
    name: string,
    entry: Entry | undefined,
    refresh: Refresh,
    not: string | undefined,
    left: () => CallOptions,
  ): Promise<Entry> {
    const key = this.#key(name);
    let after = entry?.fence ?? 0n;
    for (;;) {
      let cause: unknown;
      const flight = { ...left(), secret: this.#flightSecret, resultTtlMs: this.#failureMs, after };
      const { result, fence } = await this.#locks.singleFlight(
        this.#lock(key),
        flight,
        async (lease) => {
          // A refresh that has lost its lease has presented the stored refresh token already.
          await this.#shared.running.get(this.#place(key))?.catch(() => undefined);
          let kept = await this.#read(key, left());
          if (kept.entry === undefined && (await this.#move(name, lease))) {
            kept = await this.#read(key, left());
          }
          if (kept.entry === undefined) {
            await this.#doubtSecret(left).catch(() => undefined);
          }
          if (kept.entry !== undefined && this.#isGood(kept.entry, not)) {
            return textOf(kept.entry);
          }
          try {
            const unsaved = this.#shared.unsaved.get(this.#place(key));
            if (unsaved !== undefined) {
              // What is kept has a refresh token that is spent.
              const saved = await this.#finishing(key, this.#save(key, unsaved));
              if (this.#isGood(saved, not)) {
                return textOf(saved);
              }
              kept = await this.#read(key);
            }
            for (const place of kept.entry === undefined ? this.#keys(name) : []) {
              acceptedOr(await this.#records.update(this.#kind, place, PROBE, left()), "NOT_FOUND");
            }
            // The reads may have outlasted the lease. Then another caller presents this refresh token.
            const begin = (): Promise<Entry> =>
              this.#finishing(key, this.#refresh(key, kept, refresh, lease));
            return textOf(await lease.whileHeld(begin));
          } catch (error) {
            // The refresh may still be running, and a published failure would free its lock.
            lease.signal.throwIfAborted();
            cause = error;
            return JSON.stringify({ failed: kindOf(error) });
          }
        },
      );
      const landed = entryOf(result);
      if (typeof landed === "string") {
        const message = `the upstream token was not refreshed: ${landed}`;
        throw new JetonError("REFRESH_FAILED", message, { retriable: true, cause });
      }
      // A result names no roots, and may have ended since: only the stored entry counts.
      const newest = (await this.#read(key, left())).entry;
      // What was refreshed just now is as good as it gets.
      if (newest !== undefined && (newest.fence === fence || this.#isGood(newest, not))) {
        return newest;
      }
      after = fence;
    }
  }

  /**
   * Stores with the first secret what was stored with an older one, and returns whether there was something. A process
   * whose first secret is the older one may be refreshing it: so its lock is needed, too.
   */
  async #move(name: string, { fence }: Lease): Promise<boolean> {
    for (const older of this.#older) {
      const place = older.#key(name);
      if ((await older.#read(place)).entry === undefined) {
        continue;
      }
      const lease = await this.#acquire(place, { waitMs: this.#refreshTimeoutMs });
      try {
        const unsaved = this.#shared.unsaved.get(this.#place(place));
        if (unsaved !== undefined) {
          await older.#save(place, unsaved);
        }
        const { entry } = await older.#read(place);
        if (entry !== undefined) {
          const put = this.#record(this.#key(name), { ...entry, fence }, undefined);
          const madeFrom = { kind: this.#kind, key: place };
          await this.#replace(name, { ...put, madeFrom });
          await this.#mark();
          return true;
        }
      } finally {
        void lease.release().catch(() => false);
      }
    }
    return false;
  }

  /** Refreshes, and keeps what came of it. */
  async #refresh(
    key: Digest,
    { entry, version, created }: Read,
    refresh: Refresh,
    lease: Lease,
  ): Promise<Entry> {
    const when = version ?? "absent";
    const stop = new AbortController();
    const answer = (async () => await refresh(entry && issuedOf(entry), stop.signal))();
    // However late it is, and even if the lease was lost: no other process has this refresh token.
    const kept = answer.then(async (issued) => {
      const isNew = Boolean(issued.refreshToken);
      const refreshToken = isNew ? issued.refreshToken : entry?.refreshToken;
      const save = async (tokens: UpstreamTokens): Promise<Entry> => {
        const made = { ...tokens, refreshToken, fence: lease.fence, roots: entry?.roots };
        // An entry that was created since, for another account perhaps, has the same versions.
        const put: Unsaved["put"] = async (call) =>
          await this.#records.put({ ...this.#record(key, made, when), created }, call);
        return await this.#save(key, { made, put });
      };
      if (isNew && !hasAccessToken(issued)) {
        // The refresh fails below, but its refresh token is the only one left.
        await save({ accessToken: "", ...entry, expiresAt: LONG_AGO });
      }
      return await save(complete(issued));
    });
    kept.catch(() => undefined);
    const ms = this.#refreshTimeoutMs;
    if ((await within(answer, ms, { background: true })) === undefined) {
      const late = new DOMException(`no answer within ${String(ms)} ms`, "TimeoutError");
      stop.abort(late);
      throw late;
    }
    return await kept;
  }

  /** Keeps what the upstream server has issued, unless there is something newer: that counts then. */
  async #save(key: Digest, unsaved: Unsaved): Promise<Entry> {
    const place = this.#place(key);
    this.#shared.unsaved.set(place, unsaved);
    const put = await unsaved.put({ timeoutMs: SAVE_MS });
    const stored = acceptedOr(put, "VERSION_MISMATCH", "ALREADY_EXISTS", "NOT_FOUND");
    if (this.#shared.unsaved.get(place) === unsaved) {
      this.#shared.unsaved.delete(place);
    }
    if (stored !== undefined) {
      await this.#mark();
      return unsaved.made;
    }
    // Another caller has put another one meanwhile, or has deleted it: that counts.
    const { entry } = await this.#read(key);
    if (entry === undefined) {
      throw new JetonError("REFRESH_FAILED", "the entry was deleted during its refresh");
    }
    return entry;
  }

  /** Makes the next refresh, closing the client, and ending the process wait for this work. */
  async #finishing(key: Digest, work: Promise<Entry>): Promise<Entry> {
    finishFirst(work, this.#scope.caller.unfinished);
    this.#shared.running.set(this.#place(key), work);
    return await work.finally(() => this.#shared.running.delete(this.#place(key)));
  }

  /** Records once that this secret is in use. */
  async #mark(): Promise<void> {
    const key = this.#key(MARKER);
    if (isFirst(this.#shared.marked, this.#place(key))) {
      const marker = { kind: this.#kind, key, indexKeys: [MARKERS] };
      await this.#records.put(marker, { timeoutMs: REREAD_MS }).catch(() => undefined);
    }
  }

  /** Warns once if other secrets have stored entries, and none of this vault's secrets has. */
  async #doubtSecret(left: () => CallOptions): Promise<void> {
    if (
      !isFirst(this.#shared.sought, this.#place(this.#key(MARKER))) ||
      (await this.#records.newest(this.#kind, MARKERS, left())).outcome !== "found"
    ) {
      return;
    }
    for (const key of this.#keys(MARKER)) {
      if ((await this.#records.get(this.#kind, key, left())).outcome === "found") {
        return;
      }
    }
    const words = `only other secrets have stored entries of the kind ${this.#kind}`;
    this.#scope.caller.router.log(`the vault's secret may be wrong: ${words}`);
  }

  async #read(key: Digest, options?: CallOptions): Promise<Read> {
    const found = acceptedOr(await this.#records.get(this.#kind, key, options), "NOT_FOUND");
    if (found === undefined) {
      return {};
    }
    const { value, version, createdPosition: created, roots } = found.record;
    const opened = this.#records.open(this.#kind, key, value, this.#opener);
    const entry = opened && entryOf(opened);
    if (entry === undefined || typeof entry === "string") {
      const message = "what is kept can't be opened: it was sealed under another secret";
      throw new JetonError("SEAL_UNREADABLE", message);
    }
    const isRooted = Object.keys(roots).length > 0;
    return { entry: isRooted ? { ...entry, roots } : entry, version, created };
  }

  #record(key: Digest, entry: Entry, when: "absent" | bigint | undefined): NewRecord {
    const value = this.#records.seal(this.#kind, key, textOf(entry), [this.#opener]);
    const { roots } = entry;
    const lifetimeMs = roots === undefined ? undefined : LIFETIME_MAX_MS;
    return { kind: this.#kind, key, value, when, roots, lifetimeMs };
  }

  /** Waits for a refresh that is under way. */
  async #acquire(key: Digest, options: AcquireOptions): Promise<Lease> {
    const acquired = await this.#locks.acquire(this.#lock(key), options);
    if (acquired.outcome === "held") {
      const message = `the token is being refreshed by ${acquired.holder}`;
      throw new JetonError("DEADLINE_EXCEEDED", message, { retriable: true });
    }
    return accepted(acquired).lease;
  }

  #key(name: string): Digest {
    return this.#pepper.digest(name);
  }

  #keys(name: string): Digest[] {
    return [this, ...this.#older].map((vault) => vault.#key(name));
  }

  #lock(key: Digest): string {
    return `${this.#kind}/${hex(key.expose())}`;
  }

  /** Names an entry among those of all tenants. */
  #place(key: Digest): string {
    return `${this.#scope.tenant}\0${this.#lock(key)}`;
  }

  #isGood({ accessToken, expiresAt }: Entry, not: string | undefined): boolean {
    const lives = expiresAt === undefined || expiresAt.getTime() - Date.now() > this.#marginMs;
    return lives && accessToken !== not;
  }

  /** Remembers an entry, unless it may end with something else: then it is read each time. */
  #remember(name: string, entry: Entry): void {
    this.#known.delete(name);
    if (entry.roots !== undefined) {
      return;
    }
    this.#known.set(name, { entry, until: now() + MEMORY_MS });
    if (this.#known.size > KNOWN_MAX) {
      // The one that was remembered first.
      const [oldest = ""] = this.#known.keys();
      this.#known.delete(oldest);
    }
  }
}

/** Makes a closing client try once more to store what its vaults could not store. @internal */
export function saveLeftovers(caller: Caller): void {
  SHARED.get(caller)?.unsaved.forEach(({ put }) => {
    finishFirst(put(), caller.unfinished);
  });
}

/** One secret for each purpose. */
export function purposed(secret: Uint8Array, purpose: "names" | "records" | "flights"): Uint8Array {
  return createHmac("sha256", secret).update(`jeton/vault/1/${purpose}`).digest();
}

/** Adds a name to a set, and returns whether it is new there. */
function isFirst(seen: Set<string>, name: string): boolean {
  return seen.size < seen.add(name).size;
}

function hasAccessToken(tokens: UpstreamTokens | undefined): boolean {
  return isText(tokens?.accessToken) && tokens.accessToken !== "";
}

function tokenOf({ accessToken, expiresAt }: Entry): VaultToken {
  return new VaultToken(accessToken, expiresAt);
}

/**
 * Tokens as they are kept. Programs without types may have `null` for what the upstream server has left out, an
 * invalid date for an end that it has not named, and a number or text for one that it has.
 *
 * @throws JetonError `INVALID_REQUEST` if there is no access token: this must not replace tokens that are good.
 */
function complete(tokens: UpstreamTokens): UpstreamTokens {
  if (!hasAccessToken(tokens)) {
    throw invalid({ field: "accessToken", problem: "is missing" });
  }
  const given = (tokens.expiresAt ?? NaN) as Date | number | string;
  // Upstream servers count seconds since 1970, JavaScript milliseconds.
  const isSeconds = typeof given === "number" && given < SECONDS_MAX;
  const expiresAt = new Date(isSeconds ? given * 1_000 : given);
  return {
    ...tokens,
    expiresAt: Number.isNaN(expiresAt.getTime()) ? undefined : expiresAt,
    refreshToken: tokens.refreshToken === "" ? undefined : (tokens.refreshToken ?? undefined),
    rest: tokens.rest ? Object.fromEntries(Object.entries(tokens.rest).filter(isJson)) : undefined,
  };
}

/** An odd member of a response, such as a bigint or a cycle, must not cost its refresh token. */
function isJson(member: [string, unknown]): boolean {
  try {
    return isText(JSON.stringify(member));
  } catch {
    return false;
  }
}

/** An entry as the upstream server has issued it. */
function issuedOf({ accessToken, expiresAt, refreshToken, rest }: Entry): UpstreamTokens {
  return { accessToken, expiresAt, refreshToken, rest };
}

/** An entry as it is kept. */
export function textOf({ accessToken, expiresAt, refreshToken, fence, rest }: Entry): string {
  const expires = expiresAt?.getTime();
  const kept = { accessToken, expiresAt: expires, refreshToken, fence: String(fence), rest };
  return JSON.stringify(kept);
}

/**
 * Returns what other callers learn of an error: its name, and its code from OAuth or Node.js. Its message may
 * contain a token.
 */
function kindOf(error: unknown): string {
  if (!(error instanceof Error)) {
    return "no error was thrown, but something else";
  }
  const { error: ofOAuth, code: ofNode } = error as { error?: unknown; code?: unknown };
  const code = [ofOAuth, ofNode].filter(isText).find((it) => /^[\w.-]{1,40}$/u.test(it));
  return code === undefined ? error.name : `${error.name} ${code}`;
}

/** An entry as it was kept, or why there is none. */
export function entryOf(text: Uint8Array): Entry | string {
  const kept = JSON.parse(Buffer.from(text).toString()) as Partial<Kept> | null;
  const { failed, accessToken, expiresAt: ms, refreshToken, fence, rest } = kept ?? {};
  if (isText(failed)) {
    return failed;
  }
  if (!isText(accessToken) || fence === undefined) {
    throw malformed("what is kept is no token");
  }
  const expiresAt = ms === undefined ? undefined : new Date(ms);
  return { accessToken, expiresAt, refreshToken, fence: BigInt(fence), rest };
}
