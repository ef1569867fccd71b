/**
 * Storage for `better-auth`: its sessions, one-time values and counters, in a cluster of Jeton.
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

/** How things are stored. */
export interface StorageOptions extends SecretOptions {
  /** Of the records that it keeps. Default `"better-auth"`. */
  readonly kind?: string | undefined;
  /** The storage that the servers had before: what isn't here yet is read there, and moves when it is written. */
  readonly previous?: PreviousStorage | undefined;
}

/**
 * The option `secondaryStorage`.
 *
 * @throws JetonError `INVALID_REQUEST` if there is no secret, or it is too short.
 */
export function jetonStorage(
  tenant: Tenant,
  { secret, kind = "better-auth", previous }: StorageOptions,
): JetonStorage {
  return new JetonStorage(tenant, new StorageSecrets(tenant, kind, secret), kind, previous);
}
