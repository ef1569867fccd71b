/** Revocation: in force at the position of the answer, on every node, however much it hits. */

import { blank, isEmpty, UNIX_MS_MIN, usable } from "../arguments.js";
import { invalid, JetonError, malformed } from "../error.js";
import type {
  MatchCount,
  Revocation as WireRevocation,
  RevokeWhereRequest,
  Suspendable as WireSuspendable,
} from "../generated/jeton/v1/revocation.js";
import { WaitForAllRequest, WaitForAllResponse } from "../generated/jeton/v1/revocation.js";
import { refused, type Refused } from "../refusal.js";
import {
  dateOf,
  familyBytes,
  filled,
  hex,
  mapOf,
  unixMs,
  whole,
  type Attributes,
} from "../values.js";
import { Operations } from "./operations.js";
import {
  decided,
  type Asked,
  type ChangeOptions,
  type Done,
  type ReadAt,
  type ReadOptions,
  type ReasonOptions,
} from "./step.js";
import type { CallOptions } from "../transport/call-options.js";

const WAIT_FOR_ALL = "/jeton.v1.RevocationService/WaitForAll";

/**
 * What to revoke: all criteria must match. An empty criterion (`""`, `undefined`) is an error, since it would match
 * all users: leave it out.
 */
export interface Criteria {
  readonly subject?: string;
  readonly client?: string;
  readonly device?: string;
  /** The session itself, and what is bound to it. */
  readonly session?: string;
  /** The attribute `region`. */
  readonly region?: string;
  /** An address or a range of them, as `10.0.0.0/8`. */
  readonly ip?: string;
  readonly attributes?: Attributes;
  readonly createdBefore?: Date;
  /**
   * Records and families of this grant, and what is made later from such records. Can't be combined with other
   * criteria.
   */
  readonly grant?: string;
}

/** What is revoked, and what is left alone. */
export interface RevokeWhere {
  /** What to revoke. `"whole tenant"` also destroys registered clients: `logOutAllUsers` ends only the logins. */
  readonly where: Criteria | "whole tenant";
  /** Active families that stay active. Together with sessions at most 16. */
  readonly exceptFamilyIds?: readonly string[] | undefined;
  /** Active sessions that stay active, with everything that is bound to them. */
  readonly exceptSessions?: readonly string[] | undefined;
  /** The reason, which refusals contain: at most 256 bytes. */
  readonly reason?: string | undefined;
}

/** How much matches by itself. */
export interface Matched {
  readonly families: number;
  readonly sessions: number;
  /** Else families are an estimate, and sessions at least so many. */
  readonly exact: boolean;
  readonly records: number;
  readonly redisKeys: number;
  /** Else records and keys of the Redis protocol are at least so many. */
  readonly othersExact: boolean;
}

/** A revocation that is in force. */
export interface RevokedWhere {
  readonly outcome: "revoked";
  /** Everything that matches and was made before this position is revoked. It also identifies the revocation. */
  readonly position: bigint;
  /** Missing if counting took too long. */
  readonly matched: Matched | undefined;
  /** It goes by more than exact keys: a sweep marks what it hit. No answer waits for that. */
  readonly predicate: boolean;
  readonly keptFamilyIds: readonly string[];
  readonly keptSessions: readonly string[];
}

/** What became of a revocation. */
export interface Revocation {
  readonly position: bigint;
  readonly at: Date;
  readonly reason: string | undefined;
  readonly where: Criteria | "whole tenant";
  /** `true` for a logout of all users, whose `where` has no criteria. */
  readonly allUsers?: boolean;
  readonly keptFamilyIds: readonly string[];
  readonly keptSessions: readonly string[];
  /** How far its sweep is. Missing: it needs none. */
  readonly sweep:
    | {
        readonly rowsLookedAt: number;
        /** 0 if they were not counted. */
        readonly rowsEstimate: number;
        readonly familiesMarked: number;
        readonly sessionsMarked: number;
        /** Missing: the sweep has not finished. */
        readonly doneAt: Date | undefined;
      }
    | undefined;
}

/** What can be suspended. */
export type Suspendable =
  | { readonly subject: string }
  | { readonly client: string }
  | { readonly familyId: string }
  | "whole tenant";

/** Revokes and suspends all that belongs to a user, a client or other criteria. */
export class Revocations extends Operations {
  /** Revokes all that matches, in one step. A reason in `what` has precedence over one in `options`. */
  async revoke(what: RevokeWhere, options?: ReasonOptions): Promise<RevokedWhere | Refused> {
    return await this.#revoke(this.#request(what, false, options?.reason), options);
  }

  /** @internal Sends the request of `Tenant.logOutAllUsers`. */
  async revokeAllUsers(options?: ReasonOptions): Promise<RevokedWhere | Refused> {
    const request = this.#request({ where: {} }, false, options?.reason);
    try {
      return await this.#revoke({ ...request, allUsers: true }, options);
    } catch (error) {
      // A node that doesn't know `all_users` advises `whole_tenant`, which destroys registered clients.
      if (
        error instanceof JetonError &&
        error.violations.some(({ field }) => field === "whole_tenant")
      ) {
        const upgrade = invalid({
          field: "all_users",
          problem: "needs release 0.4.0: upgrade all nodes first",
        });
        throw Object.assign(upgrade, { outcomeKnown: error.outcomeKnown });
      }
      throw error;
    }
  }

  async #revoke(
    request: Asked<"revokeWhere">,
    options?: ReasonOptions,
  ): Promise<RevokedWhere | Refused> {
    const answer = await this.scope.send("revokeWhere", request, options);
    return decided(answer, ({ position, matched, predicate, keptFamilyIds, keptSessions }) => ({
      outcome: "revoked",
      position,
      matched: matched && matchedOf(matched),
      predicate,
      keptFamilyIds: keptFamilyIds.map(hex),
      keptSessions,
    }));
  }

  /** How much {@link Revocations.revoke} would hit now. Changes nothing. */
  async count(
    what: RevokeWhere,
    options?: CallOptions,
  ): Promise<({ outcome: "counted" } & Matched) | Refused> {
    const answer = await this.scope.read("revokeWhere", this.#request(what, true), options);
    return decided(answer, ({ matched }) => {
      if (matched === undefined) {
        throw malformed("nothing was counted");
      }
      return { outcome: "counted", ...matchedOf(matched) };
    });
  }

  /** What became of a revocation, by the position that it was answered with. */
  async get(
    revocation: bigint,
    options: ReadOptions = {},
  ): Promise<({ outcome: "found"; revocation: Revocation } & ReadAt) | Refused> {
    return await this.scope.find("getRevocation", { revocation }, options, (progress) => {
      return { outcome: "found", revocation: revocationOf(progress) };
    });
  }

  /**
   * Waits until every member has applied a position. Then no read returns older data, not even a bounded one.
   * Returns the members that have not confirmed in time.
   */
  async waitForAll(
    position: bigint,
    waitMs: number,
    options: CallOptions = {},
  ): Promise<{ pending: readonly { node: number; address: string }[]; safeAfterMs: number }> {
    if (typeof position !== "bigint" || position < 0n) {
      throw invalid({ field: "position", problem: "is not a position" });
    }
    const question = WaitForAllRequest.encode({ position, waitMs: whole(waitMs, "waitMs") ?? 0n });
    const { caller } = this.scope;
    const { timeoutMs, attemptTimeoutMs } = caller.router.settings;
    const answer = await caller.unary(WAIT_FOR_ALL, question.finish(), WaitForAllResponse, {
      signal: this.scope.checked(options, "waitForAll").signal,
      timeoutMs: waitMs + (options.timeoutMs ?? timeoutMs),
      paceMs: waitMs + attemptTimeoutMs,
      repeat: "read",
    });
    const { pending, boundedReadsSafeAfterMs } = answer;
    return {
      pending: pending.map(({ node, clientAddr }) => ({ node: Number(node), address: clientAddr })),
      safeAfterMs: Number(boundedReadsSafeAfterMs),
    };
  }

  /** Kills what was made from an earlier authentication of a subject. */
  async requireReauthentication(
    subject: string,
    options: ReasonOptions = {},
  ): Promise<Done<"required">> {
    const request = { subject, reason: options.reason ?? "" };
    const answer = await this.scope.send("requireReauthentication", request, options);
    return decided(answer, ({ position }) => ({ outcome: "required", position }));
  }

  /**
   * Suspends a subject, client, family or tenant, with everything that belongs to it. `already`: it was suspended
   * before.
   */
  async suspend(
    what: Suspendable,
    options: ReasonOptions = {},
  ): Promise<{ outcome: "suspended"; already: boolean; position: bigint } | Refused> {
    const request = { what: suspendable(what), reason: options.reason ?? "" };
    const { position, refusal, already } = await this.scope.send("suspend", request, options);
    return refusal ? refused(refusal, position) : { outcome: "suspended", already, position };
  }

  /** Ends a suspension: what was not revoked otherwise is active again. `already`: it was not suspended. */
  async resume(
    what: Suspendable,
    options?: ChangeOptions,
  ): Promise<{ outcome: "resumed"; already: boolean; position: bigint } | Refused> {
    const request = { what: suspendable(what) };
    const { position, refusal, already } = await this.scope.send("resume", request, options);
    return refusal ? refused(refusal, position) : { outcome: "resumed", already, position };
  }

  /**
   * Sends a security event about a user to the tenant's receivers (OpenID CAEP). Revokes nothing.
   *
   * @param event The last word of the event's URI, such as `credential-change`.
   * @param details The fields that CAEP defines for this event: at most 16 KiB of JSON.
   */
  async sendSignal(
    subject: string,
    event: string,
    details: Readonly<Record<string, unknown>>,
    options?: ChangeOptions,
  ): Promise<Done<"sent">> {
    const request = { subject, event, details: JSON.stringify(details) };
    const { position, refusal } = await this.scope.send("sendSignal", request, options);
    return refusal ? refused(refusal, position) : { outcome: "sent", position };
  }

  #request(what: RevokeWhere, dryRun: boolean, reason?: string): Asked<"revokeWhere"> {
    const { where } = usable(what, "revocation");
    const criteria: Criteria = where === "whole tenant" ? {} : usable(where, "criteria", "where.");
    this.scope.narrowing(criteria, blank(criteria, isEmpty, "where."));
    if (Number(criteria.createdBefore) < UNIX_MS_MIN) {
      const problem = "is before 2001, and would match nothing: a Date takes milliseconds";
      this.scope.mistake("time", invalid({ field: "where.createdBefore", problem }));
    }
    return {
      subject: criteria.subject ?? "",
      client: criteria.client ?? "",
      device: criteria.device ?? "",
      wholeTenant: where === "whole tenant",
      reason: what.reason ?? reason ?? "",
      session: criteria.session ?? "",
      region: criteria.region ?? "",
      ip: criteria.ip ?? "",
      attributes: mapOf(criteria.attributes),
      createdBeforeUnixMs: unixMs(criteria.createdBefore, "createdBefore"),
      exceptFamilyIds: (what.exceptFamilyIds ?? []).map((id) => familyBytes(id, "exceptFamilyIds")),
      exceptSessions: [...(what.exceptSessions ?? [])],
      dryRun,
      grant: criteria.grant ?? "",
      allUsers: false,
    };
  }
}

function revocationOf(progress: WireRevocation): Revocation {
  return {
    position: progress.revocation,
    at: new Date(Number(progress.atUnixMs)),
    reason: progress.reason || undefined,
    where: criteriaOf(progress.criteria),
    ...(progress.criteria?.allUsers === true && { allUsers: true }),
    keptFamilyIds: progress.keptFamilyIds.map(hex),
    keptSessions: progress.keptSessions,
    sweep: progress.sweep && {
      rowsLookedAt: Number(progress.sweep.rowsLookedAt),
      rowsEstimate: Number(progress.sweep.rowsEstimate),
      familiesMarked: Number(progress.sweep.familiesMarked),
      sessionsMarked: Number(progress.sweep.sessionsMarked),
      doneAt: dateOf(progress.sweep.doneAtUnixMs),
    },
  };
}

function matchedOf(count: MatchCount): Matched {
  return {
    families: Number(count.families),
    sessions: Number(count.sessions),
    exact: count.exact,
    records: Number(count.records),
    redisKeys: Number(count.redisKeys),
    othersExact: count.othersExact,
  };
}

function criteriaOf(request: RevokeWhereRequest | undefined): Criteria | "whole tenant" {
  if (request === undefined || request.wholeTenant) {
    return "whole tenant";
  }
  const { subject, client, device, session, region, ip, grant } = request;
  const createdBefore = dateOf(request.createdBeforeUnixMs);
  const attributes = request.attributes.size ? Object.fromEntries(request.attributes) : undefined;
  return filled({ subject, client, device, session, region, ip, attributes, createdBefore, grant });
}

function suspendable(what: Suspendable): WireSuspendable {
  if (what === "whole tenant") {
    return { root: { $case: "wholeTenant", value: true } };
  }
  usable(what, "suspension");
  if (["subject", "client", "familyId"].filter((name) => name in what).length !== 1) {
    throw invalid({ field: "what", problem: "must name one subject, client or family" });
  }
  if ("subject" in what) {
    return { root: { $case: "subject", value: what.subject } };
  }
  return "client" in what
    ? { root: { $case: "client", value: what.client } }
    : { root: { $case: "familyId", value: familyBytes(what.familyId) } };
}
