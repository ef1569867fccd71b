/** Refresh tokens that an authorization server mints itself: the cluster sees their digests only. */

import { PresentedToken } from "../generated/jeton/v1/types.js";
import { NO_BYTES } from "../values.js";
import { firstHalf } from "./digest.js";
import { Hidden } from "./hidden.js";
import { PREFIX } from "./refresh-token.js";

/** 128 bits in base64url. */
const BYTES_MIN = 22;
const BYTES_MAX = 4_096;

/** What is wrong with a text that can't be an opaque token. */
export type OpaqueFault = "short" | "long" | "native";

/** Any text with at least 128 random bits. It doesn't print itself. */
export class OpaqueToken extends Hidden {
  readonly #text: string;

  private constructor(text: string) {
    super("OpaqueToken");
    this.#text = text;
  }

  /** Wraps a text. Its randomness can't be checked. */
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

  /** Its text. Hand it to the client that it is for, and keep it nowhere else. */
  expose(): string {
    return this.#text;
  }

  /** Whether it is the same token. */
  equals(other: OpaqueToken): boolean {
    return Buffer.compare(this.digest(), other.digest()) === 0;
  }

  /** What the cluster knows it by. @internal */
  digest(): Uint8Array {
    return firstHalf(this.#text);
  }

  /** @internal */
  presented(): PresentedToken {
    return { ...PresentedToken.decode(NO_BYTES), opaqueDigest: this.digest() };
  }
}
