/** Operations on refresh token families. */

import { fieldsOf, validated } from "../arguments.js";
import { malformed } from "../error.js";
import { RevocationResult } from "../generated/jeton/v1/access.js";
import type { FamilyFilter } from "../generated/jeton/v1/token.js";
import type { Refused } from "../refusal.js";
import { OpaqueToken } from "../tokens/opaque-token.js";
import { RefreshToken } from "../tokens/refresh-token.js";
import { familyBytes, mapOf, NO_BYTES, toUnsigned, type Attributes } from "../values.js";
import { familyOf, type Family } from "./family.js";
import { Operations } from "./operations.js";
import { encodeOrigin, type ReuseOptions } from "./origin.js";
import { pages, type Page, type PageOptions } from "./pages.js";
import type { Roots } from "./records.js";
import {
  stepOf,
  type ChangeOptions,
  type ReadAt,
  type ReadOptions,
  type ReasonOptions,
  type Step,
} from "./step.js";

/** A filter for families. All given fields must match. A subject, client, device, session or grant is required. */
export interface WhichFamilies extends Omit<Roots, "familyId"> {
  /** Attributes with exactly these values. */
  readonly attributes?: Attributes | undefined;
  /**
   * Also includes revoked, expired and suspended families. Revoked and expired families are
   * retained for 24 hours.
   */
  readonly includeDead?: boolean | undefined;
}

/** An update of a family. Omitted fields are unchanged. */
export interface FamilyChange {
  /** The expected version. If the family has another version, the update is refused with `VERSION_MISMATCH`. */
  readonly version: bigint;
  /** New attributes, which replace all existing attributes. */
  readonly attributes?: Attributes | undefined;
  /** New application data: at most 64 KiB. */
  readonly payload?: Uint8Array | undefined;
  /**
   * The new grace period: at most 1 h. Setting it turns `graceUntilUsed` off, unless the same
   * update sets `graceUntilUsed` to `true`.
   */
  readonly graceMs?: number | undefined;
  /**
   * If `true`, a spent token's grace period lasts until its successor is used. Passing `false`
   * changes nothing. To turn this option off, set `graceMs`.
   */
  readonly graceUntilUsed?: boolean | undefined;
}

/** The result of a revocation. Every outcome counts as success (RFC 7009 §2.2). */
export interface Revoked {
  /**
   * `revoked` means that this call revoked the target, at `position`. `already` means that the
   * target was revoked or had expired before. `unknown` means that it was not found.
   */
  readonly outcome: "revoked" | "already" | "unknown";
  /** The log position at which the operation took effect. */
  readonly position: bigint;
}

/** Returns a step that updates a family if its version matches. */
export function updateFamily(
  familyId: string,
  change: FamilyChange,
): Step<{ outcome: "updated"; version: bigint; position: bigint } | Refused, "updateFamily"> {
  const { version, attributes, payload, graceMs, graceUntilUsed } = validated(
    change,
    "familyChange",
  );

  const request = {
    familyId: familyBytes(familyId),
    version,
    attributes: attributes && { values: mapOf(attributes) },
    payload,
    graceMs: toUnsigned(graceMs, "graceMs"),
    graceUntilUsed: graceUntilUsed ?? false,
  };

  return stepOf("updateFamily", request, ({ version, position }) => {
    return { outcome: "updated", version, position };
  });
}

/** Returns a step that revokes one family. Later refusals contain `reason` (at most 256 bytes). */
export function revokeFamily(
  familyId: string,
  reason?: string,
  { reusedFrom }: ReuseOptions = {},
): Step<Revoked | Refused, "revokeFamily"> {
  return stepOf(
    "revokeFamily",
    { familyId: familyBytes(familyId), reason: reason ?? "", reusedFrom: encodeOrigin(reusedFrom) },
    decodeRevocationResult,
  );
}

/** Converts a revocation result from protobuf. */
export function decodeRevocationResult(
  result: RevocationResult | undefined,
  position: bigint,
): Revoked {
  const outcome = RevocationResult[result ?? RevocationResult.UNSPECIFIED];
  if (outcome !== "REVOKED" && outcome !== "ALREADY" && outcome !== "UNKNOWN") {
    throw malformed("a revocation has no result");
  }
  return { outcome: outcome.toLowerCase() as Lowercase<typeof outcome>, position };
}

/** Reads, lists, changes and revokes families of refresh tokens. */
export class Families extends Operations {
  /**
   * Returns a family by its id or any of its tokens, even if it is revoked or expired, or a refusal. Refusals include
   * `NOT_FOUND`.
   *
   * @throws JetonError `INVALID_REQUEST` for an invalid argument, or a reason such as `UNREACHABLE` or
   * `DEADLINE_EXCEEDED` if the call fails.
   */
  async get(
    which: string | RefreshToken | OpaqueToken,
    options: ReadOptions = {},
  ): Promise<({ outcome: "found"; family: Family } & ReadAt) | Refused> {
    const request =
      which instanceof RefreshToken || which instanceof OpaqueToken
        ? { familyId: NO_BYTES, token: which.presented() }
        : { familyId: familyBytes(which), token: undefined };
    return await this.scope.find("getFamily", request, options, (family) => {
      return { outcome: "found", family: familyOf(family) };
    });
  }

  /**
   * Iterates over matching families in creation order, without payloads. A family that matches throughout the
   * iteration appears exactly once. Other families may or may not appear.
   *
   * @throws RefusedError `TENANT_UNKNOWN` during iteration if there is no such tenant.
   */
  list(which: WhichFamilies, options: ReadOptions = {}): AsyncGenerator<Family, void, undefined> {
    return pages(async (pageToken) => await this.page(which, { ...fieldsOf(options), pageToken }));
  }

  /**
   * Returns one page of {@link Families.list}, or a refusal. Refusals include `TENANT_UNKNOWN`.
   *
   * @throws JetonError `INVALID_REQUEST` for an invalid argument, or a reason such as `UNREACHABLE` or
   * `DEADLINE_EXCEEDED` if the call fails.
   */
  async page(
    which: WhichFamilies,
    options: ReadOptions & PageOptions = {},
  ): Promise<Page<Family> | Refused> {
    const request = { filter: this.#filter(which) };
    return await this.scope.page("listFamilies", request, options, (page) =>
      page.families.map(familyOf),
    );
  }

  /**
   * Counts matching families, up to 10,000. If the result has `atLeast` set, the count is a lower bound. Refusals
   * include `TENANT_UNKNOWN`.
   *
   * @throws JetonError `INVALID_REQUEST` for an invalid argument, or a reason such as `UNREACHABLE` or
   * `DEADLINE_EXCEEDED` if the call fails.
   */
  async count(
    which: WhichFamilies,
    options: ReadOptions = {},
  ): Promise<({ outcome: "counted"; families: number; atLeast: boolean } & ReadAt) | Refused> {
    const request = { filter: this.#filter(which) };
    return await this.scope.find("countFamilies", request, options, ({ families, atLeast }) => {
      return { outcome: "counted", families: Number(families), atLeast };
    });
  }

  /**
   * Updates a family. Returns its new version, or a refusal such as `VERSION_MISMATCH`. Other refusals include
   * `NOT_FOUND`, `REVOKED` and `EXPIRED`.
   *
   * @throws JetonError `INVALID_REQUEST` for an invalid argument, or a reason such as `UNREACHABLE` or
   * `DEADLINE_EXCEEDED` if the call fails.
   */
  async update(
    familyId: string,
    change: FamilyChange,
    options?: ChangeOptions,
  ): Promise<{ outcome: "updated"; version: bigint; position: bigint } | Refused> {
    return await this.scope.change(updateFamily(familyId, change), options);
  }

  /**
   * Revokes one family, and returns the outcome. Later refusals contain `options.reason`. Refusals include
   * `TENANT_UNKNOWN`, `NAME_REUSED` and `STALE_REQUEST`.
   *
   * @throws JetonError `INVALID_REQUEST` for an invalid argument, or a reason such as `UNREACHABLE` or
   * `DEADLINE_EXCEEDED` if the call fails.
   */
  async revoke(
    familyId: string,
    options: ReasonOptions & ReuseOptions = {},
  ): Promise<Revoked | Refused> {
    return await this.scope.change(revokeFamily(familyId, options.reason, options), options);
  }

  #filter(which: WhichFamilies): FamilyFilter {
    this.scope.checkCriteria(validated(which, "filter"));
    return {
      subject: which.subject ?? "",
      client: which.client ?? "",
      device: which.device ?? "",
      session: which.session ?? "",
      attributes: mapOf(which.attributes),
      includeDead: which.includeDead ?? false,
      grant: which.grant ?? "",
    };
  }
}
