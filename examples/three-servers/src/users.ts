/** Example users. A real server stores them in a database, with hashed passwords. */

import { scrypt, timingSafeEqual } from "node:crypto";

export interface User {
  readonly name: string;
  /** The user's scopes in addition to read access. */
  readonly scope: string;
  readonly salt: string;
  readonly hash: string;
}

const users: readonly User[] = [
  {
    name: "anna", // apple
    scope: "",
    salt: "OTURAIkixdxm5f7hvmcnAg",
    hash: "esbQNy5WLpNAdn6UhLv_mYXLLVrme67Ulq83p7V8yYs",
  },
  {
    name: "ben", // banana
    scope: "",
    salt: "OyWvA872EFCahZgTuB6YTQ",
    hash: "Oj7Wiyb5NzcMO5Pa9RLlfqgwioyFPgMwJKRv8-2Xu74",
  },
  {
    name: "chen", // cherry
    scope: "",
    salt: "QYnKUNU2-x_98OKpd-CNbw",
    hash: "obmBTsU0MT2IhKqo2RFv2IL31FJWKBDSPA0qmwH0eAc",
  },
  {
    name: "olga", // orange
    scope: "admin",
    salt: "cREYxqY7uxy38kpwu90CBg",
    hash: "i0OnrepNDLZNGcnejQMVgp4EJ9IskRmk2QE2R1urPag",
  },
];

/** A placeholder user, so that an unknown name takes as long as a wrong password. */
const nobody: User = { name: "", scope: "", salt: "", hash: "A".repeat(43) };

export function find(name: string): User | undefined {
  return users.find((user) => user.name === name);
}

/** Returns the user, or undefined if the name or the password is wrong. */
export async function authenticate(name: string, password: string): Promise<User | undefined> {
  const user = find(name) ?? nobody;
  const hash = await hashed(password, user.salt);
  return timingSafeEqual(hash, Buffer.from(user.hash, "base64url")) ? user : undefined;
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
