/**
 * Encrypts a successor token, so that the cluster can't read it, under a
 * key that only a holder of the presented token can derive. `docs/reference/seal.md` has the layout.
 *
 * Results of single flights use the same format, with a secret that their callers share.
 *
 * ```text
 * seal = version │ nonce (24) │ XChaCha20-Poly1305(HKDF(secret, context, purpose), aad, content)
 * ```
 *
 * A nonce must never repeat under one key, so it consists of 24 random bytes.
 */

import { derive, u64, withLength } from "./bytes.js";
import { decrypt, encrypt } from "./xchacha20.js";

/** The secret and context of a seal. Decryption requires identical values. */
export interface SealParams {
  readonly version: number;
  readonly purpose: string;
  readonly secret: Uint8Array;
  /** The HKDF salt. */
  readonly context: Buffer;
  /** The additional authenticated data. */
  readonly aad: Buffer;
}

/** Returns the parameters for sealing a native token's successor. The arguments describe the presented token. */
export function nativeSealParams(
  tenant: string,
  family: Uint8Array,
  generation: bigint,
  client: string,
  secret: Uint8Array,
): SealParams {
  const context = Buffer.concat([withLength(tenant), family, u64(generation)]);
  const aad = Buffer.concat([context, withLength(client)]);
  return { version: 1, purpose: "jeton/seal/1", secret, context, aad };
}

/** Returns the parameters for sealing an opaque token's successor. */
export function opaqueSealParams(
  tenant: string,
  digest: Uint8Array,
  client: string,
  text: string,
): SealParams {
  const context = Buffer.concat([withLength(tenant), digest]);
  const aad = Buffer.concat([context, withLength(client)]);
  return { version: 2, purpose: "jeton/seal/2", secret: Buffer.from(text), context, aad };
}

/** Returns the parameters for encrypting a result of `Locks.singleFlight`. */
export function flightSealParams(
  tenant: string,
  lock: string,
  fence: bigint,
  secret: Uint8Array,
): SealParams {
  const context = Buffer.concat([withLength(tenant), withLength(lock)]);
  const aad = Buffer.concat([context, u64(fence)]);
  return { version: 1, purpose: "jeton/flight/1", secret, context, aad };
}

/** Encrypts `content`, and prefixes the format version. */
export function seal(params: SealParams, content: Uint8Array, nonce: Uint8Array): Buffer {
  const key = derive(params.secret, params.context, params.purpose);
  return Buffer.concat([Uint8Array.of(params.version), encrypt(key, nonce, params.aad, content)]);
}

/** Decrypts a result of {@link seal}. Returns `undefined` if it was modified, or if the parameters differ. */
export function open(params: SealParams, sealed: Uint8Array): Buffer | undefined {
  const key = derive(params.secret, params.context, params.purpose);
  return sealed[0] === params.version ? decrypt(key, params.aad, sealed.subarray(1)) : undefined;
}
