/**
 * Example users. A real server stores them, with hashed passwords, in a database that all regions
 * share.
 */

import { scrypt, timingSafeEqual } from "node:crypto";

interface Password {
  readonly salt: string;
  readonly hash: string;
}

const passwords: ReadonlyMap<string, Password> = new Map([
  [
    "anna", // apple
    { salt: "OTURAIkixdxm5f7hvmcnAg", hash: "esbQNy5WLpNAdn6UhLv_mYXLLVrme67Ulq83p7V8yYs" },
  ],
  [
    "ben", // banana
    { salt: "OyWvA872EFCahZgTuB6YTQ", hash: "Oj7Wiyb5NzcMO5Pa9RLlfqgwioyFPgMwJKRv8-2Xu74" },
  ],
]);

/** A placeholder user, so that an unknown name takes as long as a wrong password. */
const nobody: Password = { salt: "", hash: "A".repeat(43) };

/** Returns whether the password is correct. */
export async function isRight(user: string, password: string): Promise<boolean> {
  const { salt, hash } = passwords.get(user) ?? nobody;
  return timingSafeEqual(await hashed(password, salt), Buffer.from(hash, "base64url"));
}

async function hashed(password: string, salt: string): Promise<Buffer> {
  return await new Promise((resolve, reject) => {
    scrypt(password, salt, 32, { N: 2 ** 14, r: 8, p: 5 }, (error, hash) => {
      if (error === null) {
        resolve(hash);
      } else {
        reject(error);
      }
    });
  });
}
