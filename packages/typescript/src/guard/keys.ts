/**
 * Verifies tokens with an issuer's keys. The keys are either configured, or fetched every few minutes and whenever a
 * token names an unknown key. Unlike the remote key sets of `jose`, the cached keys stay valid while the issuer is
 * unreachable.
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

/** A key set, its URL (`jwks_uri`), or a function that fetches the key set. */
export type KeySource = JwkSet | URL | (() => Promise<JwkSet>);

/** The claims of a valid token, or why it is not valid. */
export type VerificationResult =
  { readonly claims: Claims } | { readonly problem: string } | "ended";

/**
 * The minimum interval between key set fetches that are caused by tokens with an unknown signing
 * key.
 */
const KEY_FETCH_INTERVAL_MS = 10_000;
const KEY_FETCH_TIMEOUT_MS = 5_000;
/** How long keys are cached, and thus how long a withdrawn key is still accepted. */
const KEY_CACHE_TTL_MS = 300_000;
/** The algorithms that need no shared secret. */
const ALGORITHMS = /^(?:[RPE]S(?:256|384|512)|EdDSA|Ed25519)$/u;
/** Captures a JWT's signing input, payload and signature. */
const JWT_PARTS = /^([\w-]+\.([\w-]+))\.([\w-]+)$/u;
/** The header of a token without a signature. */
const UNSIGNED_HEADER = Buffer.from('{"alg":"none"}').toString("base64url");

/** The keys of one issuer. */
export class Keys {
  readonly #fetch: (() => Promise<JwkSet>) | undefined;
  #cachedKeys: readonly Jwk[] = [];
  #fetching: Promise<void> | undefined;
  #fetchedAt = -Infinity;
  #cachedUntil = -Infinity;

  constructor(source: KeySource) {
    if (source instanceof URL) {
      this.#fetch = async () => await fetchKeySet(source);
    } else if (typeof source === "function") {
      this.#fetch = source;
    } else {
      this.#cachedKeys = source.keys;
    }
  }

  /** Checks a token's signature, and then its claims. @throws Error if the keys can't be fetched. */
  async verify(token: string, options: JWTVerifyOptions): Promise<VerificationResult> {
    let header;
    try {
      header = decodeProtectedHeader(token);
    } catch {
      return { problem: "the token is not a signed JWT" };
    }

    const { alg, kid } = header;
    if (typeof alg !== "string" || !ALGORITHMS.test(alg)) {
      return { problem: "the token's algorithm is not accepted" };
    }

    const matchesHeader = (key: Jwk): boolean =>
      (key.use ?? "sig") === "sig" &&
      (key.alg ?? alg) === alg &&
      (kid === undefined || (key.kid ?? kid) === kid);
    const triedKeys = this.#cachedKeys;
    let verified = await verifyWith(triedKeys.filter(matchesHeader), token, options);

    // The signing key is already cached if a cached key has the token's `kid`, or has verified the
    // signature. The second test is needed because some issuers omit `kid`.
    const isKeyIdCached = kid !== undefined && triedKeys.some((key) => key.kid === kid);
    await this.#renew(isKeyIdCached || verified !== undefined);
    if (this.#cachedKeys !== triedKeys) {
      verified = await verifyWith(this.#cachedKeys.filter(matchesHeader), token, options);
    }

    return verified ?? { problem: "no key of the issuer has signed the token" };
  }

  /**
   * Refetches the issuer's keys when the cache has expired, or sooner if a token is signed with an
   * unknown key.
   */
  async #renew(isKnown: boolean): Promise<void> {
    const due = isKnown ? this.#cachedUntil : this.#fetchedAt + KEY_FETCH_INTERVAL_MS;
    if (this.#fetch !== undefined && now() >= due) {
      this.#fetching ??= this.#fetchAndCache(this.#fetch).finally(
        () => (this.#fetching = undefined),
      );
      // Ignore a failed fetch if the token's key is cached, so that the cached keys stay valid
      // while the issuer is unreachable.
      await (isKnown ? this.#fetching.catch(() => undefined) : this.#fetching);
    }
  }

  async #fetchAndCache(fetch: () => Promise<JwkSet>): Promise<void> {
    this.#cachedUntil = now() + KEY_CACHE_TTL_MS;
    const { keys } = (await fetch()) as Partial<JwkSet>;
    if (!Array.isArray(keys)) {
      throw new Error("the issuer has answered without a key set");
    }
    this.#cachedKeys = keys;
    this.#fetchedAt = now();
  }
}

/** Verifies a token with each key in turn. Returns `undefined` if no key matches the signature. */
async function verifyWith(
  keys: readonly Jwk[],
  token: string,
  options: JWTVerifyOptions,
): Promise<VerificationResult | undefined> {
  for (const key of keys) {
    try {
      const check = key.crv === "Ed448" ? verifyEd448 : jwtVerify;
      return { claims: (await check(token, publicPartOf(key), options)).payload };
    } catch (error) {
      // `jose` checks the claims only after the signature, so an error about a claim means that
      // this key has verified the signature. After any other error, try the next key.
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

/**
 * Verifies a token that is signed with Ed448, which `jose` doesn't support. Node.js checks the
 * signature, and `jose` checks the claims in an unsigned copy of the token.
 */
function verifyEd448(token: string, key: JWK, options: JWTVerifyOptions): { payload: Claims } {
  const [, signed = "", body = "", signature = ""] = JWT_PARTS.exec(token) ?? [];
  const { alg, crit } = decodeProtectedHeader(token);
  const data = Buffer.from(signed);
  const proof = Buffer.from(signature, "base64url");
  if (alg !== "EdDSA" || crit !== undefined || !verify(null, data, { key, format: "jwk" }, proof)) {
    throw new errors.JWSSignatureVerificationFailed();
  }
  return UnsecuredJWT.decode(`${UNSIGNED_HEADER}.${body}.`, options);
}

/**
 * Caches the results of `publicPartOf`. `jose` reuses an imported key only if it receives the same
 * object again.
 */
const publicParts = new WeakMap<Jwk, JWK>();

/**
 * Returns a JWK without its private fields. An issuer that guards its own API may pass its private
 * keys, but `jose` verifies only with public keys.
 */
function publicPartOf(key: Jwk): JWK {
  const { kty, crv, x, y, n, e } = key;
  const part = publicParts.get(key) ?? ({ kty, crv, x, y, n, e } as JWK);
  publicParts.set(key, part);
  return part;
}

async function fetchKeySet(url: URL): Promise<JwkSet> {
  const response = await fetch(url, { signal: AbortSignal.timeout(KEY_FETCH_TIMEOUT_MS) });
  if (!response.ok) {
    throw new Error(`${url.href} has no keys: status ${String(response.status)}`);
  }
  return (await response.json()) as JwkSet;
}
