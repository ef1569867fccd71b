/**
 * Refusals: the cluster has rejected a request, and repeating it doesn't help. They are values, not errors.
 * `docs/reference/operations/refusal.md` explains each of them.
 */

import {
  Refusal as WireRefusal,
  Refusal_Code as Code,
  Reused_Class as Class,
  Revoked_Cause as Cause,
  type Revoked,
} from "./generated/jeton/v1/types.js";
import { JetonError } from "./error.js";
import { dateOf, hexOf } from "./values.js";

/** Which root was revoked or suspended. */
export type RevocationCause = keyof typeof Cause;

/** What killed or suspended a thing. */
export interface RevokedBy {
  readonly cause: RevocationCause;
  /** Position of the revocation; 0 if a session or family ended by the clock. */
  readonly position: bigint;
  readonly at: Date;
  /** As given with the revocation. */
  readonly reason: string | undefined;
}

/** A used token was presented again. */
export interface Reuse {
  /** How old the token is in its chain. */
  readonly class: keyof typeof Class;
  /** Time since it was rotated away, if still known. */
  readonly ageMs: number | undefined;
  /** Generations between it and the newest token. */
  readonly generationGap: bigint;
  /** Whether it came from the family's device, if both are known. */
  readonly sameDevice: boolean | undefined;
  /** Whether it came from the address last seen, if both are known. */
  readonly sameIp: boolean | undefined;
  /** Whether the family was revoked for it. */
  readonly revoked: boolean;
}

/** Codes without further details. */
export type PlainCode =
  | "NOT_FOUND"
  | "CLIENT_MISMATCH"
  | "BINDING_MISMATCH"
  | "STALE_REQUEST"
  | "NAME_REUSED"
  | "ALREADY_EXISTS"
  | "TENANT_UNKNOWN"
  | "DIGEST_IN_USE"
  | "LOST"
  | "PRECONDITION_FAILED"
  | "REPLAY"
  | "CODE_NOT_FOUND"
  | "CODE_PRECONDITION_FAILED"
  /** A later release refuses for a reason that this one doesn't know: see `message`. */
  | "UNRECOGNIZED";

/** Which rule refused, and what it knows. `message` is for people. */
export type Refusal = { readonly message: string } & (
  | { readonly code: PlainCode }
  /** `by` is missing with `SESSION_DEAD` if there is no such session. */
  | {
      readonly code: "REVOKED" | "SUSPENDED" | "SESSION_DEAD";
      readonly by: RevokedBy | undefined;
    }
  | {
      readonly code: "EXPIRED" | "CODE_EXPIRED";
      readonly expiresAt: Date | undefined;
      readonly idleExpiresAt: Date | undefined;
    }
  | { readonly code: "REUSED"; readonly reuse: Reuse }
  | { readonly code: "VERSION_MISMATCH"; readonly currentVersion: bigint }
  | { readonly code: "INTEGRITY" | "SPENT"; readonly headGeneration: bigint }
  | {
      readonly code: "LIMIT_REACHED" | "CAP_REACHED";
      readonly limit: string | undefined;
      readonly max: bigint;
    }
  | {
      readonly code: "ALREADY" | "CODE_ALREADY";
      readonly at: Date | undefined;
      /** What was made from it, if that is known. */
      readonly familyId: string | undefined;
    }
  | { readonly code: "ATTEMPTS_EXCEEDED"; readonly retryAfterMs: number }
  | { readonly code: "HELD"; readonly holder: string; readonly remainingMs: number }
);

/** What a call answers that was refused. */
export interface Refused {
  readonly outcome: "refused";
  readonly refusal: Refusal;
  /** Where that was decided, or up to where was read. */
  readonly position: bigint;
}

/** A refusal as an answer. */
export function refused(refusal: WireRefusal, position: bigint): Refused {
  return { outcome: "refused", refusal: refusalOf(refusal), position };
}

/** A refusal, thrown as an error. See {@link accepted}. */
export class RefusedError extends JetonError {
  override readonly name = "RefusedError";
  readonly refusal: Refusal;

  constructor(refusal: Refusal) {
    super(refusal.code, `refused: ${refusal.message}`);
    this.refusal = refusal;
  }
}

/**
 * The answer, for callers that expect no refusal.
 *
 * @throws RefusedError if it is one, or a transaction that a refusal has stopped.
 * @throws JetonError `SUPERSEDED` for a transaction that a superseded refresh has stopped.
 */
export function accepted<T extends { readonly outcome: string }>(answer: T): Exclude<T, Refused> {
  if (answer.outcome === "stopped" && "answer" in answer) {
    accepted(answer.answer as T);
    throw new JetonError("SUPERSEDED", "the transaction has stopped: a sibling has a newer token");
  }
  if (isRefused(answer)) {
    throw new RefusedError(answer.refusal);
  }
  return answer as Exclude<T, Refused>;
}

/** Like {@link accepted}, but returns nothing for a refusal with one of these codes. */
export function acceptedOr<T extends { readonly outcome: string }>(
  answer: T,
  ...codes: readonly Refusal["code"][]
): Exclude<T, Refused> | undefined {
  return isRefused(answer) && codes.includes(answer.refusal.code) ? undefined : accepted(answer);
}

function isRefused(answer: { readonly outcome: string }): answer is Refused {
  return answer.outcome === "refused";
}

/** A refusal in this client's words. */
export function refusalOf(wire: WireRefusal): Refusal {
  const { message } = wire;
  const code = Code[wire.code] as keyof typeof Code | undefined;
  switch (code) {
    case "REVOKED":
    case "SUSPENDED":
    case "SESSION_DEAD":
      return { code, message, by: wire.revoked && revokedBy(wire.revoked) };
    case "EXPIRED":
    case "CODE_EXPIRED": {
      const { absoluteUnixMs = 0n, idleUnixMs = 0n } = wire.expired ?? {};
      const [expiresAt, idleExpiresAt] = [dateOf(absoluteUnixMs), dateOf(idleUnixMs)];
      return { code, message, expiresAt, idleExpiresAt };
    }
    case "REUSED": {
      const { ageMs, sameDevice, sameIp, generationGap = 0n, revoked = false } = wire.reused ?? {};
      const kind = Class[wire.reused?.class ?? Class.UNSPECIFIED] as keyof typeof Class | undefined;
      const age = ageMs === undefined ? undefined : Number(ageMs);
      const facts = { ageMs: age, generationGap, sameDevice, sameIp, revoked };
      return { code, message, reuse: { class: kind ?? "UNRECOGNIZED", ...facts } };
    }
    case "VERSION_MISMATCH":
      return { code, message, currentVersion: wire.currentVersion };
    case "INTEGRITY":
    case "SPENT":
      return { code, message, headGeneration: wire.headGeneration };
    case "LIMIT_REACHED":
    case "CAP_REACHED":
      return { code, message, limit: wire.limit || undefined, max: wire.limitMax };
    case "ALREADY":
    case "CODE_ALREADY": {
      const { atUnixMs = 0n, familyId } = wire.already ?? {};
      return { code, message, at: dateOf(atUnixMs), familyId: familyId && hexOf(familyId) };
    }
    case "ATTEMPTS_EXCEEDED":
      return { code, message, retryAfterMs: Number(wire.retryAfterMs) };
    case "HELD": {
      const { holder = "", remainingMs = 0n } = wire.held ?? {};
      return { code, message, holder, remainingMs: Number(remainingMs) };
    }
    case "UNSPECIFIED":
    case undefined:
      return { code: "UNRECOGNIZED", message };
    default:
      return { code, message };
  }
}

/** What killed a thing. */
function revokedBy({ cause, position, atUnixMs, reason }: Revoked): RevokedBy {
  return {
    cause: causeOf(cause),
    position,
    at: new Date(Number(atUnixMs)),
    reason: reason || undefined,
  };
}

/** The name of a cause. */
export function causeOf(cause: Cause): RevocationCause {
  return (Cause[cause] as RevocationCause | undefined) ?? "UNRECOGNIZED";
}
