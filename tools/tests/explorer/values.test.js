/** Unit and property tests of the explorer's JSON formatting and comparison. They need no browser and no network. */

import assert from "node:assert/strict";
import { createHash } from "node:crypto";
import test from "node:test";

import { MAX_CHANGED_LINES, compare } from "../../../node/explorer/compare.mjs";
import { diff } from "../../../node/explorer/diff.mjs";
import { MAX_DEPTH, MAX_LINES, formatJson } from "../../../node/explorer/json.mjs";

const FIRST_SEED = BigInt(process.env.QUIPU_FIRST_SEED ?? 1);
const CASES = 500;

/** Runs `check` with a generator of whole numbers below a bound, once for each seed. */
function forEachSeed(check) {
  for (let seed = FIRST_SEED; seed < FIRST_SEED + BigInt(CASES); seed += 1n) {
    let state = createHash("sha256").update(String(seed)).digest().readUInt32LE();
    const below = (bound) => Math.floor(((state = (state * 1664525 + 1013904223) % 2 ** 32) / 2 ** 32) * bound);
    try {
      check(below);
    } catch (cause) {
      throw new Error(`fails with QUIPU_FIRST_SEED=${seed}`, { cause });
    }
  }
}

const pick = (below, items) => items[below(items.length)];
const several = (below, bound, make) => Array.from({ length: below(bound) }, make);
const formatted = (text) => formatJson(text)?.map((span) => span.text).join("") ?? null;

const LITERALS = ["12345678901234567890123", "1.10", "-0", "1E400", "true", "null"];
const LETTERS = ["a", "1", " ", "\u00a0", "\u2028", "😀", ...",:{}[]", '\\"', "\\\\", "\\/", "\\u0041", "\\ud800"];

/** The tokens of a random JSON object or array. */
function jsonTokens(below, depth = 0) {
  const string = () => `"${several(below, 5, () => pick(below, LETTERS)).join("")}"`;
  const scalar = () => (below(2) === 0 ? string() : pick(below, LITERALS));
  const value = () => (depth < 3 && below(3) === 0 ? jsonTokens(below, depth + 1) : scalar());
  const isObject = below(2) === 0;
  const items = several(below, 5, () => [",", isObject ? [string(), ":"] : [], value()]).flat(2);
  return [isObject ? "{" : "[", ...items.slice(1), isObject ? "}" : "]"];
}

test("formatting keeps large numbers, duplicate names, the order of names and escapes", () => {
  const text = String.raw`{"b":9007199254740993,"2":1.10,"1":[ ],"b":[{},"\u0041\/ {a,b}"]}`;
  const expected = String.raw`{
  "b": 9007199254740993,
  "2": 1.10,
  "1": [],
  "b": [
    {},
    "\u0041\/ {a,b}"
  ]
}`;
  assert.equal(formatted(text), expected);
});

test("formatting changes nothing but the whitespace between tokens", () => {
  forEachSeed((below) => {
    const tokens = jsonTokens(below);
    const spans = formatJson(tokens.map((token) => pick(below, ["", " ", "\r\n\t"]) + token).join(""));
    assert.deepEqual(spans.map(({ text }) => text.trim()), tokens);
  });
});

test("text that is not a JSON object or array is not formatted", () => {
  for (const text of ["", "1", '"a"', "{a:1}", "[1,]", "[1 2]", "{}{}", "\ufeff{}", '["\n"]']) {
    assert.equal(formatJson(text), null, text);
  }
  forEachSeed((below) => {
    const text = jsonTokens(below).join("");
    assert.equal(formatJson(text.slice(0, below(text.length))), null);
  });
});

test("formatting stops at its limits", () => {
  const nested = (depth) => "[".repeat(depth) + "]".repeat(depth);
  const long = (lines) => JSON.stringify(Array(lines - 2).fill(0));
  assert.notEqual(formatJson(nested(MAX_DEPTH)), null);
  assert.equal(formatted(long(MAX_LINES)).split("\n").length, MAX_LINES);
  for (const text of [nested(MAX_DEPTH + 1), nested(131_000), long(MAX_LINES + 1)]) {
    assert.equal(formatJson(text), null);
  }
  assert.equal(formatJson(JSON.stringify(["\\".repeat(131_000)])).length, 3);
});

/** The length of a longest common subsequence, by dynamic programming. */
function commonLength(a, b) {
  let row = Array(b.length + 1).fill(0);
  for (const item of a) {
    const next = [0];
    b.forEach((other, at) => next.push(item === other ? row[at] + 1 : Math.max(row[at + 1], next[at])));
    row = next;
  }
  return row.at(-1);
}

test("a diff reproduces both sides with any budget, and is minimal if it says so", () => {
  forEachSeed((below) => {
    const [a, b] = [0, 1].map(() => several(below, 25, () => pick(below, ["a", "b", "c", ""])));
    for (const maxSteps of [below(100), Infinity]) {
      const { runs, isMinimal } = diff(a, b, maxSteps);
      assert.deepEqual(runs.flatMap(({ same, removed }) => [...same, ...removed]), a);
      assert.deepEqual(runs.flatMap(({ same, added }) => [...same, ...added]), b);
      assert(isMinimal || maxSteps < Infinity);
      if (isMinimal) assert.equal(runs.flatMap(({ same }) => same).length, commonLength(a, b));
    }
  });
});

/** A comparison as text: its mode, then its rows with the changed words in brackets. */
function render(before, after) {
  const { mode, rows } = compare(before, after);
  const line = ({ kind, count, parts }) =>
    parts === undefined
      ? `${count} ${kind}`
      : { same: " ", removed: "-", added: "+" }[kind] +
        parts.map(({ text, isChanged }) => (isChanged ? `[${text}]` : text)).join("");
  return [mode, ...rows.map(line)];
}

test("values are compared as JSON, text or bytes", () => {
  const counted = (word) => ["1", "2", "3", "4", "5", word, "7"].join("\n");
  const cases = [
    ['{"n":1.0}', '{ "n": 1.00 }', ["json", " {", '-  "n": 1.[0]', '+  "n": 1.[00]', " }"]],
    ["{}", "{ }", ["whitespace", "-{}", "+{[ ]}"]],
    ["{}", "{", ["text", "-{[}]", "+{"]],
    [counted("a 😀"), counted("a 😁"), ["text", "2 unchanged", " 3", " 4", " 5", "-a [😀]", "+a [😁]", " 7"]],
    ['{"a":1}', null, ["json", "-{", '-  "a": 1', "-}"]],
    [null, "", ["text", "+"]],
    [{ hex: "ff0102" }, { hex: "ff0302" }, ["bytes", "-ff [01] 02", "+ff [03] 02"]],
    ["ff", { hex: "ff" }, ["bytes", "-[66 66]", "+[ff]"]],
    [{ hex: "ff" }, { hex: "ff" }, ["bytes"]],
    [null, null, ["whitespace"]],
  ];
  for (const [before, after, expected] of cases) assert.deepEqual(render(before, after), expected);
});

test("a comparison accounts for every line of both texts", () => {
  forEachSeed((below) => {
    const lines = several(below, 40, () => pick(below, ["a b", "a c", "", "😀\r", "d"])).concat("end");
    const edited = lines.flatMap((line) => (below(8) > 0 ? [line] : several(below, 3, () => `${line} x`))).concat("!");
    const { rows } = compare(lines.join("\n"), edited.join("\n"));
    for (const [expected, otherSide] of [[lines, "added"], [edited, "removed"]]) {
      let at = 0;
      for (const { parts, count } of rows.filter(({ kind }) => kind !== otherSide)) {
        if (parts) assert.equal(parts.map(({ text }) => text).join(""), expected[at]);
        at += count ?? 1;
      }
      assert.equal(at, expected.length);
    }
  });
});

test("a comparison of large values limits its search and its rows", () => {
  const lines = (prefix) => Array.from({ length: 30_000 }, (_, index) => prefix + index).join("\n");
  const { rows, isMinimal } = compare(lines("a"), lines("b"));
  assert.equal(isMinimal, false);
  assert.equal(rows.length, 2 * MAX_CHANGED_LINES + 1);
  assert.deepEqual(rows.at(-1), { kind: "omitted", count: 60_000 - 2 * MAX_CHANGED_LINES });
  // A few changes are found exactly, however far apart they are.
  const changed = render(lines("a"), lines("a").replace("a0", "x").replace("a29999", "y"));
  assert.deepEqual(changed.filter((row) => /^[-+]/.test(row)), ["-[a0]", "+[x]", "-[a29999]", "+[y]"]);
});
