/** The fields of a family of refresh tokens: as it is created, and as it is shown. */

import { usable } from "../arguments.js";
import {
  CreateFamilyRequest,
  FamilyCap_Policy as Policy,
  FamilyCap_Scope as CapScope,
  type Family as WireFamily,
} from "../generated/jeton/v1/token.js";
import type { Binding as WireBinding } from "../generated/jeton/v1/types.js";
import { refusalOf, type Refusal } from "../refusal.js";
import { familyBytes, hex, hexOf, mapOf, NO_BYTES, whole, type Attributes } from "../values.js";
import { consumption, type Consumption } from "./consumption.js";

/** Keys that a token is bound to, or that a client has proved. */
export interface Binding {
  /** Thumbprint of a DPoP key, base64url (RFC 9449 §6.1). */
  readonly jkt?: string | undefined;
  /** Thumbprint of a certificate, base64url (RFC 8705 §3.1). */
  readonly x5tS256?: string | undefined;
}

/** The maximum number of active families, enforced by the creating command. */
export interface FamilyCap {
  /** The new one included: 1 to 256. */
  readonly max: number;
  /** Which are counted: all of the subject, or those that the client holds. */
  readonly of: "subject" | "subject and client";
  /** What happens when one more would be one too many. */
  readonly beyond: "evict oldest" | "refuse";
}

/** A family of refresh tokens to be made. */
export interface NewFamily {
  /** Whose authorization it is (`sub`). */
  readonly subject: string;
  /** The client that it is given to. */
  readonly client: string;
  readonly device?: string | undefined;
  readonly binding?: Binding | undefined;
  /** Where the request came from. */
  readonly ip?: string | undefined;
  /** At most 16, names of at most 64 and values of at most 256 bytes. */
  readonly attributes?: Attributes | undefined;
  /** At most 64 KiB of your own: the store doesn't look into them. */
  readonly payload?: Uint8Array | undefined;
  /** The absolute lifetime: at most 400 days. Default: the tenant's maximum. */
  readonly lifetimeMs?: number | undefined;
  /** When it ends if it isn't rotated. Default: the tenant's. */
  readonly idleMs?: number | undefined;
  /** How long a spent token is answered with its successor: at most 1 h. Default: the tenant's. */
  readonly graceMs?: number | undefined;
  /** The direct predecessor is answered until its successor is first used, however late that is. */
  readonly graceUntilUsed?: boolean | undefined;
  /** Position read when the user's credentials were checked: revocations since then apply. */
  readonly authenticatedAt?: bigint | undefined;
  readonly cap?: FamilyCap | undefined;
  /** The session that it is bound to: it ends with it at the latest. */
  readonly session?: string | undefined;
  /** The code that it is made from: consumed in the same command, or no family is made. */
  readonly code?: Consumption | undefined;
  /**
   * The grant that it belongs to: `revocations.revoke({ where: { grant } })` ends it. A grant has at most 1,000
   * families. Default: the code's grant.
   */
  readonly grant?: string | undefined;
  /** The family whose token is exchanged (RFC 8693). The new family ends with it at the latest. */
  readonly parentFamilyId?: string | undefined;
  /** 32 hexadecimal digits that were never used. Default: drawn. */
  readonly familyId?: string | undefined;
}

/** A family as it may be shown: never a secret, digest or seal. */
export interface Family {
  readonly familyId: string;
  readonly subject: string;
  readonly client: string;
  readonly device: string | undefined;
  readonly session: string | undefined;
  readonly binding: Binding | undefined;
  /** Address last seen. */
  readonly ip: string | undefined;
  readonly attributes: Attributes;
  /** Left out of listings. */
  readonly payload: Uint8Array;
  /** For {@link Families.update}. */
  readonly version: bigint;
  /** Of its newest token. */
  readonly generation: bigint;
  readonly createdPosition: bigint;
  readonly createdAt: Date;
  /** What revocations are compared with. */
  readonly originPosition: bigint;
  readonly authenticatedAt: bigint | undefined;
  readonly rotatedAt: Date;
  readonly expiresAt: Date;
  readonly idleExpiresAt: Date;
  readonly graceMs: number;
  readonly graceUntilUsed: boolean;
  readonly opaque: boolean;
  /** The grant that it belongs to. */
  readonly grant: string | undefined;
  /** The family that its token was exchanged for. */
  readonly parentFamilyId: string | undefined;
  /** Why it was revoked or has expired. Missing while it is active. */
  readonly dead: Refusal | undefined;
}

/** The request that creates a family, by default with the id `drawn`. What is not named keeps protobuf's default. */
export function creation(
  family: NewFamily,
  drawn: Uint8Array,
  secretDigest: Uint8Array,
  opaque: boolean,
): CreateFamilyRequest {
  const { familyId, cap } = usable(family, "family");
  return {
    ...CreateFamilyRequest.decode(NO_BYTES),
    familyId: familyId === undefined ? drawn : familyBytes(familyId),
    secretDigest,
    subject: family.subject,
    client: family.client,
    device: family.device ?? "",
    binding: binding(family.binding),
    ip: family.ip ?? "",
    attributes: mapOf(family.attributes),
    payload: family.payload ?? NO_BYTES,
    lifetimeMs: whole(family.lifetimeMs, "lifetimeMs"),
    idleMs: whole(family.idleMs, "idleMs"),
    graceMs: whole(family.graceMs, "graceMs"),
    graceUntilUsed: family.graceUntilUsed ?? false,
    authenticatedAtPosition: family.authenticatedAt,
    cap: cap && {
      max: usable(cap, "cap").max,
      scope: cap.of === "subject" ? CapScope.SUBJECT : CapScope.SUBJECT_CLIENT,
      policy: cap.beyond === "refuse" ? Policy.DENY : Policy.EVICT_OLDEST,
    },
    session: family.session ?? "",
    opaque,
    code: family.code && consumption(family.code),
    grant: family.grant ?? "",
    parentFamilyId:
      family.parentFamilyId === undefined
        ? NO_BYTES
        : familyBytes(family.parentFamilyId, "parentFamilyId"),
  };
}

/** Keys as protobuf has them; none if none are named. */
export function binding(keys: Binding | undefined): WireBinding | undefined {
  const { jkt = "", x5tS256 = "" } = usable(keys ?? {}, "binding");
  return jkt === "" && x5tS256 === "" ? undefined : { jkt, x5tS256 };
}

/** A family in this client's words. */
export function familyOf(wire: WireFamily): Family {
  const { jkt = "", x5tS256 = "" } = wire.binding ?? {};
  return {
    familyId: hex(wire.familyId),
    subject: wire.subject,
    client: wire.client,
    device: wire.device || undefined,
    session: wire.session || undefined,
    binding: wire.binding && { jkt: jkt || undefined, x5tS256: x5tS256 || undefined },
    ip: wire.ip || undefined,
    attributes: Object.fromEntries(wire.attributes),
    payload: Uint8Array.from(wire.payload),
    version: wire.version,
    generation: wire.generation,
    createdPosition: wire.createdPosition,
    createdAt: new Date(Number(wire.createdAtUnixMs)),
    originPosition: wire.originPosition,
    authenticatedAt: wire.authenticatedAtPosition,
    rotatedAt: new Date(Number(wire.rotatedAtUnixMs)),
    expiresAt: new Date(Number(wire.expiresAtUnixMs)),
    idleExpiresAt: new Date(Number(wire.idleExpiresAtUnixMs)),
    graceMs: Number(wire.graceMs),
    graceUntilUsed: wire.graceUntilUsed,
    opaque: wire.opaque,
    grant: wire.grant || undefined,
    parentFamilyId: hexOf(wire.parentFamilyId),
    dead: wire.dead && refusalOf(wire.dead),
  };
}
