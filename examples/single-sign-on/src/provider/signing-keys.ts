/**
 * The token signing keys, which all instances share as sealed records in Jeton.
 *
 *     published ── period ──▶ signing ── period ──▶ retired ── last token expires ──▶ deleted
 *
 * Each key is published before its first use, and until all tokens signed with it have expired.
 */

import { setTimeout as sleep } from "node:timers/promises";

import { accepted, Opener, step, when, type Lease } from "jeton-client";
import {
  calculateJwkThumbprint,
  exportJWK,
  generateKeyPair,
  importJWK,
  type CryptoKey,
  type JSONWebKeySet,
  type JWK,
} from "jose";

import { setting } from "../setting.js";
import { alone } from "./alone.js";
import { jeton, storageSecret } from "./environment.js";

interface SigningKey {
  /** The wall-clock time at which the key starts signing. */
  readonly startsAt: number;
  readonly jwk: JWK;
}

export const TOKEN_LIFETIME_MS = 300_000;
const PERIOD_MS = Number(setting("KEY_PERIOD_MS"));
/** A key signs for one extra period if its successor is late. */
const SIGNING_WINDOW_MS = 2 * PERIOD_MS;

const KIND = "signing-key";
const ALL = "all";
const opener = new Opener(storageSecret);

/** Oldest first. */
let keys: readonly SigningKey[] = [];

/** Returns the public keys as a JWK set. */
export function jwks(): JSONWebKeySet {
  return {
    keys: keys.map(({ jwk: { kty = "", kid = "", n = "", e = "" } }) => {
      return { kty, kid, n, e, alg: "RS256", use: "sig" };
    }),
  };
}

/** Returns the current signing key. */
export async function signingKey(): Promise<{ kid: string; key: CryptoKey }> {
  const jwk = current()?.jwk;
  if (jwk?.kid === undefined) {
    throw new Error("there is no key to sign with");
  }
  return { kid: jwk.kid, key: (await importJWK(jwk, "RS256")) as CryptoKey };
}

/** Loads the keys, and keeps rotating them until the process exits. */
export async function keepKeys(): Promise<void> {
  do {
    await refresh();
  } while (current() === undefined);
  void (async () => {
    for (;;) {
      await sleep(PERIOD_MS / 10);
      await refresh().catch(console.error);
    }
  })();
}

async function refresh(): Promise<void> {
  keys = await stored();
  if (missing().length > 0) {
    await alone("signing-keys", async (lease) => {
      keys = await stored(); // another instance may have made them meanwhile
      for (const startsAt of missing()) {
        await make(startsAt, lease);
      }
      keys = await stored();
    });
  }
}

function current(): SigningKey | undefined {
  const now = Date.now();
  return keys.findLast(({ startsAt }) => startsAt <= now && now < startsAt + SIGNING_WINDOW_MS);
}

/** Returns the start times of the keys that still have to be created. */
function missing(): number[] {
  const period = Math.floor(Date.now() / PERIOD_MS);
  const next = (period + 1) * PERIOD_MS;
  const starts = keys.some(({ startsAt }) => startsAt === next) ? [] : [next];
  return current() === undefined ? [period * PERIOD_MS, ...starts] : starts;
}

async function make(startsAt: number, lease: Lease): Promise<void> {
  const { privateKey } = await generateKeyPair("RS256", { extractable: true });
  const jwk = await exportJWK(privateKey);
  const kid = await calculateJwkThumbprint(jwk);
  const key: SigningKey = { startsAt, jwk: { ...jwk, kid } };
  const put = step.putRecord({
    kind: KIND,
    key: kid,
    value: jeton.records.seal(KIND, kid, JSON.stringify(key), [opener]),
    indexKeys: [ALL],
    expiresAt: new Date(startsAt + SIGNING_WINDOW_MS + TOKEN_LIFETIME_MS),
  });
  // The condition fences off an instance that has lost the lock without noticing.
  accepted(await jeton.transact({ when: [when.held(lease)], steps: [put] }));
}

async function stored(): Promise<SigningKey[]> {
  const found: SigningKey[] = [];
  for await (const { key, value } of jeton.records.find(KIND, ALL)) {
    const opened = jeton.records.open(KIND, key, value, opener);
    if (opened === undefined) {
      throw new Error("a signing key was sealed with another STORAGE_SECRET");
    }
    found.push(JSON.parse(Buffer.from(opened).toString()) as SigningKey);
  }
  return found.sort((one, other) => one.startsAt - other.startsAt);
}
