/** The rules of a namespace: their page, and how other pages name them. */

import { get, to } from "./api.js";
import { LOCAL, address, decodeAddress } from "./assets-api.mjs";
import { data, el, number } from "./dom.js";

/**
 * @import {Rule} from "./records.mjs"
 * @typedef {{namespace: string | null, name: string, message: string | null}} RefusingRule
 */

/**
 * The address is `#/rules/NAMESPACE`, optionally followed by the block after which they were in force.
 * @param {import("./assets.mjs").Place} place
 * @param {AbortSignal} signal
 * @param {string[]} parts
 * @returns {Promise<void>}
 */
export async function showRules(place, signal, ...parts) {
  const [namespace, at = ""] = decodeAddress(parts, 1);
  const query = at === "" ? LOCAL : `${LOCAL}&at=${encodeURIComponent(at)}`;
  const { rules, version, height } = await get(`/v1/rules/${encodeURIComponent(namespace)}?${query}`, signal);
  const block = version && el("a", { href: to.block(version.height) }, `block ${number(version.height)}`);
  place(
    `Rules of ${namespace}`,
    el("h1", {}, "Rules of ", el("a", { href: address("keys", namespace) }, data(namespace))),
    el("p", { class: "quiet" }, `After block ${number(height)}.`, block && [" Set in ", block, "."]),
    rules.length > 0 ? ruleList(rules) : el("p", { class: "empty" }, "No rules."),
    el(
      "p",
      { class: "pages" },
      at !== "" && el("a", { href: address("rules", namespace), rel: "prev" }, "Current"),
      version && el("a", { href: rulesBefore(namespace, version.height), rel: "next" }, "Earlier"),
    ),
  );
}

/**
 * The address of the rules by which the block at this height was executed.
 * @type {(namespace: string, height: string) => string}
 */
const rulesBefore = (namespace, height) => address("rules", namespace, String(BigInt(height) - 1n));

/** @type {(on: string[], prefix: Rule["prefix"]) => unknown[]} */
function keysWords(on, prefix) {
  const keys = prefix !== "" && ["keys that begin with ", data(prefix)];
  if (on.includes("transaction")) return [", if it writes ", keys || "any key"];
  return on.join() === "allow" ? [", which grants an allowance"] : [" of ", keys || "every key"];
}

/** @type {(rules: Rule[]) => HTMLElement} */
export function ruleList(rules) {
  const items = rules.map(({ name, prefix, on, check, message }) => {
    const scope = el("span", { class: "quiet" }, ` on ${on.join(", ")}`, keysWords(on, prefix));
    const source = el("pre", {}, data(check, { lines: true }));
    return el("li", {}, el("div", {}, el("strong", {}, data(name)), scope), el("div", {}, data(message)), source);
  });
  return el("ol", { class: "operations rules" }, items);
}

/**
 * A refusal in words. With the height of its block, the name links to the rules of that time.
 * @type {(rule: RefusingRule, height?: string) => HTMLElement}
 */
export function refusingRuleView({ namespace, name, message }, height) {
  const label = namespace && height ? el("a", { href: rulesBefore(namespace, height) }, data(name)) : data(name);
  const cause = message ? [": ", data(message)] : null;
  return el("span", {}, "rule '", label, "'", namespace && ` of namespace ${namespace}`, cause);
}

/** @type {(namespace: string) => HTMLElement} */
export const rulesLink = (namespace) => el("a", { href: address("rules", namespace) }, "rules");

/** @type {(namespace: string) => HTMLElement} */
export const rulesNote = (namespace) =>
  el("p", { class: "quiet" }, "Writes must pass this namespace's ", rulesLink(namespace), ".");
