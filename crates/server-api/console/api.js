// @ts-check
// Calls this node's own JSON API with the caller's key. The key stays in this browser tab.

const KEY = "jeton-key";

/** @typedef {Record<string, any>} Message */

/** The call needs another key. */
export class NotAllowed extends Error {
  /** The node refuses this caller or this page, and doesn't just ask for a key. */
  isForbidden = false;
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

/** @returns {Record<string, string>} */
function headers() {
  const key = sessionStorage.getItem(KEY);
  return key ? { Authorization: `Bearer ${key}` } : {};
}

/**
 * @param {string} method For example "v1/SessionService/ListSessions".
 * @param {Message} message
 * @returns {Promise<Message>}
 */
export async function call(method, message = {}) {
  let response;
  try {
    response = await fetch(`/${method}`, {
      method: "POST",
      headers: { "Content-Type": "application/json", ...headers() },
      body: JSON.stringify(message),
    });
  } catch {
    throw new Error("This node does not answer. Try another one.");
  }
  const answer = await response.json().catch(() => ({}));
  if (response.status === 401 || response.status === 403) {
    throw Object.assign(new NotAllowed(answer.detail), { isForbidden: response.status === 403 });
  }
  if (!response.ok) throw new Error(answer.detail ?? `The node answered ${response.status}.`);
  if (answer.refusal) throw new Error(answer.refusal.message);
  return answer;
}

/**
 * Reads a listing to its end, or to its first thousand entries.
 * @param {string} method
 * @param {Message} message
 * @param {(answer: Message) => Message[]} entries
 * @returns {Promise<Message[]>}
 */
export async function list(method, message, entries) {
  /** @type {Message[]} */
  const all = [];
  let pageToken = "";
  do {
    const answer = await call(method, { ...message, pageToken });
    all.push(...entries(answer));
    pageToken = (answer.page ?? answer).nextPageToken ?? "";
  } while (pageToken && all.length < 1000);
  return all;
}

/**
 * This node's metrics: each series with its value.
 * @returns {Promise<Map<string, number>>}
 */
export async function metrics() {
  const response = await fetch("/metrics", { headers: headers() });
  const lines = response.ok ? (await response.text()).split("\n") : [];
  const series = lines.filter((line) => line && !line.startsWith("#"));
  return new Map(
    series.map((line) => {
      const at = line.lastIndexOf(" ");
      return [line.slice(0, at), Number(line.slice(at + 1))];
    }),
  );
}
