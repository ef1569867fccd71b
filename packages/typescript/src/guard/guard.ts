/**
 * Authenticates the callers of a resource server, and checks whether their tokens were revoked.
 *
 * ```text
 * token ─▶ signature, issuer, audience, end ─▶ what is revoked, in memory ─▶ claims
 *            └ ended, and in a cookie ─▶ refreshed by one caller for all, in all processes
 * ```
 *
 * The cluster is only asked for a refresh, and while the view of revocations is stale. Callers that can't be
 * checked are refused.
 */

import type { IncomingHttpHeaders } from "node:http";

import { blank, fieldsOf, usable } from "../arguments.js";
import { invalid, type Violation } from "../error.js";
import { LASTING } from "../locks/locks.js";
import { Sharing } from "../operations/sharing.js";
import type { Tenant } from "../tenant.js";
import { digest } from "../tokens/digest.js";
import { now } from "../clock.js";
import { hex } from "../values.js";
import { SKEW_MS } from "../watching/marks.js";
import type { RevocationView } from "../watching/view.js";
import { accessOf, scopesOf, type Claims } from "./claims.js";
import { cookieOf, setCookie, type CookieOptions } from "./cookies.js";
import { Keys, type JwkSet, type KeySource } from "./keys.js";

/** What a token endpoint answers (RFC 6749 §5.1). */
export interface TokenResponse {
  readonly access_token: string;
  readonly refresh_token?: string | undefined;
}

/** Whom a guard lets in. */
export interface GuardOptions extends CookieOptions {
  readonly tenant: Tenant;
  /** The issuer's keys: a key set, the address where they are published, or what gets them. */
  readonly keys: KeySource;
  /** Who issued the tokens (`iss`). */
  readonly issuer: string;
  /** The accepted audiences (`aud`): a token must have one of them. */
  readonly audience: string | readonly string[];
  /** The maximum age of the view of revocations, before the cluster is asked. Default 3 s. */
  readonly maxStalenessMs?: number | undefined;
  /** How far clocks may be apart. Default 5 s. Even with more, no token is admitted over 5 s after its `exp`. */
  readonly clockToleranceMs?: number | undefined;
  /**
   * The claim that names the family of refresh tokens: without it, tokens outlive a family that is revoked
   * by its region or a cap. Default `jeton_family`.
   */
  readonly familyClaim?: string | undefined;
  /** The claim that names the device: without it, tokens outlive a revocation by device. Default `jeton_device`. */
  readonly deviceClaim?: string | undefined;
  /** The cookie that has the access token of clients that send no header. */
  readonly cookie?: string | undefined;
  /** The cookie that has the refresh token. */
  readonly refreshCookie?: string | undefined;
  /**
   * Exchanges that when the access token has ended. Nothing: it is refused, and the caller gets 401. If this throws,
   * the caller gets 503, and may try again.
   */
  readonly refresh?: ((refreshToken: string) => Promise<TokenResponse | undefined>) | undefined;
  /** Gets the cause of a 503 as one line, at most once in 10 s. Default: `console.warn`. */
  readonly log?: ((line: string) => void) | undefined;
}

/** What matters of a request. */
export interface Asking {
  readonly method?: string | undefined;
  readonly headers: IncomingHttpHeaders;
}

/** Who calls, or what to answer instead. The browser must get the cookies in both cases: they have new tokens. */
export type Judged = ({ readonly claims: Claims } | { readonly denied: Denied }) & {
  readonly cookies: readonly string[];
};

/** The answer to a refused caller. */
export interface Denied {
  readonly status: 401 | 403 | 503;
  readonly headers: Readonly<Record<string, string>>;
  readonly body: { readonly error: string; readonly error_description: string };
}

/** The time limit for the cluster's answer if the view can't decide. */
const ASK_MS = 1_000;
/** How long a request waits for the refresh of another one. Its own refresh has no limit. */
const REFRESH_MS = 15_000;
/** The shortest secret of a single flight. */
const SECRET_BYTES_MIN = 16;
const LOG_EVERY_MS = 10_000;

/** What the guards of all frameworks share. */
export class Guard {
  readonly #options: GuardOptions;
  readonly #keys: Keys;
  readonly #view: RevocationView;
  /** The claims of requests that were let in, by their headers: a route may require more scopes than the server. */
  readonly #admitted = new WeakMap<IncomingHttpHeaders, Claims>();
  readonly #refreshing = new Sharing<TokenResponse | undefined>();
  #loggedAt = -Infinity;

  /** @throws JetonError `INVALID_REQUEST`, naming the options that are wrong. */
  constructor(options: GuardOptions) {
    const given = fieldsOf(usable(options, "guard"));
    const { tenant, keys, maxStalenessMs, cookie, refreshCookie, refresh } = given;
    // JavaScript callers may leave out fields without which every request would be let in.
    const violations: Violation[] = (["tenant", "issuer", "audience"] as const)
      .filter((field) => !given[field])
      .map((field) => ({ field, problem: "is missing" }));
    // Elsewhere `null` counts as left out. Here it would turn a check off, or delete a cookie.
    const { familyClaim, deviceClaim, secure, cookieMaxAgeMs } = given;
    const checks = { familyClaim, deviceClaim, secure, cookieMaxAgeMs };
    violations.push(...blank(checks, (it) => it === null || it === ""));
    for (const field of ["clockToleranceMs", "cookieMaxAgeMs"] as const) {
      const ms = given[field] ?? 0;
      if (!Number.isFinite(ms) || ms < 0) {
        violations.push({ field, problem: "is no number from 0 on" });
      }
    }
    const isSet = Array.isArray((keys as Partial<JwkSet> | undefined)?.keys);
    if (!isSet && !(keys instanceof URL) && typeof keys !== "function") {
      const problem = "is no key set: give one, `new URL(…)` or a function";
      violations.push({ field: "keys", problem });
    }
    const some = [refreshCookie, refresh].filter((it) => it !== undefined).length;
    if (some === 1 || (some === 2 && cookie === undefined)) {
      violations.push({ field: "refresh", problem: "needs refreshCookie and cookie, too" });
    }
    if (violations.length > 0) {
      throw invalid(...violations);
    }
    this.#options = { ...given, tenant: tenant.strict() };
    this.#keys = new Keys(keys);
    this.#view = tenant.view({ maxStalenessMs });
  }

  /** Judges a request. The token must have all of these scopes. */
  async judge(asking: Asking, scopes: readonly string[] = []): Promise<Judged> {
    const cookies: string[] = [];
    try {
      const claims = this.#admitted.get(asking.headers) ?? (await this.#identify(asking, cookies));
      this.#admitted.set(asking.headers, claims);
      const has = scopesOf(claims);
      const missing = scopes.filter((scope) => !has.includes(scope));
      if (missing.length > 0) {
        throw denial(403, "insufficient_scope", `it takes the scope ${missing.join(" ")}`);
      }
      return { claims, cookies };
    } catch (error) {
      if (error instanceof Denial) {
        return { denied: error.denied, cookies };
      }
      throw error;
    }
  }

  /** Returns the claims of an active token, or throws a {@link Denial}. A refresh adds to `cookies`. */
  async #identify(asking: Asking, cookies: string[]): Promise<Claims> {
    const { token, isCookie } = this.#shown(asking);
    let claims = await this.#read(token);
    if (claims === undefined && isCookie) {
      claims = await this.#read(await this.#renewed(asking.headers, cookies));
    }
    if (claims === undefined) {
      throw token === undefined
        ? denial(401, "", "a token is needed")
        : denial(401, "invalid_token", "the token has ended");
    }
    await this.#refuseRevoked(claims);
    return claims;
  }

  /** The access token that a request shows, and whether it came in a cookie. */
  #shown({ method, headers }: Asking): { token: string | undefined; isCookie: boolean } {
    const { cookie } = this.#options;
    const [, bearer] = /^bearer +(\S+) *$/iu.exec(headers.authorization ?? "") ?? [];
    const kept = cookie === undefined ? undefined : cookieOf(headers.cookie, cookie);
    if (bearer !== undefined && kept !== undefined && kept !== bearer) {
      throw denial(401, "invalid_request", "the header and the cookie have different tokens");
    }
    // Browsers send cookies whichever site caused the request, and let any site read a WebSocket.
    const isSafe = ["GET", "HEAD", "OPTIONS", undefined].includes(method) && !headers.upgrade;
    if (bearer === undefined && !isSafe && headers["sec-fetch-site"] === "cross-site") {
      throw denial(403, "invalid_request", "another site has sent this");
    }
    return { token: bearer ?? kept, isCookie: bearer === undefined };
  }

  /** Returns the claims of a genuine token, or nothing if it is missing or has ended. */
  async #read(token: string | undefined): Promise<Claims | undefined> {
    if (token === undefined) {
      return undefined;
    }
    const { issuer, audience, clockToleranceMs } = this.#options;
    const clockTolerance = (clockToleranceMs ?? SKEW_MS) / 1_000;
    const verified = await this.#keys
      .verify(token, {
        issuer,
        audience: [audience].flat(),
        clockTolerance,
        requiredClaims: ["exp"],
      })
      .catch(this.#unavailable("the issuer's keys can't be fetched at the moment"));
    if (verified === "ended") {
      return undefined;
    }
    if ("problem" in verified) {
      throw denial(401, "invalid_token", verified.problem);
    }
    // The cluster forgets a revoked token so long after its expiry, whatever the guard tolerates.
    const isForgotten = Number(verified.claims["exp"]) * 1_000 + SKEW_MS <= Date.now();
    return isForgotten ? undefined : verified.claims;
  }

  /** Throws a {@link Denial} if a token was revoked, or if that can't be checked. */
  async #refuseRevoked(claims: Claims): Promise<void> {
    let known;
    try {
      known = accessOf(claims, this.#options);
    } catch (error) {
      throw denial(401, "invalid_token", (error as Error).message);
    }
    const { verdict } = await this.#view
      .checkOrAsk(known, { timeoutMs: ASK_MS })
      .catch(this.#unavailable("revocations can't be checked at the moment"));
    if (verdict !== "active") {
      throw denial(401, "invalid_token", "the token is revoked");
    }
  }

  /** Exchanges a valid refresh token. Returns the new access token, and adds both new tokens to `cookies`. */
  async #renewed(headers: IncomingHttpHeaders, cookies: string[]): Promise<string | undefined> {
    const { cookie, refreshCookie, refresh } = this.#options;
    if (cookie === undefined || refreshCookie === undefined || refresh === undefined) {
      return undefined;
    }
    const old = cookieOf(headers.cookie, refreshCookie);
    if (old === undefined) {
      return undefined;
    }
    const name = hex(digest(old).expose());
    let own: Promise<TokenResponse | undefined> | undefined;
    const shared = this.#refreshing
      .ask(name, now() + REFRESH_MS, undefined, () => (own = this.#exchange(name, old, refresh)))
      .then(({ answer }) => answer);
    const tokens = await shared
      .catch(() => own ?? shared)
      .catch(this.#unavailable("the token can't be refreshed at the moment"));
    if (tokens === undefined) {
      return undefined;
    }
    // Even without an access token, the browser needs the new refresh token. An empty one is none.
    const token = typeof tokens.access_token === "string" ? tokens.access_token : "";
    const next = tokens.refresh_token ?? "";
    cookies.push(setCookie(cookie, token, this.#options));
    cookies.push(setCookie(refreshCookie, next === "" ? old : next, this.#options));
    return token;
  }

  /** One caller in the world exchanges a refresh token, and all get what comes of it. */
  async #exchange(
    name: string,
    old: string,
    refresh: NonNullable<GuardOptions["refresh"]>,
  ): Promise<TokenResponse | undefined> {
    const { locks } = this.#options.tenant;
    // The issuer chooses the length. Whoever can guess a short token has no need to open the result.
    const secret = old.padEnd(SECRET_BYTES_MIN, "\0");
    const options = { secret, timeoutMs: REFRESH_MS, [LASTING]: true };
    const refused = new Error("the issuer refused: the next caller asks it again");
    try {
      const { result } = await locks.singleFlight(`guard/${name}`, options, async () => {
        const tokens = await refresh(old);
        if (!tokens) {
          throw refused;
        }
        return JSON.stringify(tokens);
      });
      // Clients in other languages may have published that there are none.
      const tokens = JSON.parse(Buffer.from(result).toString()) as TokenResponse | null;
      return tokens ?? undefined;
    } catch (error) {
      if (error === refused) {
        return undefined;
      }
      throw error;
    }
  }

  /** Makes the handler of an error that keeps a token from being checked. Only the log gets the cause. */
  #unavailable(words: string): (cause: unknown) => never {
    return (cause) => {
      if (now() >= this.#loggedAt + LOG_EVERY_MS) {
        this.#loggedAt = now();
        const line = `jeton: the guard responds with 503, since ${words}: ${String(cause)}`;
        (this.#options.log ?? console.warn)(line.replace(/[\p{Cc}\s]+/gu, " "));
      }
      const body = { error: "temporarily_unavailable", error_description: words };
      throw new Denial({ status: 503, headers: { "retry-after": "1" }, body });
    };
  }
}

/** Ends the check of a request. */
class Denial extends Error {
  readonly denied: Denied;

  constructor(denied: Denied) {
    super(denied.body.error_description);
    this.denied = denied;
  }
}

/** A refusal as RFC 6750 has it. Without an error: nothing was shown. */
function denial(status: 401 | 403, error: string, words: string): Denial {
  const parameters = error === "" ? "" : ` error="${error}", error_description="${words}"`;
  const body = { error: error || "invalid_request", error_description: words };
  return new Denial({ status, headers: { "www-authenticate": `Bearer${parameters}` }, body });
}
