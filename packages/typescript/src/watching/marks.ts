/** What is in force in a tenant, in memory: one mark a revocation, by what it names. */

import { isText } from "../arguments.js";
import type {
  CutoffMade,
  RevocationChange,
  RevocationEvent,
  SuspendedRoot,
} from "../generated/jeton/v1/watch.js";
import type { AccessClaims } from "../operations/access.js";
import { causeOf, type RevocationCause } from "../refusal.js";
import { hex } from "../values.js";

/** A revocation that is in force. */
export interface Mark {
  readonly cause: RevocationCause;
  readonly position: bigint;
  readonly atMs: number;
}

interface Kept extends Mark {
  /** From then on it can matter to no access token. */
  readonly untilMs: number;
  /** What was in force is taken back: kept until then, so that nothing older brings it back. */
  readonly over: boolean;
  /** What a cutoff leaves alone. */
  readonly spares: { readonly families: Set<string>; readonly sessions: Set<string> } | undefined;
}

/** The names that a cutoff may name, in the order of their bits. */
const NAMES = ["subject", "client", "device", "session"] as const;

/** The revocations that a view holds. */
export class Marks {
  readonly #marks = new Map<string, Kept>();
  /** Which names cutoffs go by: few of the sixteen sets are ever used. */
  readonly #masks = new Set<number>();
  #isWhole = true;

  /** `false`: something was revoked in a way that this release doesn't know. It may hit any token. */
  get isWhole(): boolean {
    return this.#isWhole;
  }

  /** How many are kept. */
  get size(): number {
    return this.#marks.size;
  }

  /** Takes in what one command changed. */
  take({ at, untilUnixMs, changes }: RevocationEvent): void {
    const position = at?.position ?? 0n;
    const atMs = Number(at?.atUnixMs ?? 0n);
    const endsMs = untilUnixMs === undefined ? Infinity : Number(untilUnixMs);
    for (const { change } of changes) {
      if (change === undefined || (isRoot(change) && change.value.root === undefined)) {
        this.#isWhole = false;
        continue;
      }
      const [key, cause, spares] = this.#named(change);
      // A suspension lasts until it is ended. A suspended family gets no new access tokens, and its older ones have
      // expired by then.
      const lasts = change.$case === "suspended" && change.value.root?.$case !== "familyId";
      const untilMs = lasts ? Infinity : endsMs;
      const known = this.#marks.get(key);
      if (known === undefined || known.position <= position) {
        const over = change.$case === "resumed";
        this.#marks.set(key, { cause, position, atMs, untilMs, over, spares });
      }
    }
  }

  /** Deletes marks that no token can match any more, by the cluster's clock. */
  forget(clockMs: number): void {
    for (const [key, { untilMs }] of this.#marks) {
      if (untilMs <= clockMs) {
        this.#marks.delete(key);
      }
    }
  }

  /** That an access token of this client was revoked. */
  accessToken(jti: string, client: string): Mark | undefined {
    return this.#find(keyOf("jti", jti, client));
  }

  /** The first suspension of a subject, a client or the tenant. */
  suspension(subject: string | undefined, client: string | undefined): Mark | undefined {
    return first([
      subject ? this.#find(keyOf("suspended subject", subject)) : undefined,
      client ? this.#find(keyOf("suspended client", client)) : undefined,
      this.#find(keyOf("suspended tenant")),
    ]);
  }

  /** That a session was ended. */
  session(session: string): Mark | undefined {
    return this.#find(keyOf("session", session));
  }

  /** Returns the mark of a revoked family, or else of a suspended one. */
  family(familyId: string): Mark | undefined {
    return this.#find(keyOf("family", familyId)) ?? this.#find(keyOf("suspended family", familyId));
  }

  /** The first of the cutoffs that match what the claims name, and hit. */
  firstCutoff(claims: AccessClaims, hits: (mark: Mark) => boolean): Mark | undefined {
    const found: (Mark | undefined)[] = [];
    if (claims.subject) {
      found.push(this.#find(keyOf("reauthentication", claims.subject)));
    }
    for (const mask of this.#masks) {
      const named = NAMES.filter((_, bit) => mask & (1 << bit));
      if (named.every((name) => claims[name])) {
        const names = NAMES.map((name) => (named.includes(name) ? (claims[name] ?? "") : ""));
        const cutoff = this.#find(keyOf("cutoff", ...names));
        found.push(cutoff && spares(cutoff, claims) ? undefined : cutoff);
      }
    }
    return first(found.filter((mark) => mark !== undefined && hits(mark)));
  }

  #find(key: string): Kept | undefined {
    const found = this.#marks.get(key);
    return found === undefined || found.over ? undefined : found;
  }

  /** What a change is about, why, and what it leaves alone. */
  #named(change: Changed): readonly [string, RevocationCause, Kept["spares"]?] {
    switch (change.$case) {
      case "familyRevoked":
        return [keyOf("family", hex(change.value.familyId)), causeOf(change.value.cause)];
      case "sessionEnded":
        return [keyOf("session", change.value), "SESSION"];
      case "cutoff":
        return this.#cutoff(change.value);
      case "reauthenticationOf":
        return [keyOf("reauthentication", change.value), "REAUTHENTICATION"];
      case "accessTokenRevoked":
        return [keyOf("jti", change.value.jti, change.value.client), "ACCESS_TOKEN"];
      case "suspended":
      case "resumed":
        return [suspended(change.value), "SUSPENSION"];
    }
  }

  #cutoff(cutoff: CutoffMade): readonly [string, RevocationCause, Kept["spares"]?] {
    const names = NAMES.map((name) => cutoff[name]);
    this.#masks.add(names.reduce((mask, name, bit) => (name === "" ? mask : mask | (1 << bit)), 0));
    const families = new Set(cutoff.exceptFamilyIds.map(hex));
    const sessions = new Set(cutoff.exceptSessions);
    const sparing = families.size + sessions.size > 0;
    return [keyOf("cutoff", ...names), "CUTOFF", sparing ? { families, sessions } : undefined];
  }
}

/** Names have no control characters, so that nothing else has this key. */
function keyOf(...names: readonly string[]): string {
  return names.join("\0");
}

type Changed = NonNullable<RevocationChange["change"]>;

function isRoot(change: Changed): change is Extract<Changed, { value: SuspendedRoot }> {
  return change.$case === "suspended" || change.$case === "resumed";
}

function suspended({ root }: SuspendedRoot): string {
  switch (root?.$case) {
    case "subject":
      return keyOf("suspended subject", root.value);
    case "client":
      return keyOf("suspended client", root.value);
    case "familyId":
      return keyOf("suspended family", hex(root.value));
    default:
      return keyOf("suspended tenant");
  }
}

function spares({ spares }: Kept, { familyId, session }: AccessClaims): boolean {
  return (
    spares !== undefined &&
    ((isText(familyId) && spares.families.has(familyId.toLowerCase())) ||
      (session !== undefined && spares.sessions.has(session)))
  );
}

function first(marks: readonly (Mark | undefined)[]): Mark | undefined {
  return marks.reduce(
    (first, mark) =>
      mark === undefined || (first !== undefined && first.position <= mark.position) ? first : mark,
    undefined,
  );
}
