/** Custom token endpoints for each framework. Two instances of each simulate two processes. */

import assert from "node:assert/strict";
import { randomUUID } from "node:crypto";
import { once } from "node:events";
import { createServer, type RequestListener } from "node:http";
import type { AddressInfo } from "node:net";

import { tokenHandler } from "@modelcontextprotocol/sdk/server/auth/handlers/token.js";
import type { OAuthServerProvider } from "@modelcontextprotocol/sdk/server/auth/provider.js";
import express, { type Request } from "express";
import fastify, { type FastifyRequest } from "fastify";
import Koa from "koa";

import * as forExpress from "../../src/express/index.js";
import * as forFastify from "../../src/fastify/index.js";
import type { Tenant } from "../../src/index.js";
import * as forKoa from "../../src/koa/index.js";
import * as forMcp from "../../src/mcp/index.js";
import { Balancer } from "./balancer.js";

/** An authorization server that ends the login if a refresh token is reused. */
export class Logins {
  rotations = 0;
  isEnded = false;
  /** The currently valid refresh token. */
  current: string = randomUUID();

  async exchange(refreshToken: string): Promise<Tokens | undefined> {
    this.isEnded ||= refreshToken !== this.current;
    if (this.isEnded) {
      return undefined;
    }
    this.rotations++;
    this.current = randomUUID();
    const response = { refresh_token: this.current, access_token: "a", token_type: "Bearer" };
    // Give concurrent requests time to arrive.
    await new Promise((resolve) => setTimeout(resolve, 20));
    return response;
  }
}

interface Tokens {
  readonly access_token: string;
  readonly refresh_token: string;
  readonly token_type: string;
}

/** The client secrets that the token endpoints of all frameworks accept, by client id. */
const SECRETS = new Map([
  ["web", "secret of web"],
  ["other", "secret of other"],
]);

function authenticated(
  form: unknown,
  key?: string | string[],
): { client: string; key: string | undefined } | undefined {
  const { client_id: client = "", client_secret: secret } = form as Record<string, string>;
  const isRight = secret !== undefined && SECRETS.get(client) === secret;
  return isRight ? { client, key: key?.toString() } : undefined;
}

const PROVED_KEY_HEADER = "x-proved-key";
const INVALID_CLIENT_RESPONSE = { error: "invalid_client" };
const INVALID_GRANT_RESPONSE = { error: "invalid_grant" };

type EndpointFactory = (
  tenant: Tenant,
  logins: Logins,
  graceMs: number,
) => Promise<RequestListener>;

/** The endpoints, by their framework. */
export const FRAMEWORKS: Readonly<Record<string, EndpointFactory>> = {
  Express: (tenant, logins, graceMs) => {
    const authenticate = ({ body, headers }: Request): ReturnType<typeof authenticated> =>
      authenticated(body, headers[PROVED_KEY_HEADER]);
    const once = forExpress.refreshOnce({ tenant, graceMs, authenticate });
    const app = express();

    app.post("/token", express.urlencoded(), once, async (request, response) => {
      if (authenticate(request) === undefined) {
        response.status(401).json(INVALID_CLIENT_RESPONSE);
        return;
      }
      assert.equal(request.acceptsEncodings("gzip"), false);
      const { refresh_token: token = "" } = request.body as Record<string, string>;
      const tokens = await logins.exchange(token);
      response.status(tokens ? 200 : 400).json(tokens ?? INVALID_GRANT_RESPONSE);
      // Throw, so that Express tries to send a second response.
      throw new Error("the endpoint fails after its answer");
    });

    return Promise.resolve(app as RequestListener);
  },
  Fastify: async (tenant, logins, graceMs) => {
    const authenticate = ({ body, headers }: FastifyRequest): ReturnType<typeof authenticated> =>
      authenticated(body, headers[PROVED_KEY_HEADER]);
    const app = fastify();
    app.addContentTypeParser(
      "application/x-www-form-urlencoded",
      { parseAs: "string" },
      (_, body, done) => {
        done(null, Object.fromEntries(new URLSearchParams(body.toString())));
      },
    );

    const hooks = forFastify.refreshOnce({ tenant, graceMs, authenticate });
    app.post("/token", hooks, async (request, reply) => {
      if (authenticate(request) === undefined) {
        return await reply.code(401).send(INVALID_CLIENT_RESPONSE);
      }
      const { refresh_token: token = "" } = request.body as Record<string, string>;
      const tokens = await logins.exchange(token);
      return await reply.code(tokens ? 200 : 400).send(tokens ?? INVALID_GRANT_RESPONSE);
    });

    await app.ready();
    return (request, response) => {
      app.routing(request, response);
    };
  },
  Koa: (tenant, logins, graceMs) => {
    type Context = Koa.Context & { request: { body?: unknown } };
    const authenticate = ({ request, headers }: Context): ReturnType<typeof authenticated> =>
      authenticated(request.body, headers[PROVED_KEY_HEADER]);
    const app = new Koa();

    app.use(async (context, next) => {
      const parts: Buffer[] = [];
      for await (const part of context.req) {
        parts.push(part as Buffer);
      }
      const form = new URLSearchParams(Buffer.concat(parts).toString());
      Object.assign(context.request, { body: Object.fromEntries(form) });
      await next();
    });

    app.use(forKoa.refreshOnce<Context>({ tenant, graceMs, authenticate }));
    app.use(async (context) => {
      if (authenticate(context) === undefined) {
        context.status = 401;
        context.body = INVALID_CLIENT_RESPONSE;
        return;
      }
      assert.equal(context.acceptsEncodings("gzip"), false);
      const { body } = context.request as { body?: unknown };
      const tokens = await logins.exchange((body as Record<string, string>)["refresh_token"] ?? "");
      context.status = tokens ? 200 : 400;
      context.body = tokens ?? INVALID_GRANT_RESPONSE;
    });

    return Promise.resolve(app.callback() as RequestListener);
  },
  "the MCP SDK": (tenant, logins, graceMs) => {
    const provider = {
      clientsStore: {
        getClient: (id: string) => ({
          client_id: id,
          client_secret: SECRETS.get(id),
          redirect_uris: [],
        }),
      },
      exchangeRefreshToken: async (_: unknown, token: string): Promise<Tokens> => {
        const tokens = await logins.exchange(token);
        if (tokens === undefined) {
          throw new Error("the login has ended");
        }
        return tokens;
      },
    } as unknown as OAuthServerProvider;

    const app = express();
    const once = forMcp.refreshOnce(provider, { tenant, graceMs });
    app.use("/token", tokenHandler({ provider: once, rateLimit: false }));
    return Promise.resolve(app as RequestListener);
  },
};

/** Runs one framework's token endpoint on several servers, each with its own Jeton client. */
export class TokenEndpoint implements AsyncDisposable {
  readonly logins = new Logins();
  readonly balancer: Balancer;
  readonly #close: (() => void)[] = [];

  private constructor(balancer: Balancer) {
    this.balancer = balancer;
  }

  static async start(
    make: EndpointFactory,
    tenants: readonly Tenant[],
    graceMs: number,
  ): Promise<TokenEndpoint> {
    const endpoint = new TokenEndpoint(await Balancer.start());
    for (const tenant of tenants) {
      const server = createServer(await make(tenant, endpoint.logins, graceMs));
      server.listen(0, "127.0.0.1");
      await once(server, "listening");
      endpoint.balancer.ports.push((server.address() as AddressInfo).port);
      endpoint.#close.push(() => {
        server.close();
        server.closeAllConnections();
      });
    }

    return endpoint;
  }

  async [Symbol.asyncDispose](): Promise<void> {
    await this.balancer[Symbol.asyncDispose]();
    this.#close.forEach((close) => {
      close();
    });
  }
}
