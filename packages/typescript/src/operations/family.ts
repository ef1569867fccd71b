/** The types of refresh token families, and their protobuf conversions. */

import { validated } from "../arguments.js";
import {
  CreateFamilyRequest,
  FamilyCap_Policy as Policy,
  FamilyCap_Scope as CapScope,
  type Family as WireFamily,
} from "../generated/jeton/v1/token.js";
import type { Binding as WireBinding } from "../generated/jeton/v1/types.js";
import { refusalOf, type Refusal } from "../refusal.js";
import {
  familyBytes,
  hex,
  hexOf,
  mapOf,
  NO_BYTES,
  toUnsigned,
  type Attributes,
} from "../values.js";
import { consumption, type Consumption } from "./consumption.js";

/** The keys that a token is bound to, or that a client has proved possession of. */
export interface Binding {
  /** Thumbprint of a DPoP key, base64url (RFC 9449 §6.1). */
  readonly jkt?: string | undefined;
  /** Thumbprint of a certificate, base64url (RFC 8705 §3.1). */
  readonly x5tS256?: string | undefined;
}

/** A limit on a subject's active families, which the cluster enforces when it creates a family. */
export interface FamilyCap {
  /** The limit, including the new family: 1 to 256. */
  readonly max: number;
  /** Whether the limit applies per subject, or per subject and client. */
  readonly of: "subject" | "subject and client";
  /** The action to take when a new family would exceed the limit. */
  readonly beyond: "evict oldest" | "refuse";
}

/** The properties of a new refresh token family. */
export interface NewFamily {
  /** The user who granted the authorization (`sub`). */
  readonly subject: string;
  /** The OAuth client that receives the tokens. */
  readonly client: string;
  /** The device's id. */
  readonly device?: string | undefined;
  /** The keys that the family's tokens are bound to. */
  readonly binding?: Binding | undefined;
  /** The IP address of the login request. */
  readonly ip?: string | undefined;
  /** Up to 16 custom attributes, with names of at most 64 bytes and values of at most 256 bytes. */
  readonly attributes?: Attributes | undefined;
  /** Application data that the cluster doesn't interpret: at most 64 KiB. */
  readonly payload?: Uint8Array | undefined;
  /** The absolute lifetime: at most 400 days. Default: the tenant's maximum. */
  readonly lifetimeMs?: number | undefined;
  /** The idle timeout: the family expires if it isn't refreshed for this long. Default: the tenant's setting. */
  readonly idleMs?: number | undefined;
  /**
   * The grace period, in which a spent token still returns its successor: at most 1 h. Default: the tenant's
   * setting.
   */
  readonly graceMs?: number | undefined;
  /**
   * If `true`, a spent token's grace also lasts until its successor is first used.
   *
   * `false` is equivalent to omitting the option, so the tenant's default `grace_until_used` still applies.
   * To override that default with a fixed grace, set `graceMs`.
   */
  readonly graceUntilUsed?: boolean | undefined;
  /**
   * The result of `tenant.position()` from before the user's credentials were checked. Revocations
   * after that position apply to the family, even if they precede its creation.
   */
  readonly authenticatedAt?: bigint | undefined;
  /** Limits the number of the subject's active families. */
  readonly cap?: FamilyCap | undefined;
  /** The session to bind the family to. Ending the session revokes the family. */
  readonly session?: string | undefined;
  /** An authorization code to consume atomically. If the code can't be consumed, no family is created. */
  readonly code?: Consumption | undefined;
  /**
   * The name of the family's grant. `revocations.revoke({ where: { grant } })` revokes all families
   * of a grant. A grant has at most 1,000 families. Default: the grant of the record in `code`.
   */
  readonly grant?: string | undefined;
  /** The parent family in a token exchange (RFC 8693). The new family can't outlive its parent. */
  readonly parentFamilyId?: string | undefined;
  /** An unused family id of 32 hexadecimal digits. Default: random. */
  readonly familyId?: string | undefined;
}

/** The state of a family. It contains no secrets, digests or seals. */
export interface Family {
  /** The family's id, in hexadecimal. */
  readonly familyId: string;
  /** The user (`sub`). */
  readonly subject: string;
  /** The OAuth client's id. */
  readonly client: string;
  /** The device's id. */
  readonly device: string | undefined;
  /** The session id (`sid`). */
  readonly session: string | undefined;
  /** The keys that the family's tokens are bound to. */
  readonly binding: Binding | undefined;
  /** The IP address that was last seen. */
  readonly ip: string | undefined;
  /** The application-defined attributes. */
  readonly attributes: Attributes;
  /** The application's data. Empty in listings. */
  readonly payload: Uint8Array;
  /** The version to pass to {@link Families.update}. */
  readonly version: bigint;
  /** The generation of the newest token. */
  readonly generation: bigint;
  /** The log position at which the family was created. */
  readonly createdPosition: bigint;
  /** The creation time. */
  readonly createdAt: Date;
  /**
   * The log position at which the family's authorization began. A matching revocation applies to
   * the family only if it has a later position.
   */
  readonly originPosition: bigint;
  /** The position at which the user's credentials were checked, if known. */
  readonly authenticatedAt: bigint | undefined;
  /** When the newest token was issued. */
  readonly rotatedAt: Date;
  /** The absolute expiry. */
  readonly expiresAt: Date;
  /** When the idle timeout expires without further use. */
  readonly idleExpiresAt: Date;
  /** The grace period, in which a spent token still returns its successor. */
  readonly graceMs: number;
  /** Whether the grace also lasts until the successor is first used. */
  readonly graceUntilUsed: boolean;
  /** Whether the family uses opaque tokens. */
  readonly opaque: boolean;
  /** The grant that the family belongs to. */
  readonly grant: string | undefined;
  /** The family whose token was exchanged to create this family (RFC 8693). */
  readonly parentFamilyId: string | undefined;
  /** Why the family is inactive, or `undefined` while it is active. */
  readonly dead: Refusal | undefined;
}

/** Builds the request that creates a family. The generated id is used unless `family` has an id. */
export function createFamilyRequest(
  family: NewFamily,
  generatedId: Uint8Array,
  secretDigest: Uint8Array,
  opaque: boolean,
): CreateFamilyRequest {
  const { familyId, cap } = validated(family, "family");
  return {
    ...CreateFamilyRequest.decode(NO_BYTES),
    familyId: familyId === undefined ? generatedId : familyBytes(familyId),
    secretDigest,
    subject: family.subject,
    client: family.client,
    device: family.device ?? "",
    binding: encodeBinding(family.binding),
    ip: family.ip ?? "",
    attributes: mapOf(family.attributes),
    payload: family.payload ?? NO_BYTES,
    lifetimeMs: toUnsigned(family.lifetimeMs, "lifetimeMs"),
    idleMs: toUnsigned(family.idleMs, "idleMs"),
    graceMs: toUnsigned(family.graceMs, "graceMs"),
    graceUntilUsed: family.graceUntilUsed ?? false,
    authenticatedAtPosition: family.authenticatedAt,
    cap: cap && {
      max: validated(cap, "cap").max,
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

/** Converts a binding to protobuf. Returns `undefined` if it has no keys. */
export function encodeBinding(keys: Binding | undefined): WireBinding | undefined {
  const { jkt = "", x5tS256 = "" } = validated(keys ?? {}, "binding");
  return jkt === "" && x5tS256 === "" ? undefined : { jkt, x5tS256 };
}

/** Converts a family from protobuf. */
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
