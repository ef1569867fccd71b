/** What middleware of all frameworks does for a token endpoint whose answers it only sees pass by. */

import type { Tenant } from "../tenant.js";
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

/** What becomes of a request. */
export type Turn =
  /** It is answered already. Missing: the answer was for another request. */
  | { readonly is: "answered"; readonly answer: object | undefined }
  /**
   * The endpoint answers the request, and passes its answer to `answered`. It may send the answer once that has
   * returned.
   */
  | { readonly is: "first"; readonly answered: (answer: unknown) => Promise<void> };

/** What is answered if the token was exchanged for another request. */
export const REFUSED = {
  error: "invalid_grant",
  error_description:
    "the refresh token was used by another client, or for another key, scope or resource",
} as const;

/** How long an endpoint may take: then another request may try. */
const ANSWER_MS = 60_000;

/** What a form of the token endpoint presents; nothing if it is no refresh, or its client isn't authenticated. */
export async function presentedIn<Request>(
  body: unknown,
  request: Request,
  { authenticate }: RefreshOptions<Request>,
): Promise<Presented | undefined> {
  const form = (body ?? {}) as Record<string, unknown>;
  const { grant_type: type, refresh_token: refreshToken } = form;
  if (type !== "refresh_token" || typeof refreshToken !== "string" || refreshToken === "") {
    return undefined;
  }
  const presenter = await authenticate(request);
  return presenter && { ...presenter, refreshToken, form };
}

/** Waits until it is known who answers a request. */
export async function turnOf(
  tenant: Tenant,
  presented: Presented,
  options: RepeatOptions,
): Promise<Turn> {
  return await new Promise((resolve, reject) => {
    const answering = refreshOnce(
      tenant,
      presented,
      async () =>
        await new Promise<object | undefined>((answer) => {
          const timer = setTimeout(answer, ANSWER_MS, undefined);
          timer.unref();
          const answered = async (given: unknown): Promise<void> => {
            clearTimeout(timer);
            answer(isTokens(given) ? given : undefined);
            await answering.catch(() => undefined);
          };
          resolve({ is: "first", answered });
        }),
      options,
    );
    answering.then((answer) => {
      resolve({ is: "answered", answer });
    }, reject);
  });
}

/** What an endpoint has answered, if these are tokens: as JSON, or as it was before. */
export function tokensIn(status: number, body: unknown): unknown {
  if (status !== 200 || !(typeof body === "string" || body instanceof Uint8Array)) {
    return status === 200 ? body : undefined;
  }
  try {
    return JSON.parse(Buffer.from(body as string).toString());
  } catch {
    return undefined;
  }
}

function isTokens(answer: unknown): answer is object {
  return typeof answer === "object" && answer !== null && "access_token" in answer;
}
