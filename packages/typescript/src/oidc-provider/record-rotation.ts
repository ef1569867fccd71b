/**
 * Rotates refresh tokens that have no family. A `Successor` record links each spent token to its
 * successor, and expires with the grace period.
 */

import type { NewRecord } from "../operations/records.js";
import { step, when } from "../operations/transactions.js";
import { acceptedOr, type Refused } from "../refusal.js";
import { TIMEOUT_MS_MAX } from "../settings.js";
import type { SealedRecords } from "../storage/sealed-records.js";
import type { Tenant } from "../tenant.js";
import { GONE_CODES, ProtocolError } from "./protocol-error.js";
import type { ProviderRequest } from "./request.js";

/**
 * How long a client can retry with a spent refresh token and still get its successor, as long as no
 * response has delivered that successor.
 */
const UNDELIVERED_SUCCESSOR_TTL_MS = 86_400_000;
/**
 * The initial version of the record that links a spent refresh token to its successor. The record
 * is updated when a response delivers the successor, so this version means "not delivered yet".
 */
const UNDELIVERED_VERSION = 1n;

/** Exchanges refresh tokens that are plain records, and finds the successors of spent ones. */
export class RecordRotation {
  readonly #tenant: Tenant;
  readonly #records: SealedRecords;
  readonly #successors: SealedRecords;

  constructor(tenant: Tenant, records: SealedRecords, successors: SealedRecords) {
    this.#tenant = tenant;
    this.#records = records;
    this.#successors = successors;
  }

  /**
   * Atomically consumes a refresh token and stores its successor, unless another request has
   * already exchanged the token.
   */
  async exchange(
    exchange: ProviderRequest,
    id: string,
    successor: NewRecord,
  ): Promise<Refused | undefined> {
    const { context, presented, graceMs } = exchange;
    if (exchange.successor !== undefined || presented === undefined) {
      return undefined;
    }

    const old = String(context.oidc?.params?.["refresh_token"]);
    const { kind, key, version } = presented.record;
    const { roots = {}, madeFrom } = successor;

    // A `graceMs` of 1 stands for no grace period, because `refreshGrace` rounds 0 up to 1 ms. In
    // that case, the record that links the spent token to its successor expires at once.
    const lifetimeMs = graceMs > 1 ? UNDELIVERED_SUCCESSOR_TTL_MS : graceMs;
    const successorLink = this.#successors.record(old, id, { lifetimeMs, roots, madeFrom });
    const done = await this.#tenant.transact({
      when: [when.recordVersion(kind, key, version)],
      steps: [
        step.consume({ kind, key, keepValue: true }),
        step.putRecord(successor),
        step.putRecord(successorLink),
      ],
    });
    if (done.outcome === "done") {
      this.#startGraceWithResponse(exchange, successorLink);
    } else if (done.outcome === "otherwise") {
      exchange.successor = await this.successorOf(exchange, old);
      if (exchange.successor === undefined) {
        throw new ProtocolError("invalid_grant", "the refresh token has ended");
      }
    }

    const response = done.outcome === "stopped" ? done.answer : done;
    return response.outcome === "refused" ? response : undefined;
  }

  /** Returns the successor of a spent refresh token, unless the token's grace is over. */
  async successorOf(exchange: ProviderRequest, id: string): Promise<string | undefined> {
    // Include suspended records. Otherwise a suspension that began after the token was read would hide the successor,
    // and the retry would be treated as token reuse.
    const successorLink = acceptedOr(
      await this.#successors.get(id, { includeSuspended: true }),
      ...GONE_CODES,
    );
    if (successorLink?.text === undefined || successorLink.record.version !== UNDELIVERED_VERSION) {
      return successorLink?.text;
    }

    // The link doesn't record a delivery of the successor, so the grace period has normally not
    // started. There is one exception: the successor was delivered, but the write that records the
    // delivery failed. A spent successor proves a delivery, so count the grace period from the
    // rotation if the successor is spent.
    const isLate = Date.now() > successorLink.record.createdAt.getTime() + exchange.graceMs;
    if (
      isLate &&
      (await this.#records.findToEnd(successorLink.text))?.record.consumedAt !== undefined
    ) {
      return undefined;
    }

    this.#startGraceWithResponse(exchange, successorLink.record);
    return successorLink.text;
  }

  /**
   * Arranges for the spent token's grace period to start when a response first delivers the
   * successor. At that moment, a background write makes the record that links the two tokens expire
   * after the grace period.
   */
  #startGraceWithResponse(
    exchange: ProviderRequest,
    { kind, key }: Pick<NewRecord, "kind" | "key">,
  ): void {
    const change = { version: UNDELIVERED_VERSION, lifetimeMs: exchange.graceMs };
    exchange.startGrace = () => {
      // Ignore a failure of this write. The next response that delivers the same successor then
      // starts the grace period.
      this.#tenant.records
        .update(kind, key, change, { timeoutMs: TIMEOUT_MS_MAX })
        .catch(() => undefined);
    };
  }
}
