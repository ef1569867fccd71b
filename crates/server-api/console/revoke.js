// @ts-check
// Revokes everything that matches some criteria, after showing how much that is.

import { call } from "./api.js";
import { confirm, count, field, filled, h } from "./dom.js";
import { usualTenant } from "./people.js";

const WHERE = "v1/RevocationService/RevokeWhere";
const APPLIED = "v1/RevocationService/WaitForAll";

/** @returns {HTMLElement} */
export function revoke() {
  const result = h("div", { role: "status" });
  const submit = async (/** @type {Event} */ event) => {
    const { before, ...criteria } = filled(event);
    /** @type {import("./api.js").Message} */
    const what = { ...criteria };
    if (before) what.createdBeforeUnixMs = String(new Date(before).getTime());
    result.replaceChildren(h("p", {}, "Counting…"));
    try {
      const { matched } = await call(WHERE, { ...what, dryRun: true });
      const about = matched.exact ? "" : "at least ";
      const words = `${about}${count(matched.families, "login")} and ${count(matched.sessions, "session")} match.`;
      result.replaceChildren(h("p", {}, words));
      const work = async (/** @type {string} */ reason) => {
        const { position } = await call(WHERE, { ...what, reason });
        // It is revoked, whatever becomes of this question.
        const applied = await call(APPLIED, { position, waitMs: "3000" }).catch(() => undefined);
        const lacking = (applied?.pending ?? []).map(
          (/** @type {import("./api.js").Message} */ it) => it.node,
        );
        const receipt = `Revoked ${words.replace(" match.", "")}, at position ${position}.`;
        result.replaceChildren(
          h("p.ok", {}, receipt),
          !applied
            ? h("p", {}, "Which nodes have applied it is not known.")
            : lacking.length === 0
              ? h("p", {}, "All nodes have applied it.")
              : h("p.bad", {}, `Not yet applied by node ${lacking.join(", ")}.`),
        );
      };
      await confirm("Revoke all of them", [words, "This can't be undone."], "Revoke", work);
    } catch (error) {
      const words = error instanceof Error ? error.message : String(error);
      result.replaceChildren(h("p.bad", { role: "alert" }, words));
    }
  };
  return h(
    "div",
    {},
    h("h1", {}, "Revoke"),
    h("p", {}, "Ends everything to which all of these apply. Nothing happens before you confirm."),
    h(
      "form.card",
      { onsubmit: submit },
      field("Tenant", { name: "tenant", required: true, value: usualTenant() }),
      field("Person", { name: "subject" }),
      field("App (client)", { name: "client" }),
      field("Device", { name: "device" }),
      field("Address or range", { name: "ip", placeholder: "203.0.113.0/24" }),
      field("Region", { name: "region" }),
      field("Signed in before", { name: "before", type: "datetime-local" }),
      h("button.main", {}, "Count"),
    ),
    result,
  );
}
