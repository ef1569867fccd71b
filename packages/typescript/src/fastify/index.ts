/**
 * A hook for Fastify. Admits requests with a valid token that was not revoked.
 *
 * ```ts
 * app.addHook("onRequest", guard({ tenant, keys: new URL(`${issuer}/jwks`), issuer, audience: "api" }));
 * app.get("/me", (request) => request.auth?.["sub"]);
 * ```
 */

import type { FastifyReply, FastifyRequest } from "fastify";

import type { Claims } from "../guard/claims.js";
import { Guard, type GuardOptions } from "../guard/guard.js";

export { refreshOnce, type RefreshHooks } from "./refresh-once.js";
export type { Presenter } from "../refreshes/refresh-once.js";
export type { RefreshOptions } from "../refreshes/token-endpoint.js";
export type { GuardOptions, TokenResponse } from "../guard/guard.js";
export type { Claims } from "../guard/claims.js";
export type { Jwk, JwkSet, KeySource } from "../guard/keys.js";

declare module "fastify" {
  interface FastifyRequest {
    /** The claims of the caller's token: see `jeton-client/fastify`. */
    auth?: Claims;
  }
}

/** A function for the hook `onRequest`, of the server or of a route. */
export type Hook = (request: FastifyRequest, reply: FastifyReply) => Promise<void>;

/** The hook, and more of the same for single routes. */
export interface GuardHook extends Hook {
  /** The same guard for routes that take these scopes. */
  readonly scopes: (...scopes: readonly string[]) => Hook;
}

/**
 * Makes the hook. Keep it for the whole process: it has a view of what is revoked.
 *
 * @throws JetonError `INVALID_REQUEST` if the options are wrong.
 */
export function guard(options: GuardOptions): GuardHook {
  const guard = new Guard(options);
  const scopes =
    (...scopes: readonly string[]): Hook =>
    async (request, reply) => {
      const judged = await guard.judge(request, scopes);
      for (const cookie of judged.cookies) {
        void reply.header("set-cookie", cookie);
      }
      if ("denied" in judged) {
        const { status, headers, body } = judged.denied;
        await reply.code(status).headers(headers).send(body);
        // Before 5.12.9, Fastify runs the route if the caller leaves while an `onSend` hook waits.
        void reply.hijack();
        return;
      }
      request.auth = judged.claims;
    };
  return Object.assign(scopes(), { scopes });
}
