// @ts-check
// Shows the configured tenants, event receivers and OAuth clients.

import { call } from "./api.js";
import { badge, h, heading } from "./dom.js";
import { table } from "./table.js";
import { count, moment, name, number, span } from "./text.js";

/** @typedef {import("./api.js").Message} Message */

/** @type {import("./table.js").Columns} */
const TENANTS = {
  Tenant: (it) => name(it.tenant),
  "Active logins": (it) => number(it.logins?.families),
  "Sign-on sessions": (it) => number(it.logins?.sessions),
  "A login lasts at most": (it) => span(it.settings.familyLifetimeMaxMs),
  "It ends if unused for": (it) => span(it.settings.idleDefaultMs),
  Created: (it) => moment(it.createdAtUnixMs),
};

/** @type {import("./table.js").Columns} */
const STREAMS = {
  Receiver: (it) => name(it.description || it.id),
  Tenant: (it) => name(it.tenant),
  "Sent to": (it) => name(it.pushUrl ?? it.logoutUrl) ?? "It polls",
  State: ({ status }) =>
    badge(
      status === "STREAM_STATUS_ENABLED" ? "good" : "warn",
      status.replace("STREAM_STATUS_", "").toLowerCase(),
    ),
  "Behind since": (it) => moment(it.behindSinceUnixMs),
  Refused: ({ problem }) =>
    problem && [
      problem.refused > 0 && count(problem.refused, "event"),
      h("small", {}, name(problem.event), ": ", name(problem.reason)),
    ],
};

/** @type {import("./table.js").Columns} */
const CLIENTS = {
  Client: (it) => name(it.id),
  Tenant: (it) => name(it.tenant),
  Secrets: (it) => it.secrets.length,
};

/** @returns {Promise<Message[]>} */
async function allTenants(pageToken = "") {
  const { tenants, nextPageToken } = await call("admin/v1/TenantService/ListTenants", {
    pageToken,
  });
  return nextPageToken ? [...tenants, ...(await allTenants(nextPageToken))] : tenants;
}

/** @param {string} command */
const addWith = (command) => ["Add the first one with ", h("code", {}, command), "."];

export async function settings() {
  const [tenants, { clients }] = await Promise.all([
    allTenants(),
    call("admin/v1/OauthClientService/ListOauthClients"),
  ]);
  const streams = await Promise.all(
    tenants.map(({ tenant }) => call("admin/v1/SignalService/ListStreams", { tenant })),
  );
  return [
    heading(
      "Settings",
      "This page shows all tenants. You change their settings on the command line.",
    ),
    h("h2", {}, "Tenants"),
    table(TENANTS, tenants, addWith("jeton tenant create")),
    h("h2", {}, "Receivers of logouts and security events"),
    table(
      STREAMS,
      streams.flatMap((it) => it.streams),
      addWith("jeton stream set"),
    ),
    h("h2", {}, "Clients of the OAuth endpoints"),
    h(
      "p.faint",
      {},
      "Only a program that calls Jeton's own introspection or revocation endpoint needs an entry.",
    ),
    table(CLIENTS, clients, [
      ...addWith("jeton oauth-client set"),
      " Entries in a node's configuration file are not listed.",
    ]),
  ];
}
