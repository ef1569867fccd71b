/**
 * Makes refreshes idempotent in the authorization server of the MCP SDK (`@modelcontextprotocol/sdk`).
 *
 * ```ts
 * app.use(mcpAuthRouter({ provider: refreshOnce(provider, { tenant }), issuerUrl }));
 * ```
 */

import { InvalidGrantError } from "@modelcontextprotocol/sdk/server/auth/errors.js";
import type { OAuthServerProvider } from "@modelcontextprotocol/sdk/server/auth/provider.js";

import { refreshOnce as once, type RepeatOptions } from "../refreshes/refresh-once.js";
import { REFUSED } from "../refreshes/token-endpoint.js";
import type { Tenant } from "../tenant.js";
import { checkResultMs } from "../values.js";

export type { RepeatOptions } from "../refreshes/refresh-once.js";

/**
 * Patches a provider so that each refresh runs once, and retries get the same response. Returns that
 * provider. The SDK authenticates the client before the exchange.
 *
 * @throws JetonError `INVALID_REQUEST` if `graceMs` is invalid.
 */
export function refreshOnce<Provider extends OAuthServerProvider>(
  provider: Provider,
  { tenant, ...options }: RepeatOptions & { readonly tenant: Tenant },
): Provider {
  checkResultMs(options.graceMs, "graceMs");
  const exchange = provider.exchangeRefreshToken.bind(provider);
  provider.exchangeRefreshToken = async (client, refreshToken, ...rest) => {
    const [scope, resource] = rest;
    const presented = { refreshToken, client: client.client_id, form: { scope, resource } };
    const refresh = async (): ReturnType<typeof exchange> =>
      await exchange(client, refreshToken, ...rest);
    const tokens = await once(tenant, presented, refresh, options);
    if (tokens === undefined) {
      throw new InvalidGrantError(REFUSED.error_description);
    }
    return tokens;
  };

  return provider;
}
