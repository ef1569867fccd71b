/**
 * Tracks the log position at which a request began to authenticate its user.
 *
 * An adapter stores a login with a position from before the application checked the credentials.
 * The cluster then refuses the login if the user was logged out during that check. The request's
 * own logouts are exempt, because a password change logs the user out everywhere and then in again.
 */

import { BlockList, isIPv6, type IPVersion } from "node:net";

import { accepted } from "./refusal.js";
import type { Tenant } from "./tenant.js";

/** A position that precedes every logout. It is the origin of logins whose start is unknown. */
export const BEFORE_ALL_LOGOUTS = 1n;

/**
 * Timeout for reading the position for a page view. It limits how long an outage delays a page that
 * may not need the cluster at all.
 */
const PAGE_VIEW_TIMEOUT_MS = 2_000;

/** The part of a tenant that an authentication needs. */
type PositionSource = Pick<Tenant, "name" | "position" | "access">;

/** The names of a login. Each is empty if the login has none, and unset if it is unknown. */
interface Names {
  readonly subject?: string | undefined;
  readonly client?: string | undefined;
  readonly device?: string | undefined;
  /** An IP address. A revocation may have a range in CIDR notation. */
  readonly ip?: string | undefined;
}

/** A revocation that a request has made. An empty or unset name matches every login. */
interface Logout extends Names {
  readonly tenant: string;
  readonly position: bigint;
  /** Whether the revocation has `createdBefore`, which no later login matches. */
  readonly isForOlderLogins?: boolean;
}

/** For each framework in use, a function that returns the current request's authentication. */
const locators = new Set<() => Authentication | undefined>();

/** Tracks when one request began to authenticate its user, and which logouts it has made itself. */
export class Authentication {
  readonly #tenant: PositionSource;
  readonly #ownLogouts: Logout[] = [];
  #start: Promise<bigint> | undefined;
  #earlierStart: bigint | undefined;

  constructor(tenant: PositionSource) {
    this.#tenant = tenant;
  }

  /** Uses the position of a read by this request as the start, unless there is an earlier start. */
  beginAt(position: bigint): void {
    this.#start ??= Promise.resolve(position);
  }

  /**
   * Continues an authentication that an earlier request began at `position`. For example, this
   * request checks a second factor, and the earlier request checked the password.
   */
  continueFrom(position: bigint): void {
    if (position < (this.#earlierStart ?? Infinity)) {
      this.#earlierStart = position;
    }
  }

  /**
   * Reads the start position from the cluster, unless it is known. Never throws: if the read fails,
   * only {@link Authentication.positionFor} fails, so requests without a login are not affected.
   */
  async begin(): Promise<void> {
    this.#start ??= this.#tenant.position();
    await this.#start.catch(() => undefined);
  }

  /**
   * Reads the start position for a request that is rarely a login, with a short timeout. If the
   * read fails, all earlier logouts of the user apply to a login by this request.
   */
  async beginPageView(): Promise<void> {
    this.#start ??= this.#tenant
      .position({ timeoutMs: PAGE_VIEW_TIMEOUT_MS })
      .catch(() => BEFORE_ALL_LOGOUTS);
    await this.begin();
  }

  /** Returns the start, or the position at which this request logged `subject` out everywhere. */
  async startFor(subject: string): Promise<bigint> {
    this.#start ??= this.#tenant.position();
    let position = await this.#start;
    if (this.#earlierStart !== undefined && this.#earlierStart < position) {
      position = this.#earlierStart;
    }
    return latest(position, this.#logoutsOf({ subject, client: "", device: "", ip: "" }));
  }

  /** Returns the `authenticatedAt` for a login of `subject`. */
  async positionFor(subject: string, names: Omit<Names, "subject"> = {}): Promise<bigint> {
    const position = await this.startFor(subject);
    const partial = this.#logoutsOf({ subject, ...names }).filter((own) => own.position > position);
    if (partial.length === 0) {
      return position;
    }

    // Moving past these logouts would also skip those of other requests, so look for them first.
    // Omit the device if this request's own logout would deny the check by that name.
    const hasDevice = names.device !== "" && !partial.some((own) => own.device);
    const claims = {
      position,
      ...(subject !== "" && { subject }),
      ...(hasDevice && { device: names.device }),
    };
    const { answers } = accepted(await this.#tenant.access.check([claims]));
    return answers[0]?.verdict === "active" ? latest(position, partial) : position;
  }

  /** Returns whether this request may itself have revoked a web session with these names. */
  hasLoggedOut(session: Omit<Names, "client">): boolean {
    return this.#ownLogouts.some((own) => mayEnd(own, { ...session, client: "" }));
  }

  /** Returns this request's revocations that may match a new login. */
  #logoutsOf(login: Names): Logout[] {
    return this.#ownLogouts.filter((own) => !own.isForOlderLogins && mayEnd(own, login));
  }

  /** Registers a function that returns the authentication of a framework's current request. */
  static locateWith(locator: () => Authentication | undefined): void {
    locators.add(locator);
  }

  /** Records that the current request, if there is one, has made a revocation. */
  static recordLogout(logout: Logout): void {
    for (const locate of locators) {
      const current = locate();
      if (current !== undefined && current.#tenant.name === logout.tenant) {
        current.#ownLogouts.push(logout);
      }
    }
  }
}

/** Returns false if a login's names rule out that a logout matches it. */
function mayEnd(logout: Logout, login: Names): boolean {
  if (logout.ip && login.ip !== undefined && !contains(logout.ip, login.ip)) {
    return false;
  }
  return (["subject", "client", "device"] as const).every(
    (name) => !logout[name] || (login[name] ?? logout[name]) === logout[name],
  );
}

function contains(range: string, ip: string): boolean {
  const [network = "", prefix = isIPv6(network) ? 128 : 32] = range.split("/");
  const addresses = new BlockList();
  addresses.addSubnet(network, Number(prefix), versionOf(network));
  return ip !== "" && addresses.check(ip, versionOf(ip));
}

function versionOf(ip: string): IPVersion {
  return isIPv6(ip) ? "ipv6" : "ipv4";
}

function latest(start: bigint, logouts: readonly Logout[]): bigint {
  return logouts.reduce((last, { position }) => (position > last ? position : last), start);
}
