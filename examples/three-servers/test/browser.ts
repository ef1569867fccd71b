/** A user's browser: it keeps the cookie with the refresh token, and an access token. */

/** A user's credentials, device and location. */
export interface Person {
  readonly user: string;
  readonly password: string;
  readonly device: string;
  readonly region: string;
  readonly ip: string;
}

export class Browser {
  accessToken = "";
  cookie = "";
  readonly #authentication: string;

  constructor(authentication: string) {
    this.#authentication = authentication;
  }

  /** Logs in, and returns the response status. */
  async logIn({ region, ip, ...form }: Person): Promise<number> {
    const headers = { "x-region": region, "x-forwarded-for": ip };
    return await this.#getTokens("login", { headers, body: new URLSearchParams(form) });
  }

  /** Gets new tokens, and returns the response status. */
  async refresh(): Promise<number> {
    return await this.#getTokens("refresh", { headers: { cookie: this.cookie } });
  }

  /** Sends a request with the access token. */
  async ask(url: string, request: RequestInit = {}): Promise<Response> {
    return await fetch(url, {
      ...request,
      headers: { authorization: `Bearer ${this.accessToken}` },
    });
  }

  async #getTokens(path: string, request: RequestInit): Promise<number> {
    const answer = await fetch(`${this.#authentication}/${path}`, { method: "POST", ...request });
    if (answer.ok) {
      this.cookie = answer.headers.getSetCookie()[0]?.split(";", 1)[0] ?? "";
      this.accessToken = ((await answer.json()) as { access_token: string }).access_token;
    }
    return answer.status;
  }
}
