/** A token endpoint of one's own that answers a refresh once, and repeats it safely. */

import type { IncomingMessage, ServerResponse } from "node:http";

import { turns, type Answered, type RefreshOptions } from "../refreshes/token-endpoint.js";

/**
 * Makes the middleware. Register it after the parser of the form, and before the endpoint itself:
 *
 * ```ts
 * app.post("/token", express.urlencoded(), refreshOnce({ tenant, authenticate }), (request, response) => { … });
 * ```
 */
export function refreshOnce<Request extends IncomingMessage & { body?: unknown }>(
  options: RefreshOptions<Request>,
): (request: Request, response: ServerResponse, next: (error?: unknown) => void) => void {
  const turnOf = turns(options);
  return (request, response, next) => {
    const answer = async (): Promise<void> => {
      const turn = await turnOf(request, request.body);
      if ("status" in turn) {
        const headers = { "content-type": "application/json", "cache-control": "no-store" };
        response.writeHead(turn.status, headers);
        response.end(JSON.stringify(turn.body));
        return;
      }
      if (turn.answered !== undefined) {
        holdBack(response, turn.answered);
      }
      next();
    };
    answer().catch(next);
  };
}

/** Sends a response only after its content was stored, even if the client has disconnected by then. */
function holdBack(response: ServerResponse, answered: Answered): void {
  const [write, end] = [response.write.bind(response), response.end.bind(response)];
  const parts: Buffer[] = [];
  const see = (part: unknown, encoding: unknown): void => {
    if (typeof part === "string") {
      const named = typeof encoding === "string" ? (encoding as BufferEncoding) : undefined;
      parts.push(Buffer.from(part, named));
    } else if (part instanceof Uint8Array) {
      parts.push(Buffer.from(part));
    }
  };
  let ended = false;
  response.write = (...args: unknown[]): boolean => {
    if (ended) {
      return true;
    }
    see(args[0], args[1]);
    return write(...(args as Parameters<typeof write>));
  };
  response.end = (...args: unknown[]): ServerResponse => {
    // Something may answer once more while this waits: an error handler, for example.
    if (ended) {
      return response;
    }
    ended = true;
    see(args[0], args[1]);
    const { statusCode, headersSent } = response;
    const headers = Object.entries(response.getHeaders());
    void answered(statusCode, Buffer.concat(parts)).then(() => {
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
