/** Parses and formats cookies (RFC 6265). */

/** The value of a cookie in the header `Cookie`. */
export function cookieOf(header: string | undefined, name: string): string | undefined {
  for (const pair of (header ?? "").split(";")) {
    const at = pair.indexOf("=");
    if (at >= 0 && pair.slice(0, at).trim() === name) {
      return pair.slice(at + 1).trim() || undefined;
    }
  }
  return undefined;
}

/** How a guard sets its cookies. */
export interface CookieOptions {
  /** Whether browsers send the cookies over TLS only. Default: yes. */
  readonly secure?: boolean | undefined;
  /**
   * The `Domain` attribute of the cookies. Use the same domain as your login route uses for these
   * cookies, or a logout won't clear the cookies that the guard has set.
   */
  readonly cookieDomain?: string | undefined;
  /** The `Max-Age` of the cookies. Default: until the browser is closed. */
  readonly cookieMaxAgeMs?: number | undefined;
}

/** Formats a `Set-Cookie` header with `HttpOnly` and `SameSite=Lax`. */
export function setCookie(name: string, value: string, options: CookieOptions): string {
  const { secure = true, cookieDomain, cookieMaxAgeMs: ageMs } = options;
  const domain = cookieDomain ? `; Domain=${cookieDomain}` : "";
  const age = ageMs === undefined ? "" : `; Max-Age=${String(Math.floor(ageMs / 1_000))}`;
  return `${name}=${value}; Path=/${domain}${age}; HttpOnly; SameSite=Lax${secure ? "; Secure" : ""}`;
}
