/** Compares two values of a key line by line, and changed lines word by word. The result is data, not elements. */

import { diff } from "./diff.mjs";
import { formatJson } from "./json.mjs";

/** Search steps for the lines of a comparison, and again for the words of all its changed lines together. */
export const MAX_STEPS = 2_000_000;
/** Removed lines in a result, and added ones. Further changes are only counted. */
export const MAX_CHANGED_LINES = 1000;
/** Unchanged lines that are kept on each side of a change. */
const CONTEXT = 3;
const WORD = /[\p{L}\p{M}\p{N}]+|./gsu;

/**
 * A value as the HTTP API gives it: text, bytes that are not UTF-8, or null for a deletion.
 * @typedef {string | {hex: string} | null} Value
 */
/** @typedef {{text: string, isChanged: boolean}} Part */
/** @typedef {{kind: "same" | "removed" | "added", parts: Part[]}} Line */
/** @typedef {Line | {kind: "unchanged" | "omitted", count: number}} Row A line, or a number of lines left out. */
/** @typedef {"json" | "whitespace" | "text" | "bytes"} Mode */

/**
 * The rows of a unified diff. There are none if the values are equal.
 * @param {Value} before
 * @param {Value} after
 * @returns {{mode: Mode, rows: Row[], isMinimal: boolean}}
 */
export function compare(before, after) {
  const { mode, texts } = toComparable([before, after]);
  if (texts[0] === texts[1]) return { mode, rows: [], isMinimal: true };
  const [a, b] = texts.map((text) => text?.split("\n") ?? []);
  const { runs, isMinimal } = diff(a, b, MAX_STEPS);
  const pairs = runs.reduce((sum, { removed, added }) => sum + Math.min(removed.length, added.length), 0);
  const stepsPerPair = MAX_STEPS / Math.min(pairs, MAX_CHANGED_LINES);
  const capacity = { removed: MAX_CHANGED_LINES, added: MAX_CHANGED_LINES };
  /** @type {Row[]} */
  const rows = [];
  for (const [index, run] of runs.entries()) {
    const hasChange = run.removed.length + run.added.length > 0;
    rows.push(...contextRows(run.same, index > 0 ? CONTEXT : 0, hasChange ? CONTEXT : 0));
    const removed = run.removed.slice(0, capacity.removed);
    const added = run.added.slice(0, capacity.added);
    rows.push(...changedRows(removed, added, stepsPerPair));
    capacity.removed -= removed.length;
    capacity.added -= added.length;
    if (removed.length < run.removed.length || added.length < run.added.length) {
      const remaining = runs.slice(index).reduce((sum, { removed, added }) => sum + removed.length + added.length, 0);
      rows.push({ kind: "omitted", count: remaining - removed.length - added.length });
      break;
    }
  }
  return { mode, rows, isMinimal };
}

/**
 * Brings both values into the same form. Different values always give different texts.
 * @param {Value[]} values
 * @returns {{mode: Mode, texts: (string | null)[]}}
 */
function toComparable(values) {
  if (!values.every((value) => value === null || typeof value === "string")) {
    return { mode: "bytes", texts: values.map((value) => (value === null ? null : toSpacedHex(value))) };
  }
  const formatted = values.map((value) => (value === null ? null : toFormatted(value)));
  if (!formatted.every((text) => text !== undefined)) return { mode: "text", texts: values };
  if (formatted[0] === formatted[1]) return { mode: "whitespace", texts: values };
  return { mode: "json", texts: formatted };
}

/** @type {(text: string) => string | undefined} */
const toFormatted = (text) => formatJson(text)?.map((span) => span.text).join("");

/**
 * One line in which each byte is a word, so that an inserted byte does not shift every later line.
 * @param {string | {hex: string}} value
 * @returns {string}
 */
function toSpacedHex(value) {
  if (typeof value !== "string") return value.hex.replace(/..(?!$)/g, "$& ");
  return Array.from(new TextEncoder().encode(value), (byte) => byte.toString(16).padStart(2, "0")).join(" ");
}

/** @type {(kind: Line["kind"], text: string) => Line} */
const toLine = (kind, text) => ({ kind, parts: [{ text, isChanged: false }] });

/**
 * Unchanged lines, of which the first `head` and the last `tail` are kept.
 * @param {string[]} lines
 * @param {number} head
 * @param {number} tail
 * @returns {Row[]}
 */
function contextRows(lines, head, tail) {
  const count = lines.length - head - tail;
  /** @type {(start: number, end?: number) => Line[]} */
  const kept = (start, end) => lines.slice(start, end).map((text) => toLine("same", text));
  return count <= 1 ? kept(0) : [...kept(0, head), { kind: "unchanged", count }, ...kept(head + count)];
}

/**
 * The removed lines, then the added ones. Each is compared by words with the line at the same index on the other side.
 * @param {string[]} removed
 * @param {string[]} added
 * @param {number} stepsPerPair
 * @returns {Line[]}
 */
function changedRows(removed, added, stepsPerPair) {
  const oldLines = removed.map((text) => toLine("removed", text));
  const newLines = added.map((text) => toLine("added", text));
  for (let index = 0; index < Math.min(removed.length, added.length); index += 1) {
    const { runs } = diff(removed[index].match(WORD) ?? [], added[index].match(WORD) ?? [], stepsPerPair);
    oldLines[index].parts = toParts(runs, "removed");
    newLines[index].parts = toParts(runs, "added");
  }
  return [...oldLines, ...newLines];
}

/**
 * @param {import("./diff.mjs").Run[]} runs
 * @param {"removed" | "added"} side
 * @returns {Part[]}
 */
function toParts(runs, side) {
  const parts = runs.flatMap((run) => [
    { text: run.same.join(""), isChanged: false },
    { text: run[side].join(""), isChanged: true },
  ]);
  return parts.filter(({ text }) => text !== "");
}
