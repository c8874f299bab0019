/** The statement on an account's page: its period, balances, postings from the newest on, and download. */

import { Refused, to } from "./api.js";
import { amountTable, emptyText, pageLinks } from "./asset-tables.mjs";
import { accountRoute, isUnknownParameter, readPage } from "./assets-api.mjs";
import { data, el, facts, plural, section, utcTime } from "./dom.js";
import { accountLink, amountView, instructionLink, ownerLink } from "./instructions.mjs";
import { spenderOf, statementCsv } from "./statement-csv.mjs";

/**
 * @import {Account, Posting} from "./assets-api.mjs"
 * @typedef {{after: string, first: string, last: string}} Selection The cursor, and the first and the last day as
 *   `YYYY-MM-DD` in UTC. Each may be empty.
 * @typedef {(change: Partial<Selection>) => string} AddressOf
 */

const COLUMNS = [
  ["Time (UTC)"],
  ["Counterparty", "text"],
  ["Reference", "text"],
  ["Id", "text"],
  ["Amount", "number"],
  ["Balance", "number"],
];
/** Marks a cursor that leads to earlier postings. Saved links without it mean the postings after their cursor. */
const BEFORE = "before-";
const DAY_MS = 86_400_000;
/** Characters of a reference in a row. The payment's page and the CSV file have all of them. */
const MAX_REFERENCE = 140;

/**
 * @param {Account & {height: string}} account The statement ends at its height, so that their balances agree.
 * @param {Selection} selection
 * @param {AddressOf} addressOf
 * @param {AbortSignal} signal
 * @returns {Promise<HTMLElement>}
 */
export async function statementSection(account, selection, addressOf, signal) {
  const form = periodForm(account, selection, addressOf, signal);
  try {
    const { after, first, last } = selection;
    const isReverse = after === "" || after.startsWith(BEFORE);
    const [prefix, order, onward] = isReverse ? [BEFORE, "Newest", "Earlier"] : ["", "Oldest", "Later"];
    const cursor = { after: after.replace(BEFORE, ""), reverse: String(isReverse), at: account.height };
    const query = { ...timeFilter(selection), ...cursor };
    const { items, next, response } = await readPage(`${accountRoute(account)}/statement`, "postings", query, signal);
    const rows = items.map((posting) => postingRow(posting, account));
    const none = first || last ? "This account has no postings in this period." : "This account has no postings yet.";
    return section(
      "Statement",
      form,
      facts(
        ["Opening balance", balanceView(response.opening_balance, account)],
        ["Closing balance", balanceView(response.closing_balance, account)],
      ),
      amountTable(COLUMNS, rows, emptyText(after, next, none)),
      pageLinks(after, next && prefix + next, (after) => addressOf({ after }), ["Newest", `${onward} postings`]),
      rows.length > 0 && el("p", { class: "quiet note" }, `${order} first. The balance includes held amounts.`),
    );
  } catch (error) {
    // The balance is still worth showing, and the form lets the user choose another period.
    if (!(error instanceof Refused) || (error.status !== 400 && error.code !== "not_known_here")) throw error;
    return section("Statement", form, el("p", { class: "alarm" }, problemText(error)));
  }
}

/**
 * An older node reports no balance, and neither does one that lacks the history.
 * @type {(balance: unknown, account: Account) => unknown}
 */
function balanceView(balance, { asset }) {
  if (typeof balance !== "string") return el("span", { class: "quiet" }, "unknown to this node");
  return [amountView(balance), " ", data(asset)];
}

/** @type {(error: unknown) => string} */
function problemText(error) {
  if (!(error instanceof Refused)) return String(error);
  if (isUnknownParameter(error)) return "An older node answered, which cannot sort statements. Ask another node.";
  if (error.code !== "not_known_here") return error.message;
  const advice = "This node lacks a part of the statement. Choose a later period, or ask another node.";
  return `${advice} It reports: ${error.message}`;
}

/**
 * The parameters `since` and `until` for whole days in UTC, both included.
 * @type {(days: {first?: string, last?: string}) => Record<string, string>}
 */
export function timeFilter({ first = "", last = "" }) {
  const filter = {
    ...(first && { since: String(startOf(first)) }),
    ...(last && { until: String(startOf(last) + DAY_MS) }),
  };
  if (last && first > last) throw new Refused(400, { detail: "The period ends before it begins. Swap the two dates." });
  return filter;
}

/** @type {(day: string) => number} */
function startOf(day) {
  const time = Date.parse(day);
  if (time >= 0 && new Date(time).toISOString() === `${day}T00:00:00.000Z`) return time;
  throw new Refused(400, { detail: "The address has an invalid date. Choose the period again." });
}

/** @type {(name: string, value?: string) => HTMLInputElement} */
export const dayInput = (name, value) =>
  el("input", { type: "date", name, min: "1970-01-01", max: "9999-12-31", value });

/** @type {(account: Account, selection: Selection, addressOf: AddressOf, signal: AbortSignal) => HTMLElement} */
function periodForm(account, selection, addressOf, signal) {
  const first = dayInput("first", selection.first);
  const last = dayInput("last", selection.last);
  const entered = () => ({ after: "", first: first.value, last: last.value });
  const button = el("button", { type: "button", class: "download" }, "Download CSV");
  const spenders = el("input", { type: "checkbox" });
  const progress = el("p", { role: "status" });
  const form = el(
    "form",
    { class: "filter period" },
    el("label", {}, "From", first),
    el("label", {}, "To", last),
    el("button", {}, "Show"),
    Boolean(selection.first || selection.last) &&
      el("a", { href: addressOf({ after: "", first: "", last: "" }) }, "All dates"),
    button,
    el("label", {}, spenders, "With spenders"),
    progress,
  );
  form.addEventListener("submit", (/** @type {Event} */ event) => {
    event.preventDefault();
    location.hash = addressOf(entered());
  });
  button.addEventListener("click", async () => {
    if (!form.reportValidity()) return;
    button.disabled = true;
    await download(account, entered(), spenders.checked, progress, signal);
    button.disabled = false;
  });
  return form;
}

/**
 * Saves the whole period or nothing, because a file that ends early would pass for complete.
 * @param {Account} account
 * @param {Selection} selection
 * @param {boolean} hasSpenders
 * @param {HTMLElement} progress
 * @param {AbortSignal} signal
 */
async function download(account, selection, hasSpenders, progress, signal) {
  const say = (text = "", style = "quiet") => progress.replaceChildren(el("span", { class: style }, text));
  let total = 0;
  let hasDraws = false;
  const onPage = (/** @type {Posting[]} */ postings) => {
    total += postings.length;
    hasDraws ||= postings.some((posting) => spenderOf(posting, account));
    say(`Read ${plural(total, "posting")} so far…`);
  };
  try {
    const route = `${accountRoute(account)}/statement`;
    const file = await statementCsv(route, timeFilter(selection), account, hasSpenders, onPage, signal);
    const href = URL.createObjectURL(file);
    signal.addEventListener("abort", () => URL.revokeObjectURL(href));
    const { first, last } = selection;
    const name = ["statement", account.account, account.asset, first && `from-${first}`, last && `to-${last}`];
    el("a", { href, download: `${name.filter(Boolean).join("-").replace(/[^\p{L}\p{N}-]+/gu, "_")}.csv` }).click();
    const advice = hasDraws && !hasSpenders ? " A spender has drawn some of them. “With spenders” adds its name." : "";
    say(`Downloaded ${plural(total, "posting")}, oldest first.${advice}`, advice ? "warn" : "quiet");
  } catch (error) {
    say(`Nothing was downloaded. ${problemText(error)}`, "bad");
  }
}

/** @type {(posting: Posting, account: Account) => unknown[]} */
function postingRow(posting, account) {
  const { amount, memo } = posting;
  const isCredit = /^[\d.]*[1-9]/.test(amount);
  return [
    el("a", { href: to.transaction(posting.transaction) }, utcTime(posting.time)),
    counterpartyView(posting, account, isCredit),
    memo && data(memo, { longest: MAX_REFERENCE }),
    instructionLink(account, posting.owner, posting.id),
    isCredit ? el("span", { class: "good" }, amountView(`+${amount}`)) : amountView(amount),
    amountView(posting.balance),
  ];
}

/** @type {(posting: Posting, account: Account, isCredit: boolean) => unknown[]} */
function counterpartyView(posting, account, isCredit) {
  const { kind, hold, original, original_owner: owner } = posting;
  const quiet = (/** @type {unknown[]} */ ...words) => el("span", { class: "quiet" }, words);
  const link = accountLink(account, posting.counterparty);
  const reserved = amountView(posting.held_change.replace("-", ""));
  const spender = spenderOf(posting, account);
  if (kind === "hold") return [quiet(reserved, " held for "), link];
  return [
    kind === "void" ? quiet(reserved, " no longer held for ") : quiet(isCredit ? "from " : "to "),
    link,
    hold && quiet(" (hold ", data(hold), ")"),
    original && owner && quiet(" (refund of ", instructionLink(account, owner, original), ")"),
    spender && quiet(" (drawn by ", ownerLink(spender), ")"),
    kind === "order" && el("span", { class: "warn" }, " (ordered by the issuer)"),
    kind === "takeover" && quiet(" (change of the issuer)"),
  ];
}
