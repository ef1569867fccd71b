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

import { invalid, type Violation } from "../error.js";
import { Sharing } from "../operations/sharing.js";
import type { Tenant } from "../tenant.js";
import { digest } from "../tokens/digest.js";
import { now } from "../clock.js";
import { hex } from "../values.js";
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
  /** How far clocks may be apart when ends are compared. Default 5 s. */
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

/** A misspelt option, such as the name of a claim, could admit revoked tokens. */
const OPTIONS =
  `tenant keys issuer audience maxStalenessMs clockToleranceMs familyClaim deviceClaim log
  cookie refreshCookie refresh secure cookieDomain cookieMaxAgeMs`.split(/\s+/u);

/** What matters of a request. */
export interface Asking {
  readonly method?: string | undefined;
  readonly headers: IncomingHttpHeaders;
}

/** Who calls, and cookies that the answer has to set; or what to answer instead. */
export type Judged =
  | { readonly claims: Claims; readonly cookies: readonly string[] }
  /** The cookies have new tokens: the browser must get them, whatever becomes of the request. */
  | { readonly denied: Denied; readonly cookies?: readonly string[] };

/** The answer to a refused caller. */
export interface Denied {
  readonly status: 401 | 403 | 503;
  readonly headers: Readonly<Record<string, string>>;
  readonly body: { readonly error: string; readonly error_description: string };
}

/** The time limit for the cluster's answer if the view can't decide. */
const ASK_MS = 1_000;
/** The time limit for a refresh, in any process. */
const REFRESH_MS = 15_000;
/** The shortest secret of a single flight. */
const SECRET_BYTES_MIN = 16;
const LOG_EVERY_MS = 10_000;

/** What the guards of all frameworks share. */
export class Guard {
  readonly #options: GuardOptions;
  readonly #keys: Keys;
  readonly #view: RevocationView;
  /** Requests that were let in, by their headers. */
  readonly #judged = new WeakMap<IncomingHttpHeaders, Extract<Judged, { claims: Claims }>>();
  readonly #refreshing = new Sharing<TokenResponse | undefined>();
  #loggedAt = -Infinity;

  /** @throws JetonError `INVALID_REQUEST`, naming all that is wrong. */
  constructor(options: GuardOptions) {
    const { tenant, keys, maxStalenessMs, cookie, refreshCookie, refresh } = options;
    const violations: Violation[] = Object.keys(options)
      .filter((name) => !OPTIONS.includes(name))
      .map((field) => ({ field, problem: `is unknown: there are ${OPTIONS.join(", ")}` }));
    // JavaScript callers may leave out fields without which every request would be let in.
    for (const field of ["tenant", "issuer", "audience"] as const) {
      if (([undefined, ""] as unknown[]).includes(options[field])) {
        violations.push({ field, problem: "is missing" });
      }
    }
    for (const field of ["clockToleranceMs", "cookieMaxAgeMs"] as const) {
      const ms = options[field] ?? 0;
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
    this.#options = { ...options, tenant: tenant.strict() };
    this.#keys = new Keys(keys);
    this.#view = tenant.view({ maxStalenessMs });
  }

  /** Judges a request. The token must have all of these scopes. */
  async judge(asking: Asking, scopes: readonly string[] = []): Promise<Judged> {
    const earlier = this.#judged.get(asking.headers);
    const judged = earlier ?? (await this.#identify(asking));
    if ("denied" in judged) {
      return judged;
    }
    const { claims, cookies } = judged;
    // A route may require more scopes than the server: the cookies are already set.
    this.#judged.set(asking.headers, { claims, cookies: [] });
    const has = scopesOf(claims);
    const missing = scopes.filter((scope) => !has.includes(scope));
    return missing.length > 0
      ? { ...denied(403, "insufficient_scope", `it takes the scope ${missing.join(" ")}`), cookies }
      : judged;
  }

  async #identify(asking: Asking): Promise<Judged> {
    const shown = this.#shown(asking);
    if ("denied" in shown) {
      return shown;
    }
    let read = shown.token === undefined ? "ended" : await this.#read(shown.token);
    let cookies: readonly string[] = [];
    if (read === "ended" && shown.isCookie) {
      const renewed = await this.#renewed(asking.headers);
      if (renewed !== undefined && "denied" in renewed) {
        return renewed;
      }
      if (renewed !== undefined) {
        ({ cookies } = renewed);
        read = await this.#read(renewed.token);
      }
    }
    if (read === "ended") {
      return shown.token === undefined
        ? denied(401, "", "a token is needed")
        : denied(401, "invalid_token", "the token has ended");
    }
    const refused = "denied" in read ? read : await this.#revoked(read.claims);
    return "claims" in read && refused === undefined
      ? { claims: read.claims, cookies }
      : { ...(refused as { denied: Denied }), cookies };
  }

  /** The access token that a request shows, and whether it came in a cookie. */
  #shown({ method, headers }: Asking): { token?: string; isCookie: boolean } | { denied: Denied } {
    const { cookie } = this.#options;
    const [, bearer] = /^bearer +(\S+) *$/iu.exec(headers.authorization ?? "") ?? [];
    const kept = cookie === undefined ? undefined : cookieOf(headers.cookie, cookie);
    if (bearer !== undefined) {
      return kept !== undefined && kept !== bearer
        ? denied(401, "invalid_request", "the header and the cookie have different tokens")
        : { token: bearer, isCookie: false };
    }
    // Browsers send cookies whichever site caused the request, and let any site read a WebSocket.
    const isSafe = ["GET", "HEAD", "OPTIONS", undefined].includes(method) && !headers.upgrade;
    if (!isSafe && headers["sec-fetch-site"] === "cross-site") {
      return denied(403, "invalid_request", "another site has sent this");
    }
    return kept === undefined ? { isCookie: true } : { token: kept, isCookie: true };
  }

  /** Returns the claims of a genuine token. */
  async #read(text: string): Promise<{ claims: Claims } | { denied: Denied } | "ended"> {
    const { issuer, audience, clockToleranceMs } = this.#options;
    const clockTolerance = (clockToleranceMs ?? 5_000) / 1_000;
    const demands = {
      issuer,
      audience: [audience].flat(),
      clockTolerance,
      requiredClaims: ["exp"],
    };
    try {
      const verified = await this.#keys.verify(text, demands);
      return verified !== "ended" && "problem" in verified
        ? denied(401, "invalid_token", verified.problem)
        : verified;
    } catch (error) {
      return this.#unavailable("the issuer's keys can't be fetched at the moment", error);
    }
  }

  /** Returns the refusal if a token was revoked, or if that can't be checked. */
  async #revoked(claims: Claims): Promise<{ denied: Denied } | undefined> {
    const { familyClaim = "jeton_family", deviceClaim = "jeton_device" } = this.#options;
    let known;
    try {
      known = accessOf(claims, familyClaim, deviceClaim);
    } catch (error) {
      return denied(401, "invalid_token", (error as Error).message);
    }
    try {
      const { verdict } = await this.#view.checkOrAsk(known, { timeoutMs: ASK_MS });
      return verdict === "active"
        ? undefined
        : denied(401, "invalid_token", "the token is revoked");
    } catch (error) {
      return this.#unavailable("revocations can't be checked at the moment", error);
    }
  }

  /** Exchanges a valid refresh token for new tokens. */
  async #renewed(
    headers: IncomingHttpHeaders,
  ): Promise<{ token: string; cookies: string[] } | { denied: Denied } | undefined> {
    const { cookie, refreshCookie, refresh } = this.#options;
    if (cookie === undefined || refreshCookie === undefined || refresh === undefined) {
      return undefined;
    }
    const old = cookieOf(headers.cookie, refreshCookie);
    if (old === undefined) {
      return undefined;
    }
    const name = hex(digest(old).expose());
    let tokens;
    try {
      const ask = async (): Promise<TokenResponse | undefined> =>
        await this.#exchange(name, old, refresh);
      tokens = (await this.#refreshing.ask(name, now() + REFRESH_MS, undefined, ask)).answer;
    } catch (error) {
      return this.#unavailable("the token can't be refreshed at the moment", error);
    }
    if (tokens === undefined) {
      return undefined;
    }
    // Even without an access token, the browser needs the new refresh token. An empty one is none.
    const token = typeof tokens.access_token === "string" ? tokens.access_token : "";
    const next = tokens.refresh_token ?? "";
    const cookies = [
      setCookie(cookie, token, this.#options),
      setCookie(refreshCookie, next === "" ? old : next, this.#options),
    ];
    return { token, cookies };
  }

  /** One caller in the world exchanges a refresh token, and all get what comes of it. */
  async #exchange(
    name: string,
    old: string,
    refresh: NonNullable<GuardOptions["refresh"]>,
  ): Promise<TokenResponse | undefined> {
    const { locks } = this.#options.tenant;
    // The issuer chooses the length. Whoever can guess a short token has no need to open the result.
    const options = { secret: old.padEnd(SECRET_BYTES_MIN, "\0"), timeoutMs: REFRESH_MS };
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

  /** The refusal of a token that can't be checked. Only the log gets the cause. */
  #unavailable(words: string, cause: unknown): { denied: Denied } {
    if (now() >= this.#loggedAt + LOG_EVERY_MS) {
      this.#loggedAt = now();
      const line = `jeton: the guard responds with 503, since ${words}: ${String(cause)}`;
      (this.#options.log ?? console.warn)(line.replace(/[\p{Cc}\s]+/gu, " "));
    }
    const body = { error: "temporarily_unavailable", error_description: words };
    return { denied: { status: 503, headers: { "retry-after": "1" }, body } };
  }
}

/** A refusal as RFC 6750 has it. Without an error: nothing was shown. */
function denied(status: 401 | 403, error: string, words: string): { denied: Denied } {
  const parameters = error === "" ? "" : ` error="${error}", error_description="${words}"`;
  const body = { error: error || "invalid_request", error_description: words };
  return { denied: { status, headers: { "www-authenticate": `Bearer${parameters}` }, body } };
}
