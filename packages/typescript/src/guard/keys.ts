/**
 * Verifies tokens with an issuer's keys. These are given, or fetched every few minutes and when a token has an
 * unknown key. Unlike the key sets of `jose`, they stay valid while the issuer can't be reached.
 */

import { verify } from "node:crypto";

import { decodeProtectedHeader, errors, jwtVerify, UnsecuredJWT } from "jose";
import type { JWK, JWTVerifyOptions } from "jose";

import { now } from "../clock.js";
import type { Claims } from "./claims.js";

/** A public key, as issuers publish them (RFC 7517). */
export interface Jwk {
  readonly kty?: string;
  readonly kid?: string;
  readonly use?: string;
  readonly alg?: string;
  readonly crv?: string;
  readonly [member: string]: unknown;
}

/** A set of keys (RFC 7517 §5). */
export interface JwkSet {
  readonly keys: readonly Jwk[];
}

/** The keys, where they are published (`jwks_uri`), or what gets them. */
export type KeySource = JwkSet | URL | (() => Promise<JwkSet>);

/** The claims of a valid token, or why it is not valid. */
export type Verified = { readonly claims: Claims } | { readonly problem: string } | "ended";

/** How often keys are fetched anew because of tokens that name unknown ones. */
const FETCH_EVERY_MS = 10_000;
const FETCH_MS = 5_000;
/** An issuer that withdraws a key is heeded after this time. */
const KEEP_MS = 300_000;
/** The algorithms that need no shared secret. */
const ALGORITHMS = /^(?:[RPE]S(?:256|384|512)|EdDSA|Ed25519)$/u;
/** A token's signed part, the claims within that, and its signature. */
const PARTS = /^([\w-]+\.([\w-]+))\.([\w-]+)$/u;
/** The header of a token without a signature. */
const UNSIGNED = Buffer.from('{"alg":"none"}').toString("base64url");

/** The keys of one issuer. */
export class Keys {
  readonly #fetch: (() => Promise<JwkSet>) | undefined;
  #known: readonly Jwk[] = [];
  #fetching: Promise<void> | undefined;
  #fetchedAt = -Infinity;
  #keptUntil = -Infinity;

  constructor(source: KeySource) {
    if (source instanceof URL) {
      this.#fetch = async () => await published(source);
    } else if (typeof source === "function") {
      this.#fetch = source;
    } else {
      this.#known = source.keys;
    }
  }

  /** Checks a token's signature, and then its claims. @throws Error if the keys can't be fetched. */
  async verify(token: string, demands: JWTVerifyOptions): Promise<Verified> {
    let header;
    try {
      header = decodeProtectedHeader(token);
    } catch {
      return { problem: "that is no signed token" };
    }
    const { alg, kid } = header;
    if (typeof alg !== "string" || !ALGORITHMS.test(alg)) {
      return { problem: "the token's algorithm is not accepted" };
    }
    const suits = (key: Jwk): boolean =>
      (key.use ?? "sig") === "sig" &&
      (key.alg ?? alg) === alg &&
      (kid === undefined || (key.kid ?? kid) === kid);
    const tried = this.#known;
    let verified = await verifyWith(tried.filter(suits), token, demands);
    // Some issuers don't name their keys: then only the signature shows whether a key is known.
    const isNamed = kid !== undefined && tried.some((key) => key.kid === kid);
    await this.#renew(isNamed || verified !== undefined);
    if (this.#known !== tried) {
      verified = await verifyWith(this.#known.filter(suits), token, demands);
    }
    return verified ?? { problem: "no key of the issuer has signed the token" };
  }

  /** Fetches the keys if that is due, which is sooner for a token whose key is unknown. */
  async #renew(isKnown: boolean): Promise<void> {
    const due = isKnown ? this.#keptUntil : this.#fetchedAt + FETCH_EVERY_MS;
    if (this.#fetch !== undefined && now() >= due) {
      this.#fetching ??= this.#get(this.#fetch).finally(() => (this.#fetching = undefined));
      // While the issuer can't be reached, what it has signed stays valid.
      await (isKnown ? this.#fetching.catch(() => undefined) : this.#fetching);
    }
  }

  async #get(fetch: () => Promise<JwkSet>): Promise<void> {
    this.#keptUntil = now() + KEEP_MS;
    const { keys } = (await fetch()) as Partial<JwkSet>;
    if (!Array.isArray(keys)) {
      throw new Error("the issuer has answered without a key set");
    }
    this.#known = keys;
    this.#fetchedAt = now();
  }
}

/** Returns nothing if none of these keys has signed the token. */
async function verifyWith(
  keys: readonly Jwk[],
  token: string,
  demands: JWTVerifyOptions,
): Promise<Verified | undefined> {
  for (const key of keys) {
    try {
      const check = key.crv === "Ed448" ? verifyEd448 : jwtVerify;
      return { claims: (await check(token, publicPartOf(key), demands)).payload };
    } catch (error) {
      // Claims are only checked after the signature. After any other error, the next key may fit.
      if (error instanceof errors.JWTExpired) {
        return "ended";
      }
      if (error instanceof errors.JWTClaimValidationFailed) {
        return { problem: `the claim ${error.claim} is missing or not accepted` };
      }
    }
  }
  return undefined;
}

/** `jose` lacks Ed448: so this checks the signature, and `jose` then checks only the claims. */
function verifyEd448(token: string, key: JWK, demands: JWTVerifyOptions): { payload: Claims } {
  const [, signed = "", body = "", signature = ""] = PARTS.exec(token) ?? [];
  const { alg, crit } = decodeProtectedHeader(token);
  const [data, proof] = [Buffer.from(signed), Buffer.from(signature, "base64url")];
  if (alg !== "EdDSA" || crit !== undefined || !verify(null, data, { key, format: "jwk" }, proof)) {
    throw new errors.JWSSignatureVerificationFailed();
  }
  return UnsecuredJWT.decode(`${UNSIGNED}.${body}.`, demands);
}

/** `jose` imports each of these objects once. */
const publicParts = new WeakMap<Jwk, JWK>();

/** An issuer that guards its own API may pass its private keys, which `jose` refuses. */
function publicPartOf(key: Jwk): JWK {
  const { kty, crv, x, y, n, e } = key;
  const part = publicParts.get(key) ?? ({ kty, crv, x, y, n, e } as JWK);
  publicParts.set(key, part);
  return part;
}

async function published(url: URL): Promise<JwkSet> {
  const answer = await fetch(url, { signal: AbortSignal.timeout(FETCH_MS) });
  if (!answer.ok) {
    throw new Error(`${url.href} has no keys: status ${String(answer.status)}`);
  }
  return (await answer.json()) as JwkSet;
}
