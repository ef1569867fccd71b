/**
 * Decides which addresses a client may use, and in which order it tries them.
 *
 * A node's error response may contain the leader's address, but an attacker could forge that
 * address. So the client connects only to addresses from its configuration, or from the status of a
 * node that it is connected to.
 */

import { ENDPOINTS_MAX, type Settings } from "../settings.js";

/** How long an address is skipped after it didn't answer. */
const UNREACHABLE_BACKOFF_MS = 5_000;
/**
 * The minimum interval between status requests that redirects trigger. After a redirect to an
 * unknown address, the client fetches a status to check that the address belongs to a member.
 */
const STATUS_FETCH_INTERVAL_MS = 1_000;

/** The known node addresses and their reachability. Addresses are origins, and times are monotonic. */
export class AddressBook {
  readonly #settings: Settings;
  /** The endpoints and discovered members. The most recently failed address is last. */
  #origins: readonly string[];
  #statusFetchedAt = -Infinity;
  /** Maps each unreachable address to the time until which the client skips it. */
  readonly #unreachable = new Map<string, number>();

  constructor(settings: Settings) {
    this.#settings = settings;
    // Start at a random endpoint to spread clients over the nodes.
    const first = Math.floor(Math.random() * settings.endpoints.length);
    this.#origins = [...settings.endpoints.slice(first), ...settings.endpoints.slice(0, first)];
  }

  /** The addresses in the order in which to try them. Members that have just failed to answer come last. */
  candidates(at: number): readonly string[] {
    const rank = (origin: string): number =>
      Number(this.#isUnreachable(origin, at) && !this.#settings.endpoints.includes(origin));
    return this.#origins.toSorted((a, b) => rank(a) - rank(b));
  }

  /** Moves an address to the front of the list. */
  putFirst(origin: string): void {
    this.#origins = this.#origins.toSorted((a, b) => Number(b === origin) - Number(a === origin));
  }

  /** Moves an address to the end of the list. */
  putLast(origin: string): void {
    this.#origins = this.#origins.toSorted((a, b) => Number(a === origin) - Number(b === origin));
  }

  /** Returns whether the client may connect to `origin`. */
  allows(origin: string, at: number): boolean {
    return this.#origins.includes(origin) && !this.#isUnreachable(origin, at);
  }

  /**
   * Returns whether the client should fetch the member list now, to check that an unknown address
   * belongs to a member. Returns `true` at most once per `STATUS_FETCH_INTERVAL_MS`.
   */
  mayConfirm(origin: string, at: number): boolean {
    const isUnknown = this.#settings.reach === "members" && !this.#origins.includes(origin);
    const isDue = isUnknown && at >= this.#statusFetchedAt + STATUS_FETCH_INTERVAL_MS;
    this.#statusFetchedAt = isDue ? at : this.#statusFetchedAt;
    return isDue;
  }

  /** Replaces the discovered members with the members of a new status. */
  setMembers(origins: readonly string[]): void {
    const { endpoints, reach } = this.#settings;
    const members = reach === "members" ? origins.slice(0, ENDPOINTS_MAX) : [];
    const staying = this.#origins.filter(
      (origin) => endpoints.includes(origin) || members.includes(origin),
    );
    this.#origins = [...new Set([...staying, ...members])];
  }

  /** Marks an address as temporarily unreachable. */
  unreachable(origin: string, at: number): void {
    for (const [known, until] of this.#unreachable) {
      if (until <= at) {
        this.#unreachable.delete(known);
      }
    }
    this.#unreachable.set(origin, at + UNREACHABLE_BACKOFF_MS);
  }

  #isUnreachable(origin: string, at: number): boolean {
    return at < (this.#unreachable.get(origin) ?? -Infinity);
  }
}
