/**
 * Measures how far the endpoints are, and chooses among them.
 *
 * A measurement has a connection of its own. No call waits for it, it logs nothing, and it lets the process end.
 */

import { now } from "../clock.js";
import { GetStatusResponse } from "../generated/jeton/admin/v1/admin.js";
import type { Settings } from "../settings.js";
import { NO_BYTES } from "../values.js";
import { Connection } from "./connection.js";

const STATUS = "/jeton.admin.v1.ClusterService/GetStatus";
/** The distance is the least time of so many calls in a row. */
const CALLS = 3;
/** An endpoint is near if it is at most this much further than the nearest one. */
const NEAR_MS = 5;
/** When an endpoint is measured again: without a distance, and with one. */
const [RETRY_MS, REPEAT_MS] = [2_000, 60_000];

interface Distance {
  /** `Infinity`: the node has none, since it isn't ready, doesn't answer, or was left. */
  readonly ms: number;
  /** When it is measured again. `Infinity`: that is under way. */
  readonly dueAt: number;
}

/** The distances of one client to its endpoints. */
export class Distances {
  readonly #settings: Settings;
  readonly #closed: AbortSignal;
  readonly #known: Map<string, Distance>;

  constructor(settings: Settings, closed: AbortSignal) {
    this.#settings = settings;
    this.#closed = closed;
    this.#known = new Map(settings.endpoints.map((origin) => [origin, { ms: Infinity, dueAt: 0 }]));
  }

  /** Begins the measurements that are due, unless the client is at its only endpoint. */
  measure(current: string): void {
    for (const [origin, { ms, dueAt }] of this.#known) {
      if (dueAt <= now() && (this.#known.size > 1 || origin !== current)) {
        void this.#measure(origin, { ms, dueAt: Infinity });
      }
    }
  }

  /** Forgets the distance of a node that was left, and the result of a measurement that is under way. */
  forget(origin: string): void {
    if (this.#known.has(origin)) {
      this.#known.set(origin, { ms: Infinity, dueAt: now() + RETRY_MS });
    }
  }

  /** Returns the leader if it is near, else the current node if that is near, else the nearest endpoint. */
  choose(current: string, leader: string): string {
    const own = this.#known.get(current);
    if (own?.ms === Infinity && own.dueAt === Infinity) {
      // The others may only have been measured sooner.
      return current;
    }
    const measured = [...this.#known].filter(([, { ms }]) => ms < Infinity);
    const least = Math.min(...measured.map(([, { ms }]) => ms));
    const near = measured.filter(([, { ms }]) => ms <= least + NEAR_MS).map(([origin]) => origin);
    const nearest = measured.find(([, { ms }]) => ms === least)?.[0];
    return [leader, current].find((it) => near.includes(it)) ?? nearest ?? current;
  }

  async #measure(origin: string, meanwhile: Distance): Promise<void> {
    this.#known.set(origin, meanwhile);
    const ms = await this.#roundTripMs(origin).catch(() => Infinity);
    if (this.#known.get(origin) === meanwhile) {
      this.#known.set(origin, { ms, dueAt: now() + (ms === Infinity ? RETRY_MS : REPEAT_MS) });
    }
  }

  async #roundTripMs(origin: string): Promise<number> {
    const connection = await Connection.open(origin, this.#settings, true);
    try {
      const times: number[] = [];
      while (times.length < CALLS) {
        const sentAt = now();
        if (!(await askStatus(connection, this.#settings.connectTimeoutMs, this.#closed)).ready) {
          return Infinity;
        }
        times.push(now() - sentAt);
      }
      return Math.min(...times);
    } finally {
      connection.close("it has been measured");
    }
  }
}

/** Returns a node's status, and lets the process end meanwhile. @throws StreamEnd if there is none in time. */
export async function askStatus(
  connection: Connection,
  ms: number,
  signal: AbortSignal,
): Promise<GetStatusResponse> {
  const options = { signal, background: true };
  const [status] = await connection.ask(STATUS, NO_BYTES, GetStatusResponse, ms, options);
  return status;
}
