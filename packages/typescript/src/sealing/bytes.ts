/** Derives encryption keys, and encodes the inputs of the derivation unambiguously. */

import { createHmac } from "node:crypto";

import { bytesOf } from "../values.js";

/** Encodes a string with a two-byte length prefix. */
export function withLength(text: string): Buffer {
  const bytes = bytesOf(text, "a tenant, client, kind or lock");
  const length = Buffer.allocUnsafe(2);
  length.writeUInt16BE(bytes.length);
  return Buffer.concat([length, bytes]);
}

/** Encodes an unsigned 64-bit integer in big-endian order. */
export function u64(number: bigint): Buffer {
  const bytes = Buffer.allocUnsafe(8);
  bytes.writeBigUInt64BE(number);
  return bytes;
}

/**
 * Derives a 32-byte key from `secret` with HKDF-SHA256 (RFC 5869). The key is a single output
 * block, so two HMACs suffice. Node's `hkdfSync` takes twice as long.
 */
export function derive(secret: Uint8Array, context: Uint8Array, purpose: string): Buffer {
  const extracted = createHmac("sha256", context).update(secret).digest();
  return createHmac("sha256", extracted).update(purpose).update(FIRST_BLOCK).digest();
}

const FIRST_BLOCK = Uint8Array.of(1);
