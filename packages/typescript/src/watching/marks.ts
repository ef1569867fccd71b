/** What is in force in a tenant, in memory: one mark a revocation, by what it names. */

import { isMissing, isName, usable } from "../arguments.js";
import { invalid } from "../error.js";
import type { RevocationEvent } from "../generated/jeton/v1/watch.js";
import type { Access, AccessClaims, Basis } from "../operations/access.js";
import type { Suspendable } from "../operations/revocations.js";
import type { RevocationCause } from "../refusal.js";
import { familyBytes, hex } from "../values.js";
import { changeOf, type Change } from "./notices.js";

/** A revocation that is in force. */
interface Mark {
  readonly cause: RevocationCause;
  readonly position: bigint;
  readonly atMs: number;
  /** From then on it can matter to no access token. */
  readonly untilMs: number;
  /** The end of a suspension is a mark, too: kept until then, so that nothing older brings it back. */
  readonly change: Change;
}

/** The names that a cutoff may name, in the order of their bits. */
const NAMES = ["subject", "client", "device", "session"] as const;

/**
 * The allowed difference between clocks: a token with only an issue time counts as older than a cutoff if it was
 * issued up to this long after it.
 */
export const SKEW_MS = 5_000;

const ACTIVE: Access = { verdict: "active" };

/** The revocations that a view holds. */
export class Marks {
  readonly #marks = new Map<string, Mark>();
  /** Which names cutoffs go by: few of the sixteen sets are ever used. */
  readonly #masks = new Set<number>();
  #isWhole = true;

  constructor(snapshot: readonly RevocationEvent[]) {
    for (const event of snapshot) {
      this.take(event);
    }
  }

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
    for (const change of changes.map(changeOf)) {
      if (change.change === "unrecognized") {
        this.#isWhole = false;
        continue;
      }
      const [key, cause] = this.#named(change);
      // A suspension lasts until it is ended. A suspended family gets no new access tokens, and its older ones have
      // expired by then.
      const lasts = change.change === "suspended" && !key.startsWith(suspended({ familyId: "" }));
      const untilMs = lasts ? Infinity : endsMs;
      const known = this.#marks.get(key);
      if (known === undefined || known.position <= position) {
        this.#marks.set(key, { cause, position, atMs, untilMs, change });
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

  /**
   * Whether an access token may still be used: by the same rules, in the same order, as the cluster's `CheckAccess`
   * (`docs/reference/access.md`).
   *
   * ```text
   *  jti ─▶ suspensions ─▶ session, family ─▶ cutoffs by position ─▶ cutoffs by `iat`
   * ```
   */
  judge(claims: AccessClaims): Access {
    const { jti, client, subject, session, familyId, position } = usable(claims, "claims");
    for (const field of ["jti", "subject", "client", "device", "session"] as const) {
      // The cluster refuses such a claim, and no revocation could name it.
      if (!isName(claims[field] ?? "")) {
        throw invalid({ field, problem: "has an invalid character, or more than 256 bytes" });
      }
    }
    if (jti && !client) {
      throw invalid({ field: "client", problem: "is missing: a jti is revoked for its client" });
    }
    const denial = jti && client && this.#find(keyOf("jti", jti, client));
    if (denial) {
      return denied("JTI", denial);
    }
    const suspension = first([
      subject ? this.#find(suspended({ subject })) : undefined,
      client ? this.#find(suspended({ client })) : undefined,
      this.#find(suspended("whole tenant")),
    ]);
    if (suspension !== undefined) {
      return denied("SUSPENSION", suspension);
    }
    const ended = session && this.#find(keyOf("session", session));
    if (ended) {
      return denied("SESSION", ended);
    }
    const id = familyId && hex(familyBytes(familyId));
    const dead = id && (this.#find(keyOf("family", id)) ?? this.#find(suspended({ familyId: id })));
    if (dead) {
      return denied("FAMILY", dead);
    }
    if (!isMissing(position)) {
      const cut = this.#firstCutoff(claims, (mark) => position < mark.position);
      return cut === undefined ? ACTIVE : denied("POSITION", cut);
    }
    // A token without an issue time may be older than any revocation.
    const issuedMs = claims.issuedAt?.getTime() ?? 0;
    const cut = this.#firstCutoff(claims, (mark) => issuedMs <= mark.atMs + SKEW_MS);
    return cut === undefined ? ACTIVE : denied("IAT", cut);
  }

  /** The first of the cutoffs that match what the claims name, and hit. */
  #firstCutoff(claims: AccessClaims, hits: (mark: Mark) => boolean): Mark | undefined {
    const found: (Mark | undefined)[] = [];
    if (claims.subject) {
      found.push(this.#find(keyOf("reauthentication", claims.subject)));
    }
    for (const mask of this.#masks) {
      const named = NAMES.filter((_, bit) => mask & (1 << bit));
      if (named.every((name) => claims[name])) {
        const names = NAMES.map((name) => (named.includes(name) ? (claims[name] ?? "") : ""));
        found.push(this.#find(keyOf("cutoff", ...names)));
      }
    }
    return first(found.filter((mark) => mark !== undefined && hits(mark) && !spares(mark, claims)));
  }

  #find(key: string): Mark | undefined {
    const found = this.#marks.get(key);
    return found?.change.change === "resumed" ? undefined : found;
  }

  /** What a change is about, and why. */
  #named(change: Exclude<Change, { change: "unrecognized" }>): [string, RevocationCause] {
    switch (change.change) {
      case "familyRevoked":
        return [keyOf("family", change.familyId), change.cause];
      case "sessionEnded":
        return [keyOf("session", change.session), "SESSION"];
      case "cutoff": {
        const names = NAMES.map((name) => change[name] ?? "");
        this.#masks.add(names.reduce((mask, name, bit) => (name ? mask | (1 << bit) : mask), 0));
        return [keyOf("cutoff", ...names), "CUTOFF"];
      }
      case "reauthenticationRequired":
        return [keyOf("reauthentication", change.subject), "REAUTHENTICATION"];
      case "accessTokenRevoked":
        return [keyOf("jti", change.jti, change.client), "ACCESS_TOKEN"];
      case "suspended":
      case "resumed":
        return [suspended(change.what), "SUSPENSION"];
    }
  }
}

function denied(basis: Basis, { cause, position, atMs }: Mark): Access {
  return { verdict: "denied", basis, cause, position, at: new Date(atMs) };
}

/** Names have no control characters, so that nothing else has this key. */
function keyOf(...names: readonly string[]): string {
  return names.join("\0");
}

function suspended(what: Suspendable): string {
  const [root = []] = what === "whole tenant" ? [] : Object.entries(what);
  return keyOf("suspended", ...root);
}

function spares({ change }: Mark, { familyId, session }: AccessClaims): boolean {
  return (
    change.change === "cutoff" &&
    (change.exceptFamilyIds.includes(familyId?.toLowerCase() ?? "") ||
      change.exceptSessions.includes(session ?? ""))
  );
}

function first(marks: readonly (Mark | undefined)[]): Mark | undefined {
  return marks.filter((it) => it !== undefined).sort((a, b) => Number(a.position - b.position))[0];
}
