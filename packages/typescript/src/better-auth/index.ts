/**
 * Stores the sessions, one-time values and counters of `better-auth` in Jeton.
 *
 * ```ts
 * const storage = jetonStorage(tenant, { secret, subject: true });
 * betterAuth({ secondaryStorage: storage, plugins: [storage.trackLogins], ... });
 * ```
 */

import type { Tenant } from "../tenant.js";
import { Owners, type OwnerOptions } from "../storage/owners.js";
import type { PreviousStorage } from "../storage/read-sessions.js";
import { StorageSecrets, type SecretOptions } from "../storage/secrets.js";
import type { EndpointContext } from "./endpoint.js";
import { JetonStorage, type StoredSession } from "./storage.js";

export type { PreviousStorage } from "../storage/read-sessions.js";
export type { Secrets } from "../storage/secrets.js";
export type { EndpointContext, JetonPlugin } from "./endpoint.js";
export type { JetonStorage, StoredSession } from "./storage.js";

/** Options for {@link jetonStorage}. */
export interface StorageOptions
  extends SecretOptions, OwnerOptions<StoredSession, EndpointContext> {
  /** The record kind that holds the data. Default `"better-auth"`. */
  readonly kind?: string | undefined;
  /**
   * The storage to migrate from. A value that isn't in Jeton yet is read from this storage, and
   * moves to Jeton when the value is next written. With `subject`, a session moves when it is read.
   * This storage's `set` method is called only when
   * a user logs out of all sessions while the tenant is suspended.
   */
  readonly previous?: PreviousStorage | undefined;
}

/**
 * Creates the `secondaryStorage` option of `better-auth`.
 *
 * @throws JetonError `INVALID_REQUEST` if there is no secret, or it is too short.
 */
export function jetonStorage(tenant: Tenant, options: StorageOptions): JetonStorage {
  const { secret, kind = "better-auth", previous } = options;
  const secrets = new StorageSecrets(tenant, kind, secret);
  const owners = new Owners(tenant, "jetonStorage", ["session.userId"], options);
  return new JetonStorage(tenant, secrets, kind, previous, owners);
}
