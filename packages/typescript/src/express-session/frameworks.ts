/** What the store needs to know about the sessions and requests of Express and Fastify. */

import type { SessionData } from "express-session";

import { valueAt } from "../storage/owners.js";

/** The parts of a request that the store uses. */
export interface SessionRequest {
  readonly method?: string | undefined;
  readonly ip?: string | undefined;
  readonly headers: Readonly<Record<string, string | string[] | undefined>>;
  readonly session?: unknown;
}

/** The parts of an Express request with which the store changes a session's id. */
interface ExpressRequest {
  readonly sessionID: string;
  readonly session: SessionData;
  readonly sessionStore: { generate(request: ExpressRequest): void };
  readonly res?: { readonly headersSent: boolean };
}

/** The part of a Fastify reply that deletes cookies. */
export interface FastifyReply {
  clearCookie(name: string, options?: unknown): unknown;
}

/** The field in which `@fastify/session` 11.2 and later stores a session's generation. */
export const FASTIFY_METADATA = "__fastifySessionMetadata";

/** The text with which `@fastify/session` 11.2 and later marks its cookies. */
const FASTIFY_COOKIE_MARKER = "@fastify/session:";

const USUAL_PLACES = ["passport.user", "userId", "user_id", "user"];

/**
 * Returns the paths at which a session may hold its user. `@fastify/passport` stores the user
 * directly in `passport`. Passport for Express leaves an object without a user there at a logout.
 */
export function usualPlacesOf(session: unknown): readonly string[] {
  const isFastify = valueAt(session, FASTIFY_METADATA) !== undefined;
  if (isFastify || typeof valueAt(session, "passport") !== "object") {
    return [...USUAL_PLACES, "passport"];
  }
  // Before version 11.2, the sessions of Fastify have no metadata.
  return [...USUAL_PLACES, "passport.id", "passport.sub"];
}

/** Returns the request that a session belongs to. Fastify keeps it under a symbol. */
export function requestOf(session: SessionData): SessionRequest | undefined {
  return Reflect.get(session, symbolOf(session, "request") ?? "req") as SessionRequest | undefined;
}

function symbolOf(session: SessionData, name: string): symbol | undefined {
  return Object.getOwnPropertySymbols(session).find((symbol) => symbol.description === name);
}

/** Returns the id under which a request's session is stored. */
export function storeIdOf(request: Pick<SessionRequest, "session">): unknown {
  return (
    valueAt(request, "sessionID") ??
    valueAt(request.session, "sessionStoreId") ??
    valueAt(request.session, "sessionId")
  );
}

/**
 * Returns the generation of a Fastify session. The generation is part of the cookie, and
 * `regenerate()` changes it instead of the id under which the session is stored.
 */
export function generationOf(session: unknown, id: string): unknown {
  return valueAt(session, `${FASTIFY_METADATA}.generation`) ?? id;
}

/**
 * Prevents Fastify from deleting the cookie of a request whose session has ended meanwhile. By now,
 * the browser may have the cookie of a newer login under the same name.
 */
export function preventCookieDeletion(request: SessionRequest, reply: FastifyReply): void {
  const endedCookie = String(valueAt(request.session, "encryptedSessionId"));
  keepCookies(request, reply, (value) => value.endsWith(endedCookie));
}

/**
 * Prevents Fastify from deleting a cookie whose session had ended before the request. The user may
 * log in again while the request runs. Does nothing for a request of Express.
 */
export function preventStaleCookieDeletion(request: SessionRequest, reply: unknown): void {
  const session = request.session as { isPersisted?: () => boolean } | null | undefined;
  if (typeof session?.isPersisted === "function" && !session.isPersisted()) {
    keepCookies(request, reply as FastifyReply, (value) => value.includes(FASTIFY_COOKIE_MARKER));
  }
}

function keepCookies(
  request: SessionRequest,
  reply: FastifyReply,
  isKept: (value: string) => boolean,
): void {
  const cookies = valueAt(request, "cookies") as Readonly<Record<string, string>> | undefined;
  const clearCookie = reply.clearCookie.bind(reply);
  reply.clearCookie = (name, options) =>
    isKept(cookies?.[name] ?? "") ? reply : clearCookie(name, options);
}

/**
 * Moves an Express request's session to a new id, and returns that id. Returns `undefined` if it is
 * too late to change the cookie: Express has sent the headers, or the request belongs to Fastify,
 * which chooses the cookie before it calls the store.
 */
export function changeId(session: SessionData): string | undefined {
  const request = Reflect.get(session, "req") as ExpressRequest | undefined;
  if (request?.session !== session || request.res?.headersSent !== false) {
    return undefined;
  }
  request.sessionStore.generate(request);
  Object.assign(request.session, session);
  return request.sessionID;
}

/**
 * Gives a regenerated Fastify session its own store id and a matching cookie, as if the session
 * were new. `regenerate()` alone keeps the former store id. Returns the new id, or `undefined` if
 * this version of Fastify doesn't allow the change.
 */
export function detachFromStoreId(session: SessionData): string | undefined {
  const id = valueAt(session, "sessionId");
  const signerKey = symbolOf(session, "cookieSignerKey");
  const storeIdKey = symbolOf(session, "sessionStoreId");
  const cookieKey = symbolOf(session, "encryptedSessionId");
  if (typeof id !== "string" || !signerKey || !storeIdKey || !cookieKey) {
    return undefined;
  }

  const signer = Reflect.get(session, signerKey) as { sign(value: string): string };
  const ids = Buffer.from(JSON.stringify([id, id])).toString("base64url");
  Reflect.set(session, cookieKey, signer.sign(`${FASTIFY_COOKIE_MARKER}v1.${ids}`));
  Reflect.set(session, storeIdKey, id);
  return id;
}
