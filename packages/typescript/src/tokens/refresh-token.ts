/**
 * Native refresh tokens as text, as clients hold them.
 *
 * ```text
 * jrt_ base64url( version │ kid │ tenant tag │ family │ generation │ secret │ mac )
 *                    1       2       4          16         8          32      16   = 79 bytes
 * ```
 *
 * The cluster never sees the text: the client library parses the token, and sends a digest in place
 * of the token's secret.
 */

import { createHash, timingSafeEqual } from "node:crypto";

import type { PresentedToken } from "../generated/jeton/v1/types.js";
import { truncatedSha256 } from "./digest.js";
import { Hidden } from "./hidden.js";

/** The prefix of every native token, which secret scanners can match. */
export const PREFIX = "jrt_";
/** The length of a token's secret. */
export const SECRET_BYTES = 32;

const VERSION = 1;
const TOKEN_BYTES = 79;
const TEXT_CHARS = 110;

/** Why a string is not a valid native token. */
export type TokenFault = "prefix" | "length" | "encoding" | "version";

/** The components of a native token. */
export interface TokenParts {
  readonly tenant: string;
  readonly kid: number;
  readonly family: Uint8Array;
  readonly generation: bigint;
  readonly secret: Uint8Array;
  readonly mac: Uint8Array;
}

/** A refresh token. Printing it doesn't reveal it; {@link RefreshToken.expose} returns its text for the client. */
export class RefreshToken extends Hidden {
  readonly #bytes: Buffer;

  private constructor(bytes: Buffer) {
    super("RefreshToken");
    this.#bytes = bytes;
  }

  /** Parses a token, or returns why it is malformed. Only the cluster can verify that it is authentic. */
  static parse(text: string): RefreshToken | TokenFault {
    if (!text.startsWith(PREFIX)) {
      return "prefix";
    }
    if (text.length !== TEXT_CHARS) {
      return "length";
    }

    const bytes = Buffer.from(text.slice(PREFIX.length), "base64url");
    // Accept only the canonical encoding, as the other client libraries do.
    if (bytes.length !== TOKEN_BYTES || textOf(bytes) !== text) {
      return "encoding";
    }

    return bytes[0] === VERSION ? new RefreshToken(bytes) : "version";
  }

  /** @internal */
  static of({ tenant, kid, family, generation, secret, mac }: TokenParts): RefreshToken {
    const bytes = Buffer.alloc(TOKEN_BYTES);
    bytes.writeUInt8(VERSION, 0);
    bytes.writeUInt16BE(kid, 1);
    bytes.set(tenantTag(tenant), 3);
    bytes.set(family, 7);
    bytes.writeBigUInt64BE(generation, 23);
    bytes.set(secret, 31);
    bytes.set(mac, 63);
    return new RefreshToken(bytes);
  }

  /** Returns the token's string. Send it only to its client, and don't store or log it. */
  expose(): string {
    return textOf(this.#bytes);
  }

  /** The id of the token's family, in hexadecimal. */
  get familyId(): string {
    return this.family.toString("hex");
  }

  /** The number of rotations before this token: 0 for the first. */
  get generation(): bigint {
    return this.#bytes.readBigUInt64BE(23);
  }

  /** Returns whether both tokens are equal, in constant time. */
  equals(other: RefreshToken): boolean {
    return timingSafeEqual(this.#bytes, other.#bytes);
  }

  /** @internal */
  get family(): Buffer {
    return this.#bytes.subarray(7, 23);
  }

  /** @internal */
  get secret(): Buffer {
    return this.#bytes.subarray(31, 63);
  }

  /** Returns the protobuf form, which has a digest instead of the secret. @internal */
  presented(): PresentedToken {
    return {
      kid: this.#bytes.readUInt16BE(1),
      familyId: this.family,
      generation: this.generation,
      secretDigest: truncatedSha256(this.secret),
      mac: this.#bytes.subarray(63),
      opaqueDigest: new Uint8Array(),
      text: "",
    };
  }
}

function textOf(bytes: Buffer): string {
  return PREFIX + bytes.toString("base64url");
}

/**
 * Returns the four-byte hash of a tenant's name that its tokens contain. The tag is not secret, and
 * two tenants may have the same tag.
 */
export function tenantTag(tenant: string): Uint8Array {
  const hash = createHash("sha256").update("jeton/tenant-tag/1").update(tenant);
  return hash.digest().subarray(0, 4);
}
