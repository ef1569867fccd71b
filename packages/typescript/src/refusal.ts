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

/** The revocation or suspension that caused a refusal. */
export interface RevokedBy {
  /** The type of the revocation. */
  readonly cause: RevocationCause;
  /** The revocation's log position, or 0 if the cause is the expiry of a session or family. */
  readonly position: bigint;
  /** The time of the revocation. */
  readonly at: Date;
  /** The reason that was passed to the revocation. */
  readonly reason: string | undefined;
}

/** A used token was presented again. */
export interface Reuse {
  /** Classifies the reused token by how far it is behind the family's newest token. */
  readonly class: keyof typeof Class;
  /** The time since the token was spent, if still known. */
  readonly ageMs: number | undefined;
  /** The number of generations between the presented token and the newest token. */
  readonly generationGap: bigint;
  /** Whether the request came from the family's device, if both devices are known. */
  readonly sameDevice: boolean | undefined;
  /** Whether the request came from the family's last IP address, if both addresses are known. */
  readonly sameIp: boolean | undefined;
  /** Whether the reuse revoked the family. */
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
  /** A code of a newer release that this client doesn't know: see `message`. */
  | "UNRECOGNIZED";

/** Why the cluster refused a request: a `code`, its details, and a human-readable `message`. */
export type Refusal = { readonly message: string } & (
  | { readonly code: PlainCode }
  /**
   * `by` describes the revocation or suspension. It is `undefined` if the code is `SESSION_DEAD`
   * and the session doesn't exist.
   */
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
      /** The family that was created from the record, if known. */
      readonly familyId: string | undefined;
    }
  | { readonly code: "ATTEMPTS_EXCEEDED"; readonly retryAfterMs: number }
  | { readonly code: "HELD"; readonly holder: string; readonly remainingMs: number }
);

/** The result of a refused call. */
export interface Refused {
  readonly outcome: "refused";
  /** Why the cluster refused the request. */
  readonly refusal: Refusal;
  /** The log position of the refused write, or the position that the read reflects. */
  readonly position: bigint;
}

/** Converts a protobuf refusal to the result of a call. */
export function refused(refusal: WireRefusal, position: bigint): Refused {
  return { outcome: "refused", refusal: refusalOf(refusal), position };
}

/** A refusal, thrown as an error. See {@link accepted}. */
export class RefusedError extends JetonError {
  override readonly name = "RefusedError";
  /** Why the cluster refused the request. */
  readonly refusal: Refusal;

  constructor(refusal: Refusal) {
    super(refusal.code, `refused: ${refusal.message}`);
    this.refusal = refusal;
  }
}

/**
 * Returns a successful result, and converts a refusal to an exception.
 *
 * @throws RefusedError for a refusal, or a transaction that a refusal has stopped.
 * @throws JetonError `SUPERSEDED` for a transaction that a superseded refresh has stopped.
 */
export function accepted<T extends { readonly outcome: string }>(response: T): Exclude<T, Refused> {
  if (response.outcome === "stopped" && "answer" in response) {
    accepted(response.answer as T);
    throw new JetonError("SUPERSEDED", "the transaction has stopped: a sibling has a newer token");
  }
  if (isRefused(response)) {
    throw new RefusedError(response.refusal);
  }
  return response as Exclude<T, Refused>;
}

/** Like {@link accepted}, but returns `undefined` for a refusal with one of these codes. */
export function acceptedOr<T extends { readonly outcome: string }>(
  response: T,
  ...codes: readonly Refusal["code"][]
): Exclude<T, Refused> | undefined {
  return isRefused(response) && codes.includes(response.refusal.code)
    ? undefined
    : accepted(response);
}

function isRefused(response: { readonly outcome: string }): response is Refused {
  return response.outcome === "refused";
}

/** Converts a refusal from protobuf. */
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
      const expiresAt = dateOf(absoluteUnixMs);
      const idleExpiresAt = dateOf(idleUnixMs);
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

/** Converts the details of a revocation from protobuf. */
function revokedBy({ cause, position, atUnixMs, reason }: Revoked): RevokedBy {
  return {
    cause: causeOf(cause),
    position,
    at: new Date(Number(atUnixMs)),
    reason: reason || undefined,
  };
}

/** Converts a protobuf revocation cause to its name. */
export function causeOf(cause: Cause): RevocationCause {
  return (Cause[cause] as RevocationCause | undefined) ?? "UNRECOGNIZED";
}
