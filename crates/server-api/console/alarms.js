// @ts-check
// Spent refresh tokens that were presented again, by app and release: false alarms show there.

import { call } from "./api.js";
import { field, filled, h, moment, table } from "./dom.js";

/** @typedef {import("./api.js").Message} Message */

/**
 * @param {string} tenant
 * @returns {Promise<HTMLElement>}
 */
export async function alarms(tenant) {
  const asked = { tenant, reuses: true };
  const { events = [] } = await call("v1/SubjectService/GetLoginHistory", asked);
  /** @type {Map<string, Message[]>} */
  const releases = new Map();
  for (const event of events) {
    const key = JSON.stringify([event.client, event.release ?? ""]);
    releases.set(key, [...(releases.get(key) ?? []), event]);
  }
  const rows = [...releases.values()].sort((a, b) => b.length - a.length).map(row);
  const go = (/** @type {Event} */ event) => {
    location.hash = `#/alarms/${encodeURIComponent(filled(event)["tenant"] ?? "")}`;
  };
  return h(
    "div",
    {},
    h("h1", {}, "Alarms"),
    h(
      "p",
      {},
      "A spent refresh token that is presented again may be stolen, so its login ends. If it comes " +
        "from the login's own device or address, that is rather a false alarm: this release of the " +
        "app keeps old tokens, or is often ended during a refresh. Correct it, or give its logins more " +
        "grace.",
    ),
    h(
      "form.card",
      { onsubmit: go },
      field("Tenant", { name: "tenant", required: true, value: tenant }),
      h("button.main", {}, "Show"),
    ),
    table(
      ["App", "Release", "Alarms", "From the same place", "Logins ended", "Last"],
      rows,
      "There were none in the nodes' history.",
    ),
  );
}

/** @param {Message[]} events The alarms of one release, the oldest first. */
function row(events) {
  const { client, release, atUnixMs } = /** @type {Message} */ (events.at(-1));
  const same = events.filter(({ reused }) => reused.sameDevice || reused.sameIp);
  const ended = events.filter(({ reused }) => reused.revoked);
  return [client, release || "unknown", events.length, same.length, ended.length, moment(atUnixMs)];
}
