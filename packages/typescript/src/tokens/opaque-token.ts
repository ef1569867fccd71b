/** Refresh tokens that an authorization server mints itself: the cluster sees their digests only. */

import { PresentedToken } from "../generated/jeton/v1/types.js";
import { NO_BYTES } from "../values.js";
import { truncatedSha256 } from "./digest.js";
import { Hidden } from "./hidden.js";
import { PREFIX } from "./refresh-token.js";

/** The minimum token length: 128 bits in base64url. */
const BYTES_MIN = 22;
const BYTES_MAX = 4_096;

/** Why a string is not a valid opaque token. */
export type OpaqueFault = "short" | "long" | "native";

/** A refresh token in your own format, with at least 128 random bits. It is redacted when printed. */
export class OpaqueToken extends Hidden {
  readonly #text: string;

  private constructor(text: string) {
    super("OpaqueToken");
    this.#text = text;
  }

  /** Wraps a string of 22 to 4,096 bytes, or returns why it is invalid. Its entropy is not checked. */
  static parse(text: string): OpaqueToken | OpaqueFault {
    if (text.startsWith(PREFIX)) {
      return "native";
    }
    const bytes = Buffer.byteLength(text);
    if (bytes < BYTES_MIN) {
      return "short";
    }
    return bytes > BYTES_MAX ? "long" : new OpaqueToken(text);
  }

  /** Returns the token's string. Send it only to its client, and don't store or log it. */
  expose(): string {
    return this.#text;
  }

  /** Returns whether both tokens are equal. */
  equals(other: OpaqueToken): boolean {
    return Buffer.compare(this.digest(), other.digest()) === 0;
  }

  /** Returns the digest that identifies the token in the cluster. @internal */
  digest(): Uint8Array {
    return truncatedSha256(this.#text);
  }

  /** @internal */
  presented(): PresentedToken {
    return { ...PresentedToken.decode(NO_BYTES), opaqueDigest: this.digest() };
  }
}
