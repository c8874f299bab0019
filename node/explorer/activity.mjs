/** The page of transactions, whose address holds the filters and the cursor, and the live list of one member. */

import { Refused, get, network, watch } from "./api.js";
import { pageLinks } from "./asset-tables.mjs";
import { LOCAL, PAGE_ROWS } from "./assets-api.mjs";
import { PLACED_TRANSACTIONS, placedTransactionRow } from "./blocks.js";
import { el, number, table, visible } from "./dom.js";
import { LivePart } from "./live.mjs";
import { dayInput, timeFilter } from "./statement.mjs";

/**
 * @typedef {Record<string, string>} Selection `status`, `namespace`, `member`, `before`, and the days `first` and
 *   `last`. Each may be empty.
 * @typedef {{height: string, position: string}} Placed
 * @typedef {{transactions: Placed[], next: string | null, problem?: Refused}} Matches
 * @typedef {{name: string}[]} Names
 */

/** After this many milliseconds, the page shows what it has found and offers to search further. */
const SEARCH_MS = 4000;

/** @type {(selection: Selection) => string} */
const queryOf = (selection) => String(new URLSearchParams(Object.entries(selection).filter(([, value]) => value)));

/** @type {(selection: Selection) => string} */
export const transactionsAddress = (selection) => `#/transactions/${queryOf(selection)}`.replace(/\/$/, "");

/**
 * The address is `#/transactions/QUERY`, with the parameters of the route, but with days for its period.
 * @param {import("./assets.mjs").Place} place
 * @param {AbortSignal} signal
 * @param {string[]} parts
 * @returns {Promise<void>}
 */
export async function showTransactions(place, signal, ...parts) {
  const { before = "", ...filter } = Object.fromEntries(new URLSearchParams(parts.join("/")));
  const [names, matches] = await Promise.all([network(), findMatches(filter, before, signal)]);
  const { transactions, next, problem } = matches;
  const isCutShort = next !== null && transactions.length < PAGE_ROWS;
  const none = `There are no ${before && "older "}transactions${queryOf(filter) && " that match these filters"}.`;
  const addressOf = (/** @type {string} */ before) => transactionsAddress({ ...filter, before });
  place(
    "Transactions",
    el("h1", {}, "Transactions"),
    filterForm(filter, names),
    (transactions.length > 0 || (next === null && !problem)) &&
      table(PLACED_TRANSACTIONS, transactions.map(placedTransactionRow), none, "stacked"),
    problem && el("p", { class: "alarm", role: "alert" }, visible(problemText(problem))),
    isCutShort && el("p", { class: "empty" }, searchedText(next)),
    pageLinks(before, next, addressOf, ["Newest", isCutShort ? "Search further" : "Older"]),
  );
}

/**
 * A member's latest transactions. It searches back from `height`, and follows the blocks above it.
 * @param {string} member A name or a public key.
 * @param {number} height
 * @param {AbortSignal} signal
 * @returns {HTMLElement}
 */
export function memberTransactions(member, height, signal) {
  const part = new LivePart(signal);
  const list = table(PLACED_TRANSACTIONS, [], undefined, "stacked");
  const body = list.querySelector("tbody");
  const footer = el("div");
  part.content.append(list, footer);
  /** @type {Placed[]} */
  let shown = [];
  /** @type {{next: string | null, text: string}} How the search stands. */
  let search = { next: null, text: "Searching…" };

  /** @type {(newer: Placed[], older: Placed[]) => void} */
  const add = (newer, older) => {
    shown = [...newer, ...shown, ...older].slice(0, PAGE_ROWS);
    body.prepend(...newer.map(placedTransactionRow));
    body.append(...older.map(placedTransactionRow));
    while (body.childElementCount > PAGE_ROWS) body.lastElementChild.remove();
    list.hidden = shown.length === 0;
    const last = shown[PAGE_ROWS - 1];
    const { next, text } = last ? { next: `${last.height}.${last.position}`, text: "" } : search;
    const addressOf = (/** @type {string} */ before) => transactionsAddress({ member, before });
    footer.replaceChildren(
      el("p", { class: "quiet" }, visible(`${text} New transactions appear automatically.`.trim())),
      pageLinks("", next, addressOf, ["Newest", last ? "Older" : "Search further"]) || "",
    );
  };
  add([], []);

  // Older rows do not move those above them, so they need not wait for the reader.
  findMatches({ member }, `${height + 1}.0`, signal, (older) => add([], older))
    .then(({ next, problem }) => ({ next, text: problem ? problemText(problem) : searchedText(next) }))
    .catch((error) => ({ next: `${height + 1}.0`, text: `Older blocks could not be searched: ${error.message}` }))
    .then((result) => {
      search = result;
      add([], []);
    });

  /** @type {Placed[]} */
  let waiting = [];
  let waitingCount = 0;
  const draw = () => {
    add(waiting, []);
    waiting = [];
    waitingCount = 0;
  };
  /** @type {(kind: string, transaction: Placed) => void} */
  const take = (_, transaction) => {
    waiting = [transaction, ...waiting].slice(0, PAGE_ROWS);
    waitingCount += 1;
    part.update(draw, waitingCount);
  };
  watch({ member, only: "transactions", from: height + 1 }, take, signal);
  return part.element;
}

/** @type {(next: string | null) => string} */
function searchedText(next) {
  if (next === null) return "Searched all blocks.";
  return `Searched back to block ${number(next.split(".")[0])}. Older blocks may match.`;
}

/**
 * Follows the node's cursors until the page is full. A bad filter or unreadable blocks end it with a `problem`.
 * @param {Selection} selection
 * @param {string} before
 * @param {AbortSignal} signal
 * @param {(found: Placed[]) => void} [onFound] Gets the matches of each request.
 * @returns {Promise<Matches>}
 */
async function findMatches({ first, last, ...others }, before, signal, onFound) {
  const deadline = performance.now() + SEARCH_MS;
  const transactions = [];
  let next = before;
  try {
    const filter = { ...others, ...timeFilter({ first, last }) };
    do {
      const query = queryOf({ ...filter, before: next, limit: String(PAGE_ROWS - transactions.length) });
      const page = await get(`/v1/activity?${LOCAL}&${query}`, signal);
      transactions.push(...page.transactions);
      onFound?.(page.transactions);
      next = page.next;
    } while (next !== null && transactions.length < PAGE_ROWS && performance.now() < deadline);
    return { transactions, next };
  } catch (problem) {
    if (!(problem instanceof Refused)) throw problem;
    // An archive that is down must not hide the newer matches.
    if (problem.status >= 500 && transactions.length > 0) return { transactions, next, problem };
    if (![400, 404].includes(problem.status)) throw problem;
    return { transactions, next: null, problem };
  }
}

/** @type {(problem: Refused) => string} */
function problemText({ status, code, message, knownFrom }) {
  if (status >= 500) return `Older blocks could not be searched: ${message}`;
  if (code === "no_route") return "An older node answered, which cannot list transactions. Ask another node.";
  if (code !== "not_known_here") return `Check the filters: ${message.replace(/\.$/, "")}.`;
  return `This node lacks the blocks before ${number(knownFrom)}, so they were not searched. Ask another node.`;
}

/**
 * The names are typed, with the current ones as suggestions, because a former name is valid too.
 * @type {(filter: Selection, network: {members: Names, revoked_members?: Names, namespaces: Names}) => HTMLElement}
 */
function filterForm(filter, { members, revoked_members: revoked = [], namespaces }) {
  /** @type {(label: string, name: string, known: Names) => HTMLElement[]} */
  const field = (label, name, known) => {
    const list = `${name}-names`;
    const typing = { placeholder: "any", maxlength: 256, autocapitalize: "off", spellcheck: "false" };
    return [
      el("label", { class: "wider" }, label, el("input", { name, list, value: filter[name], ...typing })),
      el("datalist", { id: list }, known.map(({ name }) => el("option", { value: name }))),
    ];
  };
  const outcomes = Object.entries({ "": "any", applied: "applied", failed: "failed or refused" }).map(([value, text]) =>
    el("option", { value, selected: value === filter.status }, text),
  );
  const form = el(
    "form",
    { class: "filter", autocomplete: "off" },
    el("label", {}, "Outcome", el("select", { name: "status" }, outcomes)),
    field("Namespace", "namespace", namespaces),
    field("Member", "member", [...members, ...revoked]),
    el(
      "div",
      { class: "days" },
      el("label", {}, "From (UTC)", dayInput("first", filter.first)),
      el("label", {}, "To (UTC)", dayInput("last", filter.last)),
    ),
    el("button", {}, "Show"),
    queryOf(filter) !== "" && el("a", { href: transactionsAddress({}) }, "Clear"),
  );
  form.addEventListener("submit", (/** @type {Event} */ event) => {
    event.preventDefault();
    const entered = [...new FormData(form)].map(([name, value]) => [name, String(value).trim()]);
    const target = transactionsAddress(Object.fromEntries(entered));
    if (target === location.hash) dispatchEvent(new HashChangeEvent("hashchange"));
    else location.hash = target;
  });
  return form;
}
