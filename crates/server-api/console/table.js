// @ts-check
// Plain and paginated tables. On a phone, each row becomes a card.

import { browse } from "./api.js";
import { fill, h } from "./dom.js";
import { trouble } from "./text.js";

/** @typedef {import("./api.js").Message} Message */
/** @typedef {Record<string, (item: Message) => import("./dom.js").Child>} Columns */

/**
 * @param {Columns} columns Keyed by heading. A column without any value is left out.
 * @param {Message[]} items
 * @param {import("./dom.js").Child} none What to show without items.
 */
export function table(columns, items, none) {
  if (items.length === 0) return h("p.card.empty", {}, none);
  const all = Object.entries(columns).map(([label, value]) => ({
    label,
    cells: items.map((item) => h("div", {}, value(item))),
  }));
  const shown = all.filter(({ cells }) => cells.some((cell) => cell.textContent));
  const heads = shown.map(({ label }) => h("th", { scope: "col" }, label));
  const rows = items.map((_, nth) =>
    h(
      "tr",
      {},
      shown.map(({ label, cells }) => h("td", { "data-label": label }, cells[nth])),
    ),
  );
  const whole = h("table", {}, h("thead", {}, h("tr", {}, heads)), h("tbody", {}, rows));
  return h("div.card.table", { tabindex: 0 }, whole);
}

/**
 * Loads the first page of a list. A button loads the next one.
 * @param {"ListLogins" | "ListEvents"} method
 * @param {Message} request
 * @param {Columns} columns
 * @param {string} none
 */
export async function pagedTable(method, request, columns, none) {
  const element = h("div");
  /** @type {Message[]} */
  const items = [];
  const load = async (pageToken = "") => {
    const page = await browse(method, { ...request, pageToken });
    items.push(...(page.items ?? page.events));
    const note = h("span.faint", { role: "status" }, page.gap);
    const next = async () => {
      more.toggleAttribute("disabled", true);
      await load(page.nextPageToken).catch((error) => fill(note, trouble(error)));
      more.toggleAttribute("disabled", false);
    };
    const more = h("button", { onclick: next }, "Show more");
    fill(
      element,
      table(columns, items, page.nextPageToken ? "None were found so far." : none),
      (page.nextPageToken || page.gap) && h("p.buttons", {}, page.nextPageToken && more, note),
    );
    return page;
  };
  const first = await load();
  return { element, first, isEmpty: items.length === 0 && !first.nextPageToken && !first.gap };
}
