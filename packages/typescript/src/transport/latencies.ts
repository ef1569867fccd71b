/**
 * Measures the round-trip time to each endpoint, and chooses an endpoint.
 *
 * Each measurement uses its own connection. It blocks no call, logs nothing, and doesn't keep the process running.
 */

import { now } from "../clock.js";
import { GetStatusResponse } from "../generated/jeton/admin/v1/admin.js";
import type { Settings } from "../settings.js";
import { NO_BYTES } from "../values.js";
import { Connection } from "./connection.js";

const STATUS = "/jeton.admin.v1.ClusterService/GetStatus";
/**
 * The number of sequential calls per latency measurement. The shortest round trip is the result.
 */
const CALLS_PER_MEASUREMENT = 3;
/** An endpoint counts as near if its round-trip time exceeds the lowest round-trip time by at most this much. */
const NEAR_TOLERANCE_MS = 5;
/** The interval between measurements of an unavailable endpoint. */
const MEASUREMENT_RETRY_DELAY_MS = 2_000;
const MEASUREMENT_INTERVAL_MS = 60_000;

interface Latency {
  /** The round-trip time. `Infinity` if the node isn't ready, is unreachable, or has just failed. */
  readonly ms: number;
  /** When the next measurement is due. `Infinity` while a measurement runs. */
  readonly dueAt: number;
}

/** Tracks the round-trip times from one client to its endpoints. */
export class EndpointLatencies {
  readonly #settings: Settings;
  readonly #closed: AbortSignal;
  readonly #latencies: Map<string, Latency>;

  constructor(settings: Settings, closed: AbortSignal) {
    this.#settings = settings;
    this.#closed = closed;
    this.#latencies = new Map(
      settings.endpoints.map((origin) => [origin, { ms: Infinity, dueAt: 0 }]),
    );
  }

  /** Measures each endpoint whose measurement interval has elapsed. Does nothing if `current` is the only endpoint. */
  measure(current: string): void {
    for (const [origin, { ms, dueAt }] of this.#latencies) {
      if (dueAt <= now() && (this.#latencies.size > 1 || origin !== current)) {
        void this.#measure(origin, { ms, dueAt: Infinity });
      }
    }
  }

  /** Discards a failed node's latency, including the result of a running measurement. */
  forget(origin: string): void {
    if (this.#latencies.has(origin)) {
      this.#latencies.set(origin, { ms: Infinity, dueAt: now() + MEASUREMENT_RETRY_DELAY_MS });
    }
  }

  /**
   * Returns the endpoint to use. Prefers the leader and then the current node, provided that their latency is within
   * `NEAR_TOLERANCE_MS` of the lowest. Otherwise returns the endpoint with the lowest latency.
   */
  choose(current: string, leader: string): string {
    const own = this.#latencies.get(current);
    if (own?.ms === Infinity && own.dueAt === Infinity) {
      // Stay with the current node until its latency has been measured, because it may turn out to
      // be the nearest node.
      return current;
    }

    const measured = [...this.#latencies].filter(([, { ms }]) => ms < Infinity);
    const least = Math.min(...measured.map(([, { ms }]) => ms));
    const near = measured
      .filter(([, { ms }]) => ms <= least + NEAR_TOLERANCE_MS)
      .map(([origin]) => origin);
    const nearest = measured.find(([, { ms }]) => ms === least)?.[0];
    return [leader, current].find((candidate) => near.includes(candidate)) ?? nearest ?? current;
  }

  async #measure(origin: string, pending: Latency): Promise<void> {
    this.#latencies.set(origin, pending);
    const ms = await this.#roundTripMs(origin).catch(() => Infinity);
    // Discard the result if `forget` has replaced the entry during the measurement.
    if (this.#latencies.get(origin) === pending) {
      this.#latencies.set(origin, {
        ms,
        dueAt: now() + (ms === Infinity ? MEASUREMENT_RETRY_DELAY_MS : MEASUREMENT_INTERVAL_MS),
      });
    }
  }

  async #roundTripMs(origin: string): Promise<number> {
    const connection = await Connection.open(origin, this.#settings, true);
    try {
      const times: number[] = [];
      while (times.length < CALLS_PER_MEASUREMENT) {
        const sentAt = now();
        if (!(await fetchStatus(connection, this.#settings.connectTimeoutMs, this.#closed)).ready) {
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

/**
 * Fetches a node's status without keeping the process running.
 *
 * @throws StreamEnd if the call fails or times out.
 */
export async function fetchStatus(
  connection: Connection,
  ms: number,
  signal: AbortSignal,
): Promise<GetStatusResponse> {
  const options = { signal, background: true };
  const [status] = await connection.request(STATUS, NO_BYTES, GetStatusResponse, ms, options);
  return status;
}
