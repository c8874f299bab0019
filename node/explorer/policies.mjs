/** What the pages of keys add in a namespace with a policy: its rule, and the owners of a key. */

import { find, get, isDropped, to } from "./api.js";
import { address } from "./assets-api.mjs";
import { data, el, facts, hash, section, table, time } from "./dom.js";
import { senderView } from "./provenance.js";

/**
 * @import {Interpreter} from "./meaning.mjs"
 * @import {Meaning} from "./provenance.js"
 */

const COLUMNS = [["Owner", "grow"], ["Time"], ["Sender"], ["Transaction"]];
const LISTED_OWNERS = 100;

/**
 * States the policy of a namespace, with links to the pages that belong to it. Null if it has none.
 * @param {Interpreter} interpreter
 * @param {string} namespace
 * @returns {HTMLElement | null}
 */
export function policyNote(interpreter, namespace) {
  const rule = interpreter.ruleOf(namespace);
  if (rule === null) return null;
  const { policy, base, companion } = rule;
  const other = namespace === base ? (companion ?? "") : base;
  const link = el("a", { href: address("keys", other) }, other);
  const assets = [" See the ", el("a", { href: address("assets", base) }, "assets and their accounts"), "."];
  /** @type {Record<string, unknown[]>} */
  const notes =
    namespace === base
      ? {
          "write-once": ["a key can never be changed or deleted."],
          owned: ["only a key's owner can change it. The owners are in ", link, "."],
          assets: ["each key is an instruction. The balances are in ", link, ".", assets],
        }
      : {
          owned: ["these are the owners of the keys in ", link, "."],
          assets: ["the ledger computes these records from the instructions in ", link, ".", assets],
        };
  return el("p", { class: "quiet policy" }, "Policy ", el("strong", {}, policy), ": ", notes[policy]);
}

/**
 * The owner of a key, with its claim and its hand-overs. Null unless the namespace is owned and the key has an owner.
 * @param {Interpreter} interpreter
 * @param {string} namespace
 * @param {string} key Percent-encoded.
 * @param {AbortSignal} signal
 * @returns {Promise<HTMLElement | null>}
 */
export async function ownerSection(interpreter, namespace, key, signal) {
  const rule = interpreter.ruleOf(namespace);
  if (rule?.policy !== "owned" || rule.base !== namespace) return null;
  const path = `${rule.companion}/${key}`;
  const segment = isDropped(key) ? `=${decodeURIComponent(key)}` : key.replaceAll("=", "%3D");
  const [current, { entries, next }] = await Promise.all([
    find(`/v1/owners/${namespace}/${segment}`, signal),
    isDropped(key) ? { entries: [], next: null } : get(`/v1/history/${path}?limit=${LISTED_OWNERS}`, signal),
  ]);
  if (current === null) return null;
  await interpreter.explain(entries, { namespace: rule.companion ?? "" });
  // Entries from before the policy have no meaning.
  const rows = entries.filter((/** @type {{meaning: Meaning}} */ { meaning }) => meaning.value).map(ownerRow);
  const later = next !== null && el("a", { href: `#/key/${path}/${encodeURIComponent(next)}` }, "Later hand-overs");
  return section(
    "Ownership",
    facts(["Current owner", data(current.owner)]),
    rows.length > 0 && table(COLUMNS, rows, undefined, "stacked owners"),
    later && el("p", { class: "pages" }, later),
  );
}

/** @type {(entry: import("./history.js").Entry & {meaning: Meaning}, index: number) => unknown[]} */
function ownerRow(entry, index) {
  const event = el("span", { class: "quiet" }, index === 0 ? "claimed for " : "handed over to ");
  return [
    [event, entry.meaning.value],
    entry.time === null ? el("span", { class: "quiet" }, "pruned") : time(entry.time),
    senderView(entry),
    hash(entry.id, to.transaction(entry.id)),
  ];
}
