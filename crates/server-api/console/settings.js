// @ts-check
// What operators have set up: tenants, receivers of events, OAuth clients.

import { call, list } from "./api.js";
import { count, h, moment, span, table } from "./dom.js";

/**
 * What a receiver has refused, and why.
 * @param {import("./api.js").Message | undefined} problem
 */
function refused(problem) {
  if (!problem) return "nothing";
  const { refused: events = 0, event, reason } = problem;
  return h("span.bad", {}, events ? `${count(events, "event")}. ` : "", `${event}: ${reason}`);
}

/** @returns {Promise<HTMLElement>} */
export async function settings() {
  const [tenants, clients] = await Promise.all([
    list("admin/v1/TenantService/ListTenants", {}, (answer) => answer.tenants),
    call("admin/v1/OauthClientService/ListOauthClients"),
  ]);
  const streams = await Promise.all(
    tenants.map(({ tenant }) => call("admin/v1/SignalService/ListStreams", { tenant })),
  );
  const number = (/** @type {string | undefined} */ all) =>
    all === undefined ? "–" : Number(all).toLocaleString();
  const days = (/** @type {string} */ ms) => span(Number(ms) / 1000);
  return h(
    "div",
    {},
    h("h1", {}, "Settings"),
    h("p.faint", {}, "To change them, use the commands jeton tenant, stream and oauth-client."),
    h("h2", {}, "Tenants"),
    table(
      ["Tenant", "Logins", "Sessions", "Logins last at most", "Unused ones", "Created"],
      tenants.map((it) => [
        it.tenant,
        number(it.logins?.families),
        number(it.logins?.sessions),
        days(it.settings.familyLifetimeMaxMs),
        days(it.settings.idleDefaultMs),
        moment(it.createdAtUnixMs),
      ]),
      "There are none.",
    ),
    h("h2", {}, "Receivers of revocation events"),
    table(
      ["Tenant", "Receiver", "Sent to", "Status", "Behind", "Refused"],
      streams
        .flatMap((answer) => answer.streams ?? [])
        .map((it) => [
          it.tenant,
          it.description || it.id,
          it.pushUrl ?? it.logoutUrl ?? "polls by itself",
          it.status.replace("STREAM_STATUS_", "").toLowerCase(),
          it.behindSinceUnixMs ? h("span.bad", {}, "since ", moment(it.behindSinceUnixMs)) : "no",
          refused(it.problem),
        ]),
      "There are none.",
    ),
    h("h2", {}, "OAuth clients"),
    table(
      ["Tenant", "Client", "Secrets"],
      (clients.clients ?? []).map((/** @type {import("./api.js").Message} */ it) => [
        it.tenant,
        it.id,
        it.secrets.length,
      ]),
      "There are none, except for those in the nodes' own settings.",
    ),
  );
}
