/** The OAuth errors that the adapter throws. */

import type { Refusal } from "../refusal.js";

/** Refusals that mean that a record doesn't exist, or has ended. */
export const GONE_CODES: readonly Refusal["code"][] = [
  "NOT_FOUND",
  "REVOKED",
  "SUSPENDED",
  "EXPIRED",
];

/**
 * An error with the same fields as the errors of `oidc-provider`, so that the provider responds
 * with an OAuth error instead of status 500.
 */
export class ProtocolError extends Error {
  override readonly name = "ProtocolError";
  readonly error: string;
  readonly error_description: string;
  readonly status = 400;
  readonly statusCode = 400;
  readonly expose = true;
  readonly allow_redirect = true;

  constructor(error: string, description: string, cause?: unknown) {
    super(error, { cause });
    this.error = error;
    this.error_description = description;
  }
}
