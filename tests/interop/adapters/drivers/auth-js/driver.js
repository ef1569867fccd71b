/** Runs the page's configuration on Auth.js. Users sign in by email instead of through GitHub. */

import { Auth } from "@auth/core";

import { Browser, drive, holdLogin, REFUSED } from "./harness.js";
import { config } from "./page.js";

const mailedLinks = new Map();
const errors = [];
const settings = {
  ...config,
  basePath: "/auth",
  trustHost: true,
  secret: process.env.AUTH_SECRET,
  providers: [
    {
      id: "mail",
      name: "mail",
      type: "email",
      sendVerificationRequest: ({ identifier, url }) => mailedLinks.set(identifier, url),
    },
  ],
  callbacks: {
    async signIn({ user, email }) {
      if (!email?.verificationRequest) {
        await holdLogin(user.id);
      }
      return true;
    },
  },
  logger: { error: (error) => errors.push(error) },
};

/** The adapter refuses a sign-in or a suspended session with an error, so that Auth.js keeps the cookie. */
function isRefusal(error) {
  const cause = error.cause?.err;
  return cause ? isRefusal(cause) : /^the (session|user) is suspended/.test(error.message);
}

/** Auth.js only logs the errors of its adapter. They must not look like refusals. */
async function send(request) {
  const response = await Auth(request, settings);
  const failure = errors.splice(0).find((error) => !isRefusal(error));
  if (failure) {
    throw failure;
  }
  return response;
}

await drive({
  async logIn(user) {
    const browser = new Browser({ send });
    const email = `${user}@example.com`;
    const { csrfToken } = JSON.parse((await browser.open("/auth/csrf")).text);
    await browser.open("/auth/signin/mail", { csrfToken, email });
    await browser.open(mailedLinks.get(email));
    const token = /session-token=([^;]+)/.exec(browser.cookie)?.[1];
    return token ? { access: browser.cookie, secrets: [token] } : REFUSED;
  },
  async me(cookie) {
    const { text } = await new Browser({ send, headers: { cookie } }).open("/auth/session");
    return JSON.parse(text)?.user.name;
  },
});
