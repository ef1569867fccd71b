/**
 * A pool of random bytes. Fetching a few bytes from the system costs as much as fetching many, so they are fetched in
 * bulk.
 */

import { randomFillSync } from "node:crypto";

const POOL_BYTES = 8_192;
/**
 * Requests for more random bytes than this go directly to the system, instead of using the pool.
 */
const POOLED_REQUEST_BYTES_MAX = 64;

const pool = Buffer.alloc(POOL_BYTES);
let used = POOL_BYTES;

/** Returns `count` random bytes, and keeps no copy. */
export function randomBytes(count: number): Buffer {
  const bytes = Buffer.alloc(count);
  if (count > POOLED_REQUEST_BYTES_MAX) {
    return randomFillSync(bytes);
  }
  if (used + count > POOL_BYTES) {
    randomFillSync(pool);
    used = 0;
  }

  pool.copy(bytes, 0, used, used + count);
  pool.fill(0, used, used + count);
  used += count;
  return bytes;
}

/**
 * Wraps `generate`, so that consecutive calls with the same request id return the same random
 * values. With new values, the cluster would not recognize a repeated request.
 */
export function memoizeByRequestId<T>(generate: () => T): (requestId: Uint8Array | undefined) => T {
  let last: { readonly id: Buffer; readonly drawn: T } | undefined;
  return (requestId) => {
    if (requestId === undefined) {
      return generate();
    }
    if (last?.id.equals(requestId) !== true) {
      last = { id: Buffer.from(requestId), drawn: generate() };
    }
    return last.drawn;
  };
}
