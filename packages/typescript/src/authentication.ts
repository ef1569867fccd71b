/**
 * Tracks the log position at which a request began to authenticate its user.
 *
 * An adapter stores a login with a position from before the application checked the credentials.
 * The cluster then refuses the login if the user was logged out during that check. The request's
 * own logouts are exempt, because a password change logs the user out everywhere and then in again.
 */

/** A position that precedes every logout. It is the origin of logins whose start is unknown. */
export const BEFORE_ALL_LOGOUTS = 1n;

/**
 * Timeout for reading the position for a page view. It limits how long an outage delays a page that
 * may not need the cluster at all.
 */
const PAGE_VIEW_TIMEOUT_MS = 2_000;

/** The part of a tenant that an authentication needs. */
interface PositionSource {
  readonly name: string;
  position(options?: { timeoutMs: number }): Promise<bigint>;
}

/** A revocation that a request has made. */
interface Logout {
  readonly tenant: string;
  /** The user, or `undefined` for a logout of all users. */
  readonly subject: string | undefined;
  readonly position: bigint;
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

  /** Returns the `authenticatedAt` for a login of `subject`. */
  async positionFor(subject: string): Promise<bigint> {
    this.#start ??= this.#tenant.position();
    let position = await this.#start;
    if (this.#earlierStart !== undefined && this.#earlierStart < position) {
      position = this.#earlierStart;
    }
    for (const logout of this.#ownLogouts) {
      if (logout.position > position && (logout.subject ?? subject) === subject) {
        position = logout.position;
      }
    }
    return position;
  }

  /** Whether this request has made a revocation. */
  get hasLoggedOut(): boolean {
    return this.#ownLogouts.length > 0;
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
