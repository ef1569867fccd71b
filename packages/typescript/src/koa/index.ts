/**
 * Middleware for Koa: a token endpoint of one's own that answers a refresh once, and repeats it safely.
 *
 * ```ts
 * router.post("/token", refreshOnce({ tenant, authenticate }), async (context) => { … });
 * ```
 */

import { turns, type RefreshOptions } from "../refreshes/token-endpoint.js";

export type { Presenter } from "../refreshes/refresh-once.js";
export type { RefreshOptions } from "../refreshes/token-endpoint.js";

/** What is needed of Koa's context. */
export interface TokenContext {
  readonly request: { readonly body?: unknown };
  status: number;
  body?: unknown;
  set(name: string, value: string): void;
}

/** Makes the middleware. Register it after the parser of the form. */
export function refreshOnce<Context extends TokenContext>(
  options: RefreshOptions<Context>,
): (context: Context, next: () => Promise<unknown>) => Promise<void> {
  const turnOf = turns(options);
  return async (context, next) => {
    const turn = await turnOf(context, context.request.body);
    if ("status" in turn) {
      context.set("cache-control", "no-store");
      context.status = turn.status;
      context.body = turn.body;
      return;
    }
    try {
      await next();
      await turn.answered?.(context.status, context.body);
    } catch (error) {
      await turn.answered?.(500, undefined);
      throw error;
    }
  };
}
