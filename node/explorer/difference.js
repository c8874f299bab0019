/** Shows the difference between two values as a unified diff. */

import { compare } from "./compare.mjs";
import { el, plural, visible } from "./dom.js";

/** Characters that are kept at each end of a long unchanged stretch within a line. */
const CONTEXT = 60;
const MODES = {
  json: "Compared as formatted JSON.",
  whitespace: "The JSON differs only in whitespace.",
  text: "Compared as text.",
  bytes: "Compared as bytes, in hexadecimal.",
};

/**
 * @param {import("./compare.mjs").Value} before
 * @param {import("./compare.mjs").Value} after
 * @returns {HTMLElement[]}
 */
export function differenceView(before, after) {
  const { mode, rows, isMinimal } = compare(before, after);
  if (rows.length === 0) {
    const text = before === null ? "Both versions are deletions." : "Both versions have the same value.";
    return [el("p", { class: "empty" }, text)];
  }
  const notes = [
    before === null ? "The first version is a deletion." : after === null ? "The key was deleted." : MODES[mode],
    !isMinimal && "The values differ in too many places to align them, so some lines marked as changed may be equal.",
  ];
  return [
    el("div", { class: "diff", tabindex: 0, role: "group", "aria-label": "Difference" }, rows.map(rowView)),
    el("p", { class: "quiet note" }, notes.filter(Boolean).join(" ")),
  ];
}

/**
 * @param {import("./compare.mjs").Row} row
 * @returns {HTMLElement}
 */
function rowView(row) {
  if ("count" in row) {
    const text = plural(row.count, row.kind === "unchanged" ? "unchanged line" : "more changed line");
    return el("div", { class: `gap ${row.kind}` }, row.kind === "unchanged" ? text : `${text} not shown`);
  }
  // A line without a counterpart is new as a whole, so none of it may be left out.
  const canShorten = row.kind === "same" || row.parts.length > 1;
  const parts = row.parts.map(({ text, isChanged }) => {
    if (isChanged) return el("mark", {}, visible(text, true));
    return canShorten ? shortened(text) : visible(text, true);
  });
  return el({ same: "div", removed: "del", added: "ins" }[row.kind], {}, parts);
}

/**
 * @param {string} text
 * @returns {(string | HTMLElement)[]}
 */
function shortened(text) {
  const letters = [...text];
  if (letters.length <= 3 * CONTEXT) return visible(text, true);
  const [head, tail] = [letters.slice(0, CONTEXT), letters.slice(-CONTEXT)].map((end) => visible(end.join(""), true));
  return [...head, el("span", { class: "gap" }, " … unchanged … "), ...tail];
}
