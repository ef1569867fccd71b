/** A service with one page, for people who have logged in at the identity provider. */

import express from "express";

import { html, show, type Html } from "../web/html.js";
import { port } from "./environment.js";
import { hasEnded, logout } from "./logout.js";
import { rightsOf } from "./rights.js";
import { callback, signIn, tokensOf } from "./sign-in.js";
import { verify } from "./tokens.js";

export interface Service {
  readonly title: string;
  /** The required authentication level (`acr`). By default, the provider chooses. */
  readonly acr?: string;
  /** Renders the page for an authorized user. */
  readonly page: (person: string, rights: readonly string[]) => Html;
}

export function serve({ title, acr, page }: Service): void {
  const app = express();
  app.use(express.urlencoded({ extended: false }));
  app.use(callback, logout);

  app.get("/", async (request, response) => {
    const { idToken, accessToken } = tokensOf(request);
    const { sub = "", ...claims } = (await verify(idToken, "JWT")) ?? {};
    const isEnough = sub !== "" && (acr === undefined || claims["acr"] === acr);
    const isIn = isEnough && !hasEnded(String(claims["sid"]));
    const rights = isIn ? await rightsOf(sub, accessToken) : undefined;
    if (rights === undefined) {
      signIn(response, acr);
      return;
    }
    const mayRead = rights.includes("read");
    response.status(mayRead ? 200 : 403);
    show(
      response,
      title,
      html`
        ${mayRead ? page(sub, rights) : html`<p>This is not for you, ${sub}.</p>`}
        <form method="post" action="/logout"><button>Log out everywhere</button></form>
      `,
    );
  });

  app.listen(port, "127.0.0.1");
}
