// @ts-check
// Creates DOM elements. Strings become text nodes, and are never parsed as HTML.

/** @typedef {Node | string | number | null | undefined | false} Leaf */
/** @typedef {Leaf | (Leaf | Leaf[])[]} Child */

/**
 * Creates an HTML element from a tag with classes, for example "div.card".
 * @param {string} name
 * @param {Record<string, unknown>} attributes Those that begin with "on" are listeners.
 * @param {Child[]} children
 */
export function h(name, attributes = {}, ...children) {
  return /** @type {HTMLElement} */ (create("1999/xhtml", name, attributes, children));
}

/**
 * Creates an SVG element from a tag with classes.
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
 * Replaces an element's children.
 * @param {Element} element
 * @param {Child[]} children
 */
export function fill(element, ...children) {
  const shown = children.flat(2).filter((child) => child || child === 0);
  element.replaceChildren(...shown.map((child) => (child instanceof Node ? child : String(child))));
}

/**
 * Returns the URL fragment of a page.
 * @param {string[]} parts
 */
export const address = (...parts) => `#/${parts.map(encodeURIComponent).join("/")}`;

/**
 * Loads the current page again.
 * @param {string} news A message to show at the top of the page.
 */
export const reload = (news = "") => dispatchEvent(new CustomEvent("reload", { detail: news }));

/**
 * Renders a page's title, subtitle and buttons.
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
 * Renders labelled values, and omits missing values.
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
 * Renders an input with its label.
 * @param {Child} label
 * @param {Record<string, unknown>} attributes
 */
export function field(label, attributes) {
  const plain = { autocomplete: "off", autocapitalize: "none", spellcheck: "false" };
  return h("label", {}, h("span", {}, label), h("input", { ...plain, ...attributes }));
}

/**
 * Returns a form's non-empty fields. Values are not trimmed, because names may contain spaces.
 * @param {Event} submitted
 * @returns {Record<string, string>}
 */
export function filled(submitted) {
  submitted.preventDefault();
  const data = new FormData(/** @type {HTMLFormElement} */ (submitted.target));
  const fields = [...data].map(([key, value]) => [key, String(value)]);
  return Object.fromEntries(fields.filter(([, value]) => value));
}
