/** The page of an account: its balance, its open holds and its statement. */

import { Refused, get, to } from "./api.js";
import { amountTable, emptyText, holdTable, pageLinks } from "./asset-tables.mjs";
import { address, assetRoute, decodeAddress, readPage, segment } from "./assets-api.mjs";
import { data, el, facts, hash, number, section, time } from "./dom.js";
import { accountLink, amountView, assetLink } from "./instructions.mjs";
import { inDoubtNote } from "./steps.mjs";

/**
 * @typedef {import("./assets-api.mjs").Account} Account
 * @typedef {{
 *   time: string, transaction: string, id: string, kind: string, counterparty: string, hold: string | null,
 *   amount: string, held_change: string, held: string, balance: string,
 * }} Posting
 */

const COLUMNS = [
  ["Time"],
  ["Counterparty", "text"],
  ["Id", "text"],
  ["Transaction"],
  ["Amount", "number"],
  ["Balance", "number"],
];
const MAX_POSITION = 2 ** 32 - 1;

/**
 * The address is `#/account/NAMESPACE/ASSET/ACCOUNT`, followed by the cursors of the statement and of the holds.
 * @param {import("./assets.mjs").Place} place
 * @param {AbortSignal} signal
 * @param {string[]} parts
 * @returns {Promise<void>}
 */
export async function showAccount(place, signal, ...parts) {
  const [namespace, asset, name, after = "", holdsAfter = ""] = decodeAddress(parts, 3);
  const base = assetRoute({ namespace, asset });
  const route = `${base}/accounts/${segment(name)}`;
  const here = (/** @type {string[]} */ ...cursors) => address("account", namespace, asset, name, ...cursors);
  const [{ issuer }, account, holds] = await Promise.all([
    get(base, signal),
    get(route, signal),
    readPage(`${base}/holds`, "holds", { account: name, after: holdsAfter }, signal),
  ]);
  const rows = await statement(route, account, after, (cursor) => here(cursor, holdsAfter), signal);
  const figure = (/** @type {string} */ amount) => [amountView(amount), " ", data(asset)];
  const changed = account.version.height;
  place(
    `${account.account} in ${asset}`,
    el("p", { class: "quiet over" }, "Account in ", assetLink(account), ` (${namespace})`),
    el("h1", {}, data(account.account)),
    inDoubtNote(account.in_doubt, "account"),
    account.account === issuer &&
      el("p", { class: "quiet" }, "This is the issuer's account. Its balance is minus the amount issued."),
    facts(
      ["Available", figure(account.available)],
      ["Held", figure(account.held)],
      ["Owner", el("a", { href: address("search", account.owner) }, data(account.owner))],
      ["Last changed in", el("a", { href: to.block(changed) }, `block ${number(changed)}`)],
    ),
    (holds.items.length > 0 || holds.next !== null || holdsAfter !== "") &&
      section(
        "Open holds",
        holdTable(holds.items, account, "Nothing on this page."),
        pageLinks(holdsAfter, holds.next, (cursor) => here(after, cursor)),
      ),
    section(
      "Statement",
      startForm(after, (cursor) => here(cursor, holdsAfter)),
      rows,
    ),
  );
}

/**
 * A page of postings, oldest first. A node that joined by snapshot lacks the older ones, but still knows the balance.
 * @param {string} route
 * @param {Account} account
 * @param {string} after
 * @param {(cursor: string) => string} addressOf
 * @param {AbortSignal} signal
 * @returns {Promise<unknown[]>}
 */
async function statement(route, account, after, addressOf, signal) {
  try {
    const { items, next } = await readPage(`${route}/statement`, "postings", { after }, signal);
    const rows = items.map((posting) => postingRow(posting, account));
    return [
      amountTable(COLUMNS, rows, emptyText(after, next, "This account has no postings yet.")),
      pageLinks(after, next, addressOf, ["Oldest", "Later postings"]),
      rows.length > 0 && el("p", { class: "quiet note" }, "Oldest first. The balance includes held amounts."),
    ];
  } catch (error) {
    if (!(error instanceof Refused) || error.code !== "not_known_here") throw error;
    const advice = "This node lacks a part of the statement. Start after a later block, or ask another node.";
    return [el("p", { class: "alarm" }, `${advice} It reports: ${error.message}`)];
  }
}

/**
 * Lets the user skip to a block, because the latest postings of a busy account are many pages away.
 * @type {(after: string, addressOf: (cursor: string) => string) => HTMLElement}
 */
function startForm(after, addressOf) {
  const block = el("input", { inputmode: "numeric", pattern: "[0-9]*", maxlength: 19, size: 8 });
  block.value = after.match(new RegExp(`^(\\d+)\\.${MAX_POSITION}$`))?.[1] ?? "";
  const form = el("form", { class: "filter" }, el("label", {}, "After block", block), el("button", {}, "Show"));
  form.addEventListener("submit", (/** @type {Event} */ event) => {
    event.preventDefault();
    location.hash = addressOf(block.value && `${block.value}.${MAX_POSITION}`);
  });
  return form;
}

/** @type {(posting: Posting, account: Account) => unknown[]} */
function postingRow(posting, account) {
  const { amount } = posting;
  const isCredit = /^[\d.]*[1-9]/.test(amount);
  return [
    time(posting.time),
    counterpartyView(posting, accountLink(account, posting.counterparty), isCredit),
    data(posting.id),
    hash(posting.transaction, to.transaction(posting.transaction)),
    isCredit ? el("span", { class: "good" }, amountView(`+${amount}`)) : amountView(amount),
    amountView(posting.balance),
  ];
}

/** @type {(posting: Posting, link: HTMLElement, isCredit: boolean) => unknown[]} */
function counterpartyView({ kind, hold, held_change: change }, link, isCredit) {
  const quiet = (/** @type {unknown[]} */ ...words) => el("span", { class: "quiet" }, words);
  const reserved = amountView(change.replace("-", ""));
  if (kind === "hold") return [quiet(reserved, " held for "), link];
  if (kind === "void") return [quiet(reserved, " no longer held for "), link, quiet(" (hold ", data(hold), ")")];
  return [quiet(isCredit ? "from " : "to "), link, hold !== null && quiet(" (hold ", data(hold), ")")];
}
