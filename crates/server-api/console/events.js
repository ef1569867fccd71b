// @ts-check
// A tenant's event pages: thefts, revocations and suspensions.

import { happened, loginLink, personLink, place } from "./cells.js";
import { h, heading } from "./dom.js";
import { pagedTable, table } from "./table.js";
import { moment, name, number } from "./text.js";

/**
 * @param {string} tenant
 * @param {string} kind
 * @param {string} none
 */
function events(tenant, kind, none) {
  const nobody = kind === "THEFT" ? "no longer known" : "everyone";
  return pagedTable(
    "ListEvents",
    { tenant, kind: `EVENT_KIND_${kind}` },
    {
      Person: (it) => personLink(tenant, it.subject) || h("span.faint", {}, nobody),
      [kind === "SUSPENSION" ? "Since" : "When"]: (it) => moment(it.atUnixMs),
      What: happened,
      App: (it) => name(it.client),
      From: place,
      Login: (it) => loginLink(tenant, it.subject, it.family),
    },
    none,
  );
}

/** @type {import("./main.js").TenantPage} */
export async function thefts({ tenant }) {
  const { element, first } = await events(tenant, "THEFT", "No theft is known.");
  const releases = table(
    {
      App: (it) => name(it.client),
      Release: (it) => name(it.release),
      "Possible thefts": (it) => number(it.thefts),
      "Same device or address": (it) => number(it.fromSamePlace),
      "Logins ended": (it) => number(it.ended),
      Latest: (it) => moment(it.lastAtUnixMs),
    },
    first.releases,
    "",
  );
  const advice =
    "A spent token from the owner's own device or address is probably a false alarm: that release " +
    "of the app keeps old tokens. Its developers should correct it, or allow a longer grace period.";
  return [
    heading(
      "Thefts",
      "A refresh token works once, so a second use may be a thief's. Open a person to compare it with their own devices.",
    ),
    element,
    first.releases.length > 0 && [h("h2", {}, "By app"), h("p.faint", {}, advice), releases],
  ];
}

/** @type {import("./main.js").TenantPage} */
export async function revocations({ tenant }) {
  return [
    heading(
      "Revocations",
      "Logouts and other revocations stay in this list for at least a day, even if they found no login to end.",
    ),
    (await events(tenant, "REVOCATION", "Nothing was revoked within the last day.")).element,
  ];
}

/** @type {import("./main.js").TenantPage} */
export async function suspensions({ tenant }) {
  const words = [
    "These people and apps are blocked until ",
    h("code", {}, "jeton resume"),
    " lifts their suspension.",
  ];
  return [
    heading("Suspensions", words),
    (await events(tenant, "SUSPENSION", "No person and no app is suspended.")).element,
  ];
}
