/**
 * A protected resource. It checks access tokens for revocation in memory, without calling the
 * cluster.
 */

import { Router } from "express";

import { verified } from "./access-tokens.js";
import { refuse } from "./contact.js";
import { region } from "./environment.js";
import { revocations, staleness } from "./revocations.js";

export const me = Router();

me.get("/me", async (request, response) => {
  const claims = await verified(request.get("authorization"));
  if (claims === undefined) {
    response.status(401).json({ error: "invalid_token" });
    return;
  }
  switch (revocations.check(claims).verdict) {
    case "active":
      response.json({ name: claims.subject, region, staleness_ms: staleness() });
      return;
    case "denied":
      response.status(401).json({ error: "invalid_token", error_description: "revoked" });
      return;
    case "stale":
      refuse(response);
  }
});
