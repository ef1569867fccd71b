/**
 * Interprets the options `subject` and `origin`, which all adapters share: who owns a login, and
 * where it came from. Also warns about set-ups in which a logout by user would miss logins.
 */

import { isIP } from "node:net";

import { isMissing, isName, isText } from "../arguments.js";
import { invalid, JetonError } from "../error.js";
import type { Origin } from "../operations/origin.js";
import type { RecordLogin } from "../operations/records.js";
import type { Tenant } from "../tenant.js";

/** The options with which an adapter names the owner and the origin of a login. */
export interface OwnerOptions<Value, Request> {
  /**
   * Stores each login with its user's id, so that `tenant.logOut` and `jeton revoke --subject` end
   * it. `true` reads the id from the framework's usual place. A function receives the stored value,
   * and returns a string, an integer, an object with `id` or `sub`, or nothing if nobody is logged
   * in. `false` keeps user ids from the cluster. Default: like `false`, with a warning.
   */
  readonly subject?: boolean | ((value: Value) => unknown) | undefined;
  /**
   * Stores where each login came from. `true` uses the address that the framework reports. A
   * function returns the address and a device id. Default: `true` if `subject` is turned on.
   */
  readonly origin?: boolean | ((request: Request) => Origin | Promise<Origin>) | undefined;
}

/** The options of any adapter, including the older way to turn owners on. */
interface AnyOwnerOptions extends OwnerOptions<never, never> {
  readonly namesSubjects?: boolean | undefined;
}

/** The paths at which a framework keeps the user, or a function that returns them for a value. */
type UsualPlaces = readonly string[] | ((value: unknown) => readonly string[]);

/** The adapter warns after it has created this many sessions without ever seeing an owner. */
const OWNERLESS_SESSIONS_MAX = 100;
const IP_BYTES_MAX = 64;

/** Finds the owners and origins of one adapter's logins. */
export class Owners {
  /** Whether the cluster learns the users' ids. */
  readonly areNamed: boolean;
  readonly #tenant: Tenant;
  readonly #adapter: string;
  readonly #usualPlaces: UsualPlaces;
  readonly #subject: AnyOwnerOptions["subject"];
  readonly #origin: AnyOwnerOptions["origin"];
  readonly #warnings = new Set<string>();
  #hasSeenOwner = false;
  #newSessionCount = 0;

  /**
   * @param adapter The adapter's public name, for warnings.
   * @param usualPlaces The paths at which the framework keeps the user, such as `passport.user`.
   * @throws JetonError `INVALID_REQUEST` if an option is neither a boolean nor a function.
   */
  constructor(tenant: Tenant, adapter: string, usualPlaces: UsualPlaces, options: AnyOwnerOptions) {
    for (const field of ["subject", "origin"] as const) {
      if (!["boolean", "function"].includes(typeof (options[field] ?? false))) {
        throw invalid({ field, problem: "is not true, false or a function" });
      }
    }

    this.#tenant = tenant;
    this.#adapter = adapter;
    this.#usualPlaces = usualPlaces;
    this.#subject = options.subject ?? options.namesSubjects;
    this.#origin = options.origin ?? Boolean(options.subject);
    this.areNamed = Boolean(this.#subject);
    if (isMissing(this.#subject)) {
      this.warnOnce(
        "stores logins without an owner, so a logout by user doesn't end them. " +
          "Set subject: true, or subject: false to keep user ids from the cluster",
      );
    }
  }

  /**
   * Returns the owner of a value, or `undefined` if it has none or owners are turned off.
   *
   * @throws JetonError `INVALID_REQUEST` if the value names its user by something that isn't an id.
   */
  subjectOf(value: unknown): string | undefined {
    if (!this.areNamed) {
      return undefined;
    }

    const places =
      typeof this.#usualPlaces === "function" ? this.#usualPlaces(value) : this.#usualPlaces;
    const place = places.find((path) => !isNobody(valueAt(value, path)));
    const usual = place === undefined ? undefined : valueAt(value, place);
    const subject = idOf(
      typeof this.#subject === "function" ? this.#subject(value as never) : usual,
    );
    if (subject !== undefined) {
      this.#hasSeenOwner = true;
    } else if (place !== undefined) {
      this.warnOnce(
        `found a user in ${place}, but the function in its option subject returned none, ` +
          "so a logout by user misses this login. Correct the function, or set subject: true",
      );
    }
    return subject;
  }

  /** Returns whether a value names a user without a valid id, and logs a warning if so. */
  hasInvalidOwner(value: unknown): boolean {
    try {
      if (isName(this.subjectOf(value) ?? "")) {
        return false;
      }
    } catch (error) {
      if (!(error instanceof JetonError)) {
        throw error;
      }
    }

    this.warnOnce(
      "treats a stored session as empty, because its user has no valid id. Set subject to a " +
        "function that returns an id of at most 256 bytes, without control characters",
    );
    return true;
  }

  /** Returns the `login` of a session's record. */
  loginOf(subject: string | undefined, { ip }: Origin): RecordLogin {
    return subject === undefined ? { anonymous: this.areNamed } : { ip };
  }

  /** Returns the usable parts of a request's origin. `reportedIp` is the framework's address. */
  async originOf(request: unknown, reportedIp: unknown): Promise<Origin> {
    if (typeof this.#origin !== "function") {
      return this.reportedOrigin(reportedIp);
    }

    try {
      const { ip, device } = { ...(await this.#origin(request as never)) };
      const isUsable = isText(device) && device !== "" && isName(device);
      return { ip: usableIp(ip), device: isUsable ? device : undefined };
    } catch {
      this.warnOnce("stored a login without an address, because the function in origin has thrown");
      return {};
    }
  }

  /** Returns the framework's address as an origin, unless `origin` is off or is a function. */
  reportedOrigin(reportedIp: unknown): Origin {
    return { ip: this.#origin === true ? usableIp(reportedIp) : undefined };
  }

  /** Counts a new session, and warns if many were created and no session ever had an owner. */
  countNewSession(): void {
    this.#newSessionCount++;
    if (this.areNamed && !this.#hasSeenOwner && this.#newSessionCount === OWNERLESS_SESSIONS_MAX) {
      this.warnOnce(
        `has saved ${String(OWNERLESS_SESSIONS_MAX)} new sessions, and none had an owner. ` +
          "If users have logged in, set subject to a function that returns a session's user id",
      );
    }
  }

  /** Logs a warning that begins with the adapter's name, unless it was logged before. */
  warnOnce(message: string): void {
    if (!this.#warnings.has(message)) {
      this.#warnings.add(message);
      this.#tenant.warn(`${this.#adapter} ${message}`);
    }
  }
}

/** Returns the value at a path such as `passport.user`, or `undefined` if there is none. */
export function valueAt(root: unknown, path: string): unknown {
  let value = root;
  for (const name of path.split(".")) {
    value = typeof value === "object" && value !== null ? Reflect.get(value, name) : undefined;
  }
  return value;
}

function isNobody(user: unknown): boolean {
  return isMissing(user) || user === "" || user === false;
}

function idOf(user: unknown): string | undefined {
  if (isNobody(user)) {
    return undefined;
  }
  const id = valueAt(user, "id") ?? valueAt(user, "sub") ?? user;
  if (isText(id)) {
    return id === "" ? undefined : id;
  }
  if (typeof id === "bigint" || (typeof id === "number" && Number.isInteger(id))) {
    return String(id);
  }

  const problem =
    "found a user that is not a string, an integer, or an object with id or sub: " +
    "pass a function that returns the user's id";
  throw invalid({ field: "subject", problem });
}

function usableIp(ip: unknown): string | undefined {
  if (!isText(ip) || isIP(ip) === 0 || ip.length > IP_BYTES_MAX) {
    return undefined;
  }
  // A dual-stack server reports IPv4 clients as IPv4-mapped addresses.
  return ip.replace(/^::ffff:(?=\d+\.)/iu, "");
}
