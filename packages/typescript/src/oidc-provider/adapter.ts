/**
 * The storage of one model of the provider.
 *
 * An id is what the client holds: the token, the code. It reaches the cluster as a digest, and the payload,
 * which repeats it, sealed with it. What the provider does in two steps, looking whether something was
 * consumed and consuming it, has one winner all the same: {@link JetonAdapter.consume} refuses the others.
 */

import type { NewRecord, RecordReadOptions } from "../operations/records.js";
import { step, when } from "../operations/transactions.js";
import { acceptedOr, RefusedError, type Refusal, type Refused } from "../refusal.js";
import { LIFETIME_MAX_MS, TIMEOUT_MS_MAX } from "../settings.js";
import { SealedRecords, type Found, type Storing } from "../storage/sealed-records.js";
import type { StorageSecrets } from "../storage/secrets.js";
import type { Tenant } from "../tenant.js";
import { exchangeOf } from "./grace.js";
import type { Grants } from "./grants.js";
import type { AdapterOptions } from "./index.js";
import { ProtocolError } from "./protocol-error.js";
import { requests, write, type ProviderRequest } from "./request.js";
import { originOf, sessions, sourceOf, sources, type Source } from "./source.js";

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
  readonly authorizations?: Record<string, { grantId?: string; persistsLogout?: boolean }>;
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
type Ask = (previous: PreviousAdapter) => Promise<MaybePayload>;

/** What an adapter is made with. */
export interface Parts extends AdapterOptions {
  readonly model: string;
  readonly prefix: string;
  readonly secrets: StorageSecrets;
  readonly grants: Grants;
}

/** Models that tokens are made from. */
const SOURCES = new Set([
  "AuthorizationCode",
  "RefreshToken",
  "DeviceCode",
  "BackchannelAuthenticationRequest",
  "PreAuthorizedCode",
]);
/** Models that the revocation endpoint ends. */
const TOKENS = new Set(["AccessToken", "ClientCredentials", "RefreshToken"]);
/** The routes of a user's logout. */
const LOGOUTS = new Set<unknown>(["end_session", "end_session_confirm"]);
/** How long a successor that no response has carried waits for its client's retry. */
const UNDELIVERED_MS = 86_400_000;
/** The version of a successor's record until its grace starts. */
const UNDELIVERED_VERSION = 1n;
/** Models that stay when a grant is revoked, though they may name it. */
const OUTLIVE = new Set(["Grant", "Interaction", "Session"]);
/** Refusals that mean that a record doesn't exist, or has ended. */
const GONE: readonly Refusal["code"][] = ["NOT_FOUND", "REVOKED", "SUSPENDED", "EXPIRED"];

/** Refusals of a move which mean that Jeton has the payload already, or has ended it. */
const DECIDED: readonly Refusal["code"][] = ["ALREADY_EXISTS", "ALREADY", "REVOKED"];

/** The adapter that the provider calls to store, find, consume and revoke the objects of one model. */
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
    const { model, grants } = this.#parts;
    if (typeof expiresIn === "number" && expiresIn <= 0) {
      await this.destroy(id);
      return;
    }
    const { grantId }: Known = SOURCES.has(model) ? payload : {};
    const [text, storing] = [JSON.stringify(payload), this.#storing(payload, expiresIn)];
    await write(model, () => Promise.all([this.#put(id, text, storing), grants.hint(grantId, id)]));
  }

  async #put(id: string, text: string, storing: Storing): Promise<void> {
    const { model } = this.#parts;
    const request = model === "RefreshToken" ? requests.getStore() : undefined;
    const answer =
      request?.consume === undefined
        ? await this.#records.put(id, text, storing)
        : await this.#exchange(request, id, this.#records.record(id, text, storing));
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
  }

  /** What is stored, with a truthy `consumed` if it was consumed. */
  async find(id: string): Promise<Payload | undefined> {
    const { model, grants } = this.#parts;
    const session = {};
    if (model === "Session") {
      sessions.enterWith(session);
    }
    const grant = model === "Grant" ? grants.take(id) : undefined;
    if (grant !== undefined) {
      return JSON.parse(grant) as Payload;
    }
    await requests.getStore()?.earlyWrites.get(model);
    const reading = SOURCES.has(model) ? grants.readAhead(id) : undefined;
    const read = (): Promise<Found | Refused> => this.#records.get(id, readOptions());
    const [stored] = await Promise.all([read(), reading]);
    const exchange = model === "RefreshToken" ? exchangeOf(id) : undefined;
    const { found, payload } = await this.#orMoved(stored, read, (it) => it.find(id), id);
    if (found === undefined || payload === undefined) {
      if (model === "Session" && LOGOUTS.has(currentRoute())) {
        await this.#endHiddenSession(id);
      } else if (TOKENS.has(model) && currentRoute() === "revocation") {
        // Nodes of release 0.3.0 never return a token that a suspension hides, but they delete it.
        await this.#records.delete(id);
      }
      return payload;
    }
    const { accountId, loginTs } = payload;
    Object.assign(session, { origin: found.record.originPosition, accountId, loginTs });
    if (model === "Client" || found.record.expiresAt === undefined) {
      // A client may outlast the secret that it was stored with.
      await this.#records.renew(id, found, this.#storing(payload, undefined));
    }
    if (exchange !== undefined) {
      exchange.presented = found;
      exchange.successor = found.record.consumedAt && (await this.#successorOf(exchange, id));
    }
    return exchange?.successor === undefined ? payload : payloadOf(found, true);
  }

  /** The session with this `uid`, which doesn't change when its id does. */
  async findByUid(uid: string): Promise<Payload | undefined> {
    return await this.#newest(uid, (previous) => previous.findByUid(uid));
  }

  /** The device code that a person types the short code of. */
  async findByUserCode(userCode: string): Promise<Payload | undefined> {
    return await this.#newest(userCode, (previous) => previous.findByUserCode(userCode));
  }

  /**
   * Marks it as consumed. One caller in the world may.
   *
   * @throws ProtocolError for all others: `invalid_grant`.
   */
  async consume(id: string): Promise<undefined> {
    const source: Source = {};
    if (SOURCES.has(this.#parts.model)) {
      sources.enterWith(source);
    }
    const consume = async (): Promise<void> => {
      const answer = await this.#records.consume(id);
      if (answer.outcome === "refused") {
        throw this.#refusal(answer);
      }
      source.record = answer.record;
      source.grantId = (JSON.parse(answer.text) as Known).grantId;
    };
    const exchange = this.#parts.model === "RefreshToken" ? exchangeOf(id) : undefined;
    if (exchange?.presented === undefined) {
      await consume();
    } else {
      source.record = exchange.presented.record;
      source.grantId = (payloadOf(exchange.presented) as Known | undefined)?.grantId;
      exchange.consume = consume;
    }
  }

  /** Removes it. That it was consumed is still known, and no slow request brings back a session. */
  async destroy(id: string): Promise<undefined> {
    await this.#previous?.destroy(id);
    const { model } = this.#parts;
    await write(model, () => this.#records[model === "Session" ? "end" : "delete"](id));
  }

  /** Ends all tokens and codes of a grant, of all models, including those that are being created. */
  async revokeByGrantId(grantId: string): Promise<undefined> {
    if (sourceOf(grantId) !== undefined) {
      // A request that ends a grant itself, and then makes something new on it, means that.
      sources.enterWith({});
    }
    await this.#previous?.revokeByGrantId(grantId);
    await Promise.allSettled([...(requests.getStore()?.earlyWrites.values() ?? [])]);
    await this.#parts.grants.end(grantId);
  }

  /**
   * Ends a session that a suspension hides, with the grants that end at a logout. The provider can't do that: it would
   * first have to store its confirmation in the session.
   */
  async #endHiddenSession(id: string): Promise<void> {
    const session: Known | undefined = payloadOf(await this.#records.findToEnd(id));
    if (session === undefined) {
      return;
    }
    for (const { grantId, persistsLogout } of Object.values(session.authorizations ?? {})) {
      if (grantId !== undefined && persistsLogout !== true) {
        await this.#parts.grants.end(grantId);
      }
    }
    await this.#records.end(id);
  }

  async #newest(other: string, ask: Ask): Promise<Payload | undefined> {
    const read = (): Promise<Found | Refused> => this.#records.newest(other, readOptions());
    return (await this.#orMoved(await read(), read, ask)).payload;
  }

  /** Stores the successor of a refresh token and consumes that, unless another request has done so. */
  async #exchange(
    exchange: ProviderRequest,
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
    // A grace of 0 is stored as 1 ms, and allows no retry.
    const lifetimeMs = graceMs > 1 ? UNDELIVERED_MS : graceMs;
    const note = this.#successors.record(old, id, { lifetimeMs, roots, madeFrom });
    const done = await this.#tenant.transact({
      when: [when.recordVersion(kind, key, version)],
      steps: [
        step.consume({ kind, key, keepValue: true }),
        step.putRecord(successor),
        step.putRecord(note),
      ],
    });
    if (done.outcome === "done") {
      this.#startGraceWithResponse(exchange, note);
    } else if (done.outcome === "otherwise") {
      exchange.successor = await this.#successorOf(exchange, old);
      if (exchange.successor === undefined) {
        throw new ProtocolError("invalid_grant", "the refresh token has ended");
      }
    }
    const answer = done.outcome === "stopped" ? done.answer : done;
    return answer.outcome === "refused" ? answer : undefined;
  }

  /** Returns the successor of a spent refresh token, unless the token's grace is over. */
  async #successorOf(exchange: ProviderRequest, id: string): Promise<string | undefined> {
    // A suspension that begins after the token was read must not look like the end of its grace.
    const note = acceptedOr(await this.#successors.get(id, { includeSuspended: true }), ...GONE);
    if (note?.text === undefined || note.record.version !== UNDELIVERED_VERSION) {
      return note?.text;
    }
    // The start of the grace may have been lost. A successor that was used has reached its client.
    const isLate = Date.now() > note.record.createdAt.getTime() + exchange.graceMs;
    if (isLate && (await this.#records.findToEnd(note.text))?.record.consumedAt !== undefined) {
      return undefined;
    }
    this.#startGraceWithResponse(exchange, note.record);
    return note.text;
  }

  /** Lets the response shorten a successor's record to the grace. Only the first response does, and it doesn't wait. */
  #startGraceWithResponse(
    exchange: ProviderRequest,
    { kind, key }: Pick<NewRecord, "kind" | "key">,
  ): void {
    const change = { version: UNDELIVERED_VERSION, lifetimeMs: exchange.graceMs };
    exchange.startGrace = () => {
      // If this fails, the next response with this successor starts the grace.
      this.#tenant.records
        .update(kind, key, change, { timeoutMs: TIMEOUT_MS_MAX })
        .catch(() => undefined);
    };
  }

  /** What was read here, or else what the previous storage has. Unless that was consumed, it moves here. */
  async #orMoved(
    stored: Found | Refused,
    read: () => Promise<Found | Refused>,
    ask: Ask,
    id?: string,
  ): Promise<{ found?: Found | undefined; payload: Payload | undefined }> {
    let found = acceptedOr(stored, ...GONE);
    if (found === undefined && this.#previous !== undefined) {
      const payload = await ask(this.#previous);
      if (payload?.["consumed"] !== undefined) {
        return { payload };
      }
      if (payload) {
        await this.#move(id ?? String(payload["jti"]), payload, (stored as Refused).position);
      }
      // Also if the previous storage has nothing: another request may have just moved it.
      found = acceptedOr(await read(), ...GONE);
    }
    return { found, payload: payloadOf(found) };
  }

  /** Stores a payload of the previous storage, unless it was revoked since the position `missedAt`. */
  async #move(id: string, payload: Payload, missedAt: bigint): Promise<void> {
    const { exp }: Known = payload;
    const expiresIn = exp === undefined ? undefined : exp - Math.floor(Date.now() / 1_000);
    if (expiresIn !== undefined && expiresIn <= 0) {
      return;
    }
    const storing = { ...this.#storing(payload, expiresIn), authenticatedAt: missedAt };
    const put = await this.#records.put(id, JSON.stringify(payload), {
      ...storing,
      when: "absent",
    });
    const isDecided = put.outcome === "put" || DECIDED.includes(put.refusal.code);
    // The former copy would return once this one has ended. Clients are settings, which stay where they are.
    if (isDecided && this.#parts.model !== "Client") {
      await this.#previous?.destroy(id);
    }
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
      madeFrom: hangs ? sourceOf(grantId) : undefined,
      authenticatedAt: named && model === "Session" ? originOf(payload) : undefined,
      ...this.#lifetime(expiresIn, isRooted),
    };
  }

  #lifetime(expiresIn: number | undefined, isRooted: boolean): Storing {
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
      default:
        return GONE.includes(refusal.code)
          ? new ProtocolError("invalid_grant", "the grant has ended", cause)
          : cause;
    }
  }
}

/** The provider's name for the endpoint of this request. Only the middleware `refreshGrace` knows it. */
function currentRoute(): string | undefined {
  return requests.getStore()?.context.oidc?.route;
}

/** The revocation endpoint grants nothing, and must find what a suspension hides. */
function readOptions(): RecordReadOptions {
  return { includeSuspended: currentRoute() === "revocation" };
}

/** A payload, as the provider wants it. A session that has ended has a record, but no payload. */
function payloadOf(found: Found | undefined, asIfUnused = false): Payload | undefined {
  const consumedAt = asIfUnused ? undefined : found?.record.consumedAt;
  const payload = found?.text === undefined ? undefined : (JSON.parse(found.text) as Payload);
  return payload && consumedAt
    ? { ...payload, consumed: Math.floor(consumedAt.getTime() / 1_000) }
    : payload;
}

function isText(value: unknown): value is string {
  return typeof value === "string" && value !== "";
}
