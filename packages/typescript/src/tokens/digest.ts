/**
 * Hashes keys, so that the cluster never sees a code, a `user_code` or a proof.
 *
 * A digest has 16 bytes. A random key (128 bits or more) is hashed with SHA-256. A guessable key is
 * hashed with an HMAC under a secret {@link Pepper}.
 */

import { createHash, createHmac } from "node:crypto";

import { invalid } from "../error.js";
import { bytesOf } from "../values.js";
import { Hidden } from "./hidden.js";

/** The length of a digest. */
export const DIGEST_BYTES = 16;

/** The 16-byte digest that identifies a key in the cluster. */
export class Digest extends Hidden {
  readonly #bytes: Uint8Array;

  /**
   * Wraps an existing digest. To hash a key, use {@link digest} or {@link Pepper}.
   *
   * @throws JetonError `INVALID_REQUEST` unless `bytes` has 16 bytes.
   */
  constructor(bytes: Uint8Array) {
    super("Digest");
    if (bytes.length !== DIGEST_BYTES) {
      const problem = `has ${String(bytes.length)} bytes instead of ${String(DIGEST_BYTES)}`;
      throw invalid({ field: "digest", problem });
    }
    this.#bytes = Uint8Array.from(bytes);
  }

  /** Returns the digest's bytes. */
  expose(): Uint8Array {
    return this.#bytes;
  }

  /** Returns whether both digests are equal. */
  equals(other: Digest): boolean {
    return Buffer.compare(this.#bytes, other.#bytes) === 0;
  }
}

/**
 * A record's key: either an unguessable string or byte array, which the client hashes, or a digest
 * that was already computed.
 */
export type Key = string | Uint8Array | Digest;

/** Returns the first 16 bytes of the SHA-256 of a random key. */
export function digest(key: string | Uint8Array): Digest {
  return new Digest(truncatedSha256(key));
}

/** Returns the first 16 bytes of a key's SHA-256, as raw bytes. */
export function truncatedSha256(key: string | Uint8Array): Uint8Array {
  return createHash("sha256").update(keyBytes(key)).digest().subarray(0, DIGEST_BYTES);
}

/** Encodes a key. Lone surrogates are rejected: UTF-8 replaces them, so different keys would collide. */
function keyBytes(key: string | Uint8Array): Uint8Array {
  if (typeof key === "string" && /\p{Cs}/u.test(key)) {
    throw invalid({
      field: "key",
      problem: "has half of a surrogate pair: it is not valid Unicode",
    });
  }
  return bytesOf(key, "key");
}

/** The bytes of a key's digest. */
export function digestOf(key: Key): Uint8Array {
  return key instanceof Digest ? key.expose() : truncatedSha256(key);
}

/**
 * A decryption key for record values. Pass it to `records.seal` to encrypt a value, and to
 * `records.open` to decrypt the value.
 */
export class Opener extends Hidden {
  readonly #bytes: Uint8Array;

  /** Wraps a key with at least 128 random bits. For guessable keys, use {@link Pepper.opener}. */
  constructor(key: string | Uint8Array) {
    super("Opener");
    this.#bytes = Uint8Array.from(keyBytes(key));
  }

  /** Returns the key material. */
  expose(): Uint8Array {
    return this.#bytes;
  }
}

/** At least 16 random bytes, a string with as much entropy, or a {@link Pepper}. */
export type Secret = string | Uint8Array | Pepper;

/** A secret for hashing guessable keys. The cluster never sees it, so a dump of the store can't be brute-forced. */
export class Pepper extends Hidden {
  readonly #secret: Uint8Array;

  /**
   * Wraps a random secret, which all servers of a tenant must share.
   *
   * @throws JetonError `INVALID_REQUEST` if the secret has fewer than 16 bytes.
   */
  constructor(secret: Uint8Array) {
    super("Pepper");
    // JavaScript callers may pass anything: an unset variable, for example.
    const bytes = (secret as unknown) instanceof Uint8Array ? secret.length : 0;
    if (bytes < 16) {
      const problem = `has ${String(bytes)} bytes: give at least 16 random ones`;
      throw invalid({ field: "secret", problem });
    }
    this.#secret = Uint8Array.from(secret);
  }

  /**
   * Converts a secret, such as the output of `openssl rand -base64 32`, to a pepper.
   *
   * @throws JetonError `INVALID_REQUEST` if the secret has fewer than 16 bytes.
   */
  static of(secret: Secret): Pepper {
    if (secret instanceof Pepper) {
      return secret;
    }
    return new Pepper(typeof secret === "string" ? Buffer.from(secret) : secret);
  }

  /** Returns the keyed digest of a guessable key, such as a device's `user_code`. */
  digest(key: string | Uint8Array): Digest {
    return new Digest(this.#mac(key).subarray(0, DIGEST_BYTES));
  }

  /**
   * Derives a decryption key for `records.seal` and `records.open` from this secret and a guessable
   * key, such as a `user_code`.
   */
  opener(key: string): Opener {
    // The prefix `open:` makes this HMAC differ from the HMAC in `digest`. The cluster stores the
    // first half of that HMAC, so without the prefix it would know half of the decryption key.
    return new Opener(this.#mac(`open:${key}`));
  }

  #mac(key: string | Uint8Array): Buffer {
    return createHmac("sha256", this.#secret).update(keyBytes(key)).digest();
  }
}
