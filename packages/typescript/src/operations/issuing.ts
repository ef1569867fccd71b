/** Creates families of refresh tokens, and what is known of a token that was issued. */

import { malformed } from "../error.js";
import type { CreateFamilyResponse, IssuedToken } from "../generated/jeton/v1/token.js";
import type { Refused } from "../refusal.js";
import { firstHalf } from "../tokens/digest.js";
import type { OpaqueToken } from "../tokens/opaque-token.js";
import { RefreshToken, SECRET_BYTES } from "../tokens/refresh-token.js";
import { FAMILY_BYTES, hex } from "../values.js";
import { drawing, randomBytes } from "../random.js";
import { creation, type NewFamily } from "./family.js";
import { decided, type Step } from "./step.js";

/** A token that was issued, and what is known of it. */
export interface Issued<T = RefreshToken> {
  /** The token. It is nowhere else: lose it, and it is lost. */
  readonly token: T;
  readonly familyId: string;
  /** Its place in the chain: 0 for the first. */
  readonly generation: bigint;
  /** Where it was issued: for reads that must see it, and for the claim `jpos` of access tokens. */
  readonly position: bigint;
  /** The absolute end of the family. */
  readonly expiresAt: Date;
  /** When it ends if it isn't rotated before. */
  readonly idleExpiresAt: Date;
}

/** A family that was made, with its first token. */
export interface FamilyIssued<T = RefreshToken> extends Issued<T> {
  readonly outcome: "issued";
  /** Families that the cap revoked to make room, oldest first. */
  readonly evictedFamilyIds: readonly string[];
  /** The tenant keeps more rows of families than its soft quota. */
  readonly overSoftQuota: boolean;
}

/** Makes a family, and issues its first token. `drawn` is its secret, which tests give. */
export function issue(
  family: NewFamily,
  drawn?: Uint8Array,
): Step<FamilyIssued | Refused, "createFamily"> {
  const draw = drawing(() => ({
    id: randomBytes(FAMILY_BYTES),
    secret: drawn ?? randomBytes(SECRET_BYTES),
  }));
  return {
    plan: (tenant, requestId) => {
      const { id, secret } = draw(requestId);
      const request = creation(family, id, firstHalf(secret), false);
      return {
        kind: "createFamily",
        request,
        roots: sessionOf(family),
        answer: (response) =>
          created(response, (issued) => nativeToken(tenant, request.familyId, 0n, secret, issued)),
      };
    },
  };
}

/** The same with opaque tokens: `first` is its first. `drawn` is its id, unless it names one. */
export function issueOpaque(
  family: NewFamily,
  first: OpaqueToken,
  drawn?: Uint8Array,
): Step<FamilyIssued<OpaqueToken> | Refused, "createFamily"> {
  const draw = drawing(() => drawn ?? randomBytes(FAMILY_BYTES));
  return {
    plan: (_, requestId) => ({
      kind: "createFamily",
      request: creation(family, draw(requestId), first.digest(), true),
      roots: sessionOf(family),
      answer: (response) => created(response, () => first),
    }),
  };
}

/** A family whose session is named without a value would outlast the logout. */
function sessionOf(family: NewFamily): object {
  return "session" in family && !family.session ? { session: undefined } : {};
}

function created<T>(
  response: CreateFamilyResponse,
  token: (issued: IssuedToken) => T,
): FamilyIssued<T> | Refused {
  return decided(response, (issued) => ({
    outcome: "issued",
    ...issuedOf(token(issued), issued, response.position),
    evictedFamilyIds: response.evictedFamilyIds.map(hex),
    overSoftQuota: response.overSoftQuota,
  }));
}

/** Combines a token with the cluster's answer about it. */
export function issuedOf<T>(token: T, issued: IssuedToken, position: bigint): Issued<T> {
  return {
    token,
    familyId: hex(issued.familyId),
    generation: issued.generation,
    position,
    expiresAt: new Date(Number(issued.expiresAtUnixMs)),
    idleExpiresAt: new Date(Number(issued.idleExpiresAtUnixMs)),
  };
}

/** A secret, and what the cluster adds to it, as the token of this family and generation. */
export function nativeToken(
  tenant: string,
  family: Uint8Array,
  generation: bigint,
  secret: Uint8Array,
  { familyId, generation: issued, kid, mac }: IssuedToken,
): RefreshToken {
  if (issued !== generation || Buffer.compare(familyId, family) !== 0) {
    throw malformed("the token is not the one that was asked for");
  }
  if (kid === 0 || mac.length !== 16) {
    throw malformed("a native token has no mac");
  }
  return RefreshToken.of({ tenant, kid, family, generation, secret, mac });
}
