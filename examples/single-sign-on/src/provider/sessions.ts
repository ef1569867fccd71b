/**
 * Login sessions, stored in Jeton and shared by all services. The browser keeps a secret in a
 * cookie. The session ID (`sid`) is the secret's digest, so services can't use it to log in.
 */

import { createHash, randomBytes } from "node:crypto";

import type { Request, Response } from "express";
import type { Session } from "jeton-client";

import { cookie, cookieOptions } from "../web/requests.js";
import { issuer, jeton } from "./environment.js";

/** A session's authentication level (`acr`). */
export const ONE_FACTOR = "one-factor";
export const TWO_FACTORS = "two-factors";

const COOKIE = "login";

/** Starts a session, unless the user is suspended or was logged out since `authenticatedAt`. */
export async function beginSession(
  response: Response,
  subject: string,
  authenticatedAt: bigint,
): Promise<boolean> {
  const secret = randomBytes(32).toString("base64url");
  const answer = await jeton.sessions.create({
    session: sidOf(secret),
    subject,
    authenticatedAt,
    idleMs: 3_600_000,
    lifetimeMs: 12 * 3_600_000,
    signIn: { methods: ["pwd"], context: ONE_FACTOR },
  });
  if (answer.outcome === "refused") {
    return false;
  }
  response.cookie(COOKIE, secret, cookieOptions(issuer));
  return true;
}

/** Returns the browser's session if it is active. */
export async function sessionOf(request: Request): Promise<Session | undefined> {
  return await findSession(sidOf(cookie(request, COOKIE)));
}

export async function findSession(sid: string): Promise<Session | undefined> {
  const answer = await jeton.sessions.get(sid);
  return answer.outcome === "found" && answer.session.dead === undefined
    ? answer.session
    : undefined;
}

function sidOf(secret: string): string {
  return createHash("sha256").update(secret).digest("base64url");
}
