/**
 * A user's browser: it keeps cookies, follows redirects, and sends the form that a page shows.
 */

export interface Page {
  readonly url: string;
  readonly status: number;
  readonly text: string;
}

interface Form {
  readonly method: "POST";
  readonly headers: Readonly<Record<string, string>>;
  readonly body: URLSearchParams;
}

export class Browser {
  /** Cookies are shared by all ports of the host, as in real browsers. */
  readonly cookies = new Map<string, string>();
  #page: Page = { url: "", status: 0, text: "" };

  async open(url: string, form?: Form): Promise<Page> {
    const cookie = [...this.cookies].map((each) => each.join("=")).join("; ");
    const headers = { ...form?.headers, cookie };
    const answer = await fetch(url, { ...form, headers, redirect: "manual" });
    for (const set of answer.headers.getSetCookie()) {
      const [, name = "", value = ""] = /^([^=]+)=([^;]*)/u.exec(set) ?? [];
      if (value === "") {
        this.cookies.delete(name);
      } else {
        this.cookies.set(name, value);
      }
    }
    const next = answer.headers.get("location");
    const text = await answer.text();
    if (next !== null) {
      return await this.open(new URL(next, url).href);
    }
    this.#page = { url, status: answer.status, text };
    return this.#page;
  }

  /** Fills in the form of the page that is open, and sends it. */
  async submit(fields: Readonly<Record<string, string>> = {}, from?: string): Promise<Page> {
    const { url, text } = this.#page;
    const action = /<form method="post" action="([^"]*)"/u
      .exec(text)?.[1]
      ?.replaceAll("&#38;", "&");
    if (action === undefined) {
      throw new Error(`there is no form in ${text}`);
    }
    return await this.open(new URL(action, url).href, {
      method: "POST",
      headers: { origin: from ?? new URL(url).origin },
      body: new URLSearchParams(fields),
    });
  }
}
