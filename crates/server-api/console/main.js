// @ts-check
// Handles sign-in, and routes by the URL fragment: #/PAGE/TENANT/…

import { browse, CallError, hasKey, useKey } from "./api.js";
import { address, banner, field, fill, filled, h } from "./dom.js";
import { revocations, suspensions, thefts } from "./events.js";
import { overview } from "./overview.js";
import { people } from "./people.js";
import { login, person } from "./person.js";
import { revoke } from "./revoke.js";
import { security } from "./security.js";
import { settings } from "./settings.js";
import { name, trouble, visible, ZONE } from "./text.js";

/** @typedef {import("./dom.js").Child} Child */
/** @typedef {{ tenant: string, mayEnd: boolean, mayEndMany: boolean }} Tenant */
/** @typedef {{ name: string, tenants: Tenant[], mayReadSettings: boolean }} Viewer */
/** @typedef {(tenant: Tenant, ...rest: string[]) => Promise<Child>} TenantPage */
/** @typedef {{ path: string, title?: string, show: (...rest: string[]) => Promise<Child>, isOfTenant?: boolean }} Page */

const TENANT = "jeton-tenant";

/** @param {string} selector */
const part = (selector) => /** @type {HTMLElement} */ (document.querySelector(selector));

/**
 * The pages that a viewer may see. Those with a title are in the navigation.
 * @param {Viewer} viewer
 * @param {Tenant | undefined} tenant
 * @returns {Page[]}
 */
function pages(viewer, tenant) {
  /** @type {(path: string, page: TenantPage, title?: string) => Page | undefined} */
  const inTenant = (path, page, title) =>
    tenant && { path, title, isOfTenant: true, show: (...rest) => page(tenant, ...rest) };
  return [
    { path: "cluster", title: "Cluster", show: overview },
    inTenant("people", people, "People"),
    inTenant("person", person),
    inTenant("login", login),
    inTenant("thefts", thefts, "Thefts"),
    inTenant("revocations", revocations, "Revocations"),
    inTenant("suspensions", suspensions, "Suspensions"),
    tenant?.mayEndMany && inTenant("revoke", revoke, "Mass logout"),
    viewer.mayReadSettings && { path: "settings", title: "Settings", show: settings },
    viewer.mayReadSettings && { path: "security", title: "Security", show: security },
  ].filter((page) => !!page);
}

/**
 * Fills the header and the navigation.
 * @param {Viewer} viewer
 * @param {Tenant | undefined} tenant
 * @param {Page | undefined} current
 */
function frame(viewer, tenant, current) {
  const section = current?.title ? current.path : "people";
  const links = pages(viewer, tenant).map(({ path, title, isOfTenant }) => {
    const href = isOfTenant && tenant ? address(path, tenant.tenant) : address(path);
    const onclick = () => location.hash === href && show();
    return (
      title &&
      h("a", { href, onclick, "aria-current": current && path === section && "page" }, title)
    );
  });
  fill(part("nav"), links);
  const choose = (/** @type {Event} */ { target }) => {
    location.hash = address(
      current?.isOfTenant ? section : "people",
      /** @type {HTMLSelectElement} */ (target).value,
    );
  };
  const options = viewer.tenants.map((it) =>
    h("option", { value: it.tenant, selected: it === tenant }, visible(it.tenant)),
  );
  const leave = () => {
    useKey("");
    location.href = location.pathname;
  };
  fill(
    part("#viewer"),
    tenant && h("label", {}, h("span", {}, "Tenant"), h("select", { onchange: choose }, options)),
    viewer.name && h("span.faint.who", {}, "Signed in as ", name(viewer.name)),
    hasKey() && h("button", { onclick: leave }, "Sign out"),
  );
}

/** @param {Child} problem */
function signIn(problem) {
  fill(part("nav"));
  fill(part("#viewer"));
  const submit = (/** @type {Event} */ event) => {
    useKey(filled(event)["key"]?.trim() ?? "");
    void show();
  };
  return h(
    "form.card.sign-in",
    { onsubmit: submit },
    h("h1", {}, "Sign in"),
    problem && h("p.bad", { role: "alert" }, problem),
    field("API key", {
      name: "key",
      type: "password",
      placeholder: "jkey_…",
      required: true,
      autofocus: true,
    }),
    h("button.solid", {}, "Sign in"),
    h(
      "p.faint",
      {},
      "Your operator creates a key for you. This tab keeps it until you close the tab.",
    ),
  );
}

/** @param {unknown} error */
function failure(error) {
  const isOutage = error instanceof CallError && error.status >= 500;
  const title = isOutage ? "The cluster can't answer now" : "This page can't be shown";
  return [
    h("h1", {}, title),
    h(
      "div.banner.bad",
      { role: "alert" },
      isOutage
        ? [
            "Too few nodes may be working, so logins may fail, too. Tell your operator.",
            h("details", {}, h("summary", {}, "Details for the operator"), trouble(error)),
          ]
        : error instanceof URIError
          ? "Its address is damaged."
          : trouble(error),
    ),
    h(
      "p.buttons",
      {},
      error instanceof CallError
        ? h("button", { onclick: () => show() }, "Try again")
        : h("a", { href: address() }, "Go to the first page"),
      isOutage && h("a", { href: address("cluster") }, "See the cluster's state"),
    ),
  ];
}

/** @param {Viewer} viewer */
async function open(viewer) {
  const [asked, named, ...rest] = location.hash
    .replace(/^#\/?/, "")
    .split("/")
    .map(decodeURIComponent);
  const wanted = named || localStorage.getItem(TENANT);
  const tenant = viewer.tenants.find((it) => it.tenant === wanted) ?? viewer.tenants[0];
  const home = tenant && !viewer.mayReadSettings ? "people" : "cluster";
  const path = asked === "alarms" ? "thefts" : asked || home;
  const page = pages(viewer, tenant).find((it) => it.path === path);
  frame(viewer, tenant, page);
  if (named && named !== tenant?.tenant)
    throw new Error(`There is no tenant “${named}” that you may see.`);
  if (!page) throw new Error("There is no such page that you may see.");
  if (tenant) localStorage.setItem(TENANT, tenant.tenant);
  // Another tab may choose another tenant.
  if (page.isOfTenant && tenant && !named)
    history.replaceState(null, "", address(path, tenant.tenant));
  return h(
    "div",
    {},
    await page.show(...rest),
    h("footer.faint", {}, `All times are in the zone ${ZONE}.`),
  );
}

/** Counts page loads, so that a slow load can't replace a newer page. */
let begun = 0;

async function show(news = "") {
  const [turn, main] = [++begun, part("main")];
  main.ariaBusy = "true";
  // Only this call determines whether the key is valid. Other calls may just lack a permission.
  const content = await browse("GetViewer").then(
    (viewer) => (turn === begun ? open(/** @type {Viewer} */ (viewer)).catch(failure) : null),
    (error) => (error.status === 401 ? signIn(hasKey() && trouble(error)) : failure(error)),
  );
  if (turn !== begun) return;
  fill(main, news && h("div", { role: "status" }, banner("good", news)), content);
  main.ariaBusy = "false";
  document.title = `${main.querySelector("h1")?.textContent} · Jeton`;
  scrollTo(0, 0);
}

addEventListener("hashchange", () => {
  document.querySelector("dialog")?.close();
  void show();
});
addEventListener("reload", (event) => void show(/** @type {CustomEvent<string>} */ (event).detail));
void show();
