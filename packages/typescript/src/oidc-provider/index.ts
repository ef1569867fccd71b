/**
 * Storage for `oidc-provider` (node-oidc-provider): everything that it keeps, in a cluster of Jeton.
 *
 * ```ts
 * new Provider(issuer, { adapter: jetonAdapter(client.tenant("default").strict(), { secret }), ... });
 * ```
 */

import { fieldsOf } from "../arguments.js";
import type { Tenant } from "../tenant.js";
import { StorageSecrets, type SecretOptions } from "../storage/secrets.js";
import { JetonAdapter, type PreviousAdapter } from "./adapter.js";
import { Grants } from "./grants.js";

export type { Secrets } from "../storage/secrets.js";
export type { JetonAdapter, Payload, PreviousAdapter } from "./adapter.js";
export { refreshGrace } from "./grace.js";
export type { ProviderContext } from "./request.js";
export { ProtocolError } from "./protocol-error.js";

/** How the adapter keeps things. */
export interface AdapterOptions extends SecretOptions {
  /** What the kinds of the records begin with, where several issuers share a tenant. Default `"oidc:"`. */
  readonly prefix?: string | undefined;
  /**
   * Stores the account's name with its tokens, sessions and grants, so that `revocations` of this subject end them.
   * Default: false.
   */
  readonly namesSubjects?: boolean | undefined;
  /** Clients that registered themselves end when they were not used for so long. Default: never. */
  readonly unusedClientsEndAfterMs?: number | undefined;
  /** The adapter that the provider had before: what isn't here yet is looked for there, and moves over. */
  readonly previous?: ((model: string) => PreviousAdapter) | undefined;
}

/**
 * The option `adapter` of a provider: makes the storage of each model.
 *
 * @throws JetonError `INVALID_REQUEST` if there is no secret, or it is too short.
 */
export function jetonAdapter(
  tenant: Tenant,
  options: AdapterOptions,
): (model: string) => JetonAdapter {
  const strict = tenant.strict();
  const { secret, prefix = "oidc:" } = options;
  const secrets = new StorageSecrets(strict, `${prefix}Secret`, secret);
  const grants = new Grants(strict, `${prefix}Grant`, secrets.peppers);
  return (model) =>
    new JetonAdapter(strict, { ...fieldsOf(options), secrets, grants, model, prefix });
}
