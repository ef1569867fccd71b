/** Access tokens. All regions share one signing key, so each region can verify every token. */

import { createPrivateKey, createPublicKey, randomUUID } from "node:crypto";
import { readFileSync } from "node:fs";

import type { AccessClaims, Issued } from "jeton-client";
import { errors, jwtVerify, SignJWT } from "jose";

import { signingKey } from "./environment.js";

export const LIFETIME_S = 300;

const [ISSUER, AUDIENCE] = ["https://id.example.com", "https://api.example.com"];
const privateKey = createPrivateKey(readFileSync(signingKey));
const publicKey = createPublicKey(privateKey);

/** Signs an access token that is revoked together with its login. */
export async function accessToken(user: string, client: string, login: Issued): Promise<string> {
  return await new SignJWT({
    client_id: client,
    // Jeton's claims identify the login, and order the token relative to revocations.
    jeton_family: login.familyId,
    jpos: String(login.position),
  })
    .setProtectedHeader({ alg: "ES256", typ: "at+jwt" })
    .setIssuer(ISSUER)
    .setAudience(AUDIENCE)
    .setSubject(user)
    .setJti(randomUUID())
    .setIssuedAt()
    .setExpirationTime(`${String(LIFETIME_S)} s`)
    .sign(privateKey);
}

/** Returns the claims of the header's token, or undefined if it is invalid or expired. */
export async function verified(header: string | undefined): Promise<AccessClaims | undefined> {
  const token = header?.replace(/^bearer +/iu, "") ?? "";
  const expected = { issuer: ISSUER, audience: AUDIENCE, typ: "at+jwt", algorithms: ["ES256"] };
  try {
    const { payload } = await jwtVerify<{ client_id: string; jeton_family: string; jpos: string }>(
      token,
      publicKey,
      expected,
    );
    return {
      jti: payload.jti,
      subject: payload.sub,
      client: payload.client_id,
      familyId: payload.jeton_family,
      position: BigInt(payload.jpos),
      issuedAt: payload.iat === undefined ? undefined : new Date(payload.iat * 1000),
    };
  } catch (error) {
    if (error instanceof errors.JOSEError) {
      return undefined;
    }
    throw error;
  }
}
