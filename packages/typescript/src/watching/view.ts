/// <reference lib="esnext.disposable" preserve="true" />
/**
 * A resource server's own view of revocations: `check` makes no call and doesn't wait.
 *
 * The view is as old as its newest echoed probe, by this process' monotonic clock. Beyond `maxStalenessMs` it
 * reports no token as active, unless `onStale` allows it. The same applies after a revocation of a kind that this
 * release doesn't know, until that has ended. The view never admits a token before it has loaded, nor one that is
 * behind the feed's horizon.
 */

import { isMissing, usable } from "../arguments.js";
import { now, sleep, within } from "../clock.js";
import { JetonError } from "../error.js";
import type { WatchEcho } from "../generated/jeton/v1/watch.js";
import type { Access, AccessClaims, AccessTokens } from "../operations/access.js";
import type { ReadOptions } from "../operations/step.js";
import { accepted } from "../refusal.js";
import type { Router } from "../transport/router.js";
import { Marks } from "./marks.js";
import { watched } from "./watcher.js";

/** How often marks are looked through for those that no longer matter. */
const FORGET_EVERY_MS = 60_000;
/** How often the view takes a new snapshot while it has a revocation that this release doesn't know. */
const ANEW_EVERY_MS = 60_000;

/** Shortest and longest pause after the cluster has rejected the tenant or the key. */
const [MISSING_MIN_MS, MISSING_MAX_MS] = [1_000, 5_000];

const BEHIND_HORIZON =
  "a view can't judge an access token that is older than the tenant's access_ttl_max, or than the cluster. " +
  "If your tokens last longer, raise access_ttl_max";

/** How a view is kept. */
export interface ViewOptions {
  /** How old it may be. Default 3 s. */
  readonly maxStalenessMs?: number | undefined;
  /**
   * What happens beyond that. `"deny"` (default): no token is active. `"allow"`: the view uses its old data, and
   * accepts tokens that were revoked since. A view that has never loaded accepts no token.
   */
  readonly onStale?: "deny" | "allow" | undefined;
  /** How often the view sends a probe. Default 200 ms. */
  readonly probeEveryMs?: number | undefined;
  /** A node that gives no sign of life for this long is left for another. Default 1 s. */
  readonly silenceMaxMs?: number | undefined;
}

/**
 * Whether a token may be used. `stale`: the view can't decide, because the view or the token is too old, or because of a
 * revocation that this release doesn't know: ask the cluster. `ageMs` is missing until the view is first fresh.
 */
export type Verdict = Access | { readonly verdict: "stale"; readonly ageMs: number | undefined };

/** A copy of a tenant's revocations in this process, which checks access tokens without a call. */
export class RevocationView implements Disposable {
  readonly #options: Required<{ [Name in keyof ViewOptions]: NonNullable<ViewOptions[Name]> }>;
  readonly #access: AccessTokens;
  readonly #router: Router;
  readonly #closed = new AbortController();
  /** Callers of `fresh`, until the next message or failure of a node. */
  readonly #waiting: (() => void)[] = [];
  #marks = new Marks([]);
  /** When the newest echoed probe was sent: the marks contain everything that was acknowledged before. */
  #confirmedAt: number | undefined;
  /** The newest echo. Missing: the view has never loaded. */
  #echo: WatchEcho | undefined;
  #hasWarnedOfHorizon = false;
  #position = 0n;
  #failure: Error | undefined;
  /** Why the last node was left, until another one answers. */
  #why: string | undefined;

  /** @internal */
  constructor(router: Router, tenant: string, access: AccessTokens, options: ViewOptions) {
    usable(options, "view");
    this.#access = access;
    this.#router = router;
    router.closed.addEventListener("abort", this.close.bind(this), { signal: this.#closed.signal });
    this.#options = {
      maxStalenessMs: options.maxStalenessMs ?? 3_000,
      onStale: options.onStale ?? "deny",
      probeEveryMs: options.probeEveryMs ?? 200,
      silenceMaxMs: options.silenceMaxMs ?? 1_000,
    };
    if (router.closed.aborted) {
      this.close();
    }
    void this.#keep(router, tenant);
  }

  /**
   * Whether a token may be used, from memory. What is known to be revoked is denied, however old.
   *
   * @throws JetonError `INVALID_REQUEST` if a claim is unusable, such as a subject that is a number.
   */
  check(claims: AccessClaims): Verdict {
    const access = this.#marks.judge(claims);
    if (access.verdict === "denied") {
      return access;
    }
    const canDecide = this.#covers(claims) && (this.#options.onStale === "allow" || this.#isFresh);
    return canDecide ? access : { verdict: "stale", ageMs: this.stalenessMs };
  }

  /**
   * Like `check`, but asks the cluster if the view is stale or the token is too old for it.
   *
   * @throws JetonError if that fails: the token must not be used then.
   */
  async checkOrAsk(claims: AccessClaims, options?: ReadOptions): Promise<Verdict> {
    const verdict = this.check(claims);
    if (verdict.verdict !== "stale") {
      return verdict;
    }
    const { answers } = accepted(await this.#access.check([claims], options));
    return answers[0] ?? verdict;
  }

  /** How long ago what it knows was certainly everything; nothing before that was ever so. */
  get stalenessMs(): number | undefined {
    return this.#confirmedAt === undefined ? undefined : now() - this.#confirmedAt;
  }

  /** The view contains everything up to this position. */
  get position(): bigint {
    return this.#position;
  }

  /** How many revocations are held. */
  get size(): number {
    return this.#marks.size;
  }

  /** Waits until the view is fresh, and contains everything up to `position`. */
  async fresh(position = 0n, { timeoutMs = 5_000 } = {}): Promise<void> {
    const endsAt = now() + timeoutMs;
    while (this.#failure === undefined) {
      if (this.#isFresh && this.#position >= position) {
        return;
      }
      const changed = new Promise<void>((resolve) => this.#waiting.push(resolve));
      if ((await within(changed, endsAt - now())) === undefined) {
        const sweep = "the cluster is still writing the events of a revocation";
        const why = this.#why ?? (this.#echo?.incomplete === true ? sweep : undefined);
        const message = this.#marks.isWhole
          ? `the view did not become fresh in time${why === undefined ? "" : `: ${why}`}`
          : "the view has received a revocation of a kind that this release doesn't know";
        throw new JetonError("DEADLINE_EXCEEDED", message, { retriable: true });
      }
    }
    throw this.#failure;
  }

  /** Ends the watch. From then on the view grows stale. */
  close(): void {
    this.#failure ??= new JetonError("CLOSED", "the view was closed");
    this.#closed.abort();
    this.#notify();
  }

  /** The same. */
  [Symbol.dispose](): void {
    this.close();
  }

  get #isFresh(): boolean {
    const ageMs = this.stalenessMs;
    return this.#marks.isWhole && ageMs !== undefined && ageMs <= this.#options.maxStalenessMs;
  }

  /** Whether the view has loaded, and a token is young enough for the feed to have all its revocations. */
  #covers({ issuedAt, position }: AccessClaims): boolean {
    if (this.#echo === undefined) {
      return false;
    }
    const { horizonUnixMs, horizonPosition, formedUnixMs } = this.#echo;
    const hasPosition = !isMissing(position);
    // A position from before the forming belongs to another cluster.
    const isBehind = isMissing(issuedAt)
      ? hasPosition && position < horizonPosition
      : issuedAt.getTime() < horizonUnixMs || (hasPosition && issuedAt.getTime() < formedUnixMs);
    if (isBehind && !this.#hasWarnedOfHorizon) {
      this.#hasWarnedOfHorizon = true;
      this.#router.log(BEHIND_HORIZON);
    }
    return !isBehind;
  }

  async #keep(router: Router, tenant: string): Promise<void> {
    const { signal } = this.#closed;
    while (!signal.aborted) {
      try {
        await this.#follow(router, tenant);
      } catch (error) {
        // The view stays stale, and callers that wait for it get the reason.
        this.#failure ??= error instanceof Error ? error : new Error(String(error));
        this.#notify();
        if (!(error instanceof JetonError) || error.reason === "INVALID_REQUEST") {
          return;
        }
        // The tenant may still be created, or the key be granted.
        const pauseMs = MISSING_MIN_MS + Math.random() * (MISSING_MAX_MS - MISSING_MIN_MS);
        await sleep(pauseMs, { signal, background: true });
      }
    }
  }

  /** Takes in all that is in force, and what comes, until it is closed or everything is needed anew. */
  async #follow(router: Router, tenant: string): Promise<void> {
    const { probeEveryMs, silenceMaxMs } = this.#options;
    const { signal } = this.#closed;
    const times = { probeEveryMs, silenceMaxMs, signal, background: true };
    const onLeave = (why: string): void => {
      this.#why = why;
      this.#notify();
    };
    const beganAt = now();
    let forgottenAt = beganAt;
    for await (const update of watched(router, { tenant, from: "snapshot", ...times, onLeave })) {
      if (signal.aborted) {
        return;
      }
      this.#failure = undefined;
      this.#why = undefined;
      if (update.kind === "snapshot") {
        this.#marks = new Marks(update.events);
        if (this.#echo?.at && Buffer.compare(this.#echo.at.clusterId, update.at.clusterId) !== 0) {
          // Another cluster has its own horizon.
          this.#echo = this.#confirmedAt = undefined;
        }
      } else if (update.kind === "event") {
        this.#marks.take(update.event);
      } else {
        this.#echo = update.echo;
        if (this.#marks.isWhole && !update.echo.incomplete) {
          this.#confirmedAt = Math.max(this.#confirmedAt ?? 0, update.sentAt);
        }
        if (now() > forgottenAt + FORGET_EVERY_MS) {
          forgottenAt = now();
          this.#marks.forget(Number(update.at.atUnixMs));
        }
      }
      if (this.#marks.isWhole) {
        const isIncomplete = update.kind === "echo" && update.echo.incomplete;
        this.#position = isIncomplete ? this.#position : update.at.position;
      } else if (now() > beganAt + ANEW_EVERY_MS) {
        return;
      }
      this.#notify();
    }
  }

  #notify(): void {
    for (const wake of this.#waiting.splice(0)) {
      wake();
    }
  }
}
