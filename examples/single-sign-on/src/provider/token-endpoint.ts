/** The back-channel endpoints, where services exchange codes and fetch a user's permissions. */

import { createHash } from "node:crypto";

import { Router } from "express";

import { field } from "../web/requests.js";
import { authenticateClient } from "./clients.js";
import { issuer, jeton } from "./environment.js";
import { findPerson } from "./people.js";
import { findSession } from "./sessions.js";
import { TOKEN_LIFETIME_MS } from "./signing-keys.js";
import { sign, verify } from "./tokens.js";

export const tokenEndpoint = Router();

tokenEndpoint.post("/token", async (request, response) => {
  response.set("Cache-Control", "no-store");
  const client = authenticateClient(request.get("authorization"));
  if (client === undefined) {
    response.status(401).json({ error: "invalid_client" });
    return;
  }
  if (field(request, "grant_type") !== "authorization_code") {
    response.status(400).json({ error: "unsupported_grant_type" });
    return;
  }
  const verifier = field(request, "code_verifier");
  // Only one caller can redeem a code, and only with the parameters that it was issued for.
  const consumed = await jeton.records.consume({
    kind: "code",
    key: field(request, "code"),
    preconditions: {
      client: client.id,
      redirectUri: field(request, "redirect_uri"),
      challenge: createHash("sha256").update(verifier).digest("base64url"),
    },
  });
  if (consumed.outcome === "refused") {
    response.status(400).json({ error: "invalid_grant" });
    return;
  }
  const value = Buffer.from(consumed.value).toString();
  const { sid, nonce } = JSON.parse(value) as { sid: string; nonce?: string };
  // Add the client to the session, so that it is notified of the logout. See `logout.ts`.
  const touched = await jeton.sessions.touch(sid, { change: { client: client.id } });
  const session = await findSession(sid);
  if (touched.outcome === "refused" || session === undefined) {
    response.status(400).json({ error: "invalid_grant" });
    return;
  }
  const { subject: sub, signIn } = session;
  const claims = {
    ...{ sub, sid, nonce, acr: signIn?.context, amr: signIn?.methods },
    auth_time: Math.floor((signIn?.at ?? session.createdAt).getTime() / 1_000),
  };
  response.json({
    id_token: await sign("JWT", client.id, claims),
    access_token: await sign("at+jwt", issuer, { sub, sid, client_id: client.id }),
    token_type: "Bearer",
    expires_in: TOKEN_LIFETIME_MS / 1_000,
  });
});

/** Returns the user's identity and permissions for the calling service. Fails after a logout. */
tokenEndpoint.get("/userinfo", async (request, response) => {
  const token = request.get("authorization")?.replace(/^Bearer /u, "") ?? "";
  const claims = await verify(token, "at+jwt", issuer);
  const session = claims && (await findSession(String(claims["sid"])));
  if (session === undefined) {
    response.sendStatus(401);
    return;
  }
  const rights = findPerson(session.subject)?.rights[String(claims?.["client_id"])] ?? [];
  response.json({ sub: session.subject, rights });
});
