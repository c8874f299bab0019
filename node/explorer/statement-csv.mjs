/** A statement as a CSV file, with the columns of `quipu asset statement --csv`. */

import { Refused, get } from "./api.js";

/** @import {Account, Posting} from "./assets-api.mjs" */

const HEADER = "time,kind,id,counterparty,amount,asset,balance,available,held,hold,height,transaction,memo,original";
/** Without it, Excel does not read the file as UTF-8. */
const BYTE_ORDER_MARK = "\uFEFF";
const ESCAPED = /[\p{Cc}\p{Bidi_Control}\p{Zl}\p{Zp}]/gu;
/** Spreadsheets skip blanks and quotes, and some accept the full-width forms of `=`, `+`, `-` and `@`. */
const FORMULA = /^[\s"\p{Cf}]*[=+\-@\uFF1D\uFF0B\uFF0D\uFF20]/u;
const RATE_LIMIT_PAUSE_MS = 1000;

/**
 * Who has drawn a payment under an allowance, if anyone. A draw is a transfer whose id does not belong to the payer.
 * @type {(posting: Posting, account: Account) => string | null}
 */
export function spenderOf({ kind, amount, owner, counterparty }, { account }) {
  const payer = amount.startsWith("-") ? account : counterparty;
  return kind === "transfer" && !`${payer}/`.startsWith(`${owner}/`) ? owner : null;
}

/**
 * Reads all pages of a statement, oldest first. The cursor keeps them at one height.
 * @param {string} route
 * @param {Record<string, string>} filter
 * @param {Account} account
 * @param {boolean} hasSpenders Adds the column of `--spenders`.
 * @param {(postings: Posting[]) => void} onPage
 * @param {AbortSignal} signal
 * @returns {Promise<Blob>}
 */
export async function statementCsv(route, filter, account, hasSpenders, onPage, signal) {
  const query = new URLSearchParams({ ...filter, limit: "1000" });
  const row = (cells = "", spender = "") => (hasSpenders ? `${cells},${spender}\n` : `${cells}\n`);
  const parts = [BYTE_ORDER_MARK, row(HEADER, "spender")];
  for (;;) {
    try {
      /** @type {{postings: Posting[], next: string | null}} */
      const { postings, next } = await get(`${route}?${query}`, signal);
      const rows = postings.map((it) => row(csvCells(it, account.asset), textCell(spenderOf(it, account))));
      parts.push(rows.join(""));
      onPage(postings);
      if (next === null) return new Blob(parts, { type: "text/csv;charset=utf-8" });
      query.set("after", next);
    } catch (error) {
      if (!(error instanceof Refused) || error.status !== 429) throw error;
      await new Promise((resume) => setTimeout(resume, RATE_LIMIT_PAUSE_MS));
    }
  }
}

/** @type {(posting: Posting, asset: string) => string} */
function csvCells(posting, asset) {
  const { time, kind, id, counterparty, amount, balance, available, held, hold, memo, original } = posting;
  const cells = [
    [new Date(Number(time)).toISOString(), kind, textCell(id), textCell(counterparty)],
    [amount, textCell(asset), balance, available, held, textCell(hold)],
    [posting.version.height, posting.transaction, textCell(memo), textCell(original)],
  ];
  return cells.flat().join(",");
}

/**
 * A user's text as one cell on one line. A formula gets a leading apostrophe, also after a semicolon, which separates
 * cells in many locales.
 * @type {(text: import("./provenance.js").Bytes | null) => string}
 */
function textCell(text) {
  if (!text) return "";
  if (typeof text !== "string") return `hex:${text.hex}`;
  const escape = (/** @type {string} */ letter) =>
    ({ "\n": "\\n", "\r": "\\r", "\t": "\\t" })[letter] ?? `\\u{${letter.charCodeAt(0).toString(16)}}`;
  const parts = text.replace(ESCAPED, escape).split(";");
  const cell = parts.map((part) => (FORMULA.test(part) ? `'${part}` : part)).join(";");
  return /[,;"]/.test(cell) ? `"${cell.replaceAll('"', '""')}"` : cell;
}
