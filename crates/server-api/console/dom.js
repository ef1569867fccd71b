// @ts-check
// Creates elements. Texts stay texts: nothing here reads HTML.

/** @typedef {Node | string | number | null | undefined | false} Child */

/**
 * An element with its classes, for example "div.card", and its children.
 * @param {string} name
 * @param {Record<string, unknown>} attributes Those that begin with "on" are listeners.
 * @param {(Child | Child[])[]} children
 * @returns {HTMLElement}
 */
export function h(name, attributes = {}, ...children) {
  const [tag = "div", ...classes] = name.split(".");
  const element = document.createElement(tag);
  element.className = classes.join(" ");
  for (const [key, value] of Object.entries(attributes)) {
    if (typeof value === "function") {
      element.addEventListener(key.slice(2), /** @type {EventListener} */ (value));
    } else if (value !== undefined && value !== null && value !== false) {
      element.setAttribute(key, value === true ? "" : String(value));
    }
  }
  for (const child of children.flat()) {
    if (child !== null && child !== undefined && child !== false) {
      element.append(child instanceof Node ? child : String(child));
    }
  }
  return element;
}

/**
 * A moment, as its distance from now; pointing at it shows the date.
 * @param {string | number | undefined} unixMs
 */
export function moment(unixMs) {
  const at = new Date(Number(unixMs));
  if (!Number(unixMs) || Number.isNaN(at.getTime())) return h("span", {}, "unknown");
  const seconds = Math.round((at.getTime() - Date.now()) / 1000);
  const words = Math.abs(seconds) < 5 ? "now" : `${span(Math.abs(seconds))}`;
  const text = words === "now" ? words : seconds < 0 ? `${words} ago` : `in ${words}`;
  return h("time", { datetime: at.toISOString(), title: at.toLocaleString() }, text);
}

/**
 * A duration in its largest unit.
 * @param {number} seconds
 */
export function span(seconds) {
  /** @type {[string, number][]} */
  const units = [
    ["day", 86400],
    ["hour", 3600],
    ["minute", 60],
  ];
  for (const [unit, length] of units) {
    const whole = Math.floor(seconds / length);
    if (whole >= 1) return count(whole, unit);
  }
  return `${Math.floor(seconds)} s`;
}

/**
 * A number of things, for example "1 login".
 * @param {string | number} number
 * @param {string} thing
 */
export function count(number, thing) {
  return `${number} ${thing}${String(number) === "1" ? "" : "s"}`;
}

/**
 * A table that scrolls by itself on small screens.
 * @param {string[]} heads
 * @param {Child[][]} rows
 * @param {string} none What to show without rows.
 */
export function table(heads, rows, none) {
  if (rows.length === 0) return h("p.faint", {}, none);
  const head = h(
    "tr",
    {},
    heads.map((text) => h("th", { scope: "col" }, text)),
  );
  const body = rows.map((cells) =>
    h(
      "tr",
      {},
      cells.map((cell) => h("td", {}, cell)),
    ),
  );
  return h(
    "div.card.scrolls",
    { tabindex: 0 },
    h("table", {}, h("thead", {}, head), h("tbody", {}, body)),
  );
}

/**
 * An input with its label.
 * @param {string} label
 * @param {Record<string, unknown>} attributes
 */
export function field(label, attributes) {
  return h(
    "label",
    {},
    label,
    h("input", { autocomplete: "off", spellcheck: "false", ...attributes }),
  );
}

/**
 * What a form contains: only fields that are filled in.
 * @param {Event} submitted
 * @returns {Record<string, string>}
 */
export function filled(submitted) {
  submitted.preventDefault();
  const data = new FormData(/** @type {HTMLFormElement} */ (submitted.target));
  const fields = [...data].map(([key, value]) => [key, String(value).trim()]);
  return Object.fromEntries(fields.filter(([, value]) => value));
}

/**
 * Asks before something that can't be undone. The work runs while the dialog is open; an error
 * stays in it.
 * @param {string} title
 * @param {Child[]} words
 * @param {string} button
 * @param {(reason: string) => Promise<unknown>} work
 * @returns {Promise<boolean>} Whether it was done.
 */
export function confirm(title, words, button, work) {
  return new Promise((resolve) => {
    const trouble = h("p.bad", { role: "alert" });
    const go = h("button.ends", { type: "submit" }, button);
    const reason = field("Reason, shown where it is refused", { name: "reason", maxlength: 200 });
    const cancel = h(
      "button",
      { type: "button", onclick: () => go.hasAttribute("disabled") || dialog.close() },
      "Cancel",
    );
    const submit = async (/** @type {Event} */ event) => {
      const { reason: why = "" } = filled(event);
      go.toggleAttribute("disabled", true);
      try {
        await work(why);
        resolve(true);
        dialog.close();
      } catch (error) {
        trouble.textContent = error instanceof Error ? error.message : String(error);
        go.toggleAttribute("disabled", false);
      }
    };
    const form = h("form", { onsubmit: submit }, reason, go, cancel);
    const texts = words.map((text) => h("p", {}, text));
    const dialog = /** @type {HTMLDialogElement} */ (
      h("dialog", { "aria-label": title }, h("h2", {}, title), texts, trouble, form)
    );
    // What has begun can't be cancelled.
    dialog.addEventListener("cancel", (event) => {
      if (go.hasAttribute("disabled")) event.preventDefault();
    });
    dialog.addEventListener("close", () => {
      dialog.remove();
      resolve(false);
    });
    document.body.append(dialog);
    dialog.showModal();
  });
}
