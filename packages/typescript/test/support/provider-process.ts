/**
 * Runs `oidc-provider` with the adapter in its own process. The interaction signs in the user from the query
 * string, and consents to everything. conformance/adapters/providers uses it, too.
 */

import { createServer } from "node:http";
import type { AddressInfo } from "node:net";

import Provider, { type Adapter, type Configuration } from "oidc-provider";

import { connect } from "../../src/index.js";
import { jetonAdapter, refreshGrace } from "../../src/oidc-provider/index.js";

/** The settings that the test passes to this process. */
export interface ProviderSetup {
  readonly endpoints: readonly string[];
  readonly tenant: string;
  readonly issuer: string;
  readonly secret: string;
  /** The signing keys. Default: the provider's development keys. */
  readonly jwks?: NonNullable<Configuration["jwks"]>;
  readonly clients: NonNullable<Configuration["clients"]>;
  /** The grace period of refresh tokens. Default: none. */
  readonly graceMs?: number;
  /** The port. Default: a free port, which is reported to the test. */
  readonly port?: number;
  readonly lifetimeS?: number;
  readonly timeoutMs?: number;
  readonly reach?: "configured";
  readonly subject?: boolean;
}

const setup = JSON.parse(process.env["SETUP"] ?? "") as ProviderSetup;
const { endpoints, reach, secret, subject, timeoutMs = 60_000, lifetimeS = 86_400 } = setup;
const client = await connect({ endpoints, timeoutMs, ...(reach && { reach }) });
const adapterFor = jetonAdapter(client.tenant(setup.tenant), { secret, subject });
/** How often the provider has called its storage. */
let calls = 0;

const provider = new Provider(setup.issuer, {
  adapter: (model): Adapter =>
    new Proxy(adapterFor(model), {
      get: (adapter, name) => {
        const member: unknown = Reflect.get(adapter, name);
        return typeof member !== "function"
          ? member
          : (...args: unknown[]): unknown => {
              calls++;
              return Reflect.apply(member, adapter, args);
            };
      },
    }),
  clients: setup.clients,
  ...(setup.jwks && { jwks: setup.jwks }),
  cookies: { keys: [setup.secret] },
  features: {
    devInteractions: { enabled: false },
    deviceFlow: { enabled: true },
    dPoP: { enabled: true },
    introspection: { enabled: true },
    registration: { enabled: true },
    registrationManagement: { enabled: true },
    revocation: { enabled: true },
    rpInitiatedLogout: { enabled: true },
  },
  findAccount: (_, id) => ({ accountId: id, claims: () => ({ sub: id }) }),
  interactions: { url: (_, { uid }) => `/interaction/${uid}` },
  rotateRefreshToken: true,
  ttl: {
    Interaction: 600,
    Grant: lifetimeS,
    Session: lifetimeS,
    AccessToken: lifetimeS,
    RefreshToken: lifetimeS,
  },
});
provider.proxy = true;
if (setup.graceMs !== undefined) {
  provider.use(refreshGrace({ graceMs: setup.graceMs }));
}
provider.on("server_error", (_, error: Error) => {
  console.error(error);
});

const handleRequest = provider.callback();
const server = createServer((request, response) => {
  const { pathname, searchParams } = new URL(request.url ?? "", setup.issuer);
  if (pathname === "/calls") {
    response.end(String(calls));
  } else if (pathname.startsWith("/interaction/")) {
    interact(searchParams.get("user") ?? "alice").catch((error: unknown) => {
      response.statusCode = 500;
      response.end(String(error));
    });
  } else {
    void handleRequest(request, response);
  }

  async function interact(accountId: string): Promise<void> {
    const { params, grantId: known } = await provider.interactionDetails(request, response);
    const grant =
      (known === undefined ? undefined : await provider.Grant.find(known)) ??
      new provider.Grant({ accountId, clientId: String(params["client_id"]) });
    grant.addOIDCScope(String(params["scope"]));
    const consent = { grantId: await grant.save() };
    await provider.interactionFinished(request, response, { login: { accountId }, consent });
  }
});
server.listen(setup.port ?? 0, "127.0.0.1", () => {
  process.send?.((server.address() as AddressInfo).port);
});
// The parent process has exited.
process.on("disconnect", () => process.exit());
