/** Tests the caching of an issuer's keys. `conformance/adapters/guards.json` covers signatures. */

import assert from "node:assert/strict";
import { generateKeyPairSync } from "node:crypto";
import { test } from "node:test";

import { Keys, type Jwk } from "../../src/guard/keys.js";
import { signed } from "../support/signed.js";

const { privateKey, publicKey } = generateKeyPairSync("ec", { namedCurve: "P-256" });
const key = publicKey.export({ format: "jwk" }) as Jwk;
const VALID = { claims: {} };

test("a withdrawn signing key is accepted only until the key set is successfully refetched", async (t) => {
  const wall = Date.now.bind(Date);
  let minutes = 0;
  t.mock.method(Date, "now", () => wall() + minutes * 60_000);
  let published = [{ ...key, kid: "one" }];
  const keys = new Keys(async () => {
    if (minutes === 6) {
      throw new Error("nobody answers");
    }
    return await Promise.resolve({ keys: published });
  });

  const token = signed({}, privateKey, { kid: "one" });
  assert.deepEqual(await keys.verify(token, {}), VALID);
  published = [];
  for (minutes of [1, 6]) {
    assert.deepEqual(await keys.verify(token, {}), VALID, `after ${String(minutes)} minutes`);
  }

  minutes = 12;
  assert.notDeepEqual(await keys.verify(token, {}), VALID);
});

test("a key without a kid stays valid while the issuer is unreachable", async (t) => {
  const wall = Date.now.bind(Date);
  for (const [published, header] of [
    [key, {}],
    [key, { kid: "one" }],
    [{ ...key, kid: "one" }, {}],
  ] as const) {
    const answers = [{ keys: [published] }];
    const keys = new Keys(async () => {
      return await Promise.resolve(answers.shift() ?? assert.fail("nobody answers"));
    });
    for (const seconds of [0, 20, 600]) {
      t.mock.method(Date, "now", () => wall() + seconds * 1_000);
      assert.deepEqual(await keys.verify(signed({}, privateKey, header), {}), VALID);
    }
    const stranger = generateKeyPairSync("ec", { namedCurve: "P-256" }).privateKey;
    await assert.rejects(keys.verify(signed({}, stranger), {}), /nobody answers/u);
  }
});

test("tokens can be verified with a key set that contains private keys", async () => {
  const keys = new Keys({ keys: [privateKey.export({ format: "jwk" })] });
  assert.deepEqual(await keys.verify(signed({}, privateKey), {}), VALID);
});

test("a token that is signed with Ed448 is checked like any other", async () => {
  const own = generateKeyPairSync("ed448");
  const stranger = generateKeyPairSync("ed448");
  const keys = new Keys({ keys: [own.publicKey.export({ format: "jwk" })] });
  const token = (claims: object, header: object = {}, by = own): string =>
    signed(claims, by.privateKey, { alg: "EdDSA", ...header });
  const claims = { iss: "us" };
  const demands = { issuer: "us" };
  assert.deepEqual(await keys.verify(token(claims), demands), { claims });
  assert.equal(await keys.verify(token({ ...claims, exp: 1 }), demands), "ended");

  const [head = "", body = ""] = token(claims).split(".");
  for (const wrong of [
    token({ iss: "them" }),
    token(claims, {}, stranger),
    token(claims, { alg: "Ed25519" }),
    token(claims, { crit: ["x"], x: 1 }),
    token({ iss: "them" }).replace(/\.[^.]+\./u, `.${body}.`),
    `${head}.${body}.`,
    `${token(claims)}.a.b`,
  ]) {
    const verified = await keys.verify(wrong, demands);
    assert(verified !== "ended" && "problem" in verified, wrong);
  }
});

test("a token is rejected if its RSA key has fewer than 2048 bits", async () => {
  for (const modulusLength of [1_024, 2_048]) {
    const rsa = generateKeyPairSync("rsa", { modulusLength });
    const keys = new Keys({ keys: [rsa.publicKey.export({ format: "jwk" })] });
    const verified = await keys.verify(signed({}, rsa.privateKey, { alg: "RS256" }), {});
    assert.equal(verified !== "ended" && "claims" in verified, modulusLength === 2_048);
  }
});
