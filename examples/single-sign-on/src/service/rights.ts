/** Fetches users' permissions from the provider on demand. */

import { issuer } from "./environment.js";

/** How long permissions are cached, and so how long a removed permission may still work. */
const CACHE_TTL_MS = 3_000;

interface UserInfo {
  readonly sub: string;
  readonly rights: readonly string[];
}

const kept = new Map<string, Promise<UserInfo | undefined>>();

/** Returns the permissions of the token's user, or undefined if the login has ended. */
export async function rightsOf(
  person: string,
  accessToken: string,
): Promise<readonly string[] | undefined> {
  const answer = await (kept.get(accessToken) ?? askAndKeep(accessToken));
  // The ID token and the access token must belong to the same user.
  return answer?.sub === person ? answer.rights : undefined;
}

async function askAndKeep(accessToken: string): Promise<UserInfo | undefined> {
  const asked = ask(accessToken);
  kept.set(accessToken, asked);
  const forget = (): boolean => kept.delete(accessToken);
  setTimeout(forget, CACHE_TTL_MS).unref();
  asked.catch(forget);
  return await asked;
}

async function ask(accessToken: string): Promise<UserInfo | undefined> {
  const answer = await fetch(`${issuer}/userinfo`, {
    headers: { authorization: `Bearer ${accessToken}` },
  });
  if (answer.status === 401) {
    return undefined;
  }
  if (!answer.ok) {
    throw new Error(`the identity provider answers ${String(answer.status)}`);
  }
  return (await answer.json()) as UserInfo;
}
