/**
 * Watches revocations: on one node after the other, without a gap, a repetition or a change of order.
 *
 * ```text
 *  snapshot ─▶ watch from its place ─▶ events …, echoes … ─▶ (broken, silent) ─▶ another node,
 *                   ▲───────────────────── from the place that was received last ────────────┘
 * ```
 *
 * An echo proves that the node had applied everything that was committed when its probe left. So how
 * fresh a watcher is, is its own monotonic time since then: a node that is cut off, or a process that
 * was paused, can't look fresh.
 */

import { now, sleep } from "../clock.js";
import { JetonError } from "../error.js";
import {
  SnapshotRevocationsRequest,
  SnapshotRevocationsResponse,
  WatchRequest,
  WatchResponse,
  type FeedPosition,
  type RevocationEvent,
} from "../generated/jeton/v1/watch.js";
import { Connection, wordsOf, type Stream, type StreamEnd } from "../transport/connection.js";
import { framed } from "../transport/frames.js";
import { wordsOfEnd } from "../transport/pipe.js";
import type { Router } from "../transport/router.js";

const WATCH = "/jeton.v1.WatchService/Watch";
const SNAPSHOT = "/jeton.v1.WatchService/SnapshotRevocations";
/** Longest pause after the first node that could not be watched; it doubles with each further one. */
const PAUSE_FIRST_MS = 50;
const PAUSE_MAX_MS = 5_000;
/** How long a whole snapshot may take. */
const SNAPSHOT_MS = 60_000;
/** Probes that may be unanswered: beyond it none leaves. */
const PROBES_MAX = 32;
/** How often a watcher learns the members, since its client may make no calls, and how long that may take. */
const [MEMBERS_EVERY_MS, MEMBERS_MS] = [10_000, 1_000];
/** The reasons that another node would give, too. */
const FINAL = ["TENANT_UNKNOWN", "INVALID_REQUEST", "UNAUTHENTICATED", "PERMISSION_DENIED"];

/** What a watcher receives. */
export type WatchUpdate =
  /** A snapshot of everything in force, which replaces all that was received before. */
  | {
      readonly kind: "snapshot";
      readonly events: readonly RevocationEvent[];
      readonly at: FeedPosition;
    }
  /** What one command changed. */
  | { readonly kind: "event"; readonly event: RevocationEvent; readonly at: FeedPosition }
  /** Everything was received that was committed when a probe was sent, at `sentAt` by the monotonic clock. */
  | { readonly kind: "echo"; readonly sentAt: number; readonly at: FeedPosition };

/** How to watch. */
export interface WatcherOptions {
  readonly tenant: string;
  /** Where to begin: with a snapshot, with new revocations, or after a position. */
  readonly from: "snapshot" | "now" | FeedPosition;
  /** How often a probe leaves. */
  readonly probeEveryMs: number;
  /** A node that gives no sign of life for this long is left for another. */
  readonly silenceMaxMs: number;
  readonly signal: AbortSignal;
  /** Lets the process end while this waits. */
  readonly background: boolean;
  /** Gets the reason each time that a node is left. */
  readonly onLeave?: (why: string) => void;
}

/**
 * Yields every revocation once, in order, until the signal is aborted. It never gives up: while no
 * node can be watched, it tries one after the other.
 *
 * @throws JetonError if there is no such tenant, or the cluster rejects the request or the client.
 */
export async function* watched(
  router: Router,
  options: WatcherOptions,
): AsyncGenerator<WatchUpdate, void, undefined> {
  const { signal, background } = options;
  let place = typeof options.from === "string" ? undefined : options.from;
  let needsSnapshot = options.from === "snapshot";
  let failures = 0;
  while (!signal.aborted) {
    const [origin = ""] = router.hints.candidates(now());
    let connection: Connection | undefined;
    try {
      connection = await Connection.open(origin, router.settings);
      if (isAborted(signal)) {
        return;
      }
      let askedAt = -Infinity;
      if (needsSnapshot) {
        const snapshot = await snapshotOf(connection, options.tenant, signal);
        [place, needsSnapshot] = [snapshot.at, false];
        yield snapshot;
      }
      for await (const update of new WatchStream(connection, place, options)) {
        if (router.settings.reach === "members" && now() > askedAt + MEMBERS_EVERY_MS) {
          askedAt = now();
          void router.askForMembers(connection, MEMBERS_MS);
        }
        place = update.at;
        failures = update.kind === "echo" ? 0 : failures;
        if (update.kind !== "started") {
          yield update;
        }
      }
    } catch (error) {
      const ended = error instanceof StreamEnded ? error : undefined;
      // A watch has nothing else that could be missing.
      const reason = ended?.reason === "NOT_FOUND" ? "TENANT_UNKNOWN" : (ended?.reason ?? "");
      if (FINAL.includes(reason) && connection?.showsOldKey(router.settings) !== true) {
        throw new JetonError(reason, wordsOf(error));
      }
      if (connection === undefined) {
        router.missed(origin, wordsOf(error));
      } else if (!isAborted(signal)) {
        router.left(connection, wordsOf(error));
      }
      options.onLeave?.(wordsOf(error));
      needsSnapshot ||= reason === "COMPACTED" || reason === "WRONG_CLUSTER";
      // Random, so that the watchers of a failed node don't reconnect at the same time.
      const bound = Math.min(PAUSE_FIRST_MS * 2 ** failures++, PAUSE_MAX_MS);
      await sleep((ended?.retryAfterMs ?? 0) + Math.random() * bound, { signal, background });
    } finally {
      connection?.close("it is not watched any more");
    }
  }
}

/** A stream that ended, and why. */
class StreamEnded extends Error {
  readonly reason: string | undefined;
  readonly retryAfterMs: number | undefined;

  constructor(end: StreamEnd) {
    super(wordsOfEnd(end));
    const failure = end.how === "failed" ? end.failure : undefined;
    this.reason = failure?.reason;
    this.retryAfterMs = failure?.retryAfterMs;
  }
}

async function snapshotOf(
  connection: Connection,
  tenant: string,
  signal: AbortSignal,
): Promise<Extract<WatchUpdate, { kind: "snapshot" }>> {
  return await new Promise((resolve, reject) => {
    const events: RevocationEvent[] = [];
    let at: FeedPosition | undefined;
    const stop = (): void => {
      stream.cancel();
      end({ how: "broken", why: "the snapshot did not come in time" });
    };
    const end = (how: StreamEnd): void => {
      clearTimeout(timer);
      signal.removeEventListener("abort", stop);
      if (at === undefined) {
        reject(new StreamEnded(how));
      } else {
        resolve({ kind: "snapshot", events, at });
      }
    };
    const listener = {
      message: (bytes: Buffer): void => {
        // Events are kept: they must not hold on to what they came in.
        const part = SnapshotRevocationsResponse.decode(Uint8Array.from(bytes));
        events.push(...part.events);
        at = part.completeAt ?? at;
      },
      end,
    };
    const stream = connection.stream(SNAPSHOT, listener, SNAPSHOT_MS);
    const timer = setTimeout(stop, SNAPSHOT_MS);
    signal.addEventListener("abort", stop, { once: true });
    stream.send(framed(SnapshotRevocationsRequest.encode({ tenant }).finish()));
    stream.finish();
  });
}

type StreamUpdate = WatchUpdate | { readonly kind: "started"; readonly at: FeedPosition };

/** Iterates over the messages of one stream. */
class WatchStream implements AsyncIterable<StreamUpdate> {
  readonly #updates: StreamUpdate[] = [];
  readonly #options: WatcherOptions;
  readonly #stream: Stream;
  /** Probes that were not echoed yet, and when they left. */
  readonly #probes = new Map<bigint, number>();
  #nonce = 0n;
  #receivedAt = now();
  #end: StreamEnd | undefined;
  #wake: (() => void) | undefined;

  constructor(connection: Connection, from: FeedPosition | undefined, options: WatcherOptions) {
    this.#options = options;
    const { tenant } = options;
    this.#stream = connection.stream(WATCH, {
      message: (bytes) => {
        this.#take(WatchResponse.decode(Uint8Array.from(bytes)));
        this.#wake?.();
      },
      end: (end) => {
        this.#end ??= end;
        this.#wake?.();
      },
    });
    this.#say({ request: { $case: "start", value: { tenant, from } } });
  }

  async *[Symbol.asyncIterator](): AsyncGenerator<StreamUpdate, void, undefined> {
    const { signal, probeEveryMs, silenceMaxMs, background } = this.#options;
    const wake = (): void => this.#wake?.();
    signal.addEventListener("abort", wake);
    const timer = setInterval(() => {
      this.#probe();
      // A process that was busy finds its timers before what has arrived meanwhile.
      setImmediate(() => {
        if (now() > this.#receivedAt + silenceMaxMs) {
          this.#end ??= { how: "broken", why: `no sign of life for ${String(silenceMaxMs)} ms` };
          wake();
        }
      });
    }, probeEveryMs);
    if (background) {
      timer.unref();
    }
    try {
      while (!signal.aborted) {
        yield* this.#updates.splice(0);
        if (this.#end !== undefined) {
          throw new StreamEnded(this.#end);
        }
        if (this.#updates.length === 0 && !isAborted(signal)) {
          await new Promise<void>((resolve) => (this.#wake = resolve));
        }
      }
    } finally {
      clearInterval(timer);
      signal.removeEventListener("abort", wake);
      this.#stream.cancel();
    }
  }

  #say(request: WatchRequest): void {
    this.#stream.send(framed(WatchRequest.encode(request).finish()));
  }

  #probe(): void {
    if (this.#probes.size < PROBES_MAX) {
      this.#probes.set(++this.#nonce, now());
      this.#say({ request: { $case: "probe", value: { nonce: this.#nonce } } });
    }
  }

  #take({ response }: WatchResponse): void {
    this.#receivedAt = now();
    switch (response?.$case) {
      case "started":
        this.#updates.push({ kind: "started", at: response.value });
        // At once: until the first echo, the age of the data is unknown.
        this.#probe();
        return;
      case "event": {
        const { at } = response.value;
        if (at !== undefined) {
          this.#updates.push({ kind: "event", event: response.value, at });
        }
        return;
      }
      case "echo": {
        const { nonce, at } = response.value;
        const sentAt = this.#probes.get(nonce);
        if (sentAt === undefined || at === undefined) {
          return;
        }
        for (const earlier of this.#probes.keys()) {
          if (earlier <= nonce) {
            this.#probes.delete(earlier);
          }
        }
        this.#updates.push({ kind: "echo", sentAt, at });
        return;
      }
      case undefined:
    }
  }
}

/** Asked anew: TypeScript takes an answer from before a wait for the present one. */
function isAborted(signal: AbortSignal): boolean {
  return signal.aborted;
}
