/// <reference lib="esnext.disposable" preserve="true" />
/**
 * A resource server's local copy of the revocations: `check` makes no call and doesn't wait.
 *
 * The view sends heartbeats to a node. Its age is the monotonic time since it sent the latest
 * heartbeat that a node has confirmed. A view that is older than `maxStalenessMs` is stale, and
 * reports no token as active, unless `onStale` allows that. The view is also stale while a
 * revocation of a kind that this release doesn't know is in force.
 *
 * The view accepts no token until it has loaded. It also never accepts a token that is older than
 * the revocation history that the cluster retains.
 */

import { isMissing, validated } from "../arguments.js";
import { now, sleep, within } from "../clock.js";
import { JetonError } from "../error.js";
import type { WatchEcho } from "../generated/jeton/v1/watch.js";
import type { Access, AccessClaims, AccessTokens } from "../operations/access.js";
import type { ReadOptions } from "../operations/step.js";
import { accepted } from "../refusal.js";
import type { Router } from "../transport/router.js";
import { RevocationMarks } from "./marks.js";
import { watchRevocations } from "./watcher.js";

/** The interval for pruning expired revocations. */
const PRUNE_INTERVAL_MS = 60_000;
/**
 * How often the view reloads its snapshot while it holds a revocation whose type this client
 * library doesn't know.
 */
const RESNAPSHOT_INTERVAL_MS = 60_000;

/** The minimum retry delay after the cluster has rejected the tenant or the API key. */
const REJECTION_BACKOFF_MIN_MS = 1_000;
const REJECTION_BACKOFF_MAX_MS = 5_000;

const OLD_TOKEN_WARNING =
  "a view can't judge an access token that is older than the tenant's access_ttl_max, or than the cluster. " +
  "If your tokens last longer, raise access_ttl_max";

/** Options for a {@link RevocationView}. */
export interface ViewOptions {
  /** The view is stale if no node has confirmed it as up to date for this long. Default 3 s. */
  readonly maxStalenessMs?: number | undefined;
  /**
   * The behaviour of a stale view. `"deny"` (default): no token is active. `"allow"`: the view uses its old data, and
   * accepts tokens that were revoked since. A view that has never loaded accepts no token.
   */
  readonly onStale?: "deny" | "allow" | undefined;
  /**
   * The interval between heartbeats. The node's response to a heartbeat confirms that the view is
   * up to date. Default 200 ms.
   */
  readonly probeEveryMs?: number | undefined;
  /** How long a node may be silent before the view fails over. Default 1 s. */
  readonly silenceMaxMs?: number | undefined;
}

/**
 * The result of checking a token in a view. `stale` means that the view can't decide, and that you must query the
 * cluster: the view is out of date, the token predates the view's history, or a revocation has an unknown kind.
 * `ageMs` is the view's age, or `undefined` if it has never been up to date.
 */
export type Verdict = Access | { readonly verdict: "stale"; readonly ageMs: number | undefined };

/** A copy of a tenant's revocations in this process, which checks access tokens without a call. */
export class RevocationView implements Disposable {
  readonly #options: Required<{ [Name in keyof ViewOptions]: NonNullable<ViewOptions[Name]> }>;
  readonly #access: AccessTokens;
  readonly #router: Router;
  readonly #closed = new AbortController();
  /** Callbacks that wake the pending calls of `fresh` when a message arrives or the node fails. */
  readonly #waiting: (() => void)[] = [];
  #revocations = new RevocationMarks([]);
  /**
   * The send time of the latest heartbeat that a node has confirmed. The view contains every
   * revocation that was acknowledged before this time.
   */
  #confirmedAt: number | undefined;
  /**
   * The latest heartbeat response, which reports how far back the revocation history reaches. Unset
   * until the view has loaded.
   */
  #lastHeartbeatResponse: WatchEcho | undefined;
  #hasWarnedOfOldToken = false;
  #position = 0n;
  #failure: Error | undefined;
  /** The cause of the last failover. Cleared when a node responds. */
  #failoverCause: string | undefined;

  /** @internal */
  constructor(router: Router, tenant: string, access: AccessTokens, options: ViewOptions) {
    validated(options, "view");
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

    void this.#maintain(router, tenant);
  }

  /**
   * Checks a token in memory, and returns the verdict. Even a stale view denies tokens that it knows are
   * revoked.
   *
   * @throws JetonError `INVALID_REQUEST` if a claim is unusable, such as a subject that is a number.
   */
  check(claims: AccessClaims): Verdict {
    const access = this.#revocations.evaluate(claims);
    if (access.verdict === "denied") {
      return access;
    }
    const canDecide =
      this.#hasHistoryFor(claims) && (this.#options.onStale === "allow" || this.#isFresh);
    return canDecide ? access : { verdict: "stale", ageMs: this.stalenessMs };
  }

  /**
   * Like `check`, but asks the cluster if the view is stale or the token is too old for it.
   *
   * @throws JetonError if the cluster can't check the token. Reject the token in that case.
   */
  async checkOrAsk(claims: AccessClaims, options?: ReadOptions): Promise<Verdict> {
    const verdict = this.check(claims);
    if (verdict.verdict !== "stale") {
      return verdict;
    }
    const { answers } = accepted(await this.#access.check([claims], options));
    return answers[0] ?? verdict;
  }

  /** The time since the view was last confirmed to be complete, or `undefined` before the first confirmation. */
  get stalenessMs(): number | undefined {
    return this.#confirmedAt === undefined ? undefined : now() - this.#confirmedAt;
  }

  /** The log position up to which the view has received all revocations. */
  get position(): bigint {
    return this.#position;
  }

  /** The number of revocations in memory. */
  get size(): number {
    return this.#revocations.size;
  }

  /**
   * Waits until the view is fresh, and contains everything up to `position`.
   *
   * @throws JetonError `DEADLINE_EXCEEDED` after `timeoutMs` (default 5 s), `CLOSED`, or the reason why the
   * cluster rejected the watch.
   */
  async fresh(position = 0n, { timeoutMs = 5_000 } = {}): Promise<void> {
    const endsAt = now() + timeoutMs;
    while (this.#failure === undefined) {
      if (this.#isFresh && this.#position >= position) {
        return;
      }

      const changed = new Promise<void>((resolve) => this.#waiting.push(resolve));
      if ((await within(changed, endsAt - now())) === undefined) {
        const sweep = "the cluster is still writing the events of a revocation";
        const why =
          this.#failoverCause ??
          (this.#lastHeartbeatResponse?.incomplete === true ? sweep : undefined);
        const message = this.#revocations.isComplete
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

  /** Closes the view at the end of a `using` block. */
  [Symbol.dispose](): void {
    this.close();
  }

  get #isFresh(): boolean {
    const ageMs = this.stalenessMs;
    return (
      this.#revocations.isComplete && ageMs !== undefined && ageMs <= this.#options.maxStalenessMs
    );
  }

  /**
   * Returns whether the view has loaded, and the token was issued within the retained revocation
   * history. The view could miss the revocation of an older token.
   */
  #hasHistoryFor({ issuedAt, position }: AccessClaims): boolean {
    if (this.#lastHeartbeatResponse === undefined) {
      return false;
    }

    const { horizonUnixMs, horizonPosition, formedUnixMs } = this.#lastHeartbeatResponse;
    const hasPosition = !isMissing(position);
    // Check whether the token was issued before the horizon, which is the start of the retained
    // revocation history. Also check whether it was issued before this cluster was formed: its
    // position would then refer to another cluster's log.
    const predatesHistory = isMissing(issuedAt)
      ? hasPosition && position < horizonPosition
      : issuedAt.getTime() < horizonUnixMs || (hasPosition && issuedAt.getTime() < formedUnixMs);
    if (predatesHistory && !this.#hasWarnedOfOldToken) {
      this.#hasWarnedOfOldToken = true;
      this.#router.log(OLD_TOKEN_WARNING);
    }

    return !predatesHistory;
  }

  async #maintain(router: Router, tenant: string): Promise<void> {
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

        // Keep retrying, because an operator may still create the tenant or authorize the API key.
        const backoffMs =
          REJECTION_BACKOFF_MIN_MS +
          Math.random() * (REJECTION_BACKOFF_MAX_MS - REJECTION_BACKOFF_MIN_MS);
        await sleep(backoffMs, { signal, background: true });
      }
    }
  }

  /** Loads a snapshot and applies events, until the view closes or needs a new snapshot. */
  async #follow(router: Router, tenant: string): Promise<void> {
    const { probeEveryMs, silenceMaxMs } = this.#options;
    const { signal } = this.#closed;
    const times = { probeEveryMs, silenceMaxMs, signal, background: true };
    const onLeave = (why: string): void => {
      this.#failoverCause = why;
      this.#notify();
    };
    const beganAt = now();
    let prunedAt = beganAt;

    for await (const update of watchRevocations(router, {
      tenant,
      from: "snapshot",
      ...times,
      onLeave,
    })) {
      if (signal.aborted) {
        return;
      }

      this.#failure = undefined;
      this.#failoverCause = undefined;
      if (update.kind === "snapshot") {
        this.#revocations = new RevocationMarks(update.events);
        if (
          this.#lastHeartbeatResponse?.at &&
          Buffer.compare(this.#lastHeartbeatResponse.at.clusterId, update.at.clusterId) !== 0
        ) {
          // The snapshot comes from a different cluster. Discard the last heartbeat response, which
          // describes the previous cluster's revocation history.
          this.#lastHeartbeatResponse = undefined;
          this.#confirmedAt = undefined;
        }
      } else if (update.kind === "event") {
        this.#revocations.take(update.event);
      } else {
        this.#lastHeartbeatResponse = update.echo;
        if (this.#revocations.isComplete && !update.echo.incomplete) {
          this.#confirmedAt = Math.max(this.#confirmedAt ?? 0, update.sentAt);
        }
        if (now() > prunedAt + PRUNE_INTERVAL_MS) {
          prunedAt = now();
          this.#revocations.forget(Number(update.at.atUnixMs));
        }
      }

      if (this.#revocations.isComplete) {
        const isIncomplete = update.kind === "echo" && update.echo.incomplete;
        this.#position = isIncomplete ? this.#position : update.at.position;
      } else if (now() > beganAt + RESNAPSHOT_INTERVAL_MS) {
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
