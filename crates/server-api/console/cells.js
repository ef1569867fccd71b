// @ts-check
// Table cells for logins and events, shared by several pages.

import { address, badge, h } from "./dom.js";
import { copier, exact, name } from "./text.js";

/** @typedef {import("./api.js").Message} Message */

/** @type {Record<string, [string, string]>} */
const STATES = {
  LOGIN_STATE_ACTIVE: ["good", "Active"],
  LOGIN_STATE_SUSPENDED: ["warn", "Suspended"],
  LOGIN_STATE_REVOKED: ["bad", "Revoked"],
  LOGIN_STATE_EXPIRED: ["plain", "Expired"],
};

/** @param {Message} login */
export const stateBadge = (login) => badge(...(STATES[login.state] ?? ["plain", "Unknown"]));

/** @param {Message} it */
const reason = (it) => it.reason && h("small", {}, "Reason: ", name(it.reason));

/** @param {Message} login */
export const state = (login) => [
  stateBadge(login),
  login.cause && h("small", {}, login.cause),
  reason(login),
  login.endedBy && h("small", {}, "by: ", name(login.endedBy)),
];

/** @param {Message} it */
export const place = ({ device, ip }) => [
  name(device),
  ip && h(device ? "small.whole" : "span.whole", {}, name(ip)),
];

/**
 * @param {string} tenant
 * @param {string} subject
 */
export const personLink = (tenant, subject) =>
  subject && h("a", { href: address("person", tenant, subject) }, name(subject));

/**
 * Renders an abbreviated ID, with a button that copies the full ID.
 * @param {string} id
 * @param {string} [href]
 */
export function shortId(id, href) {
  const short = h("code", {}, name(id.length > 12 ? `${id.slice(0, 8)}…` : id));
  return h("span.whole", {}, href ? h("a", { href }, short) : short, copier(id));
}

/**
 * @param {string} tenant
 * @param {string} subject
 * @param {string} family
 */
export const loginLink = (tenant, subject, family) =>
  family && shortId(family, address("login", tenant, subject, family));

/** @param {Message} event */
export function happened(event) {
  const details = Object.entries(event.details ?? {}).map(([key, value]) =>
    key === "created_before_unix_ms"
      ? h("small", {}, `signed in before ${exact(value)}`)
      : h("small", {}, name(key), ": ", name(value)),
  );
  return [`${event.what}.`, reason(event), ...details];
}
