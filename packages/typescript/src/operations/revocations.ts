/**
 * Revocations and suspensions. Each takes effect atomically at its log position, regardless of how
 * many objects it matches.
 */

import { blankFields, isEmpty, UNIX_MS_MIN, validated } from "../arguments.js";
import { Authentication } from "../authentication.js";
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
  omitEmpty,
  hex,
  mapOf,
  unixMs,
  toUnsigned,
  type Attributes,
} from "../values.js";
import { Operations } from "./operations.js";
import {
  decodeOutcome,
  type RequestBody,
  type ChangeOptions,
  type Done,
  type ReadAt,
  type ReadOptions,
  type ReasonOptions,
} from "./step.js";
import type { CallOptions } from "../transport/call-options.js";

const WAIT_FOR_ALL = "/jeton.v1.RevocationService/WaitForAll";

/**
 * What to revoke: all criteria must match. An empty criterion (`""`, `undefined`) is an error,
 * because ignoring it could revoke all users. Omit the criteria that you don't need.
 */
export interface Criteria {
  /** The user (`sub`). */
  readonly subject?: string;
  /** The OAuth client's id. */
  readonly client?: string;
  /** The device's id. */
  readonly device?: string;
  /** Matches the session and everything that is bound to it. */
  readonly session?: string;
  /** Matches objects whose attribute `region` has this value. */
  readonly region?: string;
  /** An IP address or a CIDR range, such as `10.0.0.0/8`. */
  readonly ip?: string;
  /** Matches objects whose attributes have these values. */
  readonly attributes?: Attributes;
  /** Matches objects that were created before this time. */
  readonly createdBefore?: Date;
  /**
   * Matches the grant's records and families, and anything created later from those records. Can't be
   * combined with other criteria.
   */
  readonly grant?: string;
}

/** The criteria and exceptions of a revocation. */
export interface RevokeWhere {
  /**
   * What to revoke. `"whole tenant"` also destroys the registered OAuth clients. To end only the
   * logins, call `logOutAllUsers` instead.
   */
  readonly where: Criteria | "whole tenant";
  /** Active families to exempt. At most 16 families and sessions can be exempted in total. */
  readonly exceptFamilyIds?: readonly string[] | undefined;
  /** Active sessions to exempt, with everything that is bound to them. */
  readonly exceptSessions?: readonly string[] | undefined;
  /** A description of at most 256 bytes, which later refusals of the revoked tokens include. */
  readonly reason?: string | undefined;
}

/**
 * The numbers of families, sessions, records and Redis keys that directly match a revocation's
 * criteria.
 */
export interface Matched {
  /** The number of matching families. */
  readonly families: number;
  /** The number of matching sessions. */
  readonly sessions: number;
  /** If `false`, `families` is an estimate, and `sessions` is a lower bound. */
  readonly exact: boolean;
  /** The number of matching records. */
  readonly records: number;
  /** The number of matching Redis keys. */
  readonly redisKeys: number;
  /** If `false`, `records` and `redisKeys` are lower bounds. */
  readonly othersExact: boolean;
}

/** A revocation that is in force. */
export interface RevokedWhere {
  readonly outcome: "revoked";
  /**
   * The revocation's log position, which also identifies it. Everything that matches the criteria
   * and was created before this position is revoked.
   */
  readonly position: bigint;
  /** The numbers of matches, or `undefined` if counting took too long. */
  readonly matched: Matched | undefined;
  /**
   * Whether the cluster must scan for the matching objects, as for a region or an IP range. A
   * background sweep then marks each match as revoked. The revocation takes effect before the sweep
   * finishes.
   */
  readonly predicate: boolean;
  /** The families that were exempted. */
  readonly keptFamilyIds: readonly string[];
  /** The sessions that were exempted. */
  readonly keptSessions: readonly string[];
}

/** A stored revocation and its progress. */
export interface Revocation {
  /** The log position at which the operation took effect. */
  readonly position: bigint;
  /** The time of the revocation. */
  readonly at: Date;
  /** The reason that was passed to the revocation. */
  readonly reason: string | undefined;
  /** The revocation's criteria. */
  readonly where: Criteria | "whole tenant";
  /** `true` for a logout of all users, whose `where` has no criteria. */
  readonly allUsers?: boolean;
  /** The families that were exempted. */
  readonly keptFamilyIds: readonly string[];
  /** The sessions that were exempted. */
  readonly keptSessions: readonly string[];
  /** The progress of the background sweep, or `undefined` if no sweep is needed. */
  readonly sweep:
    | {
        readonly rowsLookedAt: number;
        /** The estimated total of rows, or 0 if they were not counted. */
        readonly rowsEstimate: number;
        readonly familiesMarked: number;
        readonly sessionsMarked: number;
        /** When the sweep finished, or `undefined` while it runs. */
        readonly doneAt: Date | undefined;
      }
    | undefined;
}

/** The target of a suspension. */
export type Suspendable =
  | { readonly subject: string }
  | { readonly client: string }
  | { readonly familyId: string }
  | "whole tenant";

/** Revokes and suspends all that belongs to a user, a client or other criteria. */
export class Revocations extends Operations {
  /**
   * Atomically revokes everything that matches. `what.reason` takes precedence over `options.reason`. Refusals include
   * `TENANT_UNKNOWN`, `NAME_REUSED` and `STALE_REQUEST`.
   *
   * @returns The revocation's position and the numbers of matches, or a refusal.
   * @throws JetonError `INVALID_REQUEST` for an invalid argument, or a reason such as `UNREACHABLE` or
   * `DEADLINE_EXCEEDED` if the call fails.
   */
  async revoke(what: RevokeWhere, options?: ReasonOptions): Promise<RevokedWhere | Refused> {
    return await this.#revoke(this.#request(what, false, options?.reason), options);
  }

  /** @internal Sends the request of `Tenant.logOutAllUsers`. */
  async revokeAllUsers(options?: ReasonOptions): Promise<RevokedWhere | Refused> {
    const request = this.#request({ where: {} }, false, options?.reason);
    try {
      return await this.#revoke({ ...request, allUsers: true }, options);
    } catch (error) {
      // A node before release 0.4.0 ignores `all_users`, and its error advises setting
      // `whole_tenant`. Hide that advice, because a revocation with `whole_tenant` also destroys
      // the registered OAuth clients.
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
    request: RequestBody<"revokeWhere">,
    options?: ReasonOptions,
  ): Promise<RevokedWhere | Refused> {
    const response = await this.scope.send("revokeWhere", request, options);
    if (response.refusal === undefined && mayMatchAdapterLogin(request)) {
      const { subject, client, device, ip, createdBeforeUnixMs } = request;
      Authentication.recordLogout({
        tenant: this.scope.tenant,
        subject,
        client,
        device,
        ip,
        isForOlderLogins: createdBeforeUnixMs !== undefined,
        position: response.position,
      });
    }
    return decodeOutcome(
      response,
      ({ position, matched, predicate, keptFamilyIds, keptSessions }) => ({
        outcome: "revoked",
        position,
        matched: matched && matchedOf(matched),
        predicate,
        keptFamilyIds: keptFamilyIds.map(hex),
        keptSessions,
      }),
    );
  }

  /**
   * Returns the numbers of objects that {@link Revocations.revoke} would match now, without revoking them. Refusals
   * include `TENANT_UNKNOWN`.
   *
   * @throws JetonError `INVALID_REQUEST` for an invalid argument, or a reason such as `UNREACHABLE` or
   * `DEADLINE_EXCEEDED` if the call fails.
   */
  async count(
    what: RevokeWhere,
    options?: CallOptions,
  ): Promise<({ outcome: "counted" } & Matched) | Refused> {
    const response = await this.scope.read("revokeWhere", this.#request(what, true), options);
    return decodeOutcome(response, ({ matched }) => {
      if (matched === undefined) {
        throw malformed("nothing was counted");
      }
      return { outcome: "counted", ...matchedOf(matched) };
    });
  }

  /**
   * Returns the revocation at a position, with its progress, or a refusal. Refusals include `NOT_FOUND`.
   *
   * @throws JetonError `INVALID_REQUEST` for an invalid argument, or a reason such as `UNREACHABLE` or
   * `DEADLINE_EXCEEDED` if the call fails.
   */
  async get(
    revocation: bigint,
    options: ReadOptions = {},
  ): Promise<({ outcome: "found"; revocation: Revocation } & ReadAt) | Refused> {
    return await this.scope.find("getRevocation", { revocation }, options, (progress) => {
      return { outcome: "found", revocation: revocationOf(progress) };
    });
  }

  /**
   * Waits up to `waitMs` until every member has applied a position. Afterwards, not even a bounded-staleness read
   * returns older data.
   *
   * @returns The members that have not confirmed in time.
   * @throws JetonError `INVALID_REQUEST` for an invalid argument, or a reason such as `UNREACHABLE` or
   * `DEADLINE_EXCEEDED` if the call fails.
   */
  async waitForAll(
    position: bigint,
    waitMs: number,
    options: CallOptions = {},
  ): Promise<{ pending: readonly { node: number; address: string }[]; safeAfterMs: number }> {
    if (typeof position !== "bigint" || position < 0n) {
      throw invalid({ field: "position", problem: "is not a position" });
    }

    const request = WaitForAllRequest.encode({
      position,
      waitMs: toUnsigned(waitMs, "waitMs") ?? 0n,
    });
    const { caller } = this.scope;
    const { timeoutMs, attemptTimeoutMs } = caller.router.settings;
    const response = await caller.unary(WAIT_FOR_ALL, request.finish(), WaitForAllResponse, {
      signal: this.scope.checked(options, "waitForAll").signal,
      timeoutMs: waitMs + (options.timeoutMs ?? timeoutMs),
      firstAttemptTimeoutMs: waitMs + attemptTimeoutMs,
      repeat: "read",
    });

    const { pending, boundedReadsSafeAfterMs } = response;
    return {
      pending: pending.map(({ node, clientAddr }) => ({ node: Number(node), address: clientAddr })),
      safeAfterMs: Number(boundedReadsSafeAfterMs),
    };
  }

  /**
   * Forces a subject to authenticate again: revokes everything that was issued for an
   * authentication that happened before this call. Returns the position, or a refusal. Refusals
   * include `TENANT_UNKNOWN`, `NAME_REUSED` and `STALE_REQUEST`.
   *
   * @throws JetonError `INVALID_REQUEST` for an invalid argument, or a reason such as `UNREACHABLE` or
   * `DEADLINE_EXCEEDED` if the call fails.
   */
  async requireReauthentication(
    subject: string,
    options: ReasonOptions = {},
  ): Promise<Done<"required">> {
    const request = { subject, reason: options.reason ?? "" };
    const response = await this.scope.send("requireReauthentication", request, options);
    return decodeOutcome(response, ({ position }) => {
      Authentication.recordLogout({ tenant: this.scope.tenant, subject, position });
      return { outcome: "required", position };
    });
  }

  /**
   * Suspends a subject, client, family or tenant, with everything that belongs to it. In the result, `already` is
   * `true` if the target was suspended before. Refusals include `NOT_FOUND`, `REVOKED` and `EXPIRED`.
   *
   * @throws JetonError `INVALID_REQUEST` for an invalid argument, or a reason such as `UNREACHABLE` or
   * `DEADLINE_EXCEEDED` if the call fails.
   */
  async suspend(
    what: Suspendable,
    options: ReasonOptions = {},
  ): Promise<{ outcome: "suspended"; already: boolean; position: bigint } | Refused> {
    const request = { what: encodeSuspendable(what), reason: options.reason ?? "" };
    const { position, refusal, already } = await this.scope.send("suspend", request, options);
    return refusal ? refused(refusal, position) : { outcome: "suspended", already, position };
  }

  /**
   * Ends a suspension. Revoked objects stay revoked. In the result, `already` is `true` if the target wasn't
   * suspended. Refusals include `NOT_FOUND`, `REVOKED` and `EXPIRED`.
   *
   * @throws JetonError `INVALID_REQUEST` for an invalid argument, or a reason such as `UNREACHABLE` or
   * `DEADLINE_EXCEEDED` if the call fails.
   */
  async resume(
    what: Suspendable,
    options?: ChangeOptions,
  ): Promise<{ outcome: "resumed"; already: boolean; position: bigint } | Refused> {
    const request = { what: encodeSuspendable(what) };
    const { position, refusal, already } = await this.scope.send("resume", request, options);
    return refusal ? refused(refusal, position) : { outcome: "resumed", already, position };
  }

  /**
   * Sends a security event about a user to the tenant's receivers (OpenID CAEP). Revokes nothing. Refusals include
   * `TENANT_UNKNOWN`, `NAME_REUSED` and `STALE_REQUEST`.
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

  #request(what: RevokeWhere, dryRun: boolean, reason?: string): RequestBody<"revokeWhere"> {
    const { where } = validated(what, "revocation");
    const criteria: Criteria =
      where === "whole tenant" ? {} : validated(where, "criteria", "where.");
    this.scope.checkCriteria(criteria, blankFields(criteria, isEmpty, "where."));
    if (Number(criteria.createdBefore) < UNIX_MS_MIN) {
      const problem = "is before 2001, and would match nothing: a Date takes milliseconds";
      this.scope.reportMisuse("time", invalid({ field: "where.createdBefore", problem }));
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

function mayMatchAdapterLogin(request: RequestBody<"revokeWhere">): boolean {
  // A session or a grant names an earlier login, and adapters set no region and no attributes.
  const { session, grant, region, attributes } = request;
  return session === "" && grant === "" && region === "" && attributes.size === 0;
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
  return omitEmpty({
    subject,
    client,
    device,
    session,
    region,
    ip,
    attributes,
    createdBefore,
    grant,
  });
}

function encodeSuspendable(what: Suspendable): WireSuspendable {
  if (what === "whole tenant") {
    return { root: { $case: "wholeTenant", value: true } };
  }

  validated(what, "suspension");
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
