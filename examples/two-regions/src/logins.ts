/**
 * People's logins. Each is a family of refresh tokens in Jeton, whose newest token is in a cookie that no script can
 * read.
 *
 * The balancer repeats in the other region what this one could not answer. A refresh that comes twice is one rotation,
 * with the same next token for both; a login that comes twice may leave one that nobody has the token of.
 */

import { Router, type Request, type Response } from "express";
import { accepted, type Issued } from "jeton-client";

import { accessToken, LIFETIME_S } from "./access-tokens.js";
import { jeton } from "./environment.js";
import { field } from "./form.js";
import { isRight } from "./users.js";

const CLIENT = "web";
const COOKIE = "refresh_token";
const COOKIE_OPTIONS = { httpOnly: true, secure: true, sameSite: "strict" } as const;

export const logins = Router();

logins.post("/login", async (request, response) => {
  const user = field(request, "user");
  // Before the password is checked: a logout meanwhile ends this login, too.
  const authenticatedAt = await jeton.position();
  if (!(await isRight(user, field(request, "password")))) {
    response.sendStatus(401);
    return;
  }
  const login = accepted(
    await jeton.tokens.issue({ subject: user, client: CLIENT, authenticatedAt }),
  );
  await answer(response, user, login);
});

logins.post("/refresh", async (request, response) => {
  const refreshed = await jeton.tokens.refresh(cookie(request), { client: CLIENT });
  switch (refreshed.outcome) {
    case "rotated":
    case "replayed": {
      const { family } = accepted(await jeton.families.get(refreshed.familyId));
      await answer(response, family.subject, refreshed);
      return;
    }
    case "superseded":
      response.sendStatus(409); // another tab has brought a newer cookie: try again with that
      return;
    case "refused":
      response.clearCookie(COOKIE, COOKIE_OPTIONS).sendStatus(401);
  }
});

/** When this answers, the login has ended everywhere; a region that is cut off learns of it when it is back. */
logins.post("/logout", async (request, response) => {
  await jeton.tokens.revoke(cookie(request), CLIENT);
  response.clearCookie(COOKIE, COOKIE_OPTIONS).sendStatus(204);
});

async function answer(response: Response, user: string, login: Issued): Promise<void> {
  const options = { ...COOKIE_OPTIONS, expires: login.idleExpiresAt };
  response.cookie(COOKIE, login.token.expose(), options);
  response.json({
    access_token: await accessToken(user, CLIENT, login),
    token_type: "Bearer",
    expires_in: LIFETIME_S,
  });
}

function cookie(request: Request): string {
  const cookies = new URLSearchParams(request.get("cookie")?.replaceAll("; ", "&"));
  return cookies.get(COOKIE) ?? "";
}
