/** Locks that end by themselves, with fences and queues, and work that one does for all. */

import { now, sleep, within } from "../clock.js";
import { invalid, JetonError, malformed } from "../error.js";
import type { AcquireResponse, AwaitResponse, LeaseName } from "../generated/jeton/v1/lock.js";
import { decided, type ReadAt, type ReadOptions, type Scope } from "../operations/step.js";
import { accepted, acceptedOr, refusalOf, RefusedError, type Refused } from "../refusal.js";
import { flightPlace, open, seal } from "../sealing/seal.js";
import { NONCE_BYTES } from "../sealing/xchacha20.js";
import type { CallOptions } from "../transport/call-options.js";
import { bytesOf, checkResultMs, hex, whole } from "../values.js";
import { randomBytes } from "../random.js";
import type { Keeper } from "./keeper.js";
import { Lease } from "./lease.js";

const TTL_MS = 15_000;
const RESULT_TTL_MS = 30_000;
/** The cluster could guess a shorter secret, and open the result. */
const SECRET_BYTES_MIN = 16;
/** A grant that took longer than this part of its lease is renewed before it is used. */
const OLD_PART = 0.1;
/** The time limit for withdrawing a request that no caller waits for. */
const WITHDRAW_MS = 5_000;
/** A caller waits at least this long for its result to be published. */
const PUBLISH_WAIT_MS = 5_000;
/** Publishing continues in the background for this long, in the first half of each round. */
const [PUBLISH_MS, ROUND_MS] = [600_000, 3_000];
/** A closing client waits for lasting work until this long after its start. */
const LASTING_MS = 60_000;
/** An option of a flight that only this library can set. @internal */
export const LASTING = Symbol("lasting");

/** Options for acquiring a lock. */
export interface AcquireOptions extends CallOptions {
  /** How long to wait while others hold it, at most 10 min; `timeoutMs` comes on top. Default 0. */
  readonly waitMs?: number | undefined;
  /** How long the lock stays taken if its holder's process ends: 100 ms to 1 h. Default 15 s. */
  readonly ttlMs?: number | undefined;
  /** The holder's name, which `get` returns. Default: random. A lock is not reentrant. */
  readonly holder?: string | undefined;
}

/** The outcome of acquiring a lock. */
export type Acquired =
  /** It is the caller's, as long as the lease is kept. */
  | { readonly outcome: "granted"; readonly lease: Lease }
  /** Another one holds it, and the wait is over. */
  | { readonly outcome: "held"; readonly holder: string; readonly remainingMs: number }
  | Refused;

/** A lock as it is. */
export interface LockState extends ReadAt {
  readonly outcome: "found";
  /** Missing: it is free. */
  readonly held: { holder: string; fence: bigint; ttlMs: number; remainingMs: number } | undefined;
  /** How many wait for it. */
  readonly waiters: number;
}

/** How work is done once for all. */
export interface FlightOptions extends CallOptions {
  /**
   * The secret that seals the result, shared by all callers: at least 128 random bits. The cluster can't read the
   * result.
   */
  readonly secret: string | Uint8Array;
  /** How long other callers wait if the process that does the work ends. Default 15 s. */
  readonly ttlMs?: number | undefined;
  /** How long callers get the result: at most 1 h. Default 30 s. */
  readonly resultTtlMs?: number | undefined;
  /** Only a result of a later flight than this one: for callers that have found it stale. */
  readonly after?: bigint | undefined;
  /** The work spends a token: its caller waits for it even without the lease, and so does `close`. @internal */
  readonly [LASTING]?: boolean;
}

/** The result of work that was done once for all. */
export interface Landed {
  readonly result: Uint8Array;
  /** Which flight it was of: for {@link FlightOptions.after}. */
  readonly fence: bigint;
  /** Whether another caller did the work. */
  readonly shared: boolean;
}

/** A result as the cluster has it. */
type Sealed = Extract<AwaitResponse["outcome"], { $case: "landed" }>["value"];

/** Acquires locks, and lets one caller do work whose result all callers get. */
export class Locks {
  readonly #scope: Scope;
  readonly #keeper: Keeper;

  /** @internal */
  constructor(scope: Scope, keeper: Keeper) {
    this.#scope = scope;
    this.#keeper = keeper;
  }

  /**
   * Gets a lock, or waits for it in a queue, first come, first served. Its lease is renewed by itself
   * until it is given back: `await using lease = …`, or `lease.release()`.
   */
  async acquire(lock: string, options: AcquireOptions = {}): Promise<Acquired> {
    const { waitMs = 0, ttlMs = TTL_MS, holder = hex(randomBytes(16)), signal } = options;
    const endsAt = now() + waitMs;
    const deadline = this.#scope.deadlineOf(options, "acquire") + waitMs;
    for (;;) {
      const sentAt = now();
      const left = Math.max(0, endsAt - sentAt);
      const answer = await this.#ask({ lock, holder }, ttlMs, left, deadline, signal);
      const grant = decided(answer, (it) => ({ outcome: "granted", ...it }));
      if (grant.outcome === "refused") {
        const { refusal } = grant;
        if (refusal.code === "HELD") {
          return { outcome: "held", holder: refusal.holder, remainingMs: refusal.remainingMs };
        }
        if (refusal.code === "LOST" && now() < endsAt) {
          continue;
        }
        return grant;
      }
      const { fence, ttlMs: granted, waited } = grant;
      const name = { lock, holder, fence };
      // After a wait, the rest of the lease is unknown: count from a renewal.
      const isOld = waited || now() - sentAt > Number(granted) * OLD_PART;
      const countsFrom = isOld ? await this.#renewed(name, deadline, signal) : sentAt;
      if (countsFrom === undefined) {
        if (now() < endsAt) {
          continue;
        }
        const message = "the lock was granted, and its lease ended before the answer came";
        const refusal = { code: "LOST", message } as const;
        return { outcome: "refused", refusal, position: answer.position };
      }
      const { tenant } = this.#scope;
      const lease = new Lease(tenant, name, Number(granted), countsFrom, this.#release);
      this.#keeper.keep(lease, countsFrom, this.#renew);
      return { outcome: "granted", lease };
    }
  }

  /** Who holds a lock, and how many wait for it. */
  async get(lock: string, options: ReadOptions = {}): Promise<LockState | Refused> {
    return await this.#scope.find("getLock", { lock }, options, ({ held, waiters }) => ({
      outcome: "found",
      held: held && { ...held, ttlMs: Number(held.ttlMs), remainingMs: Number(held.remainingMs) },
      waiters,
    }));
  }

  /**
   * Of all simultaneous callers for the same lock, in any process, one does the work, and all get its result, at
   * most 64 KiB. The work should stop when its lease is lost.
   *
   * @throws whatever the work throws; the others try in turn then.
   */
  async singleFlight(
    lock: string,
    options: FlightOptions,
    work: (lease: Lease) => Promise<string | Uint8Array>,
  ): Promise<Landed> {
    const deadline = this.#scope.deadlineOf(options, "singleFlight");
    const { ttlMs, after = 0n, signal } = options;
    const resultTtlMs = options.resultTtlMs ?? RESULT_TTL_MS;
    checkResultMs(resultTtlMs, "resultTtlMs");
    const secret = bytesOf(options.secret, "secret");
    if (secret.length < SECRET_BYTES_MIN) {
      const problem = `has ${String(secret.length)} bytes: give at least 16 random ones`;
      this.#scope.mistake("secret", invalid({ field: "secret", problem }));
    }
    const landed = ({ fence, sealedResult }: Sealed): Landed => {
      const result = open(flightPlace(this.#scope.tenant, lock, fence, secret), sealedResult);
      if (result === undefined) {
        const message = "the result can't be opened: it was sealed under another secret";
        throw new JetonError("SEAL_UNREADABLE", message);
      }
      return { result, fence, shared: true };
    };
    for (;;) {
      const timeoutMs = Math.max(1, deadline - now());
      const acquired = accepted(await this.acquire(lock, { ttlMs, timeoutMs, signal }));
      if (acquired.outcome === "granted") {
        const { lease } = acquired;
        const publish = async (made: string | Uint8Array): Promise<Landed> => {
          const result = Buffer.from(bytesOf(made, "the result"));
          const place = flightPlace(this.#scope.tenant, lock, lease.fence, secret);
          const sealed = seal(place, result, randomBytes(NONCE_BYTES));
          const waitMs = Math.max(deadline - now(), PUBLISH_WAIT_MS);
          await within(this.#publish(lease, sealed, Math.max(1, resultTtlMs), waitMs), waitMs);
          return { result, fence: lease.fence, shared: false };
        };
        try {
          // Another flight may have landed between the asking and the grant.
          const seen = await this.#await(lock, after, 0, { timeoutMs, signal });
          if (seen.$case === "landed") {
            void lease.release().catch(() => false);
            return landed(seen.value);
          }
          const { landing } = await lease.whileHeld(async () => {
            const working = Promise.resolve(work(lease));
            // Late work is published, too: the lease may have ended only by this process's clock.
            const landing = working.then(publish);
            const over = landing.catch(() => undefined);
            if (options[LASTING] === true) {
              this.#delayClose(within(over, LASTING_MS, { background: true }));
            } else {
              await working;
            }
            return { landing };
          });
          return await landing;
        } catch (error) {
          // Without a result, the others are next.
          void lease.release().catch(() => false);
          throw error;
        }
      }
      const leftMs = deadline - now();
      // The rest is for the way there and back.
      const waitMs = Math.max(0, leftMs * 0.9);
      const seen = await this.#await(lock, after, waitMs, {
        timeoutMs: Math.max(1, leftMs - waitMs),
        signal,
      });
      if (seen.$case === "landed") {
        return landed(seen.value);
      }
      if (seen.$case === "flying" || now() >= deadline) {
        const message = "no caller finished the work before the deadline";
        throw new JetonError("DEADLINE_EXCEEDED", message, { retriable: true });
      }
    }
  }

  /** Unlike `finishFirst`, this delays no signal: a busy token endpoint always has unfinished work. */
  #delayClose(work: Promise<unknown>): void {
    const { unfinished } = this.#scope.caller;
    unfinished.add(work);
    void work.then(() => unfinished.delete(work));
  }

  async #ask(
    name: { lock: string; holder: string },
    ttlMs: number,
    waitMs: number,
    deadline: number,
    signal: AbortSignal | undefined,
  ): Promise<AcquireResponse> {
    const requestId = randomBytes(16);
    const request = {
      ...name,
      ttlMs: whole(ttlMs, "ttlMs") ?? 0n,
      waitMs: whole(waitMs, "waitMs") ?? 0n,
    };
    try {
      // An attempt lasts as long as the wait: asking again would only find the same place.
      const paceMs = waitMs + this.#scope.caller.router.settings.attemptTimeoutMs;
      const way = { deadline: () => deadline, paceMs };
      return await this.#scope.send("acquire", request, { requestId, signal }, way);
    } catch (error) {
      if (error instanceof JetonError && !error.outcomeKnown) {
        // Nobody waits for it any more. Best effort: its wait or its lease ends by itself.
        const withdrawal = { lock: name.lock, acquireId: requestId };
        const options = { timeoutMs: WITHDRAW_MS };
        void this.#scope.send("withdraw", withdrawal, options).catch(() => undefined);
      }
      throw error;
    }
  }

  /** Renews a grant before its first use. Returns when the renewal was sent, or nothing if the lease is lost. */
  async #renewed(
    name: LeaseName,
    deadline: number,
    signal: AbortSignal | undefined,
  ): Promise<number | undefined> {
    const sentAt = now();
    try {
      const timeoutMs = Math.max(1, deadline - sentAt);
      const lost = await this.#renew([{ name }], { timeoutMs, signal });
      return lost.length > 0 ? undefined : sentAt;
    } catch (error) {
      // Nobody will know of this grant: the next one may have the lock.
      void this.#release(name, { timeoutMs: WITHDRAW_MS }).catch(() => false);
      throw error;
    }
  }

  readonly #renew = async (
    leases: readonly Pick<Lease, "name">[],
    times: { paceMs?: number; timeoutMs: number; signal?: AbortSignal | undefined },
  ): Promise<readonly number[]> => {
    const request = { leases: leases.map(({ name }) => name) };
    const response = await this.#scope.send("renew", request, {}, times);
    return accepted(decided(response, ({ lost }) => ({ outcome: "renewed", lost }))).lost;
  };

  readonly #release = async (lease: LeaseName, options: CallOptions): Promise<boolean> => {
    const response = await this.#scope.send("release", { lease }, options);
    const answer = decided(response, () => ({ outcome: "released" }));
    return acceptedOr(answer, "LOST") !== undefined;
  };

  /** Sends a result to the waiting callers, and releases the lock. The work is done anyway. */
  async #publish(lease: Lease, sealed: Uint8Array, ttlMs: number, waitMs: number): Promise<void> {
    const request = {
      lease: lease.name,
      sealedResult: sealed,
      ttlMs: whole(ttlMs, "resultTtlMs") ?? 0n,
      release: true,
    };
    const until = now() + PUBLISH_MS;
    for (let timeoutMs = waitMs; now() < until; timeoutMs = ROUND_MS / 2) {
      try {
        const { refusal } = await this.#scope.send("publish", request, { timeoutMs });
        if (refusal === undefined) {
          lease.lose("the lock was given back with the result");
        }
        break;
      } catch (error) {
        const { reason, message, violations, retriable, outcomeKnown } = error as JetonError;
        if (["INVALID_REQUEST", "TOO_LARGE"].includes(reason)) {
          void lease.release().catch(() => false);
          throw new JetonError("INVALID_REQUEST", message, { violations });
        }
        if (reason === "CLOSED" || (outcomeKnown && !retriable)) {
          break;
        }
      }
      // A call keeps the process running. All flights pause at the same time, so that it can end.
      await sleep(ROUND_MS - (now() % ROUND_MS), { background: true });
    }
    void lease.release().catch(() => false);
  }

  async #await(
    lock: string,
    afterFence: bigint,
    waitMs: number,
    options: { timeoutMs: number; signal: AbortSignal | undefined },
  ): Promise<Exclude<AwaitResponse["outcome"], { $case: "refusal" } | undefined>> {
    const endsAt = now() + waitMs;
    const request = { lock, afterFence, waitMs: 0n };
    const limits = { signal: options.signal, timeoutMs: waitMs + options.timeoutMs };
    const { outcome } = await this.#scope.read("await", request, limits, {
      paceMs: waitMs + this.#scope.caller.router.settings.attemptTimeoutMs,
      prepare: () => {
        request.waitMs = BigInt(Math.floor(Math.max(0, endsAt - now())));
      },
    });
    if (outcome === undefined) {
      throw malformed("a single flight has neither a result nor a holder");
    }
    if (outcome.$case === "refusal") {
      throw new RefusedError(refusalOf(outcome.value));
    }
    return outcome;
  }
}
