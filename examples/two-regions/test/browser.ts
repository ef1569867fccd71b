/** A user's browser: it keeps the cookie with the refresh token, and an access token. */

export class Browser {
  accessToken = "";
  cookie = "";
  /** The number of requests that were retried after a server error. */
  retries = 0;

  /** Logs in at an address, and returns the response status. */
  async logIn(url: string, user: string, password: string): Promise<number> {
    return await this.#getTokens(`${url}/login`, { body: new URLSearchParams({ user, password }) });
  }

  /** Gets new tokens, and returns the response status. */
  async refresh(url: string): Promise<number> {
    return await this.#getTokens(`${url}/refresh`, { headers: { cookie: this.cookie } });
  }

  async logOut(url: string): Promise<number> {
    const request = { method: "POST", headers: { cookie: this.cookie } };
    return (await fetch(`${url}/logout`, request)).status;
  }

  /** Requests the protected resource with the access token. */
  async me(url: string): Promise<Response> {
    return await fetch(`${url}/me`, { headers: { authorization: `Bearer ${this.accessToken}` } });
  }

  async #getTokens(url: string, request: RequestInit): Promise<number> {
    let answer = await fetch(url, { method: "POST", ...request });
    if (answer.status >= 500) {
      this.retries++;
      answer = await fetch(url, { method: "POST", ...request });
    }
    if (answer.ok) {
      this.cookie = answer.headers.getSetCookie()[0]?.split(";", 1)[0] ?? "";
      this.accessToken = ((await answer.json()) as { access_token: string }).access_token;
    }
    return answer.status;
  }
}
