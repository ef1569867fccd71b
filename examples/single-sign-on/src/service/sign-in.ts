/** Signs users in with OpenID Connect's authorization code flow and PKCE. */

import { createHash, randomBytes } from "node:crypto";

import { Router, type Request, type Response } from "express";

import { html, show } from "../web/html.js";
import { cookie, cookieOptions, query } from "../web/requests.js";
import { issuer, name, secret, url } from "./environment.js";
import { verify } from "./tokens.js";

// Browsers send cookies to all ports of a host: so their names distinguish the services.
const ID_TOKEN = `${name}_id_token`;
const ACCESS_TOKEN = `${name}_access_token`;
const SIGN_IN = `${name}_sign_in`;

const redirectUri = `${url}/callback`;
const options = cookieOptions(url);

export const callback = Router();

/** Returns this service's tokens from the request's cookies. */
export function tokensOf(request: Request): { idToken: string; accessToken: string } {
  return { idToken: cookie(request, ID_TOKEN), accessToken: cookie(request, ACCESS_TOKEN) };
}

/** Redirects to the provider. `acr` requests step-up authentication if the session needs it. */
export function signIn(response: Response, acr?: string): void {
  const [state = "", nonce = "", verifier = ""] = [1, 2, 3].map(() =>
    randomBytes(32).toString("base64url"),
  );
  const begun = new URLSearchParams({ state, nonce, verifier });
  response.cookie(SIGN_IN, begun.toString(), { ...options, maxAge: 600_000 });
  const question = new URLSearchParams({
    response_type: "code",
    scope: "openid",
    client_id: name,
    redirect_uri: redirectUri,
    state,
    nonce,
    code_challenge: createHash("sha256").update(verifier).digest("base64url"),
    code_challenge_method: "S256",
    ...(acr !== undefined && { acr_values: acr }),
  });
  response.redirect(303, `${issuer}/authorize?${question.toString()}`);
}

callback.get("/callback", async (request, response) => {
  const begun = new URLSearchParams(cookie(request, SIGN_IN));
  const answer = query(request);
  const state = answer.get("state");
  response.clearCookie(SIGN_IN, options);
  // Accept the response only if this browser started the flow.
  const isOurs = state !== null && state === begun.get("state") && answer.get("iss") === issuer;
  const tokens = isOurs
    ? await redeem(answer.get("code") ?? "", begun.get("verifier") ?? "")
    : undefined;
  const claims = tokens && (await verify(tokens.id_token, "JWT"));
  if (tokens === undefined || claims?.["nonce"] !== begun.get("nonce")) {
    response.status(400);
    show(response, "That went wrong", html`<p><a href="/">Try again</a></p>`);
    return;
  }
  response.cookie(ID_TOKEN, tokens.id_token, options);
  response.cookie(ACCESS_TOKEN, tokens.access_token, options);
  response.redirect(303, "/");
});

async function redeem(
  code: string,
  verifier: string,
): Promise<{ id_token: string; access_token: string } | undefined> {
  const credentials = Buffer.from(`${name}:${secret}`).toString("base64");
  const answer = await fetch(`${issuer}/token`, {
    method: "POST",
    headers: { authorization: `Basic ${credentials}` },
    body: new URLSearchParams({
      grant_type: "authorization_code",
      code,
      redirect_uri: redirectUri,
      code_verifier: verifier,
    }),
  });
  return answer.ok
    ? ((await answer.json()) as { id_token: string; access_token: string })
    : undefined;
}
