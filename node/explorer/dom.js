/** Makes elements. Whatever comes from the ledger becomes text here and nowhere else, so it can never be markup. */

const SVG = "http://www.w3.org/2000/svg";

/** An element with attributes, and with children: elements, text, lists of these; null and false are left out. */
export function el(name, attributes = {}, ...children) {
  return filled(document.createElement(name), attributes, children);
}

export function svg(name, attributes = {}, ...children) {
  return filled(document.createElementNS(SVG, name), attributes, children);
}

function filled(element, attributes, children) {
  for (const [name, value] of Object.entries(attributes)) {
    if (value !== undefined && value !== null && value !== false) element.setAttribute(name, value);
  }
  element.append(...children.flat(3).filter((child) => child !== null && child !== undefined && child !== false));
  return element;
}

/** Characters that are not seen, or that turn the text around them. */
const UNSEEN = /([\p{Cc}\p{Cf}\p{Zl}\p{Zp}\p{Co}\p{Cn}]+)/u;

/** A key, a value or a memo. Bytes that are no text are shown in hex, unseen characters by their numbers. */
export function data(value, { lines = false, longest = Infinity } = {}) {
  if (value === null) return el("span", { class: "quiet" }, "none");
  if (typeof value !== "string")
    return el("bdi", { class: "data hex" }, el("span", { class: "mark" }, "hex"), cut(value.hex, longest));
  if (value === "") return el("span", { class: "quiet" }, "empty");
  return el("bdi", { class: "data" }, visible(cut(value, longest), lines));
}

/** Marks that one rendering may create. A value can hold 260,000 invisible characters, too many to lay out as marks. */
const MAX_MARKS = 2000;
let marks = 0;

/**
 * Text in which each invisible character is replaced by its code point: as a mark, or in brackets beyond `MAX_MARKS`.
 * @param {string} text
 * @param {boolean} lines Whether to keep line breaks and tabs.
 * @returns {(string | HTMLElement)[]}
 */
export function visible(text, lines = false) {
  const parts = [""];
  for (const [index, part] of text.split(UNSEEN).entries()) {
    for (const piece of index % 2 === 0 ? [part] : [...part].map((letter) => unseen(letter, lines))) {
      if (typeof piece === "string") parts[parts.length - 1] += piece;
      else parts.push(piece, "");
    }
  }
  return parts.filter((part) => part !== "");
}

function unseen(letter, lines) {
  if (lines && (letter === "\n" || letter === "\t")) return letter;
  const name = `U+${letter.codePointAt(0).toString(16).toUpperCase().padStart(4, "0")}`;
  if (marks === MAX_MARKS) return `[${name}]`;
  if (marks === 0) queueMicrotask(() => (marks = 0));
  marks += 1;
  return el("span", { class: "mark" }, name);
}

/** For the title of the page, which is text alone. */
export const plain = (text) => text.split(UNSEEN).filter((_, index) => index % 2 === 0).join("");

const cut = (text, longest) => (text.length > longest ? `${text.slice(0, longest)}…` : text);

/** A hash or a key: its beginning and end; the whole of it on the detail pages. */
export function hash(hex, href) {
  const short = `${hex.slice(0, 8)}…${hex.slice(-6)}`;
  return el(href ? "a" : "span", { class: "hash", href, title: hex }, short);
}

export function wholeHash(hex, href) {
  const copy = el("button", { type: "button", class: "copy", "aria-label": "Copy" }, "copy");
  copy.addEventListener("click", async () => {
    await navigator.clipboard.writeText(hex);
    copy.textContent = "copied";
    setTimeout(() => (copy.textContent = "copy"), 1500);
  });
  return el("span", { class: "whole" }, el(href ? "a" : "span", { class: "hash", href }, hex), " ", copy);
}

/** A whole number, which the interface writes as a string. */
export function number(value) {
  return /^\d+$/.test(value) ? BigInt(value).toLocaleString("en") : String(value ?? "–");
}

export function plural(count, one, several = `${one}s`) {
  return `${number(count)} ${String(count) === "1" ? one : several}`;
}

/** Milliseconds since 1970, or RFC 3339. */
export function moment(value) {
  return new Date(/^\d+$/.test(value) ? Number(value) : value);
}

/** The time of day, for lists; with the date where it was another day. */
export function time(value) {
  const at = moment(value);
  const isToday = at.toDateString() === new Date().toDateString();
  const day = isToday ? "" : `${at.toLocaleDateString("en", { day: "numeric", month: "short", year: "numeric" })}, `;
  return timeElement(at, day + at.toLocaleTimeString("en-GB"));
}

/** To the millisecond, in UTC. */
export function wholeTime(value) {
  const at = moment(value);
  return timeElement(at, isNaN(at) ? String(value) : at.toISOString().replace("T", " ").replace("Z", " UTC"));
}

/**
 * To the second, for a column whose heading says UTC.
 * @param {string} value
 * @returns {HTMLElement}
 */
export function utcTime(value) {
  const at = moment(value);
  return timeElement(at, isNaN(at) ? value : at.toISOString().slice(0, -5).replace("T", " "));
}

function timeElement(at, text) {
  return isNaN(at) ? el("span", {}, text) : el("time", { datetime: at.toISOString(), title: at.toISOString() }, text);
}

/** Names and what they are: [name, content], null for what is not there. */
export function facts(...pairs) {
  const shown = pairs.filter((pair) => pair && pair[1] !== null && pair[1] !== undefined);
  return el(
    "dl",
    { class: "facts" },
    shown.map(([name, content]) => el("div", {}, el("dt", {}, name), el("dd", {}, content))),
  );
}

/** `columns`: [heading, class]; `rows`: lists of cells, or rows that were made by `row`. */
export function table(columns, rows, empty, layout) {
  if (rows.length === 0 && empty) return el("p", { class: "empty" }, empty);
  const heads = columns.map(([heading, kind]) => el("th", { scope: "col", class: kind }, heading));
  const body = el(
    "tbody",
    {},
    rows.map((cells) => (cells instanceof Element ? cells : row(columns, cells))),
  );
  return el("div", { class: "scroll" }, el("table", { class: layout }, el("thead", {}, el("tr", {}, heads)), body));
}

export function row(columns, cells) {
  return el(
    "tr",
    {},
    cells.map((cell, index) => el("td", { class: columns[index][1] }, cell)),
  );
}

export function section(heading, ...content) {
  return el("section", {}, heading && el("h2", {}, heading), content);
}
