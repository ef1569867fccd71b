/** An in-memory index of a tenant's active revocations, keyed by their target. */

import { isMissing, isName, validated } from "../arguments.js";
import { invalid } from "../error.js";
import type { RevocationEvent } from "../generated/jeton/v1/watch.js";
import type { Access, AccessClaims, Basis } from "../operations/access.js";
import type { Suspendable } from "../operations/revocations.js";
import type { RevocationCause } from "../refusal.js";
import { familyBytes, hex } from "../values.js";
import { changeOf, type Change } from "./notices.js";

/** A revocation that is in force. */
interface RevocationEntry {
  readonly cause: RevocationCause;
  readonly position: bigint;
  readonly atMs: number;
  /** The time by which all affected access tokens have expired. */
  readonly untilMs: number;
  /**
   * The revocation, suspension or resumption. A resumption stays in the index, so that an older
   * event can't restore the suspension.
   */
  readonly change: Change;
}

/**
 * The fields by which a cutoff can select tokens. In a bit mask of criteria, bit `n` stands for the
 * field at index `n`.
 */
const CUTOFF_CRITERIA = ["subject", "client", "device", "session"] as const;

/**
 * The tolerated clock skew between a token's issuer and the cluster. A token without a log position
 * is checked by its issue time, and counts as revoked even if it was issued up to this long after a
 * cutoff.
 */
export const SKEW_MS = 5_000;

const ACTIVE: Access = { verdict: "active" };

/** The revocations that a view holds. */
export class RevocationMarks {
  readonly #marks = new Map<string, RevocationEntry>();
  /**
   * The combinations of criteria that the received cutoffs use, as bit masks over
   * `CUTOFF_CRITERIA`. A token check looks up only these combinations, instead of all 16.
   */
  readonly #criteriaMasks = new Set<number>();
  #isComplete = true;

  constructor(snapshot: readonly RevocationEvent[]) {
    for (const event of snapshot) {
      this.take(event);
    }
  }

  /**
   * Whether the index holds every revocation that it has received. It is `false` after a revocation
   * of an unknown type, which could match any token.
   */
  get isComplete(): boolean {
    return this.#isComplete;
  }

  /** The number of revocations that the view holds. */
  get size(): number {
    return this.#marks.size;
  }

  /** Applies the changes of one event. */
  take({ at, untilUnixMs, changes }: RevocationEvent): void {
    const position = at?.position ?? 0n;
    const atMs = Number(at?.atUnixMs ?? 0n);
    const endsMs = untilUnixMs === undefined ? Infinity : Number(untilUnixMs);
    for (const change of changes.map(changeOf)) {
      if (change.change === "unrecognized") {
        this.#isComplete = false;
        continue;
      }

      const [key, cause] = this.#keyAndCause(change);
      // Keep a suspension in the index until it is lifted. The exception is a suspended family: it gets no new access
      // tokens, so its entry can expire with the existing tokens.
      const neverExpires =
        change.change === "suspended" && !key.startsWith(suspensionKey({ familyId: "" }));
      const untilMs = neverExpires ? Infinity : endsMs;
      const known = this.#marks.get(key);
      if (known === undefined || known.position <= position) {
        this.#marks.set(key, { cause, position, atMs, untilMs, change });
      }
    }
  }

  /** Deletes the revocations whose affected access tokens have all expired by the cluster's clock. */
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
  evaluate(claims: AccessClaims): Access {
    const { jti, client, subject, session, familyId, position } = validated(claims, "claims");
    for (const field of ["jti", "subject", "client", "device", "session"] as const) {
      // Reject an invalid name, as the cluster does. No revocation can contain such a name, so the
      // claim would never match.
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

    const suspension = earliest([
      subject ? this.#find(suspensionKey({ subject })) : undefined,
      client ? this.#find(suspensionKey({ client })) : undefined,
      this.#find(suspensionKey("whole tenant")),
    ]);
    if (suspension !== undefined) {
      return denied("SUSPENSION", suspension);
    }

    const ended = session && this.#find(keyOf("session", session));
    if (ended) {
      return denied("SESSION", ended);
    }

    const id = familyId && hex(familyBytes(familyId));
    const familyMark =
      id && (this.#find(keyOf("family", id)) ?? this.#find(suspensionKey({ familyId: id })));
    if (familyMark) {
      return denied("FAMILY", familyMark);
    }
    if (!isMissing(position)) {
      const cutoff = this.#firstCutoff(claims, (mark) => position < mark.position);
      return cutoff === undefined ? ACTIVE : denied("POSITION", cutoff);
    }

    // Treat a token without an issue time as older than every revocation.
    const issuedMs = claims.issuedAt?.getTime() ?? 0;
    const cutoff = this.#firstCutoff(claims, (mark) => issuedMs <= mark.atMs + SKEW_MS);
    return cutoff === undefined ? ACTIVE : denied("IAT", cutoff);
  }

  /** Returns the earliest cutoff that matches the claims and satisfies `hits`. */
  #firstCutoff(
    claims: AccessClaims,
    hits: (mark: RevocationEntry) => boolean,
  ): RevocationEntry | undefined {
    const found: (RevocationEntry | undefined)[] = [];
    if (claims.subject) {
      found.push(this.#find(keyOf("reauthentication", claims.subject)));
    }

    for (const mask of this.#criteriaMasks) {
      const named = CUTOFF_CRITERIA.filter((_, bit) => mask & (1 << bit));
      if (named.every((name) => claims[name])) {
        const names = CUTOFF_CRITERIA.map((name) =>
          named.includes(name) ? (claims[name] ?? "") : "",
        );
        found.push(this.#find(keyOf("cutoff", ...names)));
      }
    }

    return earliest(
      found.filter((mark) => mark !== undefined && hits(mark) && !isExempt(mark, claims)),
    );
  }

  #find(key: string): RevocationEntry | undefined {
    const found = this.#marks.get(key);
    return found?.change.change === "resumed" ? undefined : found;
  }

  /** Returns the index key and the revocation cause of a change. */
  #keyAndCause(change: Exclude<Change, { change: "unrecognized" }>): [string, RevocationCause] {
    switch (change.change) {
      case "familyRevoked":
        return [keyOf("family", change.familyId), change.cause];
      case "sessionEnded":
        return [keyOf("session", change.session), "SESSION"];
      case "cutoff": {
        const names = CUTOFF_CRITERIA.map((name) => change[name] ?? "");
        this.#criteriaMasks.add(
          names.reduce((mask, name, bit) => (name ? mask | (1 << bit) : mask), 0),
        );
        return [keyOf("cutoff", ...names), "CUTOFF"];
      }
      case "reauthenticationRequired":
        return [keyOf("reauthentication", change.subject), "REAUTHENTICATION"];
      case "accessTokenRevoked":
        return [keyOf("jti", change.jti, change.client), "ACCESS_TOKEN"];
      case "suspended":
      case "resumed":
        return [suspensionKey(change.what), "SUSPENSION"];
    }
  }
}

function denied(basis: Basis, { cause, position, atMs }: RevocationEntry): Access {
  return { verdict: "denied", basis, cause, position, at: new Date(atMs) };
}

/**
 * Joins names into one map key. The separator is a control character, which no name contains, so
 * different names give different keys.
 */
function keyOf(...names: readonly string[]): string {
  return names.join("\0");
}

function suspensionKey(target: Suspendable): string {
  const [root = []] = target === "whole tenant" ? [] : Object.entries(target);
  return keyOf("suspended", ...root);
}

function isExempt({ change }: RevocationEntry, { familyId, session }: AccessClaims): boolean {
  return (
    change.change === "cutoff" &&
    (change.exceptFamilyIds.includes(familyId?.toLowerCase() ?? "") ||
      change.exceptSessions.includes(session ?? ""))
  );
}

function earliest(marks: readonly (RevocationEntry | undefined)[]): RevocationEntry | undefined {
  return marks
    .filter((mark) => mark !== undefined)
    .sort((a, b) => Number(a.position - b.position))[0];
}
