/** Signs users in by password, through the handler of the page's better-auth. */

import { Browser, drive, holdLogin, ORIGIN, REFUSED } from "./harness.js";
import { auth } from "./page.js";

const PASSWORD_PREFIX = "the password of ";
const userIds = new Map();

// Replace the slow password hash by a comparison, after which the sign-in is held.
const { password: passwords, internalAdapter } = await auth.$context;
passwords.hash = async (password) => password;
passwords.verify = async ({ hash, password }) => {
  const user = password.slice(PASSWORD_PREFIX.length);
  await holdLogin(user, userIds.get(user));
  return hash === password;
};

await drive({
  async logIn(user) {
    const credentials = { email: `${user}@example.com`, password: PASSWORD_PREFIX + user };
    if (!userIds.has(user)) {
      const signUp = await auth.api.signUpEmail({ body: { ...credentials, name: user } });
      await internalAdapter.deleteSession(signUp.token);
      userIds.set(user, signUp.user.id);
    }

    // better-auth learns the address only from a proxy's header.
    const headers = { origin: ORIGIN, "x-forwarded-for": "127.0.0.1" };
    const browser = new Browser({ send: auth.handler, headers });
    const { ok, text } = await browser.open("/api/auth/sign-in/email", credentials);
    return ok ? { access: browser.cookie, secrets: [JSON.parse(text).token] } : REFUSED;
  },
  async me(cookie) {
    const browser = new Browser({ send: auth.handler, headers: { cookie } });
    return JSON.parse((await browser.open("/api/auth/get-session")).text)?.user.id;
  },
});
