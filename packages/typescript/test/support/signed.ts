/** Signs tokens, as issuers and clients do. */

import { sign, type KeyObject } from "node:crypto";

/** Signs a JWT with the given claims. The key must use P-256, unless the header sets another algorithm. */
export function signed(claims: object, key: KeyObject, header: object = {}): string {
  const parts = [{ alg: "ES256", ...header }, claims];
  const text = parts
    .map((part) => Buffer.from(JSON.stringify(part)).toString("base64url"))
    .join(".");
  const hash = key.asymmetricKeyType?.startsWith("ed") ? null : "sha256";
  const signature = sign(hash, Buffer.from(text), { key, dsaEncoding: "ieee-p1363" });
  return `${text}.${signature.toString("base64url")}`;
}
