/**
 * How a successor travels through the store without the store being able to read it: sealed under a
 * key that only a holder of the presented token can derive. `docs/reference/seal.md` has the layout.
 *
 * The same goes for results of single flights, under a secret that those share who may have them.
 *
 * ```text
 * seal = version │ nonce (24) │ XChaCha20-Poly1305(HKDF(secret, context, purpose), aad, content)
 * ```
 *
 * No nonce may ever come twice under one key: it is 24 random bytes.
 */

import { derive, u64, withLength } from "./bytes.js";
import { decrypt, encrypt } from "./xchacha20.js";

/** What a seal is bound to: it opens with this secret in this place, and nowhere else. */
export interface SealPlace {
  readonly version: number;
  readonly purpose: string;
  readonly secret: Uint8Array;
  /** What the key is derived for. */
  readonly context: Buffer;
  /** What the tag covers besides the content. */
  readonly aad: Buffer;
}

/** Of the successor of a native token: `family`, `generation` and `secret` are the presented one's. */
export function nativePlace(
  tenant: string,
  family: Uint8Array,
  generation: bigint,
  client: string,
  secret: Uint8Array,
): SealPlace {
  const context = Buffer.concat([withLength(tenant), family, u64(generation)]);
  const aad = Buffer.concat([context, withLength(client)]);
  return { version: 1, purpose: "jeton/seal/1", secret, context, aad };
}

/** Of the successor of an opaque token, which is known by its digest alone. */
export function opaquePlace(
  tenant: string,
  digest: Uint8Array,
  client: string,
  text: string,
): SealPlace {
  const context = Buffer.concat([withLength(tenant), digest]);
  const aad = Buffer.concat([context, withLength(client)]);
  return { version: 2, purpose: "jeton/seal/2", secret: Buffer.from(text), context, aad };
}

/** Of the result of a single flight. */
export function flightPlace(
  tenant: string,
  lock: string,
  fence: bigint,
  secret: Uint8Array,
): SealPlace {
  const context = Buffer.concat([withLength(tenant), withLength(lock)]);
  const aad = Buffer.concat([context, u64(fence)]);
  return { version: 1, purpose: "jeton/flight/1", secret, context, aad };
}

/** Seals `content` under the secret of its place. */
export function seal(place: SealPlace, content: Uint8Array, nonce: Uint8Array): Buffer {
  const key = derive(place.secret, place.context, place.purpose);
  return Buffer.concat([Uint8Array.of(place.version), encrypt(key, nonce, place.aad, content)]);
}

/** What {@link seal} sealed; nothing if it was changed, or sealed for another place or version. */
export function open(place: SealPlace, sealed: Uint8Array): Buffer | undefined {
  const key = derive(place.secret, place.context, place.purpose);
  return sealed[0] === place.version ? decrypt(key, place.aad, sealed.subarray(1)) : undefined;
}
