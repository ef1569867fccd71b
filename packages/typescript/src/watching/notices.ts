/** Revocations as they happen, for programs that do something about them. */

import { usable } from "../arguments.js";
import { invalid } from "../error.js";
import {
  FeedPosition,
  type RevocationChange,
  type RevocationEvent,
  type SuspendedRoot,
} from "../generated/jeton/v1/watch.js";
import type { Suspendable } from "../operations/revocations.js";
import { causeOf, type RevocationCause } from "../refusal.js";
import { unlimited } from "../transport/call-options.js";
import type { Router } from "../transport/router.js";
import { hex } from "../values.js";
import { watched } from "./watcher.js";

/** One thing that was revoked, suspended or resumed. */
export type Change =
  | { readonly change: "familyRevoked"; readonly familyId: string; readonly cause: RevocationCause }
  | { readonly change: "sessionEnded"; readonly session: string }
  /** Everything older that matches all named criteria is revoked; without criteria, everything older. */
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
  /** Something that this release doesn't know. */
  | { readonly change: "unrecognized" };

/** What one command changed. */
export interface RevocationNotice {
  readonly position: bigint;
  readonly at: Date;
  readonly changes: readonly Change[];
  /**
   * To go on behind this notice, also in another process, for 24 hours. Within a snapshot: to begin that again.
   */
  readonly place: string;
  /**
   * Part of a snapshot of everything in force. From its first notice on, it replaces all earlier notices. That one has
   * no changes if nothing is in force.
   */
  readonly snapshot: "first" | "more" | undefined;
  /** `true` on each notice of a snapshot except its last. */
  readonly isIncomplete?: boolean;
}

/** How to watch. */
export interface WatchOptions {
  /** Where to begin: with a snapshot, with new notices (default), or after the `place` of an earlier one. */
  readonly from?: "snapshot" | "now" | { readonly place: string } | undefined;
  /** Ends the watch. */
  readonly signal?: AbortSignal | undefined;
}

/** The place of a notice within a snapshot. */
const AGAIN = "snapshot";
const NOTHING: RevocationEvent = { at: undefined, untilUnixMs: undefined, changes: [] };

/** Every notice once, in order, over failures of nodes. */
export async function* notices(
  router: Router,
  tenant: string,
  options: WatchOptions,
): AsyncGenerator<RevocationNotice, void, undefined> {
  const { from = "now", signal } = usable(options, "watch");
  const start = from === "now" || from === "snapshot" ? from : placeOf({ ...from }.place);
  const end = new AbortController();
  const stop = (): void => {
    end.abort();
  };
  for (const ends of [router.closed, signal]) {
    unlimited(ends);
    // Listens only until the iteration ends.
    ends?.addEventListener("abort", stop, { signal: end.signal });
    if (ends?.aborted === true) {
      stop();
    }
  }
  const times = { probeEveryMs: 500, silenceMaxMs: 2_000, signal: end.signal, background: false };
  try {
    for await (const update of watched(router, { tenant, from: start, ...times })) {
      if (update.kind === "snapshot") {
        // An empty one replaces earlier notices, too.
        const events = update.events.length === 0 ? [NOTHING] : update.events;
        for (const [place, event] of events.entries()) {
          const notice = noticeOf(event, update.at, place === 0 ? "first" : "more");
          const isIncomplete = place + 1 < events.length;
          yield isIncomplete ? { ...notice, place: AGAIN, isIncomplete } : notice;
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

function placeOf(text: string): FeedPosition | typeof AGAIN {
  if (text === AGAIN) {
    return AGAIN;
  }
  try {
    const place = FeedPosition.decode(Buffer.from(text, "base64url"));
    if (place.clusterId.length === 16) {
      return place;
    }
  } catch {
    // Reported below.
  }
  throw invalid({ field: "from.place", problem: "is no place that a notice has named" });
}

/** A change in this client's words. */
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
