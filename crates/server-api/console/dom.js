// @ts-check
// Creates elements. Texts stay texts: nothing here reads HTML.

/** @typedef {Node | string | number | null | undefined | false} Leaf */
/** @typedef {Leaf | (Leaf | Leaf[])[]} Child */

/**
 * An element with its classes, for example "div.card", and its children.
 * @param {string} name
 * @param {Record<string, unknown>} attributes Those that begin with "on" are listeners.
 * @param {Child[]} children
 */
export function h(name, attributes = {}, ...children) {
  return /** @type {HTMLElement} */ (create("1999/xhtml", name, attributes, children));
}

/**
 * The same for a part of a picture.
 * @param {string} name
 * @param {Record<string, unknown>} attributes
 * @param {Child[]} children
 */
export function svg(name, attributes = {}, ...children) {
  return create("2000/svg", name, attributes, children);
}

/**
 * @param {string} namespace
 * @param {string} name
 * @param {Record<string, unknown>} attributes
 * @param {Child[]} children
 */
function create(namespace, name, attributes, children) {
  const [tag = "div", ...classes] = name.split(".");
  const element = document.createElementNS(`http://www.w3.org/${namespace}`, tag);
  element.classList.add(...classes);
  for (const [key, value] of Object.entries(attributes)) {
    if (typeof value === "function") {
      element.addEventListener(key.slice(2), /** @type {EventListener} */ (value));
    } else if (value !== undefined && value !== null && value !== false) {
      element.setAttribute(key, value === true ? "" : String(value));
    }
  }
  fill(element, ...children);
  return element;
}

/**
 * Replaces what an element contains.
 * @param {Element} element
 * @param {Child[]} children
 */
export function fill(element, ...children) {
  const shown = children.flat(2).filter((child) => child || child === 0);
  element.replaceChildren(...shown.map((child) => (child instanceof Node ? child : String(child))));
}

/**
 * The address of a page.
 * @param {string[]} parts
 */
export const address = (...parts) => `#/${parts.map(encodeURIComponent).join("/")}`;

/**
 * Loads the current page again.
 * @param {string} news What it should report first.
 */
export const reload = (news = "") => dispatchEvent(new CustomEvent("reload", { detail: news }));

/**
 * The title of a page, a sentence below it, and buttons beside it.
 * @param {Child} title
 * @param {Child} words
 * @param {Child} buttons
 */
export function heading(title, words, buttons = null) {
  return h("div.heading", {}, h("div", {}, h("h1", {}, title), h("p.faint", {}, words)), buttons);
}

/**
 * @param {string} tone "good", "warn", "bad" or "plain".
 * @param {Child} title
 * @param {Child[]} lines
 */
export function banner(tone, title, ...lines) {
  const texts = lines.map((line) => line && h("p", {}, line));
  return h(`div.banner.${tone}`, {}, h("strong", {}, title), texts);
}

/**
 * @param {string} tone
 * @param {string} words
 */
export const badge = (tone, words) => h(`span.badge.${tone}`, {}, words);

/**
 * Labelled values, without those that are unknown.
 * @param {[Child, Child][]} pairs
 */
export function facts(pairs) {
  const known = pairs.filter(([, value]) => value);
  return h(
    "dl",
    {},
    known.map(([label, value]) => [h("dt", {}, label), h("dd", {}, value)]),
  );
}

/**
 * An input with its label.
 * @param {Child} label
 * @param {Record<string, unknown>} attributes
 */
export function field(label, attributes) {
  const plain = { autocomplete: "off", autocapitalize: "none", spellcheck: "false" };
  return h("label", {}, h("span", {}, label), h("input", { ...plain, ...attributes }));
}

/**
 * What a form contains: only fields that are filled in. Blanks stay, since they belong to a name.
 * @param {Event} submitted
 * @returns {Record<string, string>}
 */
export function filled(submitted) {
  submitted.preventDefault();
  const data = new FormData(/** @type {HTMLFormElement} */ (submitted.target));
  const fields = [...data].map(([key, value]) => [key, String(value)]);
  return Object.fromEntries(fields.filter(([, value]) => value));
}
