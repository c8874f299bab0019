/** A page of a key's history, and the comparison of any two of its versions. */

import { get, to } from "./api.js";
import { differenceView } from "./difference.js";
import { data, el, hash, number, plural, section, table, time } from "./dom.js";
import { operationList, senderView, versionText } from "./provenance.js";

/**
 * A history entry as the HTTP API gives it.
 * @typedef {import("./provenance.js").Sender & {
 *   id: string,
 *   version: import("./provenance.js").Version,
 *   value: import("./compare.mjs").Value,
 *   time: string | null,
 *   operations: import("./provenance.js").Operation[] | null,
 *   operation_count: string | null,
 *   meaning?: import("./provenance.js").Meaning,
 * }} Entry
 */

const COLUMNS = [["Version"], ["Value", "grow short preview"], ["Time"], ["Sender"], ["Transaction"], [""]];
const MAX_POSITION = 2 ** 32 - 1;

/**
 * One version of a key, which need not be on the current page. Undefined if the key has no such version.
 * @param {string} path `NAMESPACE/KEY`, percent-encoded.
 * @param {string} version `HEIGHT.POSITION`; it may come from the address bar.
 * @param {Entry[]} loaded Entries that need no request.
 * @param {AbortSignal} signal
 * @returns {Promise<Entry | undefined>}
 */
export async function findVersion(path, version, loaded, signal) {
  const isWanted = (/** @type {Entry} */ entry) => versionText(entry.version) === version;
  const [, height, position] = version.match(/^([1-9]\d{0,14})\.(\d{1,9})$/) ?? [];
  if (height === undefined || loaded.some(isWanted)) return loaded.find(isWanted);
  const after = Number(position) > 0 ? `${height}.${Number(position) - 1}` : `${Number(height) - 1}.${MAX_POSITION}`;
  return (await get(`/v1/history/${path}?limit=1&after=${after}`, signal)).entries.find(isWanted);
}

/**
 * The sections "Difference" and "History". The address of a key's page ends in `/AFTER/FROM/TO`: the history's cursor
 * and the two versions to compare. Each may be empty. The default is the last version on the page and its predecessor.
 * @param {string} path `NAMESPACE/KEY`, percent-encoded.
 * @param {{entries: Entry[], next: string | null}} page
 * @param {{after: string, from: string, until: string}} address
 * @param {AbortSignal} signal
 * @returns {Promise<(HTMLElement | false)[]>}
 */
export async function historySections(path, { entries, next }, { after, from, until }, signal) {
  // A cursor begins with the last version of the previous page, which is the predecessor of the first row.
  const wanted = [after.split("-")[0], from, until];
  const [previous, first, second] = await Promise.all(wanted.map((one) => findVersion(path, one, entries, signal)));
  const sequence = previous ? [previous, ...entries] : entries;
  const missing = [!first && from, !second && until].filter(Boolean);
  const later = el("a", { rel: "next" }, "Later versions");
  // The chosen version is carried along, so that it can be compared with one on any later page.
  const carry = (/** @type {string} */ version) => {
    later.href = `#/key/${path}/${encodeURIComponent(next ?? "")}${version && `/${version}`}`;
  };
  carry(first ? from : "");
  const choices = [...sequence, first, second].filter((entry) => entry !== undefined);
  const comparison = new Comparison(choices, (older, newer) => {
    history.replaceState(null, "", `#/key/${path}/${after}/${older}/${newer}`);
    carry(older);
  });
  const canCompare = comparison.size > 1;
  const newer = second ?? sequence.at(-1) ?? first;
  if (canCompare && newer) comparison.show(first ?? sequence[sequence.indexOf(newer) - 1] ?? newer, newer);
  const rows = entries.map((entry, index) => historyRow(entry, entries[index - 1] ?? previous, comparison));
  return [
    missing.length > 0 && el("p", { class: "alarm" }, "This key has no version ", data(missing.join(" or ")), "."),
    canCompare && comparison.element,
    section("History", table(COLUMNS, rows, "There are no later versions.", "stacked")),
    el(
      "p",
      { class: "pages" },
      after !== "" && el("a", { href: `#/key/${path}`, rel: "prev" }, "Oldest"),
      next !== null && later,
    ),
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
  const label = `Difference between version ${versionText(version)} and the one before it`;
  const button = el("button", { type: "button", class: "small", "aria-label": label }, "diff");
  button.addEventListener("click", () => previous && comparison.choose(previous, entry));
  return [
    el("a", { href: to.block(version.height) }, `${number(version.height)}.${version.position}`),
    value === null ? el("span", { class: "quiet" }, "deleted") : (meaning?.value ?? data(value, { longest: 160 })),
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
    const sorted = [...entries].sort(({ version: a }, { version: b }) => {
      return Number(a.height) - Number(b.height) || Number(a.position) - Number(b.position);
    });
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
