/** The list of assets, and the page of one asset with its accounts, open holds and allowances. */

import { get, to } from "./api.js";
import {
  accountTable,
  allowanceSection,
  assetTable,
  capView,
  emptyText,
  holdTable,
  pageLinks,
} from "./asset-tables.mjs";
import { address, assetRoute, decodeAddress, governance, readAllowances, readPage, segment } from "./assets-api.mjs";
import { data, el, facts, number, section } from "./dom.js";
import { accountLink, amountView } from "./instructions.mjs";

/** @typedef {(title: string, ...elements: unknown[]) => void} Place Shows a page. */

/**
 * `#/assets` lists the assets of all namespaces, and `#/assets/NAMESPACE/AFTER` those of one.
 * @param {Place} place
 * @param {AbortSignal} signal
 * @param {string[]} parts
 * @returns {Promise<void>}
 */
export async function showAssets(place, signal, ...parts) {
  const [only, after = ""] = decodeAddress(parts, 0);
  const { policies } = await governance(signal);
  const namespaces = only ? [only] : [...policies.keys()].filter((name) => policies.get(name) === "assets");
  const sections = await Promise.all(namespaces.map((namespace) => namespaceSection(namespace, after, signal)));
  const command = el("code", {}, "quipu namespace add NAME --policy assets");
  const none = el("p", { class: "empty" }, "No namespace holds assets yet. ", command, " adds one.");
  place("Assets", el("h1", {}, "Assets"), sections.length > 0 ? sections : none);
}

/** @type {(namespace: string, after: string, signal: AbortSignal) => Promise<HTMLElement>} */
async function namespaceSection(namespace, after, signal) {
  const { items, next } = await readPage(`/v1/assets/${segment(namespace)}`, "assets", { after }, signal);
  return section(
    [`Namespace ${namespace} `, el("a", { href: address("keys", namespace) }, "instructions")],
    assetTable(items, emptyText(after, next, "No asset has been defined here yet.")),
    pageLinks(after, next, (cursor) => address("assets", namespace, cursor)),
  );
}

/**
 * The address is `#/asset/NAMESPACE/ASSET`, followed by the cursors of the accounts, the holds and the allowances.
 * @param {Place} place
 * @param {AbortSignal} signal
 * @param {string[]} parts
 * @returns {Promise<void>}
 */
export async function showAsset(place, signal, ...parts) {
  const [namespace, name, accountsAfter = "", holdsAfter = "", allowancesAfter = ""] = decodeAddress(parts, 2);
  const cursors = { accountsAfter, holdsAfter, allowancesAfter };
  const turn = (/** @type {keyof typeof cursors} */ list) => (/** @type {string} */ cursor) =>
    address("asset", namespace, name, ...Object.values({ ...cursors, [list]: cursor }));
  const route = assetRoute({ namespace, asset: name });
  const [asset, accounts, holds, allowances] = await Promise.all([
    get(route, signal),
    readPage(`${route}/accounts`, "accounts", { after: accountsAfter }, signal),
    readPage(`${route}/holds`, "holds", { after: holdsAfter }, signal),
    readAllowances({ namespace, asset: name }, { after: allowancesAfter }, signal),
  ]);
  const controls = asset.controls
    ? "allowed: the issuer can freeze accounts and order transfers from them"
    : "not allowed: the issuer cannot freeze accounts or order transfers";
  place(
    name,
    el("p", { class: "quiet over" }, "Asset in ", el("a", { href: address("assets", namespace) }, namespace)),
    el("h1", {}, data(name)),
    facts(
      ["Issuer", accountLink(asset, asset.issuer)],
      ["Nominee", asset.nominee && [accountLink(asset, asset.nominee), " may take over as the issuer"]],
      ["Controls", controls],
      ["Issued", amountView(asset.issued)],
      ["Cap", capView(asset)],
      ["Decimals", asset.decimals],
      ["Defined in", el("a", { href: to.block(asset.version.height) }, `block ${number(asset.version.height)}`)],
    ),
    section(
      "Accounts",
      accountTable(accounts.items, asset, "Nothing on this page."),
      pageLinks(accountsAfter, accounts.next, turn("accountsAfter")),
    ),
    section(
      "Open holds",
      holdTable(holds.items, asset, emptyText(holdsAfter, holds.next, "There are no open holds.")),
      pageLinks(holdsAfter, holds.next, turn("holdsAfter")),
    ),
    allowanceSection(allowances, asset, allowancesAfter, turn("allowancesAfter")),
  );
}
