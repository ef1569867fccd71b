/** A token endpoint of one's own that answers a refresh once, and repeats it safely. */

import type { FastifyReply, FastifyRequest } from "fastify";

import { turns, type Answered, type RefreshOptions } from "../refreshes/token-endpoint.js";

/** Hooks of a route. */
export interface RefreshHooks {
  readonly preHandler: (request: FastifyRequest, reply: FastifyReply) => Promise<unknown>;
  readonly onSend: (
    request: FastifyRequest,
    reply: FastifyReply,
    payload: unknown,
  ) => Promise<unknown>;
}

/**
 * Makes the hooks of the route that is the token endpoint:
 *
 * ```ts
 * app.post("/token", refreshOnce({ tenant, authenticate }), async (request) => { … });
 * ```
 */
export function refreshOnce(options: RefreshOptions<FastifyRequest>): RefreshHooks {
  const turnOf = turns(options);
  const waiting = new WeakMap<FastifyRequest, Answered | undefined>();
  return {
    preHandler: async (request, reply) => {
      const turn = await turnOf(request, request.body);
      if ("status" in turn) {
        await reply.code(turn.status).header("cache-control", "no-store").send(turn.body);
        // As in the guard: the route must not run, even if the caller has left.
        void reply.hijack();
      } else {
        waiting.set(request, turn.answered);
      }
    },
    onSend: async (request, reply, payload) => {
      await waiting.get(request)?.(reply.statusCode, payload);
      return payload;
    },
  };
}
