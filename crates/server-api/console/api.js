// @ts-check
// Calls this node's own JSON API with the caller's key. The key stays in this browser tab.

const KEY = "jeton-key";
/** A frozen node never answers. */
const PATIENCE_MS = 15_000;

/** @typedef {Record<string, any>} Message */

/** A call that has failed. */
export class CallError extends Error {
  /**
   * @param {string} message
   * @param {number} status That of HTTP, or 0 without an answer.
   */
  constructor(message, status) {
    super(message.charAt(0).toUpperCase() + message.slice(1));
    this.status = status;
  }
}

/** @param {string} key */
export function useKey(key) {
  if (key) sessionStorage.setItem(KEY, key);
  else sessionStorage.removeItem(KEY);
}

/** Whether a key is in use. */
export function hasKey() {
  return sessionStorage.getItem(KEY) !== null;
}

/**
 * @param {string} method For example "v1/SessionService/EndSession".
 * @param {Message} message
 * @returns {Promise<Message>}
 */
export async function call(method, message = {}) {
  const key = sessionStorage.getItem(KEY);
  if (key && /[^!-~]/.test(key))
    throw new CallError("That is no API key: copy it in one piece.", 401);
  let response, answer;
  try {
    response = await fetch(`/${method}`, {
      method: "POST",
      headers: {
        "Content-Type": "application/json",
        ...(key && { Authorization: `Bearer ${key}` }),
      },
      body: JSON.stringify(message),
      signal: AbortSignal.timeout(PATIENCE_MS),
    });
    answer = await response.json();
  } catch {
    throw new CallError(`${location.host} doesn't answer. Open the console of another node.`, 0);
  }
  if (!response.ok) {
    throw new CallError(answer.detail ?? `The node answered ${response.status}.`, response.status);
  }
  if (answer.refusal) throw new CallError(answer.refusal.message, response.status);
  return answer;
}

/**
 * @param {string} method One of BrowseService.
 * @param {Message} message
 */
export function browse(method, message = {}) {
  return call(`admin/v1/BrowseService/${method}`, message);
}
