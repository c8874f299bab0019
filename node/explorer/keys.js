/** Keys: those of a namespace, and a single one with all that it has held. */

import { get, isDropped, networkSummary, to } from "./api.js";
import { data, el, number, section, table, wholeTime } from "./dom.js";
import { findVersion, readHistory } from "./history-api.mjs";
import { historySections } from "./history.js";
import { Interpreter } from "./meaning.mjs";
import { ownerSection, policyNote } from "./policies.mjs";
import { senderView, versionText } from "./provenance.js";
import { ruleList, rulesNote } from "./rules.mjs";
import { isSharded, plainKey, readKey, scan, shardNote, storedAddress } from "./shards.mjs";
import { inDoubtNote } from "./steps.mjs";
import { storedView, valueView } from "./value.js";

const KEYS = [
  ["Key", "long"],
  ["Value", "grow short"],
  ["Written in", "number"],
];

export function entryRows(entries) {
  return entries.map(({ namespace, key, value, version, meaning }) => [
    el("a", { href: to.key(namespace, key) }, meaning?.key ?? data(plainKey(namespace, key), { longest: 80 })),
    meaning?.value ?? data(value, { longest: 160 }),
    el("a", { href: to.block(version.height) }, number(version.height)),
  ]);
}

export const keyTable = (entries, empty) => table(KEYS, entryRows(entries), empty);

/** The address has the namespace, the prefix, the block after which it was so, and where to go on. */
export async function showKeys(place, signal, namespace, prefix = "", at = "", after = "") {
  const { namespaces } = await networkSummary();
  namespace ??= namespaces[0]?.name ?? "default";
  // A shard lists only its current keys.
  if (isSharded(namespace)) at = "";
  const query = `limit=50&prefix=${prefix}${at && `&at=${at}`}${after && `&after=${after}`}`;
  const { entries, next, height, namespace_exists: exists } = await scan(namespace, query, signal);
  const interpreter = await Interpreter.load(signal);
  await interpreter.explain(entries);
  const names = new Set([...namespaces.map(({ name }) => name), namespace]);
  const choice = el(
    "select",
    {},
    [...names].map((name) => el("option", { selected: name === namespace && "" }, name)),
  );
  const begin = el("input", { maxlength: 1024, autocomplete: "off", spellcheck: "false" });
  begin.value = readable(prefix);
  const past = el("input", { inputmode: "numeric", pattern: "[0-9]*", maxlength: 20, placeholder: "latest", size: 8 });
  past.value = readable(at);
  const form = el(
    "form",
    { class: "filter" },
    el("label", {}, "Namespace", choice),
    el("label", { class: "wider" }, "begins with", begin),
    !isSharded(namespace) && el("label", {}, "after block", past),
    el("button", {}, "Show"),
  );
  const go = (event) => {
    event.preventDefault();
    location.hash = `#/keys/${choice.value}/${encodeURIComponent(begin.value)}/${past.value}`;
  };
  const none = prefix ? "No key has this prefix." : "Nothing has been written here yet.";
  form.addEventListener("submit", go);
  choice.addEventListener("change", go);
  place(
    "Keys",
    el("h1", {}, "Keys"),
    form,
    policyNote(interpreter, namespace),
    interpreter.ruled.includes(namespace) && rulesNote(namespace),
    shardNote([namespace]),
    !exists && noNamespace(namespace, entries.length > 0),
    (exists || entries.length > 0) && keyTable(entries, after || next !== null ? "No keys on this page." : none),
    el(
      "p",
      { class: "pages" },
      next !== null &&
        el("a", { href: `#/keys/${namespace}/${prefix}/${at}/${encodeURIComponent(next)}`, rel: "next" }, "More"),
    ),
    !at && el("p", { class: "quiet" }, `After block ${number(height)}.`),
  );
}

/** A namespace that was removed keeps its keys. */
function noNamespace(namespace, hasKeys) {
  return el(
    "p",
    { class: "alarm" },
    `There is no namespace '${namespace}'. `,
    hasKeys && "It was removed, and its keys can no longer be written. ",
    el("a", { href: "#/members" }, "See the list of namespaces."),
  );
}

function readable(prefix) {
  try {
    return decodeURIComponent(prefix);
  } catch {
    return "";
  }
}

export async function showKey(place, signal, namespace, key, after = "", from = "", until = "") {
  key = storedAddress(namespace, key);
  const path = `${namespace}/${key}`;
  const interpreter = await Interpreter.load(signal);
  const [owners, access, { entry: stored, inDoubt, isElsewhere }, page] = await Promise.all([
    ownerSection(interpreter, namespace, key, signal),
    interpreter.privateValues.accessSection(namespace, key),
    readKey(namespace, key, signal),
    isDropped(key) ? { entries: [], chain: [] } : readHistory(path, after, signal),
  ]);
  // The key may be written between the two reads, so the value above the history is taken from that history.
  const newest = after === "" && page.later === null && !isElsewhere ? page.entries[0] : undefined;
  const now = newest?.value === null ? null : (newest ?? stored);
  const name = now?.key ?? page.entries[0]?.key ?? (isDropped(key) ? decodeURIComponent(key) : undefined);
  if (name === undefined && isElsewhere) {
    place("Not here", el("h1", {}, "This key is not on this shard"), shardNote([namespace]));
    return;
  }
  if (name === undefined) {
    const { namespace_exists: exists } = await get(`/v1/state/${namespace}?limit=1`, signal);
    place(
      "Not found",
      el("h1", {}, exists ? "This key has never been written" : "Not found"),
      exists ? el("p", { class: "quiet" }, `Namespace ${namespace}.`) : noNamespace(namespace, false),
      inDoubtNote(inDoubt, "key"),
      owners,
      access,
    );
    return;
  }
  const current = { key: name, value: now?.value, version: now?.version };
  const operations = page.entries.flatMap((entry) => entry.operations ?? []);
  await interpreter.explain([current, ...page.chain, ...operations], { namespace });
  const { meaning } = current;
  const shown = plainKey(namespace, name);
  const absence = isElsewhere
    ? "This shard no longer serves the key. Its history here ends when it was moved."
    : `No current value: ${meaning.absence ?? "the key was deleted"}.`;
  const unreachable = ["A browser cannot request this key's history; ", el("code", {}, "quipu history"), " can."];
  const [written, sections] = isDropped(key)
    ? [undefined, section("History", el("p", { class: "quiet" }, unreachable))]
    : await Promise.all([
        now && findVersion(path, versionText(now.version), page.entries, signal),
        historySections(path, page, { after, from, until }, signal),
      ]);
  place(
    meaning.key?.textContent ?? (typeof shown === "string" ? shown : "Key"),
    el("p", { class: "quiet over" }, "Key in ", el("a", { href: `#/keys/${namespace}` }, namespace)),
    meaning.key ? el("h1", {}, meaning.key) : el("h1", { class: "key" }, data(shown)),
    policyNote(interpreter, namespace),
    interpreter.ruled.includes(namespace) && rulesNote(namespace),
    inDoubtNote(inDoubt, "key"),
    now
      ? [
          el("div", { class: "current" }, meaning.value ? storedView(meaning.value, now.value) : valueView(now.value)),
          meaning.rules && ruleList(meaning.rules),
          el(
            "p",
            { class: "quiet written" },
            "Written in ",
            el("a", { href: to.block(now.version.height) }, `block ${number(now.version.height)}`),
            written?.time && [" at ", wholeTime(written.time), " by ", senderView(written)],
          ),
        ]
      : el("p", { class: "empty" }, isDropped(key) ? "No current value." : absence),
    owners,
    // A value from before the rules is public, even if it has since got an access record.
    (!now || meaning.value) && access,
    sections,
  );
}
