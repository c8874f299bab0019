/** The page of links, shards and intents in doubt, and the page of one intent. */

import { Refused, get, networkSummary, to } from "./api.js";
import { emptyText, pageLinks } from "./asset-tables.mjs";
import { LOCAL, address, decodeAddress, readPage } from "./assets-api.mjs";
import { data, el, facts, hash, number, plural, section, table, time, wholeHash, wholeTime } from "./dom.js";
import { accountLink, instructionWords } from "./instructions.mjs";
import { Interpreter } from "./meaning.mjs";
import { operationSummary, senderView } from "./provenance.js";
import { refusingRuleView } from "./rules.mjs";
import { plainKey, shardPart, shardedNamespaces } from "./shards.mjs";
import { intentLink, refusalView, stepView } from "./steps.mjs";

/**
 * The records of the HTTP API.
 * @import {SentInstruction} from "./instructions.mjs"
 * @import {Bytes, Meaning, Operation} from "./provenance.js"
 * @typedef {{network: string, name: string, urls: string[], nodes: unknown[]}} Link
 * @typedef {{
 *   network: string, signer: string, member: string | null, operations: (Operation & {value?: Bytes})[],
 *   instructions?: SentInstruction[],
 * }} Leg
 * @typedef {{namespace: string, key: Bytes, account?: string, asset?: string, meaning?: Meaning}} Lock
 * @typedef {{
 *   id: string, home: string, deadline: string, prepared_at: string | null, prepared: {height: string}, legs: Leg[],
 *   locks: Lock[],
 * }} OpenIntent
 * @typedef {{own: string, links: Link[]}} Ledgers This ledger's network id, and its links.
 */

const LINKS = [["Name"], ["Network"], ["Nodes"], ["HTTP API", "grow"]];
const SHARDS = [["Namespace"], ["Buckets here"], ["Shards", "grow"]];
const INTENTS = [["Intent"], ["Prepared"], ["Home"], ["Legs and locks", "grow"]];
const STEPS = [["Transaction"], ["Time"], ["Sender"], ["Step", "grow"]];
/** Operations of a leg, and locks of an intent, in a row of the list. */
const LISTED = 3;
/** @type {Record<string, string>} */
const STATUSES = {
  prepared: "in doubt on this ledger",
  refused: "refused by this ledger",
  committed: "committed on this ledger",
  rolled_back: "rolled back on this ledger",
};

/**
 * The address is `#/links`, followed by the cursor of the intents. The reads are local, because intents stay in doubt
 * precisely when a ledger has no quorum.
 * @param {import("./assets.mjs").Place} place
 * @param {AbortSignal} signal
 * @param {string[]} parts
 * @returns {Promise<void>}
 */
export async function showLinks(place, signal, ...parts) {
  const [after = ""] = decodeAddress(parts, 0);
  const namespaces = shardedNamespaces();
  const [ledgers, page, shards] = await Promise.all([
    loadLedgers(signal),
    readPage("/v1/intents", "intents", { after, consistency: "local" }, signal),
    Promise.all(namespaces.map((namespace) => shardPart(namespace, signal))),
  ]);
  await explain(page.items, ledgers, signal);
  const intents = page.items.map((/** @type {OpenIntent} */ intent) => [
    intentLink(intent.id),
    intent.prepared_at === null ? "–" : time(intent.prepared_at),
    ledgerView(intent.home, ledgers),
    [
      intent.legs.map((leg) => legView(leg, ledgers, LISTED)),
      el("div", { class: "leg" }, el("div", { class: "quiet" }, "Locks"), lines(intent.locks.map(lockView), LISTED)),
    ],
  ]);
  const shardRows = shards.map(({ served, ledgers: ring, outgoing }, index) => [
    el("a", { href: address("keys", namespaces[index]) }, namespaces[index]),
    `${number(served)} of 4,096`,
    [
      ring.flatMap((id, position) => [position > 0 && ", ", ledgerView(id, ledgers)]),
      outgoing && [`; ${plural(outgoing.buckets.length, "bucket")} moving to `, ledgerView(outgoing.target, ledgers)],
    ],
  ]);
  const links = ledgers.links.map(({ network: id, name, nodes, urls }) => [
    data(name),
    hash(id),
    plural(nodes.length, "node"),
    lines(urls.map((url) => data(url))),
  ]);
  place(
    "Links",
    el("h1", {}, "Links"),
    section("Linked ledgers", table(LINKS, links, "This ledger is not linked to another one.", "stacked")),
    shards.length > 0 && section("Sharded namespaces", table(SHARDS, shardRows, undefined, "stacked")),
    section(
      "Intents in doubt",
      table(INTENTS, intents, emptyText(after, page.next, "No intent is in doubt."), "stacked"),
      pageLinks(after, page.next, (cursor) => address("links", cursor)),
    ),
  );
}

/**
 * The address is `#/intent/ID`.
 * @param {import("./assets.mjs").Place} place
 * @param {AbortSignal} signal
 * @param {string[]} parts
 * @returns {Promise<void>}
 */
export async function showIntent(place, signal, ...parts) {
  const id = encodeURIComponent(decodeAddress(parts, 1)[0].toLowerCase());
  const [intent, ledgers] = await Promise.all([get(`/v1/intents/${id}?${LOCAL}`, signal), loadLedgers(signal)]);
  const { status, refusal, decision, rule } = intent;
  /** @type {OpenIntent | null} */
  const open = intent.open;
  const [steps] = await Promise.all([stepTable(id, signal), explain(open ? [open] : [], ledgers, signal)]);
  const involved = intent.ledgers?.map((/** @type {string} */ other) => ledgerView(other, ledgers));
  const block = open && el("a", { href: to.block(open.prepared.height) }, `block ${number(open.prepared.height)}`);
  place(
    `Intent ${id.slice(0, 8)}`,
    el("h1", {}, "Intent"),
    el(
      "p",
      { class: open ? "lead warn" : "lead" },
      status === null ? "decided by this ledger" : (STATUSES[status] ?? status),
      refusal !== null && [": ", rule ? refusingRuleView(rule) : refusalView(refusal)],
    ),
    facts(
      ["Id", wholeHash(id)],
      ["Home", ledgerView(intent.home, ledgers)],
      ["Decision", decision ?? (intent.home === ledgers.own ? "none yet" : null)],
      ["Ledgers", involved && lines(involved)],
      ["Deadline", open && wholeTime(open.deadline)],
      ["Prepared", open && [open.prepared_at && [wholeTime(open.prepared_at), ", "], "in ", block]],
    ),
    open && section("Legs", lines(open.legs.map((leg) => legView(leg, ledgers)))),
    open && section("Locked keys", lines(open.locks.map(lockView))),
    section("Steps on this ledger", steps),
  );
}

/**
 * The intent with this id as a result of the search, if this ledger knows it.
 * @param {string} id
 * @param {AbortSignal} [signal]
 * @returns {Promise<{what: string, name: HTMLElement, href: string, isExact: boolean}[]>}
 */
export async function findIntent(id, signal) {
  try {
    await get(`/v1/intents/${id}?${LOCAL}`, signal);
    return [{ what: "intent", name: hash(id), href: address("intent", id), isExact: true }];
  } catch (error) {
    if (error instanceof Refused && error.status === 404) return [];
    throw error;
  }
}

/** @type {(signal: AbortSignal) => Promise<Ledgers>} */
async function loadLedgers(signal) {
  const links = [];
  /** @type {string | null} */
  let after = "";
  while (after !== null) {
    /** @type {{links: Link[], next: string | null}} */
    const page = await get(`/v1/links?${LOCAL}&after=${after}`, signal);
    links.push(...page.links);
    after = page.next;
  }
  return { own: (await networkSummary()).network, links };
}

/**
 * Puts the keys on this ledger into words. The policies of other ledgers are unknown here.
 * @type {(intents: OpenIntent[], ledgers: Ledgers, signal: AbortSignal) => Promise<void>}
 */
async function explain(intents, { own }, signal) {
  if (intents.length === 0) return;
  const legs = intents.flatMap((intent) => intent.legs).filter((leg) => leg.network === own);
  const items = [...legs.flatMap((leg) => leg.operations), ...intents.flatMap((intent) => intent.locks)];
  await (await Interpreter.load(signal)).explain(/** @type {Lock[]} */ (items));
}

/** @type {(id: string, ledgers: Ledgers) => HTMLElement} */
function ledgerView(id, { own, links }) {
  if (id === own) return el("span", { title: id }, "this ledger");
  const link = links.find((one) => one.network === id);
  return link ? el("span", { title: id }, data(link.name)) : hash(id);
}

/** @type {(items: unknown[], limit?: number) => HTMLElement} */
function lines(items, limit = Infinity) {
  const more = items.length > limit && el("span", { class: "quiet" }, `and ${number(items.length - limit)} more`);
  return el("div", { class: "operation-list" }, items.length === 0 ? data(null) : items.slice(0, limit), more);
}

/** @type {(leg: Leg, ledgers: Ledgers, limit?: number) => HTMLElement} */
function legView({ network: id, signer, member, operations, instructions = [] }, ledgers, limit = Infinity) {
  const isHere = id === ledgers.own;
  const isGuard = (/** @type {Operation} */ { kind, namespace }) =>
    kind === "require" && instructions.some((one) => ["quipu.system", `${one.namespace}.balance`].includes(namespace));
  const items = operations.flatMap((operation, index) => {
    const instruction = instructions.find((one) => Number(one.operation) === index);
    if (instruction) return [el("span", {}, instructionWords(instruction))];
    if (isGuard(operation)) return [];
    const summary = operationSummary(operation);
    // A key's page would show the key of that name on this ledger.
    if (!isHere) summary.querySelector("a")?.removeAttribute("href");
    const { value, meaning } = operation;
    return [el("span", {}, summary, value !== undefined && [" = ", meaning?.value ?? data(value, { longest: 80 })])];
  });
  const who = isHere ? senderView({ sender: signer, member, organisation: null }) : hash(signer);
  const heading = el("div", { class: "quiet" }, "On ", ledgerView(id, ledgers), ", signed by ", who);
  return el("div", { class: "leg" }, heading, items.length > 0 ? lines(items, limit) : "consent only");
}

/** @type {(lock: Lock) => HTMLElement} */
function lockView({ namespace, key, account, asset, meaning }) {
  if (account !== undefined && asset !== undefined) {
    const base = namespace.slice(0, -".balance".length);
    return el("span", {}, "account ", accountLink({ namespace: base, asset }, account), " in ", data(asset));
  }
  const name = meaning?.key ?? data(plainKey(namespace, key), { longest: 80 });
  const link = el("a", { href: to.key(namespace, key) }, name);
  return el("span", {}, namespace !== "default" && el("span", { class: "quiet" }, `${namespace} / `), link);
}

/**
 * The applied steps of an intent. Each of them writes the same key, so they are that key's history.
 * @type {(id: string, signal: AbortSignal) => Promise<HTMLElement>}
 */
async function stepTable(id, signal) {
  try {
    /** @type {{entries: {id: string}[]}} */
    const { entries } = await get(`/v1/history/quipu.system/step%2F${id}?${LOCAL}`, signal);
    const steps = await Promise.all(entries.map((entry) => get(`/v1/transactions/${entry.id}`, signal)));
    const rows = steps.map((step) => [
      hash(step.id, to.transaction(step.id)),
      time(step.time),
      senderView(step),
      stepView(step),
    ]);
    return table(STEPS, rows, undefined, "stacked");
  } catch (error) {
    if (!(error instanceof Refused) || error.code !== "not_known_here") throw error;
    return el("p", { class: "empty" }, "This node does not have the blocks with these steps.");
  }
}
