// @ts-check
// Calls this node's own JSON API with the caller's key. The key stays in this browser tab.

const KEY = "jeton-key";
/** Without a timeout, a request to a hung node would never finish. */
const REQUEST_TIMEOUT_MS = 15_000;

/** @typedef {Record<string, any>} Message */

/** A call that has failed. */
export class CallError extends Error {
  /**
   * @param {string} message
   * @param {number} status The HTTP status, or 0 if there was no response.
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
      signal: AbortSignal.timeout(REQUEST_TIMEOUT_MS),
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
 * @param {string} method A method of BrowseService.
 * @param {Message} message
 */
export function browse(method, message = {}) {
  return call(`admin/v1/BrowseService/${method}`, message);
}
