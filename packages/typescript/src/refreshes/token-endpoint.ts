/** What middleware of all frameworks does for a token endpoint whose answers it only sees pass by. */

import type { Tenant } from "../tenant.js";
import { checkResultMs } from "../values.js";
import { refreshOnce, type Presented, type Presenter, type RepeatOptions } from "./refresh-once.js";

/** How a token endpoint repeats its answers. */
export interface RefreshOptions<Request> extends RepeatOptions {
  readonly tenant: Tenant;
  /**
   * Authenticates the client of a request, and verifies its DPoP proof if it has one. If this returns nothing, the
   * endpoint itself gets the request, and refuses it.
   */
  readonly authenticate: (
    request: Request,
  ) => Presenter | undefined | Promise<Presenter | undefined>;
}

/** Takes the endpoint's response. The endpoint may send it once this has returned. */
export type Answered = (status: number, body: unknown) => Promise<void>;

/** What becomes of a request. */
export type Turn =
  /** The middleware sends this response, since the token was exchanged already. */
  | { readonly status: 200 | 400; readonly body: object }
  /** The endpoint responds. `answered` is missing if that is no refresh, or its client isn't authenticated. */
  | { readonly answered?: Answered };

/** What is answered if the token was exchanged for another request. */
export const REFUSED = {
  error: "invalid_grant",
  error_description:
    "the refresh token was used by another client, or for another key, scope or resource",
} as const;

const UNCOMPRESSED = { "accept-encoding": "identity" };

/** How long an endpoint may take: then another request may try. */
const ANSWER_MS = 60_000;

/** Returns a function that waits until it is known who responds to a request with this form. */
export function turns<Request>(
  options: RefreshOptions<Request>,
): (request: Request, body: unknown) => Promise<Turn> {
  checkResultMs(options.graceMs, "graceMs");
  return async (request, body) => {
    const form = (body ?? {}) as Record<string, unknown>;
    const { grant_type: type, refresh_token: refreshToken } = form;
    if (type !== "refresh_token" || typeof refreshToken !== "string" || refreshToken === "") {
      return {};
    }
    const presenter = await options.authenticate(request);
    // A compressed response couldn't be stored.
    Object.assign((request as { headers?: object }).headers ?? {}, UNCOMPRESSED);
    return presenter ? await turnOf({ ...presenter, refreshToken, form }, options) : {};
  };
}

async function turnOf(presented: Presented, options: RefreshOptions<never>): Promise<Turn> {
  return await new Promise((resolve, reject) => {
    const askEndpoint = async (): Promise<object | undefined> =>
      await new Promise((answer) => {
        const timer = setTimeout(answer, ANSWER_MS, undefined).unref();
        const answered: Answered = async (status, body) => {
          clearTimeout(timer);
          answer(status === 200 ? tokensIn(body) : undefined);
          await answering.catch(() => undefined);
        };
        resolve({ answered });
      });
    const answering = refreshOnce(options.tenant, presented, askEndpoint, options);
    answering.then((body) => {
      resolve(body === undefined ? { status: 400, body: REFUSED } : { status: 200, body });
    }, reject);
  });
}

/** The tokens in the body of a response, which is JSON or still an object. */
function tokensIn(body: unknown): object | undefined {
  try {
    const isJson = typeof body === "string" || body instanceof Uint8Array;
    const answer: unknown = isJson ? JSON.parse(Buffer.from(body as string).toString()) : body;
    const isTokens = typeof answer === "object" && answer !== null && "access_token" in answer;
    return isTokens ? answer : undefined;
  } catch {
    return undefined;
  }
}
