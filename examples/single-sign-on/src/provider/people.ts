/**
 * Example users and their permissions. A real provider stores them in a database, with hashed
 * passwords.
 */

import { scrypt, timingSafeEqual } from "node:crypto";

export interface Person {
  readonly name: string;
  readonly mail: string;
  /** The user's permissions, by service. */
  readonly rights: Readonly<Record<string, readonly string[]>>;
  readonly salt: string;
  readonly hash: string;
}

const people: readonly Person[] = [
  {
    name: "anna", // apple
    mail: "anna@example.com",
    rights: { wiki: ["read", "write"], payroll: ["read"] },
    salt: "OTURAIkixdxm5f7hvmcnAg",
    hash: "esbQNy5WLpNAdn6UhLv_mYXLLVrme67Ulq83p7V8yYs",
  },
  {
    name: "ben", // banana
    mail: "ben@example.com",
    rights: { wiki: ["read"] },
    salt: "OyWvA872EFCahZgTuB6YTQ",
    hash: "Oj7Wiyb5NzcMO5Pa9RLlfqgwioyFPgMwJKRv8-2Xu74",
  },
];

/** A placeholder user, so that an unknown name takes as long as a wrong password. */
const nobody: Person = { name: "", mail: "", rights: {}, salt: "", hash: "A".repeat(43) };

export function findPerson(name: string): Person | undefined {
  return people.find((person) => person.name === name);
}

/** Returns the user, or undefined if the name or the password is wrong. */
export async function authenticate(name: string, password: string): Promise<Person | undefined> {
  const person = findPerson(name) ?? nobody;
  const hash = await hashed(password, person.salt);
  return timingSafeEqual(hash, Buffer.from(person.hash, "base64url")) ? person : undefined;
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
