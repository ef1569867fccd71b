/** Makes the refreshes of an existing token endpoint idempotent. */

import type { IncomingMessage, ServerResponse } from "node:http";

import {
  createRefreshDecider,
  type ResponseHandler,
  type RefreshOptions,
} from "../refreshes/token-endpoint.js";

/**
 * Creates middleware that runs each refresh once, and replays its response to retries. Throws
 * `INVALID_REQUEST` if `graceMs` is invalid. Register it after the form parser, and before the endpoint:
 *
 * ```ts
 * app.post("/token", express.urlencoded(), refreshOnce({ tenant, authenticate }), (request, response) => { … });
 * ```
 */
export function refreshOnce<Request extends IncomingMessage & { body?: unknown }>(
  options: RefreshOptions<Request>,
): (request: Request, response: ServerResponse, next: (error?: unknown) => void) => void {
  const decide = createRefreshDecider(options);
  return (request, response, next) => {
    const handle = async (): Promise<void> => {
      const decision = await decide(request, request.body);
      if ("status" in decision) {
        const headers = { "content-type": "application/json", "cache-control": "no-store" };
        response.writeHead(decision.status, headers);
        response.end(JSON.stringify(decision.body));
        return;
      }

      if (decision.answered !== undefined) {
        deferResponse(response, decision.answered);
      }

      next();
    };

    handle().catch(next);
  };
}

/**
 * Patches `response.end`, so that the response completes only after the callback `answered` has
 * stored the response body. The body is stored even if the client has disconnected.
 */
function deferResponse(response: ServerResponse, answered: ResponseHandler): void {
  const write = response.write.bind(response);
  const end = response.end.bind(response);
  const parts: Buffer[] = [];
  const captureChunk = (part: unknown, encoding: unknown): void => {
    if (typeof part === "string") {
      const charset = typeof encoding === "string" ? (encoding as BufferEncoding) : undefined;
      parts.push(Buffer.from(part, charset));
    } else if (part instanceof Uint8Array) {
      parts.push(Buffer.from(part));
    }
  };

  let ended = false;
  response.write = (...args: unknown[]): boolean => {
    if (ended) {
      return true;
    }
    captureChunk(args[0], args[1]);
    return write(...(args as Parameters<typeof write>));
  };

  response.end = (...args: unknown[]): ServerResponse => {
    // Other code, such as an error handler, may call `end` again while the response is being stored.
    if (ended) {
      return response;
    }

    ended = true;
    captureChunk(args[0], args[1]);
    const { statusCode, headersSent } = response;
    const headers = Object.entries(response.getHeaders());

    void answered(statusCode, Buffer.concat(parts)).then(() => {
      // Undo any changes that other code made to the status or headers during the wait.
      if (!headersSent) {
        response.getHeaderNames().forEach((name) => {
          response.removeHeader(name);
        });
        headers.forEach(([name, value]) => response.setHeader(name, value ?? ""));
        response.statusCode = statusCode;
      }
      end(...(args as Parameters<typeof end>));
    });

    return response;
  };
}
