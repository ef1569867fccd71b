// @ts-check
// Formats names, numbers, times and errors.

import { h } from "./dom.js";

/**
 * Escapes invisible characters and bidirectional control characters.
 * @param {string} text
 */
export function visible(text) {
  const code = (/** @type {string} */ it) => it.charCodeAt(0).toString(16).toUpperCase();
  const unsafe = /[\p{Cc}\p{Bidi_Control}\u200b\u2028\u2029\ufeff]/gu;
  return text
    .replace(unsafe, (it) => `[U+${code(it).padStart(4, "0")}]`)
    .replace(/^\s+|\s+$|\s{2,}/g, (it) => "␣".repeat(it.length));
}

/**
 * Renders untrusted text, isolated so that it can't reorder the surrounding text.
 * @param {string | undefined} text
 */
export const name = (text) => text && h("bdi", {}, visible(text));

/** @param {unknown} error */
export const trouble = (error) => name(error instanceof Error ? error.message : String(error));

/** @param {string | number | undefined} value */
export const number = (value) => (value === undefined ? "–" : Number(value).toLocaleString("en"));

/**
 * Formats a count with its noun, for example "1 login".
 * @param {string | number} value
 * @param {string} thing
 */
export const count = (value, thing) => `${number(value)} ${thing}${Number(value) === 1 ? "" : "s"}`;

/** @param {number} value */
export const rounded = (value) =>
  value.toLocaleString("en", { maximumFractionDigits: value < 1 ? 2 : value < 10 ? 1 : 0 });

/**
 * Formats a duration in its largest unit.
 * @param {string | number} ms
 */
export function span(ms) {
  for (const [unit, length] of Object.entries({
    day: 86_400_000,
    hour: 3_600_000,
    minute: 60_000,
  })) {
    if (Number(ms) >= length) return count(Math.round(Number(ms) / length), unit);
  }
  return count(Math.round(Number(ms) / 1000), "second");
}

/** The Swedish locale formats dates like ISO 8601. */
const EXACT = new Intl.DateTimeFormat("sv", { dateStyle: "short", timeStyle: "medium" });

/** The time zone in which all times are displayed. */
export const ZONE = EXACT.resolvedOptions().timeZone;

/** @param {string | number} unixMs */
export const exact = (unixMs) => (Number(unixMs) < 8e15 ? EXACT.format(Number(unixMs)) : "never");

/**
 * Renders a timestamp as both an absolute and a relative time.
 * @param {string | number | undefined} unixMs
 */
export function moment(unixMs) {
  if (!Number(unixMs)) return null;
  const ahead = Number(unixMs) - Date.now();
  const distance =
    Math.abs(ahead) < 5000 ? "just now" : ahead < 0 ? `${span(-ahead)} ago` : `in ${span(ahead)}`;
  return h("span.moment", {}, h("time", {}, exact(Number(unixMs))), " ", h("small", {}, distance));
}

/**
 * A button that copies an id.
 * @param {string} id
 */
export function copier(id) {
  const copy = async () => {
    try {
      await navigator.clipboard.writeText(id);
      button.textContent = "Copied";
      setTimeout(() => (button.textContent = "Copy"), 1500);
    } catch {
      // Browsers have a clipboard only for HTTPS and localhost.
      prompt("Copy this:", id);
    }
  };
  const button = h("button.copy", { onclick: copy, "aria-label": `Copy ${visible(id)}` }, "Copy");
  return button;
}
