/** The page of an account: its balance, its status, its open holds, its allowances and its statement. */

import { get, to } from "./api.js";
import { allowanceSection, holdTable, pageLinks, statusView } from "./asset-tables.mjs";
import { accountRoute, address, assetRoute, decodeAddress, readAllowances, readPage } from "./assets-api.mjs";
import { data, el, facts, number, section } from "./dom.js";
import { amountView, assetLink, ownerLink } from "./instructions.mjs";
import { statementSection } from "./statement.mjs";
import { inDoubtNote } from "./steps.mjs";

const RESTRICTIONS = new Map([
  ["debits_frozen", "It can receive payments, but its owner cannot pay from it."],
  ["frozen", "It cannot receive payments, and its owner cannot pay from it."],
  ["closed", "It can never be used again."],
]);
/** The key of an account's status is that of its balance with this first byte, in hex. */
const STATUS_TAG = "03";

/**
 * The address is `#/account/NAMESPACE/ASSET/ACCOUNT`, followed by the cursors of the statement and of the holds, the
 * statement's first and last day, and the cursor of the allowances.
 * @param {import("./assets.mjs").Place} place
 * @param {AbortSignal} signal
 * @param {string[]} parts
 * @returns {Promise<void>}
 */
export async function showAccount(place, signal, ...parts) {
  const [namespace, asset, name, ...rest] = decodeAddress(parts, 3);
  const [after = "", holdsAfter = "", first = "", last = "", allowancesAfter = ""] = rest;
  const base = assetRoute({ namespace, asset });
  const selection = { after, holdsAfter, first, last, ...(allowancesAfter && { allowancesAfter }) };
  const here = (/** @type {Partial<typeof selection>} */ change) =>
    address("account", namespace, asset, name, ...Object.values({ ...selection, ...change }));
  const [{ issuer }, account, holds, allowances] = await Promise.all([
    get(base, signal),
    get(accountRoute({ namespace, asset, account: name }), signal),
    readPage(`${base}/holds`, "holds", { account: name, after: holdsAfter }, signal),
    readAllowances({ namespace, asset }, { account: name, after: allowancesAfter }, signal),
  ]);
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
      ["Status", [statusView(account.status), restrictionNote(account)]],
      ["Available", figure(account.available)],
      ["Held", figure(account.held)],
      ["Owner", ownerLink(account.owner)],
      ["Last changed in", el("a", { href: to.block(changed) }, `block ${number(changed)}`)],
    ),
    (holds.items.length > 0 || holds.next !== null || holdsAfter !== "") &&
      section(
        "Open holds",
        holdTable(holds.items, account, "Nothing on this page."),
        pageLinks(holdsAfter, holds.next, (cursor) => here({ holdsAfter: cursor })),
      ),
    allowanceSection(allowances, account, allowancesAfter, (cursor) => here({ allowancesAfter: cursor })),
    await statementSection(account, selection, here, signal),
  );
}

/** @type {(account: import("./assets-api.mjs").Account) => HTMLElement | false} */
function restrictionNote({ namespace, status = "active", record_key: key }) {
  const href = to.key(`${namespace}.balance`, { hex: STATUS_TAG + key.slice(2) });
  const link = el("a", { href }, "Status history");
  return RESTRICTIONS.has(status) && el("div", { class: "quiet note" }, RESTRICTIONS.get(status), " ", link);
}
