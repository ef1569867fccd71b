// @ts-check
// Logs out all users, or the users who match the given criteria.

import { field, fill, filled, h, heading } from "./dom.js";
import { confirmLogout, WHERE } from "./logout.js";
import { exact, name } from "./text.js";

/** The fields of the request, each with its label. */
const CRITERIA = {
  client: "App",
  ip: "Address or range",
  device: "Device",
  region: "Region",
  subject: "Person",
};

const KEPT = "Registered apps, consents, lockouts and Redis keys without a known user";

/** @type {import("./main.js").TenantPage} */
export async function revoke({ tenant }) {
  const problem = h("p.bad", { role: "alert" });
  const submit = (/** @type {Event} */ event) => {
    const { before, ...named } = filled(event);
    const time = before && String(new Date(before).getTime());
    const isEmpty = !time && Object.keys(named).length === 0;
    fill(problem, isEmpty && "Fill in at least one field.");
    if (isEmpty) return;
    /** @type {[string, import("./dom.js").Child][]} */
    const shown = Object.entries(CRITERIA).map(([key, label]) => [label, name(named[key])]);
    shown.push(["Signed in before", time && exact(time)]);
    void confirmLogout(
      "End all matching logins",
      shown,
      WHERE,
      {
        tenant,
        ...named,
        createdBeforeUnixMs: time,
      },
      true,
    );
  };
  const logOutAll = () =>
    confirmLogout("Log out all users", [["Keeps", KEPT]], WHERE, { tenant, allUsers: true }, true);
  const fields = Object.entries(CRITERIA).map(([key, label]) =>
    field(label, {
      name: key,
      placeholder: key === "ip" ? "any, or such as 203.0.113.0/24" : "any",
    }),
  );
  return [
    heading("Mass logout", [
      "End the logins in ",
      name(tenant),
      " that match every field that you fill in. You see their number before you confirm.",
    ]),
    h(
      "form.card",
      { onsubmit: submit },
      h(
        "div.fields",
        {},
        fields,
        field("Signed in before", { name: "before", type: "datetime-local" }),
      ),
      h(
        "p.faint",
        {},
        "Address, device and region are what your authorization server has reported for a login.",
      ),
      [problem, h("button.solid", {}, "Review…")],
    ),
    h(
      "section.card",
      {},
      h("h2", {}, "Everybody"),
      h("p.faint", {}, `After a breach, end every login. ${KEPT} stay.`),
      h("button.danger", { onclick: logOutAll }, "Log out all users…"),
    ),
  ];
}
