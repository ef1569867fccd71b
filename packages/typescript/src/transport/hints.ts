/**
 * Decides which addresses a client may use, and in which order it tries them.
 *
 * A failure names the leader, but could be forged on the way to the client. So the client connects only to
 * addresses from its configuration, or from the status of a node that it is connected to.
 */

import { ENDPOINTS_MAX, type Settings } from "../settings.js";

/** How long an address is skipped after it didn't answer. */
const UNREACHABLE_MS = 5_000;
/** How often the client requests a status because of an unconfirmed address. */
const ASK_EVERY_MS = 1_000;

/** What a client knows about addresses. Addresses are origins, times those of the monotonic clock. */
export class Hints {
  readonly #settings: Settings;
  /** The endpoints, and the members by the newest status. The one that was left last is at the end. */
  #known: readonly string[];
  #askedAt = -Infinity;
  /** Addresses that didn't answer, and until when they are skipped. */
  readonly #unreachable = new Map<string, number>();

  constructor(settings: Settings) {
    this.#settings = settings;
    // Clients of one cluster spread over its nodes.
    const first = Math.floor(Math.random() * settings.endpoints.length);
    this.#known = [...settings.endpoints.slice(first), ...settings.endpoints.slice(0, first)];
  }

  /** The addresses in the order in which to try them. Members that have just failed to answer come last. */
  candidates(at: number): readonly string[] {
    const rank = (origin: string): number =>
      Number(this.#isUnreachable(origin, at) && !this.#settings.endpoints.includes(origin));
    return this.#known.toSorted((a, b) => rank(a) - rank(b));
  }

  /** Lets this address come before all others. */
  putFirst(origin: string): void {
    this.#known = this.#known.toSorted((a, b) => Number(b === origin) - Number(a === origin));
  }

  /** Lets all other addresses come before this one. */
  putLast(origin: string): void {
    this.#known = this.#known.toSorted((a, b) => Number(a === origin) - Number(b === origin));
  }

  /** Whether the client may go to `origin`. */
  allows(origin: string, at: number): boolean {
    return this.#known.includes(origin) && !this.#isUnreachable(origin, at);
  }

  /** Whether to request a status now, because it may confirm an unknown address. True only once in a while. */
  mayConfirm(origin: string, at: number): boolean {
    const isUnknown = this.#settings.reach === "members" && !this.#known.includes(origin);
    const isDue = isUnknown && at >= this.#askedAt + ASK_EVERY_MS;
    this.#askedAt = isDue ? at : this.#askedAt;
    return isDue;
  }

  /** Keeps the addresses of the members that a status named, in place of earlier ones. */
  nameMembers(origins: readonly string[]): void {
    const { endpoints, reach } = this.#settings;
    const members = reach === "members" ? origins.slice(0, ENDPOINTS_MAX) : [];
    const staying = this.#known.filter((it) => endpoints.includes(it) || members.includes(it));
    this.#known = [...new Set([...staying, ...members])];
  }

  /** Nobody answered there. */
  unreachable(origin: string, at: number): void {
    for (const [known, until] of this.#unreachable) {
      if (until <= at) {
        this.#unreachable.delete(known);
      }
    }
    this.#unreachable.set(origin, at + UNREACHABLE_MS);
  }

  #isUnreachable(origin: string, at: number): boolean {
    return at < (this.#unreachable.get(origin) ?? -Infinity);
  }
}
