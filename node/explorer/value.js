/** Shows a whole value. A JSON object or array is indented, with a button that switches to the stored text. */

import { data, el, number, visible } from "./dom.js";
import { MAX_DEPTH, MAX_LINES, formatJson, isJsonContainer } from "./json.mjs";

/**
 * @param {import("./compare.mjs").Value} value
 * @returns {HTMLElement}
 */
export function valueView(value) {
  const pre = el("pre", { tabindex: 0 });
  const raw = () => data(value, { lines: true });
  const spans = typeof value === "string" ? formatJson(value) : null;
  if (spans === null) {
    pre.append(raw());
    const isTooLarge = typeof value === "string" && isJsonContainer(value);
    const note = `Shown as stored: this JSON has more than ${MAX_DEPTH} levels or ${number(MAX_LINES)} lines.`;
    return el("div", { class: "value" }, pre, isTooLarge && el("p", { class: "quiet note" }, note));
  }
  // Each token is isolated, so that right-to-left text cannot change the order of a name and its value.
  const tokens = spans.map(({ kind, text }) =>
    kind === "syntax" ? text : el("bdi", { class: `json-${kind}`, dir: "ltr" }, visible(text)),
  );
  const formatted = el("span", { class: "data" }, tokens);
  const toggle = el("button", { type: "button", class: "small" }, "Show raw");
  toggle.addEventListener("click", () => {
    const isFormatted = pre.contains(formatted);
    pre.replaceChildren(isFormatted ? raw() : formatted);
    pre.classList.toggle("raw", isFormatted);
    toggle.textContent = isFormatted ? "Show formatted" : "Show raw";
  });
  pre.append(formatted);
  return el("div", { class: "value" }, toggle, pre);
}

/**
 * A binary value in words, with its stored bytes on request.
 * @param {unknown} words
 * @param {import("./compare.mjs").Value} value
 * @returns {HTMLElement}
 */
export function storedView(words, value) {
  const stored = el("details", {}, el("summary", {}, "Stored bytes"), valueView(value));
  return el("div", { class: "stored" }, el("p", {}, words), stored);
}
