/** Single sign-on sessions (`sid`), which families of refresh tokens may be bound to. */

import { fieldsOf, usable } from "../arguments.js";
import type { Proof, Session as WireSession } from "../generated/jeton/v1/session.js";
import { refusalOf, type Refusal, type Refused } from "../refusal.js";
import { dateOf, mapOf, NO_BYTES, unixMs, whole, type Attributes } from "../values.js";
import { revoked, type Revoked } from "./families.js";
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
  /** `amr` (RFC 8176), as `pwd` or `otp`: at most 16. */
  readonly methods?: readonly string[] | undefined;
  /** `acr`. */
  readonly context?: string | undefined;
  /** `auth_time`. Default: now. */
  readonly at?: Date | undefined;
}

/** A session to be made. */
export interface NewSession extends Pick<
  NewFamily,
  "device" | "attributes" | "payload" | "lifetimeMs"
> {
  /** Its name (`sid`), chosen by you: not guessable. */
  readonly session: string;
  /** Who signed in (`sub`). */
  readonly subject: string;
  /** When it ends if it isn't touched. Default: the tenant's. */
  readonly idleMs?: number | undefined;
  /** Position read when the user's credentials were checked. Default: that of its creation. */
  readonly authenticatedAt?: bigint | undefined;
  readonly signIn?: SignIn | undefined;
}

/** A session. */
export interface Session {
  readonly session: string;
  readonly subject: string;
  readonly device: string | undefined;
  readonly attributes: Attributes;
  /** Left out of listings. */
  readonly payload: Uint8Array;
  /** For {@link Sessions.touch}. */
  readonly version: bigint;
  /** Distinct clients that families were bound for, or that were noted. */
  readonly clients: number;
  readonly createdPosition: bigint;
  readonly createdAt: Date;
  /** When the user's credentials were checked: what revocations are compared with. */
  readonly authenticatedAt: bigint;
  readonly touchedAt: Date;
  readonly expiresAt: Date;
  readonly idleExpiresAt: Date;
  /** How the user has signed in, if that is known. */
  readonly signIn: SignIn | undefined;
  /** Why it has ended. Missing while it is active. */
  readonly dead: Refusal | undefined;
}

/** A change to a session. What is missing stays. */
export interface SessionChange {
  /** As it was read: if it has changed since, the answer is `VERSION_MISMATCH`. Needed for the next two. */
  readonly version?: bigint | undefined;
  readonly attributes?: Attributes | undefined;
  readonly payload?: Uint8Array | undefined;
  /** A client that the user signed in to, and that got no refresh token: the end of the session names it. */
  readonly client?: string | undefined;
  /** How the user has signed in now. */
  readonly signIn?: SignIn | undefined;
}

/** A session that was made. */
export interface SessionCreated {
  readonly outcome: "created";
  readonly expiresAt: Date;
  readonly idleExpiresAt: Date;
  readonly position: bigint;
}

/** A session that was used. */
export interface SessionTouched {
  readonly outcome: "touched";
  readonly version: bigint;
  readonly idleExpiresAt: Date;
  readonly position: bigint;
}

/** The result of ending a session, and the clients to notify (OpenID Connect Back-Channel Logout). */
export interface SessionEnded extends Revoked {
  /** At most 128 clients. */
  readonly clients: readonly string[];
  /** Where {@link Sessions.clientsPage} continues with more clients. */
  readonly nextPageToken: string | undefined;
}

/** Makes a session. */
export function createSession(made: NewSession): Step<SessionCreated | Refused, "createSession"> {
  const request = {
    session: usable(made, "session").session,
    subject: made.subject,
    device: made.device ?? "",
    attributes: mapOf(made.attributes),
    payload: made.payload ?? NO_BYTES,
    lifetimeMs: whole(made.lifetimeMs, "lifetimeMs"),
    idleMs: whole(made.idleMs, "idleMs"),
    authenticatedAtPosition: made.authenticatedAt,
    proof: made.signIn && proof(made.signIn),
  };
  return stepOf("createSession", request, ({ expiresAtUnixMs, idleExpiresAtUnixMs }, position) => ({
    outcome: "created",
    expiresAt: new Date(Number(expiresAtUnixMs)),
    idleExpiresAt: new Date(Number(idleExpiresAtUnixMs)),
    position,
  }));
}

/** Says that a session was used, and may change what it carries. */
export function touchSession(
  session: string,
  change?: SessionChange,
): Step<SessionTouched | Refused, "touchSession"> {
  const request = {
    session,
    version: usable(change ?? {}, "sessionChange").version,
    attributes: change?.attributes && { values: mapOf(change.attributes) },
    payload: change?.payload,
    client: change?.client ?? "",
    proof: change?.signIn && proof(change.signIn),
  };
  return stepOf("touchSession", request, ({ version, idleExpiresAtUnixMs }, position) => {
    const idleExpiresAt = new Date(Number(idleExpiresAtUnixMs));
    return { outcome: "touched", version, idleExpiresAt, position };
  });
}

/** Ends a session, and all that is bound to it. */
export function endSession(
  session: string,
  reason?: string,
): Step<SessionEnded | Refused, "endSession"> {
  return stepOf("endSession", { session, reason: reason ?? "" }, (ended, position) => ({
    ...revoked(ended.result, position),
    clients: ended.clients,
    nextPageToken: ended.nextPageToken || undefined,
  }));
}

/** Creates, reads and ends single sign-on sessions. */
export class Sessions extends Operations {
  /** Makes a session. */
  async create(made: NewSession, options?: ChangeOptions): Promise<SessionCreated | Refused> {
    return await this.scope.change(createSession(made), options);
  }

  /** Says that a session was used, so that it doesn't end idle, and may change what it carries. */
  async touch(
    session: string,
    options: ChangeOptions & { readonly change?: SessionChange | undefined } = {},
  ): Promise<SessionTouched | Refused> {
    return await this.scope.change(touchSession(session, options.change), options);
  }

  /** Ends a session, and all that is bound to it; names the clients to notify. */
  async end(session: string, options: ReasonOptions = {}): Promise<SessionEnded | Refused> {
    return await this.scope.change(endSession(session, options.reason), options);
  }

  /** Returns a session, also if it has ended. */
  async get(
    session: string,
    options: ReadOptions = {},
  ): Promise<({ outcome: "found"; session: Session } & ReadAt) | Refused> {
    return await this.scope.find("getSession", { session }, options, (found) => {
      return { outcome: "found", session: sessionOf(found) };
    });
  }

  /**
   * Lists a subject's active sessions, or also those that ended in the last 24 hours, without payloads.
   *
   * @throws RefusedError if there is no such tenant.
   */
  list(
    subject: string,
    options: ReadOptions & { readonly includeEnded?: boolean | undefined } = {},
  ): AsyncGenerator<Session, void, undefined> {
    return pages(
      async (pageToken) => await this.page(subject, { ...fieldsOf(options), pageToken }),
    );
  }

  /** One page of {@link Sessions.list}. */
  async page(
    subject: string,
    options: ReadOptions & PageOptions & { readonly includeEnded?: boolean | undefined } = {},
  ): Promise<Page<Session> | Refused> {
    const request = { subject, includeEnded: options.includeEnded ?? false };
    return await this.scope.page("listSessions", request, options, (it) =>
      it.sessions.map(sessionOf),
    );
  }

  /**
   * The clients that families of a session were ever bound for, each once.
   *
   * @throws RefusedError if there is no such session or tenant.
   */
  clients(session: string, options: ReadOptions = {}): AsyncGenerator<string, void, undefined> {
    return pages(
      async (pageToken) => await this.clientsPage(session, { ...fieldsOf(options), pageToken }),
    );
  }

  /** One page of {@link Sessions.clients}. */
  async clientsPage(
    session: string,
    options: ReadOptions & PageOptions = {},
  ): Promise<Page<string> | Refused> {
    return await this.scope.page("listSessionClients", { session }, options, (it) => it.clients);
  }
}

function proof(signIn: SignIn): Proof {
  const { methods = [], context = "", at } = usable(signIn, "signIn");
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
