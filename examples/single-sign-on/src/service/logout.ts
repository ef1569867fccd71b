/** Logout. The provider ends the session and notifies every service, including this one. */

import { Router } from "express";

import { field, ownForms } from "../web/requests.js";
import { issuer, url } from "./environment.js";
import { tokensOf } from "./sign-in.js";
import { verify } from "./tokens.js";

const EVENT = "http://schemas.openid.net/event/backchannel-logout";
/** How long an ended session is remembered. Exceeds the lifetime of every token. */
const LOGOUT_RETENTION_MS = 3_600_000;

/** The IDs of ended sessions, whose tokens are rejected. */
const ended = new Set<string>();

export const logout = Router();

export function hasEnded(sid: string): boolean {
  return ended.has(sid);
}

logout.post("/logout", ownForms(url), (request, response) => {
  const hint = new URLSearchParams({ id_token_hint: tokensOf(request).idToken });
  response.redirect(303, `${issuer}/logout?${hint.toString()}`);
});

/** The provider calls this, not a browser. */
logout.post("/backchannel-logout", async (request, response) => {
  response.set("Cache-Control", "no-store");
  const claims = await verify(field(request, "logout_token"), "logout+jwt");
  const sid = claims?.["sid"];
  const events = claims?.["events"] as Readonly<Record<string, unknown>> | undefined;
  if (typeof sid !== "string" || events?.[EVENT] === undefined) {
    response.sendStatus(400);
    return;
  }
  console.log("logged out", sid);
  ended.add(sid);
  setTimeout(() => ended.delete(sid), LOGOUT_RETENTION_MS).unref();
  response.sendStatus(200);
});
