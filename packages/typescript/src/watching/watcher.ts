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

import { Readable } from "node:stream";

import { now, sleep } from "../clock.js";
import { JetonError } from "../error.js";
import {
  SnapshotRevocationsRequest,
  SnapshotRevocationsResponse,
  WatchRequest,
  WatchResponse,
  type FeedPosition,
  type RevocationEvent,
  type WatchEcho,
} from "../generated/jeton/v1/watch.js";
import { failureIn, StreamEnd, wordsOf, type Connection } from "../transport/connection.js";
import { framed } from "../transport/frames.js";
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
/** How often a watcher learns the members, since its client may make no calls. */
const MEMBERS_EVERY_MS = 10_000;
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
  /** Every event was received that was committed when a probe was sent, at `sentAt` by the monotonic clock. */
  | {
      readonly kind: "echo";
      readonly echo: WatchEcho;
      readonly sentAt: number;
      readonly at: FeedPosition;
    };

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
      connection = await router.dial(origin, background);
      let askedAt = -Infinity;
      if (needsSnapshot) {
        const snapshot = await snapshotOf(connection, options);
        [place, needsSnapshot] = [snapshot.at, false];
        yield snapshot;
      }
      for await (const update of updatesOf(connection, place, options)) {
        if (router.settings.reach === "members" && now() > askedAt + MEMBERS_EVERY_MS) {
          askedAt = now();
          void router.askForMembers(connection);
        }
        place = update.at;
        failures = update.kind === "echo" ? 0 : failures;
        if (update.kind !== "started") {
          yield update;
        }
      }
    } catch (error) {
      if (options.signal.aborted) {
        return;
      }
      const { reason: named = "", retryAfterMs = 0 } = failureIn(error) ?? {};
      // A watch has nothing else that could be missing.
      const reason = named === "NOT_FOUND" ? "TENANT_UNKNOWN" : named;
      if (FINAL.includes(reason) && connection?.showsOldKey(router.settings) !== true) {
        throw new JetonError(reason, wordsOf(error));
      }
      if (connection === undefined) {
        router.missed(origin, wordsOf(error));
      } else {
        router.left(connection, wordsOf(error));
      }
      options.onLeave?.(wordsOf(error));
      needsSnapshot ||= reason === "COMPACTED" || reason === "WRONG_CLUSTER";
      // Random, so that the watchers of a failed node don't reconnect at the same time.
      const bound = Math.min(PAUSE_FIRST_MS * 2 ** failures++, PAUSE_MAX_MS);
      await sleep(retryAfterMs + Math.random() * bound, { signal, background });
    } finally {
      connection?.close("it is not watched any more");
    }
  }
}

async function snapshotOf(connection: Connection, options: WatcherOptions): Promise<WatchUpdate> {
  const question = SnapshotRevocationsRequest.encode({ tenant: options.tenant }).finish();
  const decoder = SnapshotRevocationsResponse;
  const parts = await connection.ask(SNAPSHOT, question, decoder, SNAPSHOT_MS, options);
  const at = parts.at(-1)?.completeAt;
  if (at === undefined) {
    throw new Error("the snapshot is incomplete");
  }
  return { kind: "snapshot", events: parts.flatMap(({ events }) => events), at };
}

type StreamUpdate = WatchUpdate | { readonly kind: "started"; readonly at: FeedPosition };

/** Yields the messages of one stream, and throws when it ends. */
async function* updatesOf(
  connection: Connection,
  from: FeedPosition | undefined,
  { tenant, signal, probeEveryMs, silenceMaxMs, background }: WatcherOptions,
): AsyncGenerator<StreamUpdate, void, undefined> {
  // Messages are read as they arrive, so that a slow consumer doesn't make the node look silent.
  const queue = new Readable({ objectMode: true, signal, read: () => undefined });
  const enqueue = (update: StreamUpdate | StreamEnd): boolean => queue.push(update);
  /** When each probe left that was not echoed yet. */
  const probes = new Map<bigint, number>();
  let nonce = 0n;
  let receivedAt = now();
  const message = (bytes: Buffer): void => {
    receivedAt = now();
    // Events are kept: they must not hold on to what they came in.
    const { response } = WatchResponse.decode(Uint8Array.from(bytes));
    if (response?.$case === "started") {
      enqueue({ kind: "started", at: response.value });
      // At once: until the first echo, the age of the data is unknown.
      probe();
    } else if (response?.$case === "event" && response.value.at !== undefined) {
      enqueue({ kind: "event", event: response.value, at: response.value.at });
    } else if (response?.$case === "echo" && response.value.at !== undefined) {
      const { nonce: echoed, at } = response.value;
      const sentAt = probes.get(echoed);
      if (sentAt !== undefined) {
        probes.forEach((_, earlier) => earlier <= echoed && probes.delete(earlier));
        enqueue({ kind: "echo", echo: response.value, sentAt, at });
      }
    } else {
      // It may revoke something, so no later echo may count.
      throw new Error("the node sent a message that this release doesn't know");
    }
  };
  const stream = connection.stream(WATCH, { message, end: enqueue });
  const say = (request: WatchRequest["request"]): void => {
    stream.send(framed(WatchRequest.encode({ request }).finish()));
  };
  const probe = (): void => {
    if (probes.size < PROBES_MAX) {
      probes.set(++nonce, now());
      say({ $case: "probe", value: { nonce } });
    }
  };
  const timer = setInterval(() => {
    probe();
    // A process that was busy finds its timers before what has arrived meanwhile.
    setImmediate(() => {
      if (now() > receivedAt + silenceMaxMs) {
        clearInterval(timer);
        enqueue(new StreamEnd(`no sign of life for ${String(silenceMaxMs)} ms`));
      }
    });
  }, probeEveryMs);
  if (background) {
    timer.unref();
  }
  try {
    say({ $case: "start", value: { tenant, from } });
    for await (const update of queue as AsyncIterable<StreamUpdate | StreamEnd>) {
      if (update instanceof StreamEnd) {
        throw update;
      }
      yield update;
    }
  } finally {
    clearInterval(timer);
    stream.cancel();
  }
}
