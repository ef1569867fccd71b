/**
 * Checks and revokes access tokens. The cluster doesn't store them, but evaluates their claims: see
 * `docs/reference/access.md`.
 */

import { isMissing, requireArray, UNIX_MS_MIN, validated } from "../arguments.js";
import { malformed } from "../error.js";
import {
  AccessDenied_Basis as WireBasis,
  type Access as WireAccess,
  type AccessClaims as WireClaims,
} from "../generated/jeton/v1/access.js";
import { causeOf, refused, type Refused, type RevocationCause } from "../refusal.js";
import { familyBytes, NO_BYTES, unixMs } from "../values.js";
import { decodeRevocationResult, type Revoked } from "./families.js";
import { Operations } from "./operations.js";
import {
  decodeOutcome,
  readAt,
  type ChangeOptions,
  type ReadAt,
  type ReadOptions,
} from "./step.js";

/**
 * The claims of an access token. Pass all claims that the token has: an omitted claim matches no
 * revocation.
 *
 * With `position`, a view knows exactly whether the token was issued before a revocation. Without
 * `position`, it compares `issuedAt` with the revocation's time, and may also deny a token that was
 * issued shortly afterwards.
 */
export interface AccessClaims {
  /** The token's id (`jti`). Requires `client`, because ids are compared per client. */
  readonly jti?: string | undefined;
  /** The user (`sub`). */
  readonly subject?: string | undefined;
  /** The OAuth client (`client_id`). */
  readonly client?: string | undefined;
  /** The device that the token was issued to. */
  readonly device?: string | undefined;
  /** The session that the token was issued in (`sid`). */
  readonly session?: string | undefined;
  /** The refresh token family that the access token belongs to. */
  readonly familyId?: string | undefined;
  /** The log position of the login or refresh that produced the token (`jpos`). */
  readonly position?: bigint | undefined;
  /** The issue time (`iat`). */
  readonly issuedAt?: Date | undefined;
}

/**
 * The check that denied a token. `IAT` compares the token's issue time with the time of a
 * revocation, and is approximate. All other checks are exact.
 */
export type Basis = keyof typeof WireBasis;

/** A token that must not be used. */
export interface AccessDenied {
  readonly verdict: "denied";
  /** The check that denied the token. */
  readonly basis: Basis;
  /** The type of the revocation. */
  readonly cause: RevocationCause;
  /** Position of the revocation. */
  readonly position: bigint;
  /** The time of the revocation. */
  readonly at: Date;
}

/** Whether a token is revoked. The caller must verify its signature and expiry. */
export type Access = { readonly verdict: "active" } | AccessDenied;

/** Checks, tracks and revokes access tokens by their claims. */
export class AccessTokens extends Operations {
  /**
   * Checks 1 to 256 tokens for revocation. Returns one verdict for each token, in order, or a refusal. Refusals
   * include `TENANT_UNKNOWN`.
   *
   * @throws JetonError `INVALID_REQUEST` for an invalid argument, or a reason such as `UNREACHABLE` or
   * `DEADLINE_EXCEEDED` if the call fails.
   */
  async check(
    tokens: readonly AccessClaims[],
    options: ReadOptions = {},
  ): Promise<({ outcome: "checked"; answers: readonly Access[] } & ReadAt) | Refused> {
    const input = requireArray(tokens, "tokens").map((token) => validated(token, "claims"));
    const request = { tokens: input.map(claimsOf) };
    const { read, answers, refusal } = await this.scope.read("checkAccess", request, options);
    const at = readAt(read);
    if (refusal !== undefined) {
      return refused(refusal, at.position);
    }
    if (answers.length !== tokens.length) {
      throw malformed("the number of verdicts differs from the number of tokens");
    }

    return { outcome: "checked", answers: answers.map(accessOf), ...at };
  }

  /**
   * Allocates a status list entry for an access token that is about to be issued. Refusals include `TENANT_UNKNOWN`,
   * `NAME_REUSED` and `STALE_REQUEST`.
   *
   * @returns `uri` and `idx` for the token's claim `status.status_list`, or a refusal.
   * @throws JetonError `INVALID_REQUEST` for an invalid argument, or a reason such as `UNREACHABLE` or
   * `DEADLINE_EXCEEDED` if the call fails.
   */
  async track(
    token: AccessClaims & {
      /** The token's expiry (`exp`). Default: the latest that the tenant allows. */
      readonly expiresAt?: Date | undefined;
    },
    options?: ChangeOptions,
  ): Promise<{ outcome: "tracked"; uri: string; idx: number; position: bigint } | Refused> {
    const { expiresAt } = validated(token, "tracked");
    const request = { claims: claimsOf(token), expiresAtUnixMs: unixMs(expiresAt, "expiresAt") };
    const response = await this.scope.send("trackAccessToken", request, options);
    return decodeOutcome(response, (entry, position) => ({
      outcome: "tracked",
      ...entry,
      position,
    }));
  }

  /**
   * Revokes one client's access token by its `jti` (RFC 7009), until the token expires. Refusals include
   * `TENANT_UNKNOWN`, `NAME_REUSED` and `STALE_REQUEST`.
   *
   * @returns The outcome, which is `unknown` if the token has already expired, or a refusal.
   * @throws JetonError `INVALID_REQUEST` for an invalid argument, or a reason such as `UNREACHABLE` or
   * `DEADLINE_EXCEEDED` if the call fails.
   */
  async revoke(
    token: {
      readonly jti: string;
      readonly client: string;
      /**
       * The token's expiry (`exp`). If it is omitted, or is before 2001 and so probably in the
       * wrong unit, the latest expiry that the tenant allows is used.
       */
      readonly expiresAt?: Date | undefined;
    },
    options?: ChangeOptions,
  ): Promise<Revoked | Refused> {
    const expiry = unixMs(validated(token, "accessToken").expiresAt, "expiresAt") ?? 0n;
    const expiresAtUnixMs = expiry < UNIX_MS_MIN ? undefined : expiry;
    const request = { jti: token.jti, client: token.client, expiresAtUnixMs };
    return decodeOutcome(
      await this.scope.send("revokeAccessToken", request, options),
      decodeRevocationResult,
    );
  }
}

function claimsOf(claims: AccessClaims): WireClaims {
  return {
    jti: claims.jti ?? "",
    subject: claims.subject ?? "",
    client: claims.client ?? "",
    device: claims.device ?? "",
    familyId: claims.familyId === undefined ? NO_BYTES : familyBytes(claims.familyId),
    position: isMissing(claims.position) ? undefined : BigInt(String(claims.position)),
    issuedAtUnixMs: unixMs(claims.issuedAt, "issuedAt"),
    session: claims.session ?? "",
  };
}

function accessOf({ verdict }: WireAccess): Access {
  if (verdict?.$case === "active" && verdict.value) {
    return { verdict: "active" };
  }

  const { basis, revoked } = verdict?.$case === "denied" ? verdict.value : {};
  if (basis === undefined || revoked === undefined) {
    throw malformed("a token is neither active nor revoked");
  }

  return {
    verdict: "denied",
    basis: (WireBasis[basis] as Basis | undefined) ?? "UNRECOGNIZED",
    cause: causeOf(revoked.cause),
    position: revoked.position,
    at: new Date(Number(revoked.atUnixMs)),
  };
}
