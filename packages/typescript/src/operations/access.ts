/**
 * Checks and revokes access tokens. The cluster doesn't store them, but judges them by their claims: see
 * `docs/reference/access.md`.
 */

import { isMissing, listed, UNIX_MS_MIN, usable } from "../arguments.js";
import { malformed } from "../error.js";
import {
  AccessDenied_Basis as WireBasis,
  type Access as WireAccess,
  type AccessClaims as WireClaims,
} from "../generated/jeton/v1/access.js";
import { causeOf, refused, type Refused, type RevocationCause } from "../refusal.js";
import { familyBytes, NO_BYTES, unixMs } from "../values.js";
import { revoked, type Revoked } from "./families.js";
import { Operations } from "./operations.js";
import { decided, readAt, type ChangeOptions, type ReadAt, type ReadOptions } from "./step.js";

/**
 * The claims of an access token. Missing ones match no revocation: give all that the token has. A view needs each,
 * and is exact only with the position.
 */
export interface AccessClaims {
  /** `jti`. It is compared together with the client, which must be given, too. */
  readonly jti?: string | undefined;
  /** `sub`. */
  readonly subject?: string | undefined;
  /** `client_id`. */
  readonly client?: string | undefined;
  /** The device that it was issued to. */
  readonly device?: string | undefined;
  /** `sid`: the session that it was issued in. */
  readonly session?: string | undefined;
  /** The family of refresh tokens that it was issued with. */
  readonly familyId?: string | undefined;
  /** `jpos`: the position of the answer that it was made from. */
  readonly position?: bigint | undefined;
  /** `iat`. */
  readonly issuedAt?: Date | undefined;
}

/** Which claim a token was judged by. All but `IAT` are exact. */
export type Basis = keyof typeof WireBasis;

/** A token that must not be used. */
export interface AccessDenied {
  readonly verdict: "denied";
  readonly basis: Basis;
  readonly cause: RevocationCause;
  /** Position of the revocation. */
  readonly position: bigint;
  readonly at: Date;
}

/** Whether a token may be used. Its signature and expiry are the caller's to check. */
export type Access = { readonly verdict: "active" } | AccessDenied;

/** Checks, tracks and revokes access tokens by their claims. */
export class AccessTokens extends Operations {
  /** Judges 1 to 256 tokens: one answer for each, in their order. */
  async check(
    tokens: readonly AccessClaims[],
    options: ReadOptions = {},
  ): Promise<({ outcome: "checked"; answers: readonly Access[] } & ReadAt) | Refused> {
    const given = listed(tokens, "tokens").map((it) => usable(it, "claims"));
    const request = { tokens: given.map(claimsOf) };
    const { read, answers, refusal } = await this.scope.read("checkAccess", request, options);
    const at = readAt(read);
    if (refusal !== undefined) {
      return refused(refusal, at.position);
    }
    if (answers.length !== tokens.length) {
      throw malformed("not every token was judged");
    }
    return { outcome: "checked", answers: answers.map(accessOf), ...at };
  }

  /**
   * Gives an access token that is about to be issued a place in a status list. Put `uri` and `idx` into its claim
   * `status.status_list`.
   */
  async track(
    token: AccessClaims & {
      /** Its `exp`. Default: as late as the tenant allows. */
      readonly expiresAt?: Date | undefined;
    },
    options?: ChangeOptions,
  ): Promise<{ outcome: "tracked"; uri: string; idx: number; position: bigint } | Refused> {
    const { expiresAt } = usable(token, "tracked");
    const request = { claims: claimsOf(token), expiresAtUnixMs: unixMs(expiresAt, "expiresAt") };
    const response = await this.scope.send("trackAccessToken", request, options);
    return decided(response, (place, position) => ({ outcome: "tracked", ...place, position }));
  }

  /**
   * Revokes one access token by its `jti` (RFC 7009), until it has expired. Another client's token of
   * that name is not hit. `unknown`: it has expired already.
   */
  async revoke(
    token: {
      readonly jti: string;
      readonly client: string;
      /** Its `exp`. By default, and for a time before 2001: as late as the tenant allows. */
      readonly expiresAt?: Date | undefined;
    },
    options?: ChangeOptions,
  ): Promise<Revoked | Refused> {
    const expiry = unixMs(usable(token, "accessToken").expiresAt, "expiresAt") ?? 0n;
    const expiresAtUnixMs = expiry < UNIX_MS_MIN ? undefined : expiry;
    const request = { jti: token.jti, client: token.client, expiresAtUnixMs };
    return decided(await this.scope.send("revokeAccessToken", request, options), revoked);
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
