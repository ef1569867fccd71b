/**
 * Stores the sessions, one-time values and counters of `better-auth` in Jeton.
 *
 * ```ts
 * betterAuth({ secondaryStorage: jetonStorage(client.tenant("default").strict(), { secret }), ... });
 * ```
 */

import type { Tenant } from "../tenant.js";
import type { PreviousStorage } from "../storage/read-sessions.js";
import { StorageSecrets, type SecretOptions } from "../storage/secrets.js";
import { JetonStorage } from "./storage.js";

export type { PreviousStorage } from "../storage/read-sessions.js";
export type { Secrets } from "../storage/secrets.js";
export type { JetonStorage } from "./storage.js";

/** Options for {@link jetonStorage}. */
export interface StorageOptions extends SecretOptions {
  /** The record kind that holds the data. Default `"better-auth"`. */
  readonly kind?: string | undefined;
  /**
   * The storage to migrate from. A value that isn't in Jeton yet is read from this storage, and
   * moves to Jeton when the value is next written. This storage's `set` method is called only when
   * a user logs out of all sessions while the tenant is suspended.
   */
  readonly previous?: PreviousStorage | undefined;
}

/**
 * Creates the `secondaryStorage` option of `better-auth`.
 *
 * @throws JetonError `INVALID_REQUEST` if there is no secret, or it is too short.
 */
export function jetonStorage(
  tenant: Tenant,
  { secret, kind = "better-auth", previous }: StorageOptions,
): JetonStorage {
  return new JetonStorage(tenant, new StorageSecrets(tenant, kind, secret), kind, previous);
}
