/**
 * Digests of keys. The cluster never sees a code, a `user_code` or a proof, only 16 bytes: of the SHA-256 of a
 * random value (128 bits or more), or of an HMAC under a {@link Pepper} of a value that could be guessed.
 */

import { createHash, createHmac } from "node:crypto";

import { invalid } from "../error.js";
import { bytesOf } from "../values.js";
import { Hidden } from "./hidden.js";

/** Bytes of a digest. */
export const DIGEST_BYTES = 16;

/** A key as the cluster knows it. */
export class Digest extends Hidden {
  readonly #bytes: Uint8Array;

  /** Wraps 16 bytes. To make them of a key, see {@link digest} and {@link Pepper}. */
  constructor(bytes: Uint8Array) {
    super("Digest");
    if (bytes.length !== DIGEST_BYTES) {
      const problem = `has ${String(bytes.length)} bytes instead of ${String(DIGEST_BYTES)}`;
      throw invalid({ field: "digest", problem });
    }
    this.#bytes = Uint8Array.from(bytes);
  }

  /** The bytes. */
  expose(): Uint8Array {
    return this.#bytes;
  }

  /** Whether it is the digest of the same key. */
  equals(other: Digest): boolean {
    return Buffer.compare(this.#bytes, other.#bytes) === 0;
  }
}

/** A random key, as text or bytes, or the digest of any key. */
export type Key = string | Uint8Array | Digest;

/** Returns the first 16 bytes of the SHA-256 of a random key. */
export function digest(key: string | Uint8Array): Digest {
  return new Digest(firstHalf(key));
}

/** The same as bare bytes. */
export function firstHalf(key: string | Uint8Array): Uint8Array {
  return createHash("sha256").update(keyBytes(key)).digest().subarray(0, DIGEST_BYTES);
}

/** UTF-8 replaces half a surrogate pair, so that different keys would get one digest. */
function keyBytes(key: string | Uint8Array): Uint8Array {
  if (typeof key === "string" && /\p{Cs}/u.test(key)) {
    throw invalid({ field: "key", problem: "has half of a surrogate pair: it is no Unicode" });
  }
  return bytesOf(key, "key");
}

/** The bytes of a key's digest. */
export function digestOf(key: Key): Uint8Array {
  return key instanceof Digest ? key.expose() : firstHalf(key);
}

/** What opens a sealed value: see `records.seal`. */
export class Opener extends Hidden {
  readonly #bytes: Uint8Array;

  /** A random key: 128 bits or more. For guessable ones, use {@link Pepper.opener}. */
  constructor(key: string | Uint8Array) {
    super("Opener");
    this.#bytes = Uint8Array.from(keyBytes(key));
  }

  /** The bytes that keys are derived from. */
  expose(): Uint8Array {
    return this.#bytes;
  }
}

/** 16 random bytes or more, a text that has as much in it, or a pepper made of either. */
export type Secret = string | Uint8Array | Pepper;

/**
 * A secret of the authorization servers that the cluster never sees. Digests of what could be guessed
 * are made with it, so that a dump of the store can't be searched for them.
 */
export class Pepper extends Hidden {
  readonly #secret: Uint8Array;

  /** At least 16 random bytes; all servers of a tenant use the same. */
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

  /** Takes a secret in any form: a text must have as much in it, as `openssl rand -base64 32` prints it. */
  static of(secret: Secret): Pepper {
    if (secret instanceof Pepper) {
      return secret;
    }
    return new Pepper(typeof secret === "string" ? Buffer.from(secret) : secret);
  }

  /** The digest of a key that could be guessed, like the `user_code` of a device. */
  digest(key: string | Uint8Array): Digest {
    return new Digest(this.#mac(key).subarray(0, DIGEST_BYTES));
  }

  /** What opens a value that is sealed for such a key. */
  opener(key: string): Opener {
    // Not the digest's own bytes, half of which the cluster holds.
    return new Opener(this.#mac(`open:${key}`));
  }

  #mac(key: string | Uint8Array): Buffer {
    return createHmac("sha256", this.#secret).update(keyBytes(key)).digest();
  }
}
