/**
 * The storage of one model of the provider.
 *
 * An id is what the client holds: the token, the code. It reaches the cluster as a digest, and the payload,
 * which repeats it, sealed with it. What the provider does in two steps, looking whether something was
 * consumed and consuming it, has one winner all the same: {@link JetonAdapter.consume} refuses the others.
 */

import type { NewRecord } from "../operations/records.js";
import { step, when } from "../operations/transactions.js";
import { RefusedError, type Refusal, type Refused } from "../refusal.js";
import { LIFETIME_MAX_MS } from "../settings.js";
import { SealedRecords, type Found, type Storing } from "../storage/sealed-records.js";
import type { StorageSecrets } from "../storage/secrets.js";
import type { Tenant } from "../tenant.js";
import { exchangeOf, unfinishedExchange, type Exchange } from "./grace.js";
import type { GrantEnder } from "./grants.js";
import { ProtocolError } from "./protocol-error.js";
import {
  forgetSource,
  originOf,
  rememberSession,
  rememberSource,
  sourceOf,
  type SeenSession,
  type Source,
} from "./source.js";

/** What the provider stores. */
export type Payload = Record<string, unknown>;

/** What of a payload matters here. */
interface Known {
  readonly grantId?: string;
  readonly uid?: string;
  readonly userCode?: string;
  readonly accountId?: string | number;
  readonly clientId?: string;
  readonly exp?: number;
}

/** The storage that a provider had before. */
export interface PreviousAdapter {
  find(id: string): Promise<MaybePayload>;
  findByUid(uid: string): Promise<MaybePayload>;
  findByUserCode(userCode: string): Promise<MaybePayload>;
  destroy(id: string): Promise<unknown>;
  revokeByGrantId(grantId: string): Promise<unknown>;
}

// eslint-disable-next-line @typescript-eslint/no-invalid-void-type -- The provider's own type has it.
type MaybePayload = Payload | undefined | void;

/** What an adapter is made with. */
export interface Parts {
  readonly model: string;
  readonly prefix: string;
  readonly secrets: StorageSecrets;
  readonly grants: GrantEnder;
  readonly previous?: ((model: string) => PreviousAdapter) | undefined;
  readonly namesSubjects?: boolean | undefined;
  readonly unusedClientsEndAfterMs?: number | undefined;
}

/** Models that tokens are made from. */
const SOURCES = new Set([
  "AuthorizationCode",
  "RefreshToken",
  "DeviceCode",
  "BackchannelAuthenticationRequest",
  "PreAuthorizedCode",
]);
/** Models that stay when a grant is revoked, though they may name it. */
const OUTLIVE = new Set(["Grant", "Interaction", "Session"]);
/** Refusals that mean that a record doesn't exist, or has ended. */
const GONE = new Set<Refusal["code"]>(["NOT_FOUND", "REVOKED", "SUSPENDED", "EXPIRED"]);

/** See the file. */
export class JetonAdapter {
  readonly #tenant: Tenant;
  readonly #parts: Parts;
  readonly #records: SealedRecords;
  /** The refresh token that came of another one, for as long as that has a grace. */
  readonly #successors: SealedRecords;
  readonly #previous: PreviousAdapter | undefined;

  /** @internal */
  constructor(tenant: Tenant, parts: Parts) {
    const { model, prefix, secrets, previous } = parts;
    this.#tenant = tenant;
    this.#parts = parts;
    this.#records = new SealedRecords(tenant, prefix + model, secrets);
    this.#successors = new SealedRecords(tenant, `${prefix}Successor`, secrets);
    this.#previous = previous?.(model);
  }

  /** Stores a payload, in place of an earlier one, for so many seconds. Without them: for good. */
  async upsert(id: string, payload: Payload, expiresIn?: number): Promise<undefined> {
    const { model } = this.#parts;
    if (typeof expiresIn === "number" && expiresIn <= 0) {
      await this.destroy(id);
      return undefined;
    }
    const text = JSON.stringify(payload);
    const storing = this.#storing(payload, expiresIn);
    const exchange = model === "RefreshToken" ? unfinishedExchange() : undefined;
    const answer =
      exchange === undefined
        ? await this.#records.put(id, text, storing)
        : await this.#exchange(exchange, id, this.#records.record(id, text, storing));
    // The grant was revoked after the code was consumed, for example because the code was used again. The client
    // gets a token that is already revoked, as if that had happened a moment later.
    const code = answer?.outcome === "refused" ? answer.refusal.code : undefined;
    const isBornDead = code === "REVOKED";
    // A session that this request had read was ended meanwhile, and must not come back.
    const isEnded = isBornDead && storing.authenticatedAt !== undefined;
    const isLoggedOut = code === "ALREADY" && model === "Session";
    const isHarmless = isEnded || isLoggedOut || (isBornDead && storing.madeFrom !== undefined);
    if (isEnded) {
      // It may still be there: if its user has to authenticate anew, for example.
      await this.#records.delete(id);
    }
    if (answer?.outcome === "refused" && !isHarmless) {
      throw this.#refusal(answer);
    }
    return undefined;
  }

  /** What is stored, with a truthy `consumed` if it was consumed. */
  async find(id: string): Promise<Payload | undefined> {
    const session: SeenSession = { origin: undefined, accountId: undefined, loginTs: undefined };
    if (this.#parts.model === "Session") {
      rememberSession(session);
    }
    const found = await this.#records.get(id);
    if (isDestroyed(found)) {
      return undefined;
    }
    if (found.outcome === "found") {
      const { accountId, loginTs } = payloadOf(found);
      Object.assign(session, { origin: found.record.originPosition, accountId, loginTs });
    }
    const exchange = this.#parts.model === "RefreshToken" ? exchangeOf(id) : undefined;
    if (found.outcome === "refused") {
      const moved = await this.#moved(found, async (previous) => await previous.find(id), id);
      const isHere = moved !== undefined && moved["consumed"] === undefined;
      return isHere && exchange !== undefined ? await this.find(id) : moved;
    }
    if (this.#parts.model === "Client" || found.record.expiresAt === undefined) {
      // A client may outlast the secret that it was stored with.
      await this.#records.renew(id, found, this.#storing(payloadOf(found), undefined));
    }
    if (exchange !== undefined) {
      exchange.presented = found;
      exchange.successor = found.record.consumedAt && (await this.#successorOf(id));
    }
    return payloadOf(found, exchange?.successor !== undefined);
  }

  /** The session with this `uid`, which doesn't change when its id does. */
  async findByUid(uid: string): Promise<Payload | undefined> {
    const found = await this.#records.newest(uid);
    if (isDestroyed(found)) {
      return undefined;
    }
    return found.outcome === "found"
      ? payloadOf(found)
      : await this.#moved(found, async (previous) => await previous.findByUid(uid));
  }

  /** The device code that a person types the short code of. */
  async findByUserCode(userCode: string): Promise<Payload | undefined> {
    const found = await this.#records.newest(userCode);
    return found.outcome === "found"
      ? payloadOf(found)
      : await this.#moved(found, async (previous) => await previous.findByUserCode(userCode));
  }

  /**
   * Marks it as consumed. One caller in the world may.
   *
   * @throws ProtocolError for all others: `invalid_grant`.
   */
  consume(id: string): Promise<undefined> {
    const source: Source = { record: undefined, grantId: undefined };
    if (SOURCES.has(this.#parts.model)) {
      rememberSource(source);
    }
    const exchange = this.#parts.model === "RefreshToken" ? exchangeOf(id) : undefined;
    if (exchange?.presented === undefined) {
      return this.#consume(id, source);
    }
    const { kind, key } = exchange.presented.record;
    Object.assign(source, { record: { kind, key }, grantId: knownOf(exchange.presented).grantId });
    exchange.consume = async () => {
      await this.#consume(id, source);
    };
    return Promise.resolve(undefined);
  }

  /** Removes it. That it was consumed is still known, and no slow request brings back a session. */
  async destroy(id: string): Promise<undefined> {
    await this.#previous?.destroy(id);
    await (this.#parts.model === "Session" ? this.#records.end(id) : this.#records.delete(id));
    return undefined;
  }

  /** Ends all tokens and codes of a grant, of all models, including those that are being created. */
  async revokeByGrantId(grantId: string): Promise<undefined> {
    forgetSource(grantId);
    await this.#previous?.revokeByGrantId(grantId);
    await this.#parts.grants.end(grantId);
    return undefined;
  }

  async #consume(id: string, source: Source): Promise<undefined> {
    const answer = await this.#records.consume(id);
    if (answer.outcome === "refused") {
      throw this.#refusal(answer);
    }
    source.record = answer.record;
    source.grantId = (JSON.parse(answer.text) as Known).grantId;
    return undefined;
  }

  /** Stores the successor of a refresh token and consumes that, unless another request has done so. */
  async #exchange(
    exchange: Exchange,
    id: string,
    successor: NewRecord,
  ): Promise<Refused | undefined> {
    const { context, presented, graceMs } = exchange;
    exchange.consume = undefined;
    if (exchange.successor !== undefined || presented === undefined) {
      return undefined;
    }
    const old = String(context.oidc?.params?.["refresh_token"]);
    const { kind, key, version } = presented.record;
    const { roots = {}, madeFrom } = successor;
    const grace = { lifetimeMs: graceMs, roots, madeFrom };
    const done = await this.#tenant.transact({
      when: [when.recordVersion(kind, key, version)],
      steps: [
        step.consume({ kind, key, keepValue: true }),
        step.putRecord(successor),
        step.putRecord(this.#successors.record(old, id, grace)),
      ],
    });
    switch (done.outcome) {
      case "done":
        return undefined;
      case "refused":
        return done;
      case "stopped":
        return done.answer as Refused;
      case "otherwise":
        exchange.successor = await this.#successorOf(old);
        if (exchange.successor === undefined) {
          throw new ProtocolError("invalid_grant", "the refresh token has ended");
        }
        return undefined;
    }
  }

  async #successorOf(id: string): Promise<string | undefined> {
    const found = await this.#successors.get(id);
    if (found.outcome === "found") {
      return found.text;
    }
    expectGone(found);
    return undefined;
  }

  /** What the previous storage has, if there is one: from then on it is stored here. */
  async #moved(
    missing: Refused,
    ask: (previous: PreviousAdapter) => Promise<MaybePayload>,
    id?: string,
  ): Promise<Payload | undefined> {
    expectGone(missing);
    const payload = this.#previous && (await ask(this.#previous));
    if (!payload || payload["consumed"] !== undefined) {
      return payload ?? undefined;
    }
    const { exp }: Known = payload;
    const key = id ?? String(payload["jti"]);
    const expiresIn = exp === undefined ? undefined : exp - Math.floor(Date.now() / 1_000);
    if (expiresIn !== undefined && expiresIn <= 0) {
      return undefined;
    }
    // If its grant was revoked since the read above, it isn't stored.
    const storing = { ...this.#storing(payload, expiresIn), authenticatedAt: missing.position };
    await this.#records.put(key, JSON.stringify(payload), { ...storing, when: "absent" });
    const found = await this.#records.get(key);
    if (found.outcome === "found") {
      return isDestroyed(found) ? undefined : payloadOf(found);
    }
    expectGone(found);
    return undefined;
  }

  #storing(payload: Payload, expiresIn: number | undefined): Storing {
    const { model, grants, namesSubjects } = this.#parts;
    const { grantId, uid, userCode, accountId, clientId }: Known = payload;
    const hangs = isText(grantId) && !OUTLIVE.has(model);
    const named = namesSubjects === true && model !== "Client";
    const roots = {
      ...(hangs && { grant: grants.nameOf(grantId) }),
      ...(named && accountId !== undefined && { subject: String(accountId) }),
      ...(named && isText(clientId) && { client: clientId }),
    };
    const isRooted = Object.keys(roots).length > 0;
    return {
      others: [model === "Session" ? uid : undefined, userCode].filter(isText),
      ...(isRooted && { roots }),
      // Of the callers that present one proof at the same time, one is the first.
      when: model === "ReplayDetection" ? "absent" : undefined,
      madeFrom: hangs ? sourceOf(grantId)?.record : undefined,
      authenticatedAt: named && model === "Session" ? originOf(payload) : undefined,
      ...this.#lifetime(expiresIn, isRooted),
    };
  }

  #lifetime(
    expiresIn: number | undefined,
    isRooted: boolean,
  ): Pick<NewRecord, "lifetimeMs" | "idleMs"> {
    const ms = typeof expiresIn === "number" ? expiresIn * 1_000 : Infinity;
    if (ms <= LIFETIME_MAX_MS) {
      return { lifetimeMs: ms };
    }
    if (isRooted) {
      return { lifetimeMs: LIFETIME_MAX_MS };
    }
    if (this.#parts.model === "Client") {
      return { idleMs: this.#parts.unusedClientsEndAfterMs };
    }
    // Longer than a record's maximum lifetime: it lasts while it is used.
    return Number.isFinite(ms) ? { idleMs: LIFETIME_MAX_MS } : {};
  }

  /** Returns the error that the client gets for a refusal, or an error about the configuration. */
  #refusal({ refusal }: Refused): Error {
    const { model } = this.#parts;
    const cause = new RefusedError(refusal);
    switch (refusal.code) {
      case "ALREADY":
        return model === "PushedAuthorizationRequest"
          ? new ProtocolError("invalid_request_uri", "the request was already used", cause)
          : new ProtocolError("invalid_grant", "grant request is invalid: already used", cause);
      case "ALREADY_EXISTS":
        return new ProtocolError("invalid_request", "the proof was already shown", cause);
      case "NOT_FOUND":
      case "REVOKED":
      case "SUSPENDED":
      case "EXPIRED":
        return new ProtocolError("invalid_grant", "the grant has ended", cause);
      default:
        return cause;
    }
  }
}

/** Whether a session has ended: its record stays for a while, without a value. */
function isDestroyed(found: Found | Refused): boolean {
  return found.outcome === "found" && found.text === undefined;
}

/** A payload, as the provider wants it. */
function payloadOf(found: Found, asIfUnused = false): Payload {
  const { consumedAt } = found.record;
  const payload = JSON.parse(found.text ?? "{}") as Payload;
  return consumedAt === undefined || asIfUnused
    ? payload
    : { ...payload, consumed: Math.floor(consumedAt.getTime() / 1_000) };
}

function knownOf(found: Found): Known {
  return payloadOf(found);
}

/** A record was refused because it isn't there. @throws RefusedError if that is not why. */
function expectGone({ refusal }: Refused): void {
  if (!GONE.has(refusal.code)) {
    throw new RefusedError(refusal);
  }
}

function isText(value: unknown): value is string {
  return typeof value === "string" && value !== "";
}
