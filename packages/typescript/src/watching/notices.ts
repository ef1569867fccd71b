/** The public stream of revocation notices. */

import { validated } from "../arguments.js";
import { invalid } from "../error.js";
import {
  FeedPosition,
  type RevocationChange,
  type RevocationEvent,
  type SuspendedRoot,
} from "../generated/jeton/v1/watch.js";
import type { Suspendable } from "../operations/revocations.js";
import { causeOf, type RevocationCause } from "../refusal.js";
import { removeListenerLimit } from "../transport/call-options.js";
import type { Router } from "../transport/router.js";
import { hex } from "../values.js";
import { watchRevocations } from "./watcher.js";

/** One revocation, suspension or resumption. */
export type Change =
  | { readonly change: "familyRevoked"; readonly familyId: string; readonly cause: RevocationCause }
  | { readonly change: "sessionEnded"; readonly session: string }
  /**
   * A cutoff, which revokes every earlier token that matches all its criteria. A cutoff without criteria revokes all
   * earlier tokens.
   */
  | {
      readonly change: "cutoff";
      readonly subject: string | undefined;
      readonly client: string | undefined;
      readonly device: string | undefined;
      readonly session: string | undefined;
      readonly exceptFamilyIds: readonly string[];
      readonly exceptSessions: readonly string[];
    }
  | { readonly change: "reauthenticationRequired"; readonly subject: string }
  | { readonly change: "accessTokenRevoked"; readonly jti: string; readonly client: string }
  | { readonly change: "suspended" | "resumed"; readonly what: Suspendable }
  /** A type of change that this release doesn't know. */
  | { readonly change: "unrecognized" };

/** The changes of one committed command. */
export interface RevocationNotice {
  /** The log position at which the operation took effect. */
  readonly position: bigint;
  /** The time of the revocation. */
  readonly at: Date;
  /** The revocations, suspensions and resumptions. */
  readonly changes: readonly Change[];
  /**
   * A cursor for resuming after this notice, valid in any process for 24 hours. Resuming from a
   * notice in the middle of a snapshot delivers a whole snapshot again.
   */
  readonly place: string;
  /**
   * Set if the notice is part of a snapshot of all active revocations. At `"first"`, discard all earlier
   * notices. An empty snapshot has one notice without changes.
   */
  readonly snapshot: "first" | "more" | undefined;
  /** `true` on each notice of a snapshot except its last. */
  readonly isIncomplete?: boolean;
}

/** Options for watching revocations. */
export interface WatchOptions {
  /**
   * Where the watch starts: with a snapshot of all current revocations, with the next revocation
   * (default), or after an earlier notice, whose cursor you pass as `place`.
   */
  readonly from?: "snapshot" | "now" | { readonly place: string } | undefined;
  /** Ends the watch. */
  readonly signal?: AbortSignal | undefined;
}

/**
 * The cursor of a notice in the middle of a snapshot. Resuming from it loads a whole new snapshot.
 */
const RESTART_SNAPSHOT_CURSOR = "snapshot";
const EMPTY_EVENT: RevocationEvent = { at: undefined, untilUnixMs: undefined, changes: [] };

/** Yields notices in order, each exactly once, and resumes after node failures. */
export async function* notices(
  router: Router,
  tenant: string,
  options: WatchOptions,
): AsyncGenerator<RevocationNotice, void, undefined> {
  const { from = "now", signal } = validated(options, "watch");
  const start = from === "now" || from === "snapshot" ? from : parseCursor({ ...from }.place);
  const end = new AbortController();
  const stop = (): void => {
    end.abort();
  };

  for (const ends of [router.closed, signal]) {
    removeListenerLimit(ends);
    // `end.signal` removes the listener when the iteration ends.
    ends?.addEventListener("abort", stop, { signal: end.signal });
    if (ends?.aborted === true) {
      stop();
    }
  }

  const times = { probeEveryMs: 500, silenceMaxMs: 2_000, signal: end.signal, background: false };
  try {
    for await (const update of watchRevocations(router, { tenant, from: start, ...times })) {
      if (update.kind === "snapshot") {
        // Send a notice even for an empty snapshot, so that the consumer discards the revocations
        // that it received earlier.
        const events = update.events.length === 0 ? [EMPTY_EVENT] : update.events;
        for (const [place, event] of events.entries()) {
          const notice = noticeOf(event, update.at, place === 0 ? "first" : "more");
          const isIncomplete = place + 1 < events.length;
          yield isIncomplete ? { ...notice, place: RESTART_SNAPSHOT_CURSOR, isIncomplete } : notice;
        }
      } else if (update.kind === "event") {
        yield noticeOf(update.event, update.at, undefined);
      }
    }
  } finally {
    stop();
  }
}

function noticeOf(
  { at, changes }: RevocationEvent,
  place: FeedPosition,
  snapshot: RevocationNotice["snapshot"],
): RevocationNotice {
  return {
    position: at?.position ?? place.position,
    at: new Date(Number(at?.atUnixMs ?? place.atUnixMs)),
    changes: changes.map(changeOf),
    place: Buffer.from(FeedPosition.encode(place).finish()).toString("base64url"),
    snapshot,
  };
}

function parseCursor(text: string): FeedPosition | typeof RESTART_SNAPSHOT_CURSOR {
  if (text === RESTART_SNAPSHOT_CURSOR) {
    return RESTART_SNAPSHOT_CURSOR;
  }

  try {
    const place = FeedPosition.decode(Buffer.from(text, "base64url"));
    if (place.clusterId.length === 16) {
      return place;
    }
  } catch {
    // The error for an invalid cursor is thrown below.
  }

  throw invalid({ field: "from.place", problem: "is not the place of a notice" });
}

/** Converts a change from protobuf. */
export function changeOf({ change }: RevocationChange): Change {
  switch (change?.$case) {
    case "familyRevoked": {
      const { familyId, cause } = change.value;
      return { change: "familyRevoked", familyId: hex(familyId), cause: causeOf(cause) };
    }
    case "sessionEnded":
      return { change: "sessionEnded", session: change.value };
    case "cutoff": {
      const { subject, client, device, session, exceptFamilyIds, exceptSessions } = change.value;
      return {
        change: "cutoff",
        subject: subject || undefined,
        client: client || undefined,
        device: device || undefined,
        session: session || undefined,
        exceptFamilyIds: exceptFamilyIds.map(hex),
        exceptSessions,
      };
    }
    case "reauthenticationOf":
      return { change: "reauthenticationRequired", subject: change.value };
    case "accessTokenRevoked":
      return { change: "accessTokenRevoked", jti: change.value.jti, client: change.value.client };
    case "suspended":
    case "resumed": {
      const what = rootOf(change.value);
      return what === undefined ? { change: "unrecognized" } : { change: change.$case, what };
    }
    case undefined:
      return { change: "unrecognized" };
  }
}

function rootOf({ root }: SuspendedRoot): Suspendable | undefined {
  switch (root?.$case) {
    case "subject":
      return { subject: root.value };
    case "client":
      return { client: root.value };
    case "familyId":
      return { familyId: hex(root.value) };
    default:
      return root && "whole tenant";
  }
}
