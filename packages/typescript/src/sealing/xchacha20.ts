/** XChaCha20-Poly1305 (draft-irtf-cfrg-xchacha-03), which `node:crypto` lacks. */

import { xchacha20poly1305 } from "@noble/ciphers/chacha.js";

/** The length of a nonce. */
export const NONCE_BYTES = 24;
/** The length of the authentication tag. */
export const TAG_BYTES = 16;

/** Returns the nonce, the encrypted content and its tag, one after the other. */
export function encrypt(
  key: Uint8Array,
  nonce: Uint8Array,
  aad: Uint8Array,
  plain: Uint8Array,
): Buffer {
  return Buffer.concat([nonce, xchacha20poly1305(key, nonce, aad).encrypt(plain)]);
}

/** Decrypts a result of {@link encrypt}. Returns `undefined` if authentication fails. */
export function decrypt(key: Uint8Array, aad: Uint8Array, sealed: Uint8Array): Buffer | undefined {
  try {
    const cipher = xchacha20poly1305(key, sealed.subarray(0, NONCE_BYTES), aad);
    return Buffer.from(cipher.decrypt(sealed.subarray(NONCE_BYTES)));
  } catch {
    return undefined;
  }
}
