/** Tests which unknown fields of an argument are ignored, and which are refused. */

import assert from "node:assert/strict";
import { test } from "node:test";

import { validated } from "../../src/arguments.js";

const login = { subject: "alice", client: "web" };

test("harmless extra fields are ignored", () => {
  validated(login, "presenter");
  validated(login, "options");
  validated({ ...login, email: "alice@example.com", name: "Alice", userId: 7 }, "family");
  validated({ ...login, scope: "notes", sub: "alice", iss: "issuer", exp: 1 }, "claims");

  const record = {
    kind: "note",
    version: 1n,
    createdPosition: 1n,
    createdAt: new Date(),
    originPosition: 1n,
    expiresAt: undefined,
    expired: false,
    consumedAt: undefined,
    roots: {},
    idleMs: undefined,
  };
  validated(record, "recordChange");
  validated(record, "record");
});

test("an unknown field that would change the result is refused", () => {
  const mistakes = {
    record: "lifetme lifetime lifetime_s ttl expiresIn idle root version indexKey precondition",
    recordChange: "when roots verison",
    family: "authenticated authenticatedAtPosition sessionId sid expiresAt grace",
    claims: "sub jpos iat client_id family",
    options: "timeout clientId requestID",
    criteria: "email",
    roots: "account",
    suspension: "device",
  };
  for (const [shape, names] of Object.entries(mistakes)) {
    for (const name of names.split(" ")) {
      const validate = (): unknown => validated({ [name]: 1 }, shape as keyof typeof mistakes);
      assert.throws(validate, { message: new RegExp(`${name} is unknown`, "u") }, name);
    }
  }
});
