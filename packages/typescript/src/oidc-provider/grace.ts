/**
 * Handles refresh tokens that are presented twice: by two tabs of a browser, or by a phone that never received the response.
 *
 * The provider handles each of these requests by itself, from authenticating the client and its key to the new
 * access token. But a refresh token is exchanged once, and all requests get the same successor:
 *
 * ```text
 * find(old)      exchanged within its grace: the provider sees a fresh token, and its successor is remembered
 * consume(old)   waits for the successor
 * upsert(new)    in one step: old is consumed, new stored, and `new` sealed under `old`
 *                another request was faster: its successor counts, and this one is dropped
 * the response   contains the successor, and the first such response starts the grace
 * ```
 *
 * If the process exits before `upsert`, nothing has changed. If it exits later, the client's retry
 * gets the successor. The grace period starts only when a response delivers the successor, so it
 * can't expire during an outage or a suspension that prevents the delivery.
 *
 * With the option `subject`, a family makes these decisions instead: see `families.ts`.
 */

import { checkResultMs } from "../values.js";
import { ProtocolError } from "./protocol-error.js";
import {
  hasPlaceholderSession,
  requests,
  type ProviderContext,
  type ProviderRequest,
} from "./request.js";
import { setMoveCookie } from "./session-move.js";

/**
 * Creates middleware for `oidc-provider`. A client that presents a refresh token again within its
 * grace gets the same successor, if the provider accepts the client's credentials and
 * proof-of-possession key. After the grace period, the provider treats the token as stolen. The
 * middleware also lets the adapter send independent calls of a request together.
 *
 * `graceMs` defaults to the tenant's grace if the adapter has the option `subject`, and else to 30 s.
 *
 * ```ts
 * provider.use(refreshGrace());
 * ```
 *
 * @throws JetonError `INVALID_REQUEST` if the grace is not 0 to 1 h.
 */
export function refreshGrace({ graceMs: input }: { readonly graceMs?: number | undefined } = {}): (
  context: ProviderContext,
  next: () => Promise<unknown>,
) => Promise<void> {
  checkResultMs(input, "graceMs");
  const graceMs = Math.max(1, input ?? 30_000);
  return async (context, next) => {
    const request: ProviderRequest = {
      context,
      graceMs,
      familyGraceMs: input,
      login: {},
      earlyWrites: new Map(),
    };
    try {
      await requests.run(request, next).catch((error: unknown) => {
        // If a change of the session's id fails, the provider renders an error page, and retries
        // the change. If the retry fails too, the provider throws. Ignore that error, because Koa
        // would replace the page with its own, without the cookie that has the session's new id.
        if (request.sessionMove === undefined || !hasFailed(context)) {
          throw error;
        }
      });
      await finish(request);
    } catch (error) {
      await Promise.allSettled(request.earlyWrites.values());
      request.reportUndelivered?.();
      throw error;
    }
  };
}

/** Waits for the request's writes, and corrects the provider's response according to their results. */
async function finish(request: ProviderRequest): Promise<void> {
  const { context } = request;
  try {
    await Promise.all(request.earlyWrites.values());
    if (!hasFailed(context)) {
      await request.verify?.();
      await request.markAccessToken?.();
    }
  } catch (cause) {
    if (!hasFailed(context)) {
      // A write has failed that the provider didn't wait for, so the provider has built a
      // successful response. Replace that response with an error.
      const refusal = cause instanceof ProtocolError ? cause : undefined;
      const { status = 500, error = "server_error", error_description } = refusal ?? {};
      Object.assign(context, { status, body: { error, error_description } });
      context.oidc?.provider?.emit(refusal ? "grant.error" : "server_error", context, cause);
    }
  }

  if (hasFailed(context)) {
    // Remove the redirect from a failed response. The provider builds it before it saves the
    // session, and it may contain an ID token.
    context.remove?.("location");
  }
  if (hasFailed(context) || context.res?.destroyed) {
    request.reportUndelivered?.();
  }

  // Don't let an empty session's cookie replace a cookie whose session wasn't found. That session
  // may be suspended, or another tab may just have received its new id.
  if (request.sessionMove !== undefined) {
    keepSessionCookie(context);
    setMoveCookie(context, request.sessionMove);
  } else if (request.isSessionRefused || hasPlaceholderSession(request)) {
    keepSessionCookie(context);
  }

  const { body } = context;
  if (!hasTokens(body)) {
    return;
  }
  if (request.successor === undefined) {
    await request.consume?.();
  } else if ("refresh_token" in body) {
    context.body = { ...body, refresh_token: request.successor };
  }

  request.startGrace?.();
}

/**
 * Removes the session cookie from the response, so that the browser keeps its current cookie. That
 * cookie may belong to a suspended session or to a newer login.
 */
function keepSessionCookie({ oidc, res }: ProviderContext): void {
  const name = oidc?.provider?.cookieName?.("session");
  const cookies = res?.getHeader("set-cookie");
  if (name !== undefined && Array.isArray(cookies) && res?.headersSent === false) {
    const others = cookies.filter(
      (cookie) => !cookie.startsWith(`${name}=`) && !cookie.startsWith(`${name}.`),
    );
    res.setHeader("set-cookie", others);
  }
}

function hasTokens(body: unknown): body is object {
  return typeof body === "object" && body !== null && "access_token" in body;
}

function hasFailed({ status = 200 }: ProviderContext): boolean {
  return status >= 400;
}

/** Returns the current request if it is a refresh with this token. */
export function exchangeOf(token: string): ProviderRequest | undefined {
  const request = requests.getStore();
  const { grant_type: type, refresh_token: presented } = request?.context.oidc?.params ?? {};
  return type === "refresh_token" && presented === token ? request : undefined;
}
