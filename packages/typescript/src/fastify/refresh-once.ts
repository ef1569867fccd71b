/** Makes the refreshes of an existing token endpoint idempotent. */

import type { FastifyReply, FastifyRequest } from "fastify";

import {
  createRefreshDecider,
  type ResponseHandler,
  type RefreshOptions,
} from "../refreshes/token-endpoint.js";

/** The route hooks that {@link refreshOnce} returns. */
export interface RefreshHooks {
  readonly preHandler: (request: FastifyRequest, reply: FastifyReply) => Promise<unknown>;
  readonly onSend: (
    request: FastifyRequest,
    reply: FastifyReply,
    payload: unknown,
  ) => Promise<unknown>;
}

/**
 * Creates route hooks that run each refresh once, and replay its response to retries. Throws
 * `INVALID_REQUEST` if `graceMs` is invalid.
 *
 * ```ts
 * app.post("/token", refreshOnce({ tenant, authenticate }), async (request) => { … });
 * ```
 */
export function refreshOnce(options: RefreshOptions<FastifyRequest>): RefreshHooks {
  const decide = createRefreshDecider(options);
  const responseHandlers = new WeakMap<FastifyRequest, ResponseHandler | undefined>();
  return {
    preHandler: async (request, reply) => {
      const decision = await decide(request, request.body);
      if ("status" in decision) {
        await reply.code(decision.status).header("cache-control", "no-store").send(decision.body);
        // Hijack the reply, so that the route doesn't run even if the client has disconnected.
        void reply.hijack();
      } else {
        responseHandlers.set(request, decision.answered);
      }
    },
    onSend: async (request, reply, payload) => {
      await responseHandlers.get(request)?.(reply.statusCode, payload);
      return payload;
    },
  };
}
