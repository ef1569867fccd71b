/**
 * Whether an access token may still be used, judged from what is in force: the same order, and the same
 * rules, as the cluster's `CheckAccess` (`docs/reference/access.md`).
 *
 * ```text
 *  jti ─▶ suspensions ─▶ session, family ─▶ cutoffs by position ─▶ cutoffs by `iat`
 * ```
 */

import { isMissing, isName, usable } from "../arguments.js";
import { invalid } from "../error.js";
import type { Access, AccessClaims, Basis } from "../operations/access.js";
import { familyBytes, hex } from "../values.js";
import type { Mark, Marks } from "./marks.js";

/**
 * The allowed difference between clocks: a token with only an issue time counts as older than a cutoff if it was
 * issued up to this long after it.
 */
const SKEW_MS = 5_000;

/** Judges one token. */
export function judge(marks: Marks, claims: AccessClaims): Access {
  const { jti, client, subject, session, familyId, position } = usable(claims, "claims");
  for (const field of ["jti", "subject", "client", "device", "session"] as const) {
    // The cluster refuses such a claim, and no revocation could name it.
    if (!isName(claims[field] ?? "")) {
      throw invalid({ field, problem: "has control characters, or more than 256 bytes" });
    }
  }
  if (jti && !client) {
    throw invalid({ field: "client", problem: "is missing: a jti is revoked for its client" });
  }
  const denial = jti && client && marks.accessToken(jti, client);
  if (denial) {
    return denied("JTI", denial);
  }
  const suspension = marks.suspension(subject, client);
  if (suspension !== undefined) {
    return denied("SUSPENSION", suspension);
  }
  const ended = session && marks.session(session);
  if (ended) {
    return denied("SESSION", ended);
  }
  const dead = familyId && marks.family(hex(familyBytes(familyId)));
  if (dead) {
    return denied("FAMILY", dead);
  }
  if (!isMissing(position)) {
    const cut = marks.firstCutoff(claims, (mark) => position < mark.position);
    return cut === undefined ? ACTIVE : denied("POSITION", cut);
  }
  // A token without an issue time may be older than any revocation.
  const issuedMs = claims.issuedAt?.getTime() ?? 0;
  const cut = marks.firstCutoff(claims, (mark) => issuedMs <= mark.atMs + SKEW_MS);
  return cut === undefined ? ACTIVE : denied("IAT", cut);
}

const ACTIVE: Access = { verdict: "active" };

function denied(basis: Basis, { cause, position, atMs }: Mark): Access {
  return { verdict: "denied", basis, cause, position, at: new Date(atMs) };
}
