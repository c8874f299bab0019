/** A page of a key's history, and the comparison of any two of its versions. */

import { to } from "./api.js";
import { differenceView } from "./difference.js";
import { data, el, hash, number, plural, section, table, time } from "./dom.js";
import { OLDEST, findVersion } from "./history-api.mjs";
import { operationList, senderView, versionText } from "./provenance.js";

/**
 * A history entry as the HTTP API gives it.
 * @typedef {import("./provenance.js").Sender & {
 *   id: string,
 *   key: import("./provenance.js").Bytes,
 *   version: import("./provenance.js").Version,
 *   value: import("./compare.mjs").Value,
 *   time: string | null,
 *   operations: import("./provenance.js").Operation[] | null,
 *   operation_count: string | null,
 *   meaning?: import("./provenance.js").Meaning,
 * }} Entry
 */

const COLUMNS = [["Version"], ["Value", "grow short preview"], ["Time"], ["Sender"], ["Transaction"], [""]];

/** @type {(a: Entry, b: Entry) => number} */
const byVersion = ({ version: a }, { version: b }) =>
  Number(a.height) - Number(b.height) || Number(a.position) - Number(b.position);

/**
 * The sections "Difference" and "History". The address of a key's page ends in `/CURSOR/FROM/TO`: the history's cursor
 * and the two versions to compare. Each may be empty. The default is the page's newest version and its predecessor.
 * @param {string} path `NAMESPACE/KEY`, percent-encoded.
 * @param {import("./history-api.mjs").HistoryPage} page
 * @param {{after: string, from: string, until: string}} address
 * @param {AbortSignal} signal
 * @returns {Promise<(HTMLElement | false)[]>}
 */
export async function historySections(path, { entries, chain, earlier, later }, { after, from, until }, signal) {
  const [first, second] = await Promise.all([from, until].map((one) => findVersion(path, one, chain, signal)));
  const missing = [!first && from, !second && until].filter(Boolean);
  const targets = [
    { label: "Newest", cursor: later && "" },
    { label: "Later", cursor: later, rel: "prev" },
    { label: "Earlier", cursor: earlier, rel: "next" },
    { label: "Oldest", cursor: earlier && OLDEST },
  ].filter(({ cursor }) => cursor !== null);
  const links = el("p", { class: "pages" });
  // The chosen version is carried along, so that it can be compared with one on any other page.
  const carry = (/** @type {string} */ version) => {
    const href = (/** @type {string | null} */ cursor) => `#/key/${path}/${cursor}${version && `/${version}`}`;
    links.replaceChildren(...targets.map(({ label, cursor, rel }) => el("a", { href: href(cursor), rel }, label)));
  };
  carry(first ? from : "");
  const choices = [...chain, first, second].filter((entry) => entry !== undefined);
  const comparison = new Comparison(choices, (older, newer) => {
    history.replaceState(null, "", `#/key/${path}/${after}/${older}/${newer}`);
    carry(older);
  });
  const canCompare = comparison.size > 1;
  const newer = second ?? chain[0] ?? first;
  if (canCompare && newer) {
    const pair = [first ?? (chain.includes(newer) ? chain[chain.indexOf(newer) + 1] : undefined) ?? newer, newer];
    // A version that was carried here from a later page is the newer of the two.
    if (!second) pair.sort(byVersion);
    comparison.show(pair[0], pair[1]);
  }
  const rows = entries.map((entry, index) => historyRow(entry, chain[index + 1], comparison));
  return [
    missing.length > 0 && el("p", { class: "alarm" }, "This key has no version ", data(missing.join(" or ")), "."),
    canCompare && comparison.element,
    section("History", table(COLUMNS, rows, "There are no versions on this page.", "stacked")),
    links,
  ];
}

/**
 * @param {Entry} entry
 * @param {Entry | undefined} previous
 * @param {Comparison} comparison
 * @returns {unknown[]} The cells.
 */
function historyRow(entry, previous, comparison) {
  const { id, version, value, operations, meaning } = entry;
  const count = Number(entry.operation_count);
  const deleted = el("span", { class: "quiet" }, "deleted", meaning?.absence && `: ${meaning.absence}`);
  const label = `Difference between version ${versionText(version)} and the one before it`;
  const button = el("button", { type: "button", class: "small", "aria-label": label }, "diff");
  button.addEventListener("click", () => previous && comparison.choose(previous, entry));
  return [
    el("a", { href: to.block(version.height) }, `${number(version.height)}.${version.position}`),
    value === null ? deleted : (meaning?.value ?? data(value, { longest: 160 })),
    entry.time === null ? el("span", { class: "quiet" }, "pruned") : time(entry.time),
    senderView(entry),
    [
      hash(id, to.transaction(id)),
      operations && el("details", {}, el("summary", {}, plural(count, "operation")), operationList(operations, count)),
    ],
    previous && button,
  ];
}

/** Two menus of versions, and the difference between the selected ones. */
class Comparison {
  /** @type {Map<string, Entry>} */
  #entries;
  /** @type {HTMLSelectElement[]} */
  #menus;
  #result = el("div");
  #onChoice;

  /**
   * @param {Entry[]} entries In any order, and possibly repeated.
   * @param {(from: string, to: string) => void} onChoice Called when the user has selected other versions.
   */
  constructor(entries, onChoice) {
    const sorted = [...entries].sort(byVersion);
    this.#entries = new Map(sorted.map((entry) => [versionText(entry.version), entry]));
    this.size = this.#entries.size;
    this.#onChoice = onChoice;
    const option = (/** @type {[string, Entry]} */ [version, { value }]) =>
      el("option", { value: version }, value === null ? `${version} (deleted)` : version);
    this.#menus = ["from", "to"].map((name) => el("select", { name }, [...this.#entries].map(option)));
    const labels = ["From version", "to version"].map((text, index) => el("label", {}, text, this.#menus[index]));
    this.element = section("Difference", el("div", { class: "filter" }, labels), this.#result);
    this.element.addEventListener("change", () => {
      const [from, until] = this.#menus.map((menu) => this.#entries.get(menu.value));
      if (from && until) this.choose(from, until);
    });
  }

  /**
   * @param {Entry} from
   * @param {Entry} until
   */
  show(from, until) {
    this.#menus[0].value = versionText(from.version);
    this.#menus[1].value = versionText(until.version);
    const words = [from, until].map(({ meaning, value }) => (value === null ? null : meaning?.value?.textContent));
    const [before, after] = words.includes(undefined) ? [from.value, until.value] : words.map((text) => text ?? null);
    this.#result.replaceChildren(...differenceView(before, after));
  }

  /**
   * Shows the user's choice, and reports it.
   * @param {Entry} from
   * @param {Entry} until
   */
  choose(from, until) {
    this.show(from, until);
    this.element.scrollIntoView({ block: "nearest" });
    this.#onChoice(versionText(from.version), versionText(until.version));
  }
}
