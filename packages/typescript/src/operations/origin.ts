/** The address and device from which a request came. */

import { validated } from "../arguments.js";
import type { Origin as WireOrigin } from "../generated/jeton/v1/types.js";

/** The address and device from which a request came. Omit what you don't know. */
export interface Origin {
  /** The IP address. */
  readonly ip?: string | undefined;
  /** The device's id. A User-Agent is not an id, because many devices share it. */
  readonly device?: string | undefined;
}

/** The option of the calls that can end a login because of a theft. */
export interface ReuseOptions {
  /**
   * Reports the call as a theft: a spent refresh token was presented again from this origin. Pass
   * `{}` if the origin is unknown.
   */
  readonly reusedFrom?: Origin | undefined;
}

/** Converts an origin to protobuf. */
export function encodeOrigin(origin: Origin | undefined): WireOrigin | undefined {
  if (!origin) {
    return undefined;
  }
  const { ip, device } = validated(origin, "origin");
  return { ip: ip ?? "", device: device ?? "" };
}
