/** The framework-independent part of the `refreshOnce` middleware. */

import type { Tenant } from "../tenant.js";
import { checkResultMs } from "../values.js";
import { refreshOnce, type Presented, type Presenter, type RepeatOptions } from "./refresh-once.js";

/** Options for the `refreshOnce` middleware. */
export interface RefreshOptions<Request> extends RepeatOptions {
  /** The tenant to use. */
  readonly tenant: Tenant;
  /**
   * Authenticates the client of a request, and verifies its DPoP proof if it has one. If this returns `undefined`, the
   * endpoint itself gets the request, and refuses it.
   */
  readonly authenticate: (
    request: Request,
  ) => Presenter | undefined | Promise<Presenter | undefined>;
}

/** Stores the endpoint's response. The endpoint may send it once the promise resolves. */
export type ResponseHandler = (status: number, body: unknown) => Promise<void>;

/** Whether the middleware or the endpoint responds to a request. */
export type RefreshDecision =
  /** The middleware sends this response, since the token was exchanged already. */
  | { readonly status: 200 | 400; readonly body: object }
  /**
   * The request continues to the token endpoint. `answered` stores the endpoint's response, and is
   * unset if the request is not an authenticated refresh.
   */
  | { readonly answered?: ResponseHandler };

/**
 * The error response for a refresh token that was already exchanged for a different client,
 * proof-of-possession key, scope or resource.
 */
export const REFUSED = {
  error: "invalid_grant",
  error_description:
    "the refresh token was used by another client, or for another key, scope or resource",
} as const;

const NO_COMPRESSION_HEADERS = { "accept-encoding": "identity" };

/** Timeout for the endpoint's response. Afterwards, another request may try the exchange. */
const ENDPOINT_TIMEOUT_MS = 60_000;

/** Returns a function that decides whether a request gets a stored response or reaches the endpoint. */
export function createRefreshDecider<Request>(
  options: RefreshOptions<Request>,
): (request: Request, body: unknown) => Promise<RefreshDecision> {
  checkResultMs(options.graceMs, "graceMs");
  return async (request, body) => {
    const form = (body ?? {}) as Record<string, unknown>;
    const { grant_type: type, refresh_token: refreshToken } = form;
    if (type !== "refresh_token" || typeof refreshToken !== "string" || refreshToken === "") {
      return {};
    }
    const presenter = await options.authenticate(request);
    // Disable compression for this request, because the middleware must parse the response in order
    // to store it.
    Object.assign((request as { headers?: object }).headers ?? {}, NO_COMPRESSION_HEADERS);
    return presenter ? await decideRefresh({ ...presenter, refreshToken, form }, options) : {};
  };
}

async function decideRefresh(
  presented: Presented,
  options: RefreshOptions<never>,
): Promise<RefreshDecision> {
  return await new Promise((resolve, reject) => {
    const runEndpoint = async (): Promise<object | undefined> =>
      await new Promise((response) => {
        const timer = setTimeout(response, ENDPOINT_TIMEOUT_MS, undefined).unref();
        const answered: ResponseHandler = async (status, body) => {
          clearTimeout(timer);
          response(status === 200 ? tokensIn(body) : undefined);
          await exchange.catch(() => undefined);
        };
        // Let the request continue to the endpoint. The lock stays held until the endpoint responds
        // or times out.
        resolve({ answered });
      });

    const exchange = refreshOnce(options.tenant, presented, runEndpoint, options);
    // Respond with another request's result. If this request has run the endpoint itself, the
    // promise is already resolved, so the call of `resolve` below has no effect.
    exchange.then((body) => {
      resolve(body === undefined ? { status: 400, body: REFUSED } : { status: 200, body });
    }, reject);
  });
}

/** Parses a response body, given as JSON or as an object. Returns `undefined` if it has no access token. */
function tokensIn(body: unknown): object | undefined {
  try {
    const isJson = typeof body === "string" || body instanceof Uint8Array;
    const response: unknown = isJson ? JSON.parse(Buffer.from(body as string).toString()) : body;
    const isTokens =
      typeof response === "object" && response !== null && "access_token" in response;
    return isTokens ? response : undefined;
  } catch {
    return undefined;
  }
}
