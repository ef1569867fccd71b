/**
 * The authorization endpoint (`/authorize`). It prompts for any missing factor, and redirects back
 * with a code. The forms carry the authorization request in their URLs, so any instance can handle
 * the next step.
 */

import { randomBytes } from "node:crypto";

import { Router, type Response } from "express";

import { html, show } from "../web/html.js";
import { field, ownForms, query } from "../web/requests.js";
import { findClient } from "./clients.js";
import { issuer, jeton } from "./environment.js";
import { authenticate } from "./people.js";
import { checkCode, mailCode } from "./second-factor.js";
import { beginSession, sessionOf, TWO_FACTORS } from "./sessions.js";

export const authorization = Router();

authorization.get("/authorize", async (request, response) => {
  const question = query(request);
  const client = findClient(question.get("client_id"));
  const redirectUri = question.get("redirect_uri");
  if (redirectUri === null || redirectUri !== client?.redirectUri) {
    // The author of this link must not be able to redirect users.
    response.status(400);
    show(response, "Wrong link", html`<p>No service that we know has sent you here.</p>`);
    return;
  }
  const goBack = (answer: Readonly<Record<string, string>>): void => {
    const state = question.get("state") ?? "";
    const parameters = new URLSearchParams({ ...answer, state, iss: issuer });
    response.redirect(303, `${redirectUri}?${parameters.toString()}`);
  };
  const challenge = question.get("code_challenge") ?? "";
  const isPkce = challenge !== "" && question.get("code_challenge_method") === "S256";
  if (question.get("response_type") !== "code" || !isPkce) {
    goBack({ error: "invalid_request" });
    return;
  }
  const session = await sessionOf(request);
  if (session === undefined) {
    showLogin(response, question);
    return;
  }
  if (question.get("acr_values") === TWO_FACTORS && session.signIn?.context !== TWO_FACTORS) {
    await mailCode(session);
    showSecondFactor(response, question);
    return;
  }
  const code = randomBytes(32).toString("base64url");
  const put = await jeton.records.put({
    kind: "code",
    key: code,
    value: JSON.stringify({ sid: session.session, nonce: question.get("nonce") ?? undefined }),
    lifetimeMs: 60_000,
    roots: { session: session.session },
    preconditions: { client: client.id, redirectUri, challenge },
  });
  if (put.outcome === "refused") {
    showLogin(response, question); // logged out at this moment
    return;
  }
  goBack({ code });
});

authorization.post("/login", ownForms(issuer), async (request, response) => {
  const question = query(request);
  const name = field(request, "name");
  const authenticatedAt = await jeton.position();
  const person = await authenticate(name, field(request, "password"));
  if (person === undefined || !(await beginSession(response, person.name, authenticatedAt))) {
    response.status(401);
    showLogin(response, question, name);
    return;
  }
  response.redirect(303, `/authorize?${question.toString()}`);
});

authorization.post("/second-factor", ownForms(issuer), async (request, response) => {
  const question = query(request);
  const session = await sessionOf(request);
  if (session !== undefined && !(await checkCode(session, field(request, "code")))) {
    response.status(401);
    showSecondFactor(response, question, "This code is wrong, or too many were.");
    return;
  }
  response.redirect(303, `/authorize?${question.toString()}`);
});

function showLogin(response: Response, question: URLSearchParams, wrong?: string): void {
  const body = html`
    ${wrong === undefined ? "" : html`<p role="alert">This is not the password of ${wrong}.</p>`}
    <form method="post" action="/login?${question.toString()}">
      <label>
        Name
        <input name="name" value="${wrong ?? ""}" autocomplete="username" required />
      </label>
      <label>
        Password
        <input name="password" type="password" autocomplete="current-password" required />
      </label>
      <button>Log in</button>
    </form>
  `;
  show(response, `Log in to ${titleOf(question)}`, body);
}

function showSecondFactor(response: Response, question: URLSearchParams, wrong = ""): void {
  const body = html`
    <p>${titleOf(question)} asks for more than a password. We have mailed you a code.</p>
    ${wrong === "" ? "" : html`<p role="alert">${wrong}</p>`}
    <form method="post" action="/second-factor?${question.toString()}">
      <label>
        Code
        <input name="code" inputmode="numeric" autocomplete="one-time-code" required />
      </label>
      <button>Continue</button>
    </form>
  `;
  show(response, "Is it you?", body);
}

/** Returns the display name of the service that sent the authorization request. */
function titleOf(question: URLSearchParams): string {
  return findClient(question.get("client_id"))?.title ?? "the service";
}
