/**
 * Middleware for Express and compatible frameworks. Admits requests with a valid token that was not revoked.
 *
 * ```ts
 * app.use("/api", guard({ tenant, keys: new URL(`${issuer}/jwks`), issuer, audience: "api" }));
 * app.get("/api/me", (request, response) => response.json(request.auth?.["sub"]));
 * ```
 */

import type { IncomingMessage, ServerResponse } from "node:http";

import type { Claims } from "../guard/claims.js";
import { Guard, type GuardOptions } from "../guard/guard.js";

export { refreshOnce } from "./refresh-once.js";
export type { Presenter } from "../refreshes/refresh-once.js";
export type { RefreshOptions } from "../refreshes/token-endpoint.js";
export type { GuardOptions, TokenResponse } from "../guard/guard.js";
export type { Claims } from "../guard/claims.js";
export type { Jwk, JwkSet, KeySource } from "../guard/keys.js";

declare global {
  // eslint-disable-next-line @typescript-eslint/no-namespace -- Express requires this name.
  namespace Express {
    interface Request {
      /** The claims of the caller's token: see `jeton-client/express`. */
      auth?: Claims;
    }
  }
}

/** A function that Express calls with each request. */
export type Handler = (
  request: IncomingMessage & { auth?: Claims },
  response: ServerResponse,
  next: (error?: unknown) => void,
) => void;

/** The middleware, and more of the same for single routes. */
export interface GuardHandler extends Handler {
  /** The same guard for routes that take these scopes. */
  readonly scopes: (...scopes: readonly string[]) => Handler;
}

/**
 * Makes the middleware. Keep it for the whole process: it has a view of what is revoked.
 *
 * @throws JetonError `INVALID_REQUEST` if the options are wrong.
 */
export function guard(options: GuardOptions): GuardHandler {
  const guard = new Guard(options);
  const scopes =
    (...scopes: readonly string[]): Handler =>
    (request, response, next) => {
      const answer = guard.judge(request, scopes).then((judged) => {
        judged.cookies.forEach((cookie) => response.appendHeader("set-cookie", cookie));
        if ("denied" in judged) {
          const { status, headers, body } = judged.denied;
          response.writeHead(status, { ...headers, "content-type": "application/json" });
          response.end(JSON.stringify(body));
          return;
        }
        request.auth = judged.claims;
        next();
      });
      // No header can be written if something else has answered meanwhile: a time limit, for example.
      answer.catch(next);
    };
  return Object.assign(scopes(), { scopes });
}
