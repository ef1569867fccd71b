/** Ends the session and notifies its services (OpenID Connect RP-Initiated Logout 1.0). */

import { Router, type Response } from "express";

import { html, show } from "../web/html.js";
import { ownForms, query } from "../web/requests.js";
import { clients } from "./clients.js";
import { issuer } from "./environment.js";
import { endSession } from "./logout-notices.js";
import { sessionOf } from "./sessions.js";
import { verify } from "./tokens.js";

export const logout = Router();

/** Services redirect here with the user's ID token, so third parties can't force a logout. */
logout.get("/logout", async (request, response) => {
  const hint = await verify(query(request).get("id_token_hint") ?? "", "JWT");
  if (typeof hint?.["sid"] === "string") {
    await endSession(hint["sid"]);
    showEnd(response);
    return;
  }
  const form = html`<form method="post" action="/logout"><button>Yes</button></form>`;
  show(response, "Log out everywhere?", form);
});

logout.post("/logout", ownForms(issuer), async (request, response) => {
  const session = await sessionOf(request);
  if (session !== undefined) {
    await endSession(session.session);
  }
  showEnd(response);
});

function showEnd(response: Response): void {
  const [first, second] = clients.map(({ title, url }) => html`<a href="${url}">${title}</a>`);
  const body = html`
    <p>You are logged out everywhere.</p>
    <p>Log in again: ${first ?? ""}, ${second ?? ""}</p>
  `;
  show(response, "Logged out", body);
}
