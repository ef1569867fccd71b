/** Signs and verifies tokens. Explicit types prevent token confusion. */

import { randomUUID } from "node:crypto";

import { createLocalJWKSet, jwtVerify, SignJWT, type JWTPayload } from "jose";

import { issuer } from "./environment.js";
import { jwks, signingKey, TOKEN_LIFETIME_MS } from "./signing-keys.js";

/**
 * ID tokens, access tokens (RFC 9068), and logout tokens (OpenID Connect Back-Channel Logout 1.0).
 */
export type TokenType = "JWT" | "at+jwt" | "logout+jwt";

export async function sign(typ: TokenType, audience: string, claims: JWTPayload): Promise<string> {
  const { kid, key } = await signingKey();
  return await new SignJWT(claims)
    .setProtectedHeader({ alg: "RS256", typ, kid })
    .setIssuer(issuer)
    .setAudience(audience)
    .setJti(randomUUID())
    .setIssuedAt()
    .setExpirationTime(new Date(Date.now() + TOKEN_LIFETIME_MS))
    .sign(key);
}

/** Returns the claims of a token from this provider, or undefined if it is invalid. */
export async function verify(
  token: string,
  typ: TokenType,
  audience?: string,
): Promise<JWTPayload | undefined> {
  const options = { issuer, typ, algorithms: ["RS256"], ...(audience && { audience }) };
  return await jwtVerify(token, createLocalJWKSet(jwks()), options).then(
    ({ payload }) => payload,
    () => undefined,
  );
}
