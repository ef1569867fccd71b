/**
 * An OpenID provider as an operator would set it up, in a process of its own: `oidc-provider` with
 * the adapter. A user who comes to its interaction is signed in as the query says, and agrees to
 * everything. conformance/adapters/providers runs it, too.
 */

import { createServer } from "node:http";
import type { AddressInfo } from "node:net";

import Provider, { type Adapter, type Configuration } from "oidc-provider";

import { connect } from "../../src/index.js";
import { jetonAdapter, refreshGrace } from "../../src/oidc-provider/index.js";

/** What the test that starts a provider passes to it. */
export interface ProviderSetup {
  readonly endpoints: readonly string[];
  readonly tenant: string;
  readonly issuer: string;
  readonly secret: string;
  /** Missing: the provider's keys for development. */
  readonly jwks?: NonNullable<Configuration["jwks"]>;
  readonly clients: NonNullable<Configuration["clients"]>;
  /** For how long a refresh token may be presented again. Missing: never. */
  readonly graceMs?: number;
  /** Missing: any free one, which is sent to the test. */
  readonly port?: number;
  readonly lifetimeS?: number;
  readonly timeoutMs?: number;
  readonly reach?: "configured";
  readonly namesSubjects?: boolean;
}

const setup = JSON.parse(process.env["SETUP"] ?? "") as ProviderSetup;
const { endpoints, reach, secret, namesSubjects, timeoutMs = 60_000, lifetimeS = 86_400 } = setup;
const client = await connect({ endpoints, timeoutMs, ...(reach && { reach }) });
const stored = jetonAdapter(client.tenant(setup.tenant), { secret, namesSubjects });
/** How often the provider has called its storage. */
let calls = 0;

const provider = new Provider(setup.issuer, {
  adapter: (model): Adapter =>
    new Proxy(stored(model), {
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

const answer = provider.callback();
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
    void answer(request, response);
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
// The process that started this one is gone.
process.on("disconnect", () => process.exit());
