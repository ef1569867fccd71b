/** Verifies the provider's tokens locally, with a cached copy of its public keys. */

import { createRemoteJWKSet, jwtVerify, type JWTPayload } from "jose";

import { issuer, name } from "./environment.js";

// Keys are published for longer than the cooldown before they sign, so they are always fetched in
// time. The cooldown limits the fetches that forged key IDs can cause.
const keys = createRemoteJWKSet(new URL("/jwks", issuer), { cooldownDuration: 3_000 });

/** Returns the claims of a token for this service, or undefined if it is invalid. */
export async function verify(
  token: string,
  typ: "JWT" | "logout+jwt",
): Promise<JWTPayload | undefined> {
  return await jwtVerify(token, keys, { issuer, audience: name, typ, algorithms: ["RS256"] }).then(
    ({ payload }) => payload,
    () => undefined,
  );
}
