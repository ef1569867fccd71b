/** Exchanges a refresh token for its successor, which is minted and sealed here. */

import { timingSafeEqual } from "node:crypto";

import { usable } from "../arguments.js";
import { JetonError, malformed } from "../error.js";
import { Losers, type IssuedToken, type RotateResponse } from "../generated/jeton/v1/token.js";
import type { PresentedToken } from "../generated/jeton/v1/types.js";
import { refused, type Refused } from "../refusal.js";
import { nativePlace, opaquePlace, open, seal, type SealPlace } from "../sealing/seal.js";
import { NONCE_BYTES } from "../sealing/xchacha20.js";
import { firstHalf } from "../tokens/digest.js";
import { OpaqueToken } from "../tokens/opaque-token.js";
import { SECRET_BYTES, type RefreshToken } from "../tokens/refresh-token.js";
import { drawing, randomBytes } from "../random.js";
import { binding, type Binding } from "./family.js";
import { issuedOf, nativeToken, type Issued } from "./issuing.js";
import type { Asked, Step } from "./step.js";

/** Who presents a token. */
export interface RefreshContext {
  /** The client that presents it: another client's token is refused. */
  readonly client: string;
  /** Keys that the client has proved. */
  readonly binding?: Binding | undefined;
  /** Where the request came from. For events; it never decides. */
  readonly device?: string | undefined;
  readonly ip?: string | undefined;
}

/** The same for opaque tokens. */
export interface OpaqueRefreshContext extends RefreshContext {
  /**
   * If another caller has rotated the token first, accept this caller's own successor as an alias of the other one.
   * For frameworks that generate the successor before they call the storage.
   */
  readonly adopt?: boolean | undefined;
}

/** Another process of the client holds a newer token: use that one. Nothing is revoked. */
export interface Superseded {
  readonly outcome: "superseded";
  readonly headGeneration: bigint;
  readonly position: bigint;
}

/** What became of a token that was presented. */
export type Refreshed<T = RefreshToken> =
  /** `rotated`: by this call. `replayed`: by another one; this is the identical successor. */
  ({ readonly outcome: "rotated" | "replayed" } & Issued<T>) | Superseded | Refused;

/** The same for opaque tokens. */
export type OpaqueRefreshed =
  | Refreshed<OpaqueToken>
  /** Another call has rotated, and the successor of this one is as good as its own. */
  | ({ readonly outcome: "adopted" } & Issued<OpaqueToken>);

/** What is drawn at random for a rotation. Tests give it. */
export interface Drawn {
  readonly secret: Uint8Array;
  readonly nonce: Uint8Array;
}

/** Exchanges a native token for its successor. */
export function refresh(
  token: RefreshToken,
  context: RefreshContext,
  drawn?: Drawn,
): Step<Refreshed, "rotate"> {
  const { adopt }: OpaqueRefreshContext = usable(context, "presenter");
  const draw = drawing(
    () => drawn ?? { secret: randomBytes(SECRET_BYTES), nonce: randomBytes(NONCE_BYTES) },
  );
  return {
    plan: (tenant, requestId) => {
      const { secret, nonce } = draw(requestId);
      const { family, generation } = token;
      const place = nativePlace(tenant, family, generation, context.client, token.secret);
      const tokenOf = (content: Uint8Array, details: IssuedToken): RefreshToken =>
        nativeToken(tenant, family, generation + 1n, content, details);
      return {
        kind: "rotate",
        ignored: adopt === true ? "adopt" : undefined,
        request: rotation(token.presented(), context, secret, seal(place, secret, nonce)),
        answer: (response) => refreshed(response, place, secret, tokenOf),
      };
    },
  };
}

/** Exchanges an opaque token for `successor`. */
export function refreshOpaque(
  token: OpaqueToken,
  successor: OpaqueToken,
  context: OpaqueRefreshContext,
  nonce?: Uint8Array,
): Step<OpaqueRefreshed, "rotate"> {
  usable(context, "presenter");
  const draw = drawing(() => nonce ?? randomBytes(NONCE_BYTES));
  return {
    plan: (tenant, requestId) => {
      const place = opaquePlace(tenant, token.digest(), context.client, token.expose());
      const text = Buffer.from(successor.expose());
      const sealed = seal(place, text, draw(requestId));
      const tokenOf = (content: Uint8Array): OpaqueToken => {
        const opened = OpaqueToken.parse(Buffer.from(content).toString());
        if (typeof opened === "string") {
          throw malformed("the successor that the store keeps is no opaque token");
        }
        return opened.equals(successor) ? successor : opened;
      };
      const adopt = context.adopt ?? false;
      return {
        kind: "rotate",
        request: rotation(token.presented(), context, successor.expose(), sealed, adopt),
        answer: (response) => {
          const { position, outcome } = response;
          return outcome?.$case === "adopted" && adopt
            ? { outcome: "adopted", ...issuedOf(successor, outcome.value, position) }
            : refreshed(response, place, text, tokenOf);
        },
      };
    },
  };
}

/** The request. A successor's *content* is the secret of a native token, or the text of an opaque one. */
function rotation(
  token: PresentedToken,
  { client, binding: keys, device = "", ip = "" }: RefreshContext,
  content: string | Uint8Array,
  sealed: Uint8Array,
  adopt = false,
): Asked<"rotate"> {
  return {
    token,
    successor: { secretDigest: firstHalf(content), seal: sealed },
    client,
    binding: binding(keys),
    origin: device === "" && ip === "" ? undefined : { device, ip },
    losers: adopt ? Losers.ADOPT : Losers.UNSPECIFIED,
  };
}

/** Reads the response to a request with the content `own`. `tokenOf` makes a token of that, or of the winner's. */
function refreshed<T>(
  { position, outcome }: RotateResponse,
  place: SealPlace,
  own: Uint8Array,
  tokenOf: (content: Uint8Array, details: IssuedToken) => T,
): Refreshed<T> {
  switch (outcome?.$case) {
    case "rotated":
      return {
        outcome: "rotated",
        ...issuedOf(tokenOf(own, outcome.value), outcome.value, position),
      };
    case "replayed": {
      const [opened, details] = [open(place, outcome.value.seal), outcome.value.token];
      if (opened === undefined) {
        const message =
          "the token is spent, and its successor can't be opened: another client sealed it, or a newer release";
        throw new JetonError("SEAL_UNREADABLE", message, { outcomeKnown: false });
      }
      if (details === undefined) {
        throw malformed("a replay names no token");
      }
      // What an earlier attempt of this very call did is this call's own rotation.
      const isOwn = opened.length === own.length && timingSafeEqual(opened, own);
      const issued = issuedOf(tokenOf(opened, details), details, position);
      return { outcome: isOwn ? "rotated" : "replayed", ...issued };
    }
    case "superseded":
      return { outcome: "superseded", headGeneration: outcome.value.headGeneration, position };
    case "refusal":
      return refused(outcome.value, position);
    case "adopted":
      throw malformed("a successor was adopted without a request for that");
    case undefined:
      throw malformed("a token was neither rotated nor refused");
  }
}
