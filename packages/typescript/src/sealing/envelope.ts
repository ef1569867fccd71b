/**
 * Envelope encryption of record values, which the cluster can't read.
 *
 * ```text
 * context = u16 length │ tenant │ u16 length │ kind │ key digest (16)
 * wrap    = nonce (24) │ XChaCha20-Poly1305(HKDF(opener, context), context, data key)     72 bytes
 * value   = 1 │ u8 count │ wrap × count │ nonce (24) │ XChaCha20-Poly1305(data key, context, value)
 * ```
 *
 * Each value is encrypted with its own random data key. The data key is then encrypted (wrapped)
 * once for each decryption key (opener) that must be able to read the value.
 */

import { invalid } from "../error.js";
import type { Opener } from "../tokens/digest.js";
import { randomBytes } from "../random.js";
import { derive, withLength } from "./bytes.js";
import { decrypt, encrypt, NONCE_BYTES, TAG_BYTES } from "./xchacha20.js";

const VERSION = 1;
const PURPOSE = "jeton/record/1";
const KEY_BYTES = 32;
const WRAP_BYTES = NONCE_BYTES + KEY_BYTES + TAG_BYTES;
/**
 * The maximum number of decryption keys for one value: one for the record's key, and one for each
 * of its 8 index keys.
 */
const OPENERS_MAX = 9;

/** Returns the context that binds a sealed value to its tenant, kind and key. */
export function recordContext(tenant: string, kind: string, key: Uint8Array): Buffer {
  return Buffer.concat([withLength(tenant), withLength(kind), key]);
}

/**
 * Encrypts a value so that any one of the keys in `openers` can decrypt it. Tests pass `random` to
 * get reproducible output.
 */
export function sealValue(
  context: Uint8Array,
  value: Uint8Array,
  openers: readonly Opener[],
  random: (bytes: number) => Uint8Array = randomBytes,
): Buffer {
  if (openers.length === 0 || openers.length > OPENERS_MAX) {
    const problem = `has ${String(openers.length)}: give 1 to ${String(OPENERS_MAX)}`;
    throw invalid({ field: "openers", problem });
  }
  const dataKey = random(KEY_BYTES);
  const wraps = openers.map((opener) =>
    encrypt(derive(opener.expose(), context, PURPOSE), random(NONCE_BYTES), context, dataKey),
  );
  const head = Uint8Array.of(VERSION, openers.length);
  return Buffer.concat([head, ...wraps, encrypt(dataKey, random(NONCE_BYTES), context, value)]);
}

/**
 * Decrypts a record's value. Returns `undefined` if the value was encrypted with another key, or
 * for another record.
 */
export type OpenValue = (sealed: Uint8Array) => Buffer | undefined;

/** Returns a function that decrypts results of {@link sealValue}. The key is derived in advance. */
export function valueOpener(context: Uint8Array, opener: Opener): OpenValue {
  const key = derive(opener.expose(), context, PURPOSE);
  return (sealed) => {
    const [version, count = 0] = sealed;
    const valueAt = 2 + count * WRAP_BYTES;
    if (version !== VERSION || sealed.length < valueAt + NONCE_BYTES + TAG_BYTES) {
      return undefined;
    }

    for (let at = 2; at < valueAt; at += WRAP_BYTES) {
      const dataKey = decrypt(key, context, sealed.subarray(at, at + WRAP_BYTES));
      if (dataKey !== undefined) {
        return decrypt(dataKey, context, sealed.subarray(valueAt));
      }
    }

    return undefined;
  };
}
