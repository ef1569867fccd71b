/**
 * Stores the objects of one `oidc-provider` model, such as `AccessToken` or `Session`.
 *
 * An id is the token or code that the client holds. The cluster receives only its digest, and a payload that
 * is sealed with the id. The provider checks and consumes a code in two steps. Only one concurrent request
 * succeeds, because {@link JetonAdapter.consume} rejects the others.
 */

import type { NewRecord, RecordReadOptions } from "../operations/records.js";
import { step, when } from "../operations/transactions.js";
import { acceptedOr, RefusedError, type Refusal, type Refused } from "../refusal.js";
import { LIFETIME_MAX_MS, TIMEOUT_MS_MAX } from "../settings.js";
import { SealedRecords, type StoredValue, type WriteOptions } from "../storage/sealed-records.js";
import type { StorageSecrets } from "../storage/secrets.js";
import type { Tenant } from "../tenant.js";
import { exchangeOf } from "./grace.js";
import type { Grants } from "./grants.js";
import type { AdapterOptions } from "./index.js";
import { ProtocolError } from "./protocol-error.js";
import { requests, write, type ProviderRequest } from "./request.js";
import { originOf, sessions, sourceOf, sources, type Source } from "./source.js";

/** An object that the provider stores. */
export type Payload = Record<string, unknown>;

/** The payload fields that the adapter reads. */
interface PayloadFields {
  readonly grantId?: string;
  readonly uid?: string;
  readonly userCode?: string;
  readonly accountId?: string | number;
  readonly clientId?: string;
  readonly exp?: number;
  readonly authorizations?: Record<string, { grantId?: string; persistsLogout?: boolean }>;
}

/** The adapter to migrate from. */
export interface PreviousAdapter {
  find(id: string): Promise<MaybePayload>;
  findByUid(uid: string): Promise<MaybePayload>;
  findByUserCode(userCode: string): Promise<MaybePayload>;
  destroy(id: string): Promise<unknown>;
  revokeByGrantId(grantId: string): Promise<unknown>;
}

// eslint-disable-next-line @typescript-eslint/no-invalid-void-type -- The provider's own type has it.
type MaybePayload = Payload | undefined | void;
type PreviousLookup = (previous: PreviousAdapter) => Promise<MaybePayload>;

/** The options and shared dependencies of an adapter. */
export interface AdapterConfig extends AdapterOptions {
  readonly model: string;
  readonly prefix: string;
  readonly secrets: StorageSecrets;
  readonly grants: Grants;
}

/** The provider's object types (models) that a client can exchange for tokens, such as codes. */
const SOURCE_MODELS = new Set([
  "AuthorizationCode",
  "RefreshToken",
  "DeviceCode",
  "BackchannelAuthenticationRequest",
  "PreAuthorizedCode",
]);
/** The provider's token types (models) that a client can revoke at the revocation endpoint. */
const REVOCABLE_MODELS = new Set(["AccessToken", "ClientCredentials", "RefreshToken"]);
/** The routes of a user's logout. */
const LOGOUT_ROUTES = new Set<unknown>(["end_session", "end_session_confirm"]);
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
/** Models whose records survive the revocation of a grant, even if they contain the grant's id. */
const MODELS_OUTLIVING_GRANT = new Set(["Grant", "Interaction", "Session"]);
/** Refusals that mean that a record doesn't exist, or has ended. */
const GONE_CODES: readonly Refusal["code"][] = ["NOT_FOUND", "REVOKED", "SUSPENDED", "EXPIRED"];

/**
 * The refusal codes which mean that a payload needs no migration, because it is already stored in
 * Jeton, or was consumed or revoked there.
 */
const ALREADY_MIGRATED_CODES: readonly Refusal["code"][] = ["ALREADY_EXISTS", "ALREADY", "REVOKED"];

/** The adapter that the provider calls to store, find, consume and revoke the objects of one model. */
export class JetonAdapter {
  readonly #tenant: Tenant;
  readonly #config: AdapterConfig;
  readonly #records: SealedRecords;
  /** Maps each spent refresh token to its successor during the grace period. */
  readonly #successors: SealedRecords;
  readonly #previous: PreviousAdapter | undefined;

  /** @internal */
  constructor(tenant: Tenant, config: AdapterConfig) {
    const { model, prefix, secrets, previous } = config;
    this.#tenant = tenant;
    this.#config = config;
    this.#records = new SealedRecords(tenant, prefix + model, secrets);
    this.#successors = new SealedRecords(tenant, `${prefix}Successor`, secrets);
    this.#previous = previous?.(model);
  }

  /**
   * Creates or replaces a payload. It expires after `expiresIn` seconds, or never if that is omitted.
   *
   * @throws ProtocolError if the id was already used, or its grant has ended.
   * @throws JetonError `INVALID_REQUEST` for an invalid argument, or a reason such as `UNREACHABLE` or
   * `DEADLINE_EXCEEDED` if the call fails.
   */
  async upsert(id: string, payload: Payload, expiresIn?: number): Promise<undefined> {
    const { model, grants } = this.#config;
    if (typeof expiresIn === "number" && expiresIn <= 0) {
      await this.destroy(id);
      return;
    }

    const { grantId }: PayloadFields = SOURCE_MODELS.has(model) ? payload : {};
    const text = JSON.stringify(payload);
    const writeOptions = this.#writeOptions(payload, expiresIn);
    await write(model, () =>
      Promise.all([this.#put(id, text, writeOptions), grants.hint(grantId, id)]),
    );
  }

  async #put(id: string, text: string, writeOptions: WriteOptions): Promise<void> {
    const { model } = this.#config;
    const request = model === "RefreshToken" ? requests.getStore() : undefined;
    const response =
      request?.consume === undefined
        ? await this.#records.put(id, text, writeOptions)
        : await this.#exchange(request, id, this.#records.record(id, text, writeOptions));

    // The cluster refuses to store a token if its grant was revoked after this request consumed the
    // code, for example because the code was reused. Don't report that refusal as an error: the
    // client gets an invalid token, just as if the revocation had come a moment later.
    const code = response?.outcome === "refused" ? response.refusal.code : undefined;
    const isRevoked = code === "REVOKED";
    // The session was revoked after this request read it. Drop the write without an error, so that
    // the session stays ended.
    const isEnded = isRevoked && writeOptions.authenticatedAt !== undefined;
    const isLoggedOut = code === "ALREADY" && model === "Session";
    const isHarmless = isEnded || isLoggedOut || (isRevoked && writeOptions.madeFrom !== undefined);
    if (isEnded) {
      // Delete the stored session, because some revocations, such as a required reauthentication,
      // can leave its record in place.
      await this.#records.delete(id);
    }

    if (response?.outcome === "refused" && !isHarmless) {
      throw this.#refusal(response);
    }
  }

  /**
   * Returns the payload of an id, or `undefined`. A consumed payload has a truthy `consumed` field.
   *
   * @throws JetonError `INVALID_REQUEST` for an invalid argument, or a reason such as `UNREACHABLE` or
   * `DEADLINE_EXCEEDED` if the call fails.
   */
  async find(id: string): Promise<Payload | undefined> {
    const { model, grants } = this.#config;
    const session = {};
    if (model === "Session") {
      sessions.enterWith(session);
    }

    const grant = model === "Grant" ? grants.take(id) : undefined;
    if (grant !== undefined) {
      return JSON.parse(grant) as Payload;
    }

    await requests.getStore()?.earlyWrites.get(model);
    const reading = SOURCE_MODELS.has(model) ? grants.readAhead(id) : undefined;
    const read = (): Promise<StoredValue | Refused> => this.#records.get(id, readOptions());
    const [stored] = await Promise.all([read(), reading]);
    const exchange = model === "RefreshToken" ? exchangeOf(id) : undefined;
    const { found, payload } = await this.#findOrMigrate(
      stored,
      read,
      (previous) => previous.find(id),
      id,
    );
    if (found === undefined || payload === undefined) {
      if (model === "Session" && LOGOUT_ROUTES.has(currentRoute())) {
        await this.#endHiddenSession(id);
      } else if (REVOCABLE_MODELS.has(model) && currentRoute() === "revocation") {
        // The token may exist but be suspended. Nodes of release 0.3.0 can't read a suspended record, but can delete
        // it, so send the deletion anyway.
        await this.#records.delete(id);
      }
      return payload;
    }

    const { accountId, loginTs } = payload;
    Object.assign(session, { origin: found.record.originPosition, accountId, loginTs });
    if (model === "Client" || found.record.expiresAt === undefined) {
      // This record may never expire, as with a registered OAuth client. Re-encrypt it with the
      // current storage secret, so that it stays readable after the old secret is retired.
      await this.#records.renew(id, found, this.#writeOptions(payload, undefined));
    }

    if (exchange !== undefined) {
      exchange.presented = found;
      exchange.successor = found.record.consumedAt && (await this.#successorOf(exchange, id));
    }

    return exchange?.successor === undefined ? payload : payloadOf(found, true);
  }

  /**
   * Returns the session with this `uid`, or `undefined`. The `uid` survives changes of the session's id.
   *
   * @throws JetonError `INVALID_REQUEST` for an invalid argument, or a reason such as `UNREACHABLE` or
   * `DEADLINE_EXCEEDED` if the call fails.
   */
  async findByUid(uid: string): Promise<Payload | undefined> {
    return await this.#newest(uid, (previous) => previous.findByUid(uid));
  }

  /**
   * Returns the device code that belongs to a user code, or `undefined`.
   *
   * @throws JetonError `INVALID_REQUEST` for an invalid argument, or a reason such as `UNREACHABLE` or
   * `DEADLINE_EXCEEDED` if the call fails.
   */
  async findByUserCode(userCode: string): Promise<Payload | undefined> {
    return await this.#newest(userCode, (previous) => previous.findByUserCode(userCode));
  }

  /**
   * Marks a code or token as consumed. Only one caller succeeds, across all processes.
   *
   * @throws ProtocolError `invalid_grant` for all other callers, or `invalid_request_uri` for a pushed
   * request.
   */
  async consume(id: string): Promise<undefined> {
    const source: Source = {};
    if (SOURCE_MODELS.has(this.#config.model)) {
      sources.enterWith(source);
    }

    const consume = async (): Promise<void> => {
      const response = await this.#records.consume(id);
      if (response.outcome === "refused") {
        throw this.#refusal(response);
      }
      source.record = response.record;
      source.grantId = (JSON.parse(response.text) as PayloadFields).grantId;
    };

    const exchange = this.#config.model === "RefreshToken" ? exchangeOf(id) : undefined;
    if (exchange?.presented === undefined) {
      await consume();
    } else {
      source.record = exchange.presented.record;
      source.grantId = (payloadOf(exchange.presented) as PayloadFields | undefined)?.grantId;
      // Postpone consuming the token, so that `upsert` can consume it and store its successor in
      // one transaction.
      exchange.consume = consume;
    }
  }

  /**
   * Deletes a payload. A code or token that was consumed can't be stored again. A request that is
   * still running can't write a deleted session back.
   *
   * @throws JetonError `INVALID_REQUEST` for an invalid argument, or a reason such as `UNREACHABLE` or
   * `DEADLINE_EXCEEDED` if the call fails.
   */
  async destroy(id: string): Promise<undefined> {
    await this.#previous?.destroy(id);
    const { model } = this.#config;
    await write(model, () => this.#records[model === "Session" ? "end" : "delete"](id));
  }

  /**
   * Revokes a grant's tokens and codes of all models, including those that are being created.
   *
   * @throws JetonError `INVALID_REQUEST` for an invalid argument, or a reason such as `UNREACHABLE` or
   * `DEADLINE_EXCEEDED` if the call fails.
   */
  async revokeByGrantId(grantId: string): Promise<undefined> {
    if (sourceOf(grantId) !== undefined) {
      // Forget the code or token that this request has consumed. Tokens that the request issues
      // later would otherwise count as derived from it, and this revocation would end them, too.
      sources.enterWith({});
    }
    await this.#previous?.revokeByGrantId(grantId);
    await Promise.allSettled([...(requests.getStore()?.earlyWrites.values() ?? [])]);
    await this.#config.grants.end(grantId);
  }

  /**
   * Logs out a suspended session, and revokes its grants except those with `persistsLogout`. The
   * provider can't do this itself: its logout first writes to the session, which the suspension
   * prevents.
   */
  async #endHiddenSession(id: string): Promise<void> {
    const session: PayloadFields | undefined = payloadOf(await this.#records.findToEnd(id));
    if (session === undefined) {
      return;
    }
    for (const { grantId, persistsLogout } of Object.values(session.authorizations ?? {})) {
      if (grantId !== undefined && persistsLogout !== true) {
        await this.#config.grants.end(grantId);
      }
    }
    await this.#records.end(id);
  }

  async #newest(other: string, lookup: PreviousLookup): Promise<Payload | undefined> {
    const read = (): Promise<StoredValue | Refused> => this.#records.newest(other, readOptions());
    return (await this.#findOrMigrate(await read(), read, lookup)).payload;
  }

  /**
   * Atomically consumes a refresh token and stores its successor, unless another request has
   * already exchanged the token.
   */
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
      exchange.successor = await this.#successorOf(exchange, old);
      if (exchange.successor === undefined) {
        throw new ProtocolError("invalid_grant", "the refresh token has ended");
      }
    }

    const response = done.outcome === "stopped" ? done.answer : done;
    return response.outcome === "refused" ? response : undefined;
  }

  /** Returns the successor of a spent refresh token, unless the token's grace is over. */
  async #successorOf(exchange: ProviderRequest, id: string): Promise<string | undefined> {
    // Include suspended records. Otherwise a suspension that began after the token was read would hide the successor,
    // and the retry would be treated as token reuse.
    const successorLink = acceptedOr(
      await this.#successors.get(id, { includeSuspended: true }),
      ...GONE_CODES,
    );
    if (successorLink?.text === undefined || successorLink.record.version !== UNDELIVERED_VERSION) {
      return successorLink?.text;
    }

    // The version of `successorLink` indicates that the client has not received the successor yet,
    // but the write that records the delivery may have failed. If the successor was already used,
    // the client did receive it. In that case, count the grace period from the rotation.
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

  /** Returns the stored payload, or falls back to the previous storage. An unconsumed payload is then migrated. */
  async #findOrMigrate(
    stored: StoredValue | Refused,
    read: () => Promise<StoredValue | Refused>,
    lookup: PreviousLookup,
    id?: string,
  ): Promise<{ found?: StoredValue | undefined; payload: Payload | undefined }> {
    let found = acceptedOr(stored, ...GONE_CODES);
    if (found === undefined && this.#previous !== undefined) {
      const payload = await lookup(this.#previous);
      if (payload?.["consumed"] !== undefined) {
        return { payload };
      }
      if (payload) {
        await this.#migrate(id ?? String(payload["jti"]), payload, (stored as Refused).position);
      }
      // Read from Jeton again, even if the previous storage didn't have the payload. Another
      // request may have moved the payload to Jeton between the two reads.
      found = acceptedOr(await read(), ...GONE_CODES);
    }

    return { found, payload: payloadOf(found) };
  }

  /**
   * Moves a payload from the previous storage to Jeton. `missedAt` is the log position of the read
   * that didn't find the payload in Jeton. Revocations after that position apply to the new record.
   */
  async #migrate(id: string, payload: Payload, missedAt: bigint): Promise<void> {
    const { exp }: PayloadFields = payload;
    const expiresIn = exp === undefined ? undefined : exp - Math.floor(Date.now() / 1_000);
    if (expiresIn !== undefined && expiresIn <= 0) {
      return;
    }

    const writeOptions = { ...this.#writeOptions(payload, expiresIn), authenticatedAt: missedAt };
    const put = await this.#records.put(id, JSON.stringify(payload), {
      ...writeOptions,
      when: "absent",
    });
    const isDecided = put.outcome === "put" || ALREADY_MIGRATED_CODES.includes(put.refusal.code);

    // Delete the payload from the previous storage, or it would be migrated again after the new
    // record has ended. Registered clients are not deleted, because they are configuration.
    if (isDecided && this.#config.model !== "Client") {
      await this.#previous?.destroy(id);
    }
  }

  #writeOptions(payload: Payload, expiresIn: number | undefined): WriteOptions {
    const { model, grants, namesSubjects } = this.#config;
    const { grantId, uid, userCode, accountId, clientId }: PayloadFields = payload;
    const belongsToGrant = isText(grantId) && !MODELS_OUTLIVING_GRANT.has(model);
    const storesSubject = namesSubjects === true && model !== "Client";
    const roots = {
      ...(belongsToGrant && { grant: grants.nameOf(grantId) }),
      ...(storesSubject && accountId !== undefined && { subject: String(accountId) }),
      ...(storesSubject && isText(clientId) && { client: clientId }),
    };

    const isRooted = Object.keys(roots).length > 0;
    return {
      others: [model === "Session" ? uid : undefined, userCode].filter(isText),
      ...(isRooted && { roots }),
      // A `ReplayDetection` record marks a client assertion or DPoP proof as used. Create it only
      // if it is absent, so that only one of several concurrent requests succeeds.
      when: model === "ReplayDetection" ? "absent" : undefined,
      madeFrom: belongsToGrant ? sourceOf(grantId) : undefined,
      authenticatedAt: storesSubject && model === "Session" ? originOf(payload) : undefined,
      ...this.#lifetime(expiresIn, isRooted),
    };
  }

  #lifetime(expiresIn: number | undefined, isRooted: boolean): WriteOptions {
    const ms = typeof expiresIn === "number" ? expiresIn * 1_000 : Infinity;
    if (ms <= LIFETIME_MAX_MS) {
      return { lifetimeMs: ms };
    }
    if (isRooted) {
      return { lifetimeMs: LIFETIME_MAX_MS };
    }
    if (this.#config.model === "Client") {
      return { idleMs: this.#config.unusedClientsEndAfterMs };
    }

    // The TTL exceeds a record's maximum lifetime, so use an idle timeout instead.
    return Number.isFinite(ms) ? { idleMs: LIFETIME_MAX_MS } : {};
  }

  /**
   * Converts the cluster's refusal to an OAuth error for the client, or to an error that reports
   * the server's misconfiguration.
   */
  #refusal({ refusal }: Refused): Error {
    const { model } = this.#config;
    const cause = new RefusedError(refusal);
    switch (refusal.code) {
      case "ALREADY":
        return model === "PushedAuthorizationRequest"
          ? new ProtocolError("invalid_request_uri", "the request was already used", cause)
          : new ProtocolError("invalid_grant", "grant request is invalid: already used", cause);
      case "ALREADY_EXISTS":
        return new ProtocolError("invalid_request", "the proof was already used", cause);
      default:
        return GONE_CODES.includes(refusal.code)
          ? new ProtocolError("invalid_grant", "the grant has ended", cause)
          : cause;
    }
  }
}

/**
 * Returns the provider's name for the endpoint of the current request, such as `token`. Returns
 * `undefined` if the `refreshGrace` middleware is not installed.
 */
function currentRoute(): string | undefined {
  return requests.getStore()?.context.oidc?.route;
}

/**
 * Returns the read options for the current request. Suspended records are included only for the
 * revocation endpoint, which must find them and never grants access.
 */
function readOptions(): RecordReadOptions {
  return { includeSuspended: currentRoute() === "revocation" };
}

/** Converts a record to the provider's payload. An ended session has a record, but no payload. */
function payloadOf(found: StoredValue | undefined, asIfUnused = false): Payload | undefined {
  const consumedAt = asIfUnused ? undefined : found?.record.consumedAt;
  const payload = found?.text === undefined ? undefined : (JSON.parse(found.text) as Payload);
  return payload && consumedAt
    ? { ...payload, consumed: Math.floor(consumedAt.getTime() / 1_000) }
    : payload;
}

function isText(value: unknown): value is string {
  return typeof value === "string" && value !== "";
}
