/** Single sign-on sessions (`sid`), which families of refresh tokens may be bound to. */

import { fieldsOf, validated } from "../arguments.js";
import type { Proof, Session as WireSession } from "../generated/jeton/v1/session.js";
import { refusalOf, type Refusal, type Refused } from "../refusal.js";
import { dateOf, mapOf, NO_BYTES, unixMs, toUnsigned, type Attributes } from "../values.js";
import { decodeRevocationResult, type Revoked } from "./families.js";
import type { NewFamily } from "./family.js";
import { Operations } from "./operations.js";
import { pages, type Page, type PageOptions } from "./pages.js";
import {
  stepOf,
  type ChangeOptions,
  type ReadAt,
  type ReadOptions,
  type ReasonOptions,
  type Step,
} from "./step.js";

/** How the user has signed in, for services that require a stronger login. */
export interface SignIn {
  /** Up to 16 authentication methods (`amr`, RFC 8176), such as `pwd` or `otp`. */
  readonly methods?: readonly string[] | undefined;
  /** The authentication context class (`acr`). */
  readonly context?: string | undefined;
  /** The authentication time (`auth_time`). Default: now. */
  readonly at?: Date | undefined;
}

/** The properties of a new session. */
export interface NewSession extends Pick<
  NewFamily,
  "device" | "attributes" | "payload" | "lifetimeMs"
> {
  /** The session id (`sid`). Choose an unguessable value. */
  readonly session: string;
  /** The user who signed in (`sub`). */
  readonly subject: string;
  /** The idle timeout: the session expires if it isn't touched for this long. Default: the tenant's setting. */
  readonly idleMs?: number | undefined;
  /**
   * The result of `tenant.position()` from before the user's credentials were checked. Default: the creation
   * position.
   */
  readonly authenticatedAt?: bigint | undefined;
  /** How the user authenticated. */
  readonly signIn?: SignIn | undefined;
}

/** The state of a single sign-on session. */
export interface Session {
  /** The session id (`sid`). */
  readonly session: string;
  /** The user (`sub`). */
  readonly subject: string;
  /** The device's id. */
  readonly device: string | undefined;
  /** The application-defined attributes. */
  readonly attributes: Attributes;
  /** The application's data. Empty in listings. */
  readonly payload: Uint8Array;
  /** The version to pass to {@link Sessions.touch}. */
  readonly version: bigint;
  /** The number of distinct clients that joined the session, through a family or through `touch`. */
  readonly clients: number;
  /** The log position at which the session was created. */
  readonly createdPosition: bigint;
  /** The creation time. */
  readonly createdAt: Date;
  /** The position at which the user's credentials were checked. Later revocations apply to the session. */
  readonly authenticatedAt: bigint;
  /** When the session was last used. */
  readonly touchedAt: Date;
  /** The absolute expiry. */
  readonly expiresAt: Date;
  /** When the idle timeout expires without further use. */
  readonly idleExpiresAt: Date;
  /** How the user has signed in, if that is known. */
  readonly signIn: SignIn | undefined;
  /** Why the session is inactive, or `undefined` while it is active. */
  readonly dead: Refusal | undefined;
}

/** An update of a session. Omitted fields are unchanged. */
export interface SessionChange {
  /**
   * The expected version, required with `attributes` or `payload`. A mismatch is refused with
   * `VERSION_MISMATCH`.
   */
  readonly version?: bigint | undefined;
  /** New attributes, which replace all existing attributes. */
  readonly attributes?: Attributes | undefined;
  /** New application data: at most 64 KiB. */
  readonly payload?: Uint8Array | undefined;
  /** Adds a client that received no refresh token, so that `end` lists it among the clients to notify. */
  readonly client?: string | undefined;
  /** The details of the user's latest authentication. */
  readonly signIn?: SignIn | undefined;
}

/** The result of creating a session. */
export interface SessionCreated {
  readonly outcome: "created";
  /** The absolute expiry. */
  readonly expiresAt: Date;
  /** When the idle timeout expires without further use. */
  readonly idleExpiresAt: Date;
  /** The log position at which the operation took effect. */
  readonly position: bigint;
}

/** The result of touching a session. */
export interface SessionTouched {
  readonly outcome: "touched";
  /** The version after the write. */
  readonly version: bigint;
  /** When the idle timeout expires without further use. */
  readonly idleExpiresAt: Date;
  /** The log position at which the operation took effect. */
  readonly position: bigint;
}

/** The result of ending a session, and the clients to notify (OpenID Connect Back-Channel Logout). */
export interface SessionEnded extends Revoked {
  /** The first 128 clients to notify. */
  readonly clients: readonly string[];
  /** The page token for {@link Sessions.clientsPage}, if there are more clients. */
  readonly nextPageToken: string | undefined;
}

/** Returns a step that creates a session. */
export function createSession(
  session: NewSession,
): Step<SessionCreated | Refused, "createSession"> {
  const request = {
    session: validated(session, "session").session,
    subject: session.subject,
    device: session.device ?? "",
    attributes: mapOf(session.attributes),
    payload: session.payload ?? NO_BYTES,
    lifetimeMs: toUnsigned(session.lifetimeMs, "lifetimeMs"),
    idleMs: toUnsigned(session.idleMs, "idleMs"),
    authenticatedAtPosition: session.authenticatedAt,
    proof: session.signIn && encodeSignIn(session.signIn),
  };

  return stepOf("createSession", request, ({ expiresAtUnixMs, idleExpiresAtUnixMs }, position) => ({
    outcome: "created",
    expiresAt: new Date(Number(expiresAtUnixMs)),
    idleExpiresAt: new Date(Number(idleExpiresAtUnixMs)),
    position,
  }));
}

/** Returns a step that resets a session's idle timeout, and optionally updates the session. */
export function touchSession(
  session: string,
  change?: SessionChange,
): Step<SessionTouched | Refused, "touchSession"> {
  const request = {
    session,
    version: validated(change ?? {}, "sessionChange").version,
    attributes: change?.attributes && { values: mapOf(change.attributes) },
    payload: change?.payload,
    client: change?.client ?? "",
    proof: change?.signIn && encodeSignIn(change.signIn),
  };

  return stepOf("touchSession", request, ({ version, idleExpiresAtUnixMs }, position) => {
    const idleExpiresAt = new Date(Number(idleExpiresAtUnixMs));
    return { outcome: "touched", version, idleExpiresAt, position };
  });
}

/** Returns a step that ends a session and everything that is bound to it. */
export function endSession(
  session: string,
  reason?: string,
): Step<SessionEnded | Refused, "endSession"> {
  return stepOf("endSession", { session, reason: reason ?? "" }, (ended, position) => ({
    ...decodeRevocationResult(ended.result, position),
    clients: ended.clients,
    nextPageToken: ended.nextPageToken || undefined,
  }));
}

/** Creates, reads and ends single sign-on sessions. */
export class Sessions extends Operations {
  /**
   * Creates a session. Returns its expiry times, or a refusal. Refusals include `ALREADY_EXISTS`, `REVOKED` and
   * `SUSPENDED`.
   *
   * @throws JetonError `INVALID_REQUEST` for an invalid argument, or a reason such as `UNREACHABLE` or
   * `DEADLINE_EXCEEDED` if the call fails.
   */
  async create(session: NewSession, options?: ChangeOptions): Promise<SessionCreated | Refused> {
    return await this.scope.change(createSession(session), options);
  }

  /**
   * Resets a session's idle timeout, and applies `options.change`. Returns its version and idle expiry, or a refusal.
   * Refusals include `NOT_FOUND`, `REVOKED`, `EXPIRED`, `VERSION_MISMATCH` and `LIMIT_REACHED`.
   *
   * @throws JetonError `INVALID_REQUEST` for an invalid argument, or a reason such as `UNREACHABLE` or
   * `DEADLINE_EXCEEDED` if the call fails.
   */
  async touch(
    session: string,
    options: ChangeOptions & { readonly change?: SessionChange | undefined } = {},
  ): Promise<SessionTouched | Refused> {
    return await this.scope.change(touchSession(session, options.change), options);
  }

  /**
   * Ends a session and everything that is bound to it. Returns the clients to notify, or a refusal. Refusals include
   * `TENANT_UNKNOWN`, `NAME_REUSED` and `STALE_REQUEST`.
   *
   * @throws JetonError `INVALID_REQUEST` for an invalid argument, or a reason such as `UNREACHABLE` or
   * `DEADLINE_EXCEEDED` if the call fails.
   */
  async end(session: string, options: ReasonOptions = {}): Promise<SessionEnded | Refused> {
    return await this.scope.change(endSession(session, options.reason), options);
  }

  /**
   * Returns a session, even if it has ended, or a refusal. Refusals include `NOT_FOUND`.
   *
   * @throws JetonError `INVALID_REQUEST` for an invalid argument, or a reason such as `UNREACHABLE` or
   * `DEADLINE_EXCEEDED` if the call fails.
   */
  async get(
    session: string,
    options: ReadOptions = {},
  ): Promise<({ outcome: "found"; session: Session } & ReadAt) | Refused> {
    return await this.scope.find("getSession", { session }, options, (found) => {
      return { outcome: "found", session: sessionOf(found) };
    });
  }

  /**
   * Lists a subject's active sessions, without their payloads. Optionally includes the sessions
   * that ended in the last 24 hours.
   *
   * @throws RefusedError `TENANT_UNKNOWN` during iteration if there is no such tenant.
   */
  list(
    subject: string,
    options: ReadOptions & { readonly includeEnded?: boolean | undefined } = {},
  ): AsyncGenerator<Session, void, undefined> {
    return pages(
      async (pageToken) => await this.page(subject, { ...fieldsOf(options), pageToken }),
    );
  }

  /**
   * Returns one page of {@link Sessions.list}, or a refusal. Refusals include `TENANT_UNKNOWN`.
   *
   * @throws JetonError `INVALID_REQUEST` for an invalid argument, or a reason such as `UNREACHABLE` or
   * `DEADLINE_EXCEEDED` if the call fails.
   */
  async page(
    subject: string,
    options: ReadOptions & PageOptions & { readonly includeEnded?: boolean | undefined } = {},
  ): Promise<Page<Session> | Refused> {
    const request = { subject, includeEnded: options.includeEnded ?? false };
    return await this.scope.page("listSessions", request, options, (page) =>
      page.sessions.map(sessionOf),
    );
  }

  /**
   * Iterates over the distinct clients that have joined a session.
   *
   * @throws RefusedError during iteration: `NOT_FOUND` for an unknown session, or `TENANT_UNKNOWN`.
   */
  clients(session: string, options: ReadOptions = {}): AsyncGenerator<string, void, undefined> {
    return pages(
      async (pageToken) => await this.clientsPage(session, { ...fieldsOf(options), pageToken }),
    );
  }

  /**
   * Returns one page of {@link Sessions.clients}, or a refusal. Refusals include `NOT_FOUND`.
   *
   * @throws JetonError `INVALID_REQUEST` for an invalid argument, or a reason such as `UNREACHABLE` or
   * `DEADLINE_EXCEEDED` if the call fails.
   */
  async clientsPage(
    session: string,
    options: ReadOptions & PageOptions = {},
  ): Promise<Page<string> | Refused> {
    return await this.scope.page(
      "listSessionClients",
      { session },
      options,
      (page) => page.clients,
    );
  }
}

function encodeSignIn(signIn: SignIn): Proof {
  const { methods = [], context = "", at } = validated(signIn, "signIn");
  return { methods: [...methods], context, atUnixMs: unixMs(at, "signIn.at") };
}

function signInOf({ methods, context, atUnixMs }: Proof): SignIn {
  return { methods, context: context || undefined, at: dateOf(atUnixMs) };
}

function sessionOf(wire: WireSession): Session {
  return {
    session: wire.session,
    subject: wire.subject,
    device: wire.device || undefined,
    attributes: Object.fromEntries(wire.attributes),
    payload: Uint8Array.from(wire.payload),
    version: wire.version,
    clients: wire.clients,
    createdPosition: wire.createdPosition,
    createdAt: new Date(Number(wire.createdAtUnixMs)),
    authenticatedAt: wire.authenticatedAtPosition,
    touchedAt: new Date(Number(wire.touchedAtUnixMs)),
    expiresAt: new Date(Number(wire.expiresAtUnixMs)),
    idleExpiresAt: new Date(Number(wire.idleExpiresAtUnixMs)),
    signIn: wire.proof && signInOf(wire.proof),
    dead: wire.dead && refusalOf(wire.dead),
  };
}
