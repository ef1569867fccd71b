/** Families of refresh tokens: looking at them, changing them, ending them. */

import { fieldsOf, usable } from "../arguments.js";
import { malformed } from "../error.js";
import { RevocationResult } from "../generated/jeton/v1/access.js";
import type { FamilyFilter } from "../generated/jeton/v1/token.js";
import type { Refused } from "../refusal.js";
import { OpaqueToken } from "../tokens/opaque-token.js";
import { RefreshToken } from "../tokens/refresh-token.js";
import { familyBytes, mapOf, NO_BYTES, whole, type Attributes } from "../values.js";
import { familyOf, type Family } from "./family.js";
import { Operations } from "./operations.js";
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

/** Which families are meant: all that is named must match, and a subject, client, device, session or grant must be named. */
export interface WhichFamilies extends Omit<Roots, "familyId"> {
  /** Attributes with exactly these values. */
  readonly attributes?: Attributes | undefined;
  /** Dead, expired and suspended ones too, as long as answers name their cause: 24 hours. */
  readonly includeDead?: boolean | undefined;
}

/** A change to a family. What is missing stays. */
export interface FamilyChange {
  /** As it was read: if it has changed since, the answer is `VERSION_MISMATCH`. */
  readonly version: bigint;
  /** Replace all of them. */
  readonly attributes?: Attributes | undefined;
  readonly payload?: Uint8Array | undefined;
  readonly graceMs?: number | undefined;
  readonly graceUntilUsed?: boolean | undefined;
}

/** What a revocation did: all of it is success (RFC 7009 §2.2). */
export interface Revoked {
  /**
   * `revoked`: from `position` on. `already`: it was revoked or had expired before. `unknown`: it doesn't exist.
   */
  readonly outcome: "revoked" | "already" | "unknown";
  readonly position: bigint;
}

/** Changes a family, if it is still at the version that was read. */
export function updateFamily(
  familyId: string,
  change: FamilyChange,
): Step<{ outcome: "updated"; version: bigint; position: bigint } | Refused, "updateFamily"> {
  const { version, attributes, payload, graceMs, graceUntilUsed } = usable(change, "familyChange");
  const request = {
    familyId: familyBytes(familyId),
    version,
    attributes: attributes && { values: mapOf(attributes) },
    payload,
    graceMs: whole(graceMs, "graceMs"),
    graceUntilUsed: graceUntilUsed ?? false,
  };
  return stepOf("updateFamily", request, ({ version, position }) => {
    return { outcome: "updated", version, position };
  });
}

/** Revokes one family. Refusals contain the reason: at most 256 bytes. */
export function revokeFamily(
  familyId: string,
  reason?: string,
): Step<Revoked | Refused, "revokeFamily"> {
  return stepOf("revokeFamily", { familyId: familyBytes(familyId), reason: reason ?? "" }, revoked);
}

/** What a revocation did, in this client's words. */
export function revoked(result: RevocationResult | undefined, position: bigint): Revoked {
  const outcome = RevocationResult[result ?? RevocationResult.UNSPECIFIED];
  if (outcome !== "REVOKED" && outcome !== "ALREADY" && outcome !== "UNKNOWN") {
    throw malformed("a revocation does not say what it did");
  }
  return { outcome: outcome.toLowerCase() as Lowercase<typeof outcome>, position };
}

/** Reads, lists, changes and revokes families of refresh tokens. */
export class Families extends Operations {
  /** Returns a family by its id or any of its tokens, also if it was revoked or has expired. */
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
   * Families in the order of their creation. One that matches during the whole listing appears exactly
   * once, others may. Payloads are left out.
   *
   * @throws RefusedError if there is no such tenant.
   */
  list(which: WhichFamilies, options: ReadOptions = {}): AsyncGenerator<Family, void, undefined> {
    return pages(async (pageToken) => await this.page(which, { ...fieldsOf(options), pageToken }));
  }

  /** One page of {@link Families.list}. */
  async page(
    which: WhichFamilies,
    options: ReadOptions & PageOptions = {},
  ): Promise<Page<Family> | Refused> {
    const request = { filter: this.#filter(which) };
    return await this.scope.page("listFamilies", request, options, (it) =>
      it.families.map(familyOf),
    );
  }

  /** How many match: exact up to 10,000, unless `atLeast`. */
  async count(
    which: WhichFamilies,
    options: ReadOptions = {},
  ): Promise<({ outcome: "counted"; families: number; atLeast: boolean } & ReadAt) | Refused> {
    const request = { filter: this.#filter(which) };
    return await this.scope.find("countFamilies", request, options, ({ families, atLeast }) => {
      return { outcome: "counted", families: Number(families), atLeast };
    });
  }

  /** Changes a family, if it is still at the version that was read. */
  async update(
    familyId: string,
    change: FamilyChange,
    options?: ChangeOptions,
  ): Promise<{ outcome: "updated"; version: bigint; position: bigint } | Refused> {
    return await this.scope.change(updateFamily(familyId, change), options);
  }

  /** Revokes one family: see {@link revokeFamily}. */
  async revoke(familyId: string, options: ReasonOptions = {}): Promise<Revoked | Refused> {
    return await this.scope.change(revokeFamily(familyId, options.reason), options);
  }

  #filter(which: WhichFamilies): FamilyFilter {
    this.scope.narrowing(usable(which, "filter"));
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
