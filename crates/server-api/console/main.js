// @ts-check
// Signs in, and shows the page that the address names.

import { alarms } from "./alarms.js";
import { call, hasKey, NotAllowed, useKey } from "./api.js";
import { field, filled, h } from "./dom.js";
import { overview } from "./overview.js";
import { login, person, search, usualTenant } from "./people.js";
import { revoke } from "./revoke.js";
import { settings } from "./settings.js";

/** @typedef {{ name: string, roles: Set<string> }} Caller */

/** Roles that may see people. */
const HELPERS = ["AUTH_SERVER", "AUDITOR", "SUPPORT"];

/**
 * Each page with the roles that may see it. Without roles: everybody.
 * @type {Record<string, { title?: string, roles?: string[], show: (caller: Caller, ...rest: string[]) => HTMLElement | Promise<HTMLElement> }>}
 */
const pages = {
  "": { title: "Cluster", show: () => overview() },
  people: { title: "People", roles: HELPERS, show: () => search() },
  person: {
    roles: HELPERS,
    show: (caller, tenant = "", subject = "") =>
      person(tenant, subject, may(caller, ["AUTH_SERVER", "SUPPORT"])),
  },
  login: {
    roles: HELPERS,
    show: (_, tenant = "", subject = "", family = "") => login(tenant, subject, family),
  },
  alarms: {
    title: "Alarms",
    roles: ["AUTH_SERVER", "AUDITOR"],
    show: (_, tenant = usualTenant()) => alarms(tenant),
  },
  revoke: { title: "Revoke", roles: ["AUTH_SERVER"], show: () => revoke() },
  settings: { title: "Settings", roles: ["OPERATOR"], show: () => settings() },
};

/**
 * @param {Caller} caller
 * @param {string[] | undefined} roles
 */
function may(caller, roles) {
  return !roles || !caller.name || roles.some((role) => caller.roles.has(`ROLE_${role}`));
}

/**
 * Whether the caller only helps people.
 * @param {Caller} caller
 */
function helps(caller) {
  return caller.roles.size === 1 && caller.roles.has("ROLE_SUPPORT");
}

/** @returns {Promise<Caller>} */
async function whoAmI() {
  const { name = "", grants = [] } = await call("admin/v1/AccessService/WhoAmI");
  return { name, roles: new Set(grants.map((/** @type {{ role: string }} */ it) => it.role)) };
}

/** @param {string} trouble */
function signIn(trouble) {
  const submit = (/** @type {Event} */ event) => {
    useKey(filled(event)["key"] ?? "");
    void show();
  };
  const key = field("API key (jkey_…)", {
    name: "key",
    type: "password",
    required: true,
    autofocus: true,
  });
  return h(
    "div",
    {},
    h("h1", {}, "Sign in"),
    trouble && h("p.bad", { role: "alert" }, trouble),
    h("form.card", { onsubmit: submit }, key, h("button.main", {}, "Sign in")),
    h(
      "p.faint",
      {},
      "An operator makes one with jeton access key add. This tab keeps it until you close it.",
    ),
  );
}

/** How many pages were begun: a slow one must not replace a newer one. */
let begun = 0;

/** Shows the page in the address. */
async function show() {
  const turn = ++begun;
  const main = /** @type {HTMLElement} */ (document.querySelector("main"));
  const nav = /** @type {HTMLElement} */ (document.querySelector("nav"));
  const shown = /** @type {HTMLElement} */ (document.querySelector(".caller"));
  try {
    const path = location.hash.replace(/^#\/?/, "").split("/");
    const caller = await whoAmI();
    const [asked = "", ...rest] = path.map(decodeURIComponent);
    // The page may be one of an earlier caller, who had other roles.
    const isAllowed = may(caller, pages[asked]?.roles);
    const name = (isAllowed && asked) || (helps(caller) ? "people" : "");
    const current = ["person", "login"].includes(name) ? "people" : name;
    const links = Object.entries(pages).filter(
      ([path, page]) => page.title && may(caller, page.roles) && (path || !helps(caller)),
    );
    nav.replaceChildren(
      ...links.map(([path, { title }]) =>
        h("a", { href: `#/${path}`, "aria-current": path === current && "page" }, title),
      ),
    );
    const leave = () => {
      useKey("");
      void show();
    };
    shown.replaceChildren(caller.name, hasKey() ? h("button", { onclick: leave }, "Sign out") : "");
    const page = pages[name];
    const made = page ? await page.show(caller, ...rest) : h("p", {}, "There is no such page.");
    if (turn === begun) main.replaceChildren(made);
  } catch (error) {
    if (turn !== begun) return;
    const words = error instanceof Error ? error.message : String(error);
    if (error instanceof NotAllowed) {
      nav.replaceChildren();
      shown.replaceChildren();
      main.replaceChildren(signIn(hasKey() || error.isForbidden ? words : ""));
    } else {
      main.replaceChildren(h("p.bad", { role: "alert" }, words));
    }
  }
}

window.addEventListener("hashchange", () => void show());
void show();
