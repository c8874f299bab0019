/** What the pages of keys add in a namespace with a policy: its rule, and the owners of a key. */

import { find, isDropped, to } from "./api.js";
import { address } from "./assets-api.mjs";
import { data, el, facts, hash, section, table, time } from "./dom.js";
import { readHistory } from "./history-api.mjs";
import { senderView } from "./provenance.js";

/** @import {Interpreter} from "./meaning.mjs" */

const COLUMNS = [["Owner", "grow"], ["Time"], ["Sender"], ["Transaction"]];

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
  const [current, { entries, earlier }] = await Promise.all([
    find(`/v1/owners/${namespace}/${segment}`, signal),
    isDropped(key) ? { entries: [], earlier: null } : readHistory(path, "", signal),
  ]);
  if (current === null) return null;
  await interpreter.explain(entries, { namespace: rule.companion ?? "" });
  // Entries from before the policy have no meaning.
  const owners = entries.filter(({ meaning }) => meaning?.value);
  const rows = owners.map((entry) => ownerRow(entry, earlier === null && entry === owners.at(-1)));
  return section(
    "Ownership",
    facts(["Current owner", data(current.owner)]),
    rows.length > 0 && table(COLUMNS, rows, undefined, "stacked owners"),
    earlier && el("p", { class: "pages" }, el("a", { href: `#/key/${path}/${earlier}` }, "Earlier hand-overs")),
  );
}

/** @type {(entry: import("./history.js").Entry, isClaim: boolean) => unknown[]} */
function ownerRow(entry, isClaim) {
  const event = el("span", { class: "quiet" }, isClaim ? "claimed for " : "handed over to ");
  return [
    [event, entry.meaning?.value],
    entry.time === null ? el("span", { class: "quiet" }, "pruned") : time(entry.time),
    senderView(entry),
    hash(entry.id, to.transaction(entry.id)),
  ];
}
