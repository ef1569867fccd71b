/**
 * Koa middleware that makes the refreshes of an existing token endpoint idempotent.
 *
 * ```ts
 * router.post("/token", refreshOnce({ tenant, authenticate }), async (context) => { … });
 * ```
 */

import { createRefreshDecider, type RefreshOptions } from "../refreshes/token-endpoint.js";

export type { Presenter } from "../refreshes/refresh-once.js";
export type { RefreshOptions } from "../refreshes/token-endpoint.js";

/** The parts of Koa's context that the middleware uses. */
export interface TokenContext {
  readonly request: { readonly body?: unknown };
  status: number;
  body?: unknown;
  set(name: string, value: string): void;
}

/**
 * Creates middleware that runs each refresh once, and replays its response to retries. Register it after the
 * form parser.
 *
 * @throws JetonError `INVALID_REQUEST` if `graceMs` is invalid.
 */
export function refreshOnce<Context extends TokenContext>(
  options: RefreshOptions<Context>,
): (context: Context, next: () => Promise<unknown>) => Promise<void> {
  const decide = createRefreshDecider(options);
  return async (context, next) => {
    const decision = await decide(context, context.request.body);
    if ("status" in decision) {
      context.set("cache-control", "no-store");
      context.status = decision.status;
      context.body = decision.body;
      return;
    }

    try {
      await next();
      await decision.answered?.(context.status, context.body);
    } catch (error) {
      await decision.answered?.(500, undefined);
      throw error;
    }
  };
}
