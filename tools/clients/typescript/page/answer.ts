/** What the page tells its reader, and the wording of names, values and times in it. */

import { toHex } from "../src/encoding.js";
import { toData } from "../src/operations.js";
import type { Data } from "../src/responses.js";

/** A label and its text. `code` marks a long number that is there to be compared. */
export type Fact = [label: string, text: string, style?: "code"];

export interface Section {
  heading: string;
  groups: Fact[][];
}

/** No text from a file gets into a verdict, where it could pass for the page's own words. */
export interface Verdict {
  /** `yes` only if everything that the reader gave is confirmed, and nothing is missing. */
  tone: "yes" | "no" | "open";
  headline: string;
  paragraphs: string[];
}

export interface Answer extends Verdict {
  sections: Section[];
}

const LONGEST_TEXT = 1200;

export function verdict(tone: Verdict["tone"], headline: string, ...paragraphs: string[]): Answer {
  return { tone, headline, paragraphs, sections: [] };
}

/** Spells out invisible characters, which could reorder a line or make two names look the same. */
export function visible(text: string): string {
  return text.replace(/[\p{Cc}\p{Cf}\p{Zl}\p{Zp}]/gu, (found) => `\\u{${found.codePointAt(0)!.toString(16)}}`);
}

/** Quotes a name or a value that someone else chose. It cannot end the quotation. */
export function quoted(data: Data): string {
  const decoded = typeof data === "string" ? data : toData(data);
  const text = typeof decoded === "string" ? decoded : toHex(decoded);
  const shown = text.slice(0, LONGEST_TEXT).replace(/[\\“”]/g, "\\$&");
  const rest = text.length > LONGEST_TEXT ? ` and ${text.length - LONGEST_TEXT} more characters` : "";
  return `${typeof decoded === "string" ? "" : "binary data "}“${visible(shown)}”${rest}`;
}

export function entryName(namespace: string, key: Data): string {
  return namespace === "default" ? quoted(key) : `${quoted(key)} in ${quoted(namespace)}`;
}

/** Such as `23 November 2026 at 12:00:00 UTC`. A part of a second counts as a whole one, for "no later than". */
export function timeText(ms: bigint): string {
  const date = new Date(Math.ceil(Number(ms) / 1000) * 1000);
  if (Number.isNaN(date.getTime())) return `${ms} ms after 1970`;
  return `${date.toLocaleString("en-GB", { dateStyle: "long", timeStyle: "medium", timeZone: "UTC" })} UTC`;
}

/** Like `timeText`, with the milliseconds. Rounding would move the end of a period past the block that ends it. */
export function exactTime(ms: bigint): string {
  const fraction = ms % 1000n;
  return timeText(ms - fraction).replace(/ UTC$/, `.${String(fraction).padStart(3, "0")} UTC`);
}
