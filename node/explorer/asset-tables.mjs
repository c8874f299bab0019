/** The tables of assets, accounts, holds and allowances, and the links between their pages. */

import { now, to } from "./api.js";
import { data, el, number, section, table, wholeTime } from "./dom.js";
import { accountLink, amountView, assetLink, ownerLink } from "./instructions.mjs";

/** @import {Account, Allowance, Asset, AssetName, Hold} from "./assets-api.mjs" */

const BALANCE = [
  ["Available", "number"],
  ["Held", "number"],
];

/**
 * A table with amounts. On a narrow screen each cell after the first gets a line of its own, with its heading.
 * @param {string[][]} columns
 * @param {unknown[][]} rows
 * @param {string} [empty] The text to show if there are no rows.
 * @returns {HTMLElement}
 */
export function amountTable(columns, rows, empty) {
  const element = table(columns, rows, empty, "labelled");
  for (const cell of element.querySelectorAll("td")) {
    cell.dataset.label = columns[cell.cellIndex][0];
    if (cell.hasChildNodes()) cell.replaceChildren(el("span", {}, [...cell.childNodes]));
  }
  return element;
}

/** @type {(asset: Asset) => HTMLElement} */
export const capView = ({ cap }) => (cap === null ? el("span", { class: "quiet" }, "none") : amountView(cap));

/** @type {(status?: string) => HTMLElement} */
export const statusView = (status = "active") => el("span", { class: `status ${status}` }, status.replace("_", " "));

/** @type {(account: Account) => unknown[]} */
function accountName(account) {
  const { status = "active" } = account;
  return [accountLink(account, account.account), status !== "active" && [" ", statusView(status)]];
}

/** @type {(assets: Asset[], empty: string) => HTMLElement} */
export function assetTable(assets, empty) {
  const figures = ["Decimals", "Cap", "Issued"].map((heading) => [heading, "number"]);
  const rows = assets.map((asset) => [
    assetLink(asset),
    accountLink(asset, asset.issuer),
    asset.decimals,
    capView(asset),
    amountView(asset.issued),
  ]);
  return amountTable([["Asset", "text"], ["Issuer", "text"], ...figures], rows, empty);
}

/**
 * The accounts of one asset.
 * @type {(accounts: Account[], asset: Asset, empty: string) => HTMLElement}
 */
export function accountTable(accounts, { issuer }, empty) {
  const rows = accounts.map((one) => [
    [...accountName(one), one.account === issuer && el("span", { class: "quiet" }, " (issuer)")],
    amountView(one.available),
    amountView(one.held),
  ]);
  return amountTable([["Account", "text"], ...BALANCE], rows, empty);
}

/**
 * Accounts in several assets.
 * @type {(found: {accounts: Account[], more: boolean}) => (HTMLElement | false)[]}
 */
export function foundAccounts({ accounts, more }) {
  const rows = accounts.map((one) => [
    accountName(one),
    [assetLink(one), el("span", { class: "quiet" }, ` (${one.namespace})`)],
    amountView(one.available),
    amountView(one.held),
  ]);
  return [
    amountTable([["Account", "text"], ["Asset", "text"], ...BALANCE], rows),
    more && el("p", { class: "quiet" }, "There may be more. Search for OWNER/LABEL, or open the asset's page."),
  ];
}

/** @type {(time: string) => unknown[]} */
const deadlineView = (time) => [wholeTime(time), Number(time) <= now() && el("span", { class: "warn" }, " expired")];

/** @type {(holds: Hold[], asset: AssetName, empty: string) => HTMLElement} */
export function holdTable(holds, asset, empty) {
  const names = ["Id", "From", "To"].map((heading) => [heading, "text"]);
  const rows = holds.map((hold) => [
    data(hold.id),
    accountLink(asset, hold.from),
    accountLink(asset, hold.to),
    el("a", { href: to.block(hold.version.height) }, number(hold.version.height)),
    deadlineView(hold.deadline),
    amountView(hold.amount),
  ]);
  return amountTable([...names, ["Block"], ["Deadline"], ["Amount", "number"]], rows, empty);
}

/**
 * False if there are no allowances, as in most namespaces.
 * @param {{items: Allowance[], next: string | null}} page
 * @param {AssetName} asset
 * @param {string} after The cursor of this page.
 * @param {(cursor: string) => string} addressOf
 * @returns {HTMLElement | false}
 */
export function allowanceSection({ items, next }, asset, after, addressOf) {
  if (items.length === 0 && next === null && after === "") return false;
  const columns = [["Account", "text"], ["Spender", "text"], ["Deadline"], ["Left", "number"]];
  const rows = items.map(({ account, spender, deadline, left }) => [
    accountLink(asset, account),
    ownerLink(spender),
    deadlineView(deadline),
    amountView(left),
  ]);
  return section("Allowances", amountTable(columns, rows, "Nothing on this page."), pageLinks(after, next, addressOf));
}

/**
 * The text for a page without rows. It claims that the list is empty only if this is its only page.
 * @type {(after: string, next: string | null, none: string) => string}
 */
export const emptyText = (after, next, none) => (after === "" && next === null ? none : "Nothing on this page.");

/**
 * The links to the first and the next page of a list.
 * @param {string} after The cursor of this page.
 * @param {string | null} next The cursor of the next page.
 * @param {(cursor: string) => string} addressOf
 * @param {string[]} labels
 * @returns {HTMLElement | false}
 */
export function pageLinks(after, next, addressOf, labels = ["First", "More"]) {
  const links = [
    after !== "" && el("a", { href: addressOf(""), rel: "prev" }, labels[0]),
    next !== null && el("a", { href: addressOf(next), rel: "next" }, labels[1]),
  ];
  return links.some(Boolean) && el("p", { class: "pages" }, links);
}
