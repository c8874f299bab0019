/** Keys: those of a namespace, and a single one with all that it has held. */

import { get, isDropped, network, to, value } from "./api.js";
import { data, el, hash, number, section, table } from "./dom.js";

const KEYS = [
  ["Key", "long"],
  ["Value", "grow short"],
  ["Written in", "number"],
];

export function entryRows(entries) {
  return entries.map(({ namespace, key, value, version }) => [
    el("a", { href: to.key(namespace, key) }, data(key, { longest: 80 })),
    data(value, { longest: 160 }),
    el("a", { href: to.block(version.height) }, number(version.height)),
  ]);
}

export const keyTable = (entries, empty) => table(KEYS, entryRows(entries), empty);

/** The address has the namespace, the prefix, the block after which it was so, and where to go on. */
export async function showKeys(place, signal, namespace, prefix = "", at = "", after = "") {
  const { namespaces } = await network();
  namespace ??= namespaces[0]?.name ?? "default";
  const query = `limit=50&prefix=${prefix}${at && `&at=${at}`}${after && `&after=${after}`}`;
  const { entries, next, height } = await get(`/v1/state/${namespace}?${query}`, signal);
  const choice = el(
    "select",
    {},
    namespaces.map(({ name }) => el("option", { selected: name === namespace && "" }, name)),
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
    el("label", {}, "after block", past),
    el("button", {}, "Show"),
  );
  const go = (event) => {
    event.preventDefault();
    location.hash = `#/keys/${choice.value}/${encodeURIComponent(begin.value)}/${past.value}`;
  };
  const none = prefix ? "No key begins so." : "Nothing has been written here yet.";
  form.addEventListener("submit", go);
  choice.addEventListener("change", go);
  place(
    "Keys",
    el("h1", {}, "Keys"),
    form,
    keyTable(entries, after || next !== null ? "No keys on this page." : none),
    el(
      "p",
      { class: "pages" },
      next !== null &&
        el("a", { href: `#/keys/${namespace}/${prefix}/${at}/${encodeURIComponent(next)}`, rel: "next" }, "More"),
    ),
    !at && el("p", { class: "quiet" }, `After block ${number(height)}.`),
  );
}

function readable(prefix) {
  try {
    return decodeURIComponent(prefix);
  } catch {
    return "";
  }
}

export async function showKey(place, signal, namespace, key, after) {
  const path = `${namespace}/${key}`;
  const [now, { entries, next }] = await Promise.all([
    value(namespace, key, signal),
    isDropped(key)
      ? { entries: [], next: null }
      : get(`/v1/history/${path}?limit=100${after ? `&after=${after}` : ""}`, signal),
  ]);
  const name = now?.key ?? entries[0]?.key ?? (isDropped(key) ? decodeURIComponent(key) : undefined);
  if (name === undefined) {
    place(
      "Not found",
      el("h1", {}, "This key has never been written"),
      el("p", { class: "quiet" }, `Namespace ${namespace}.`),
    );
    return;
  }
  const changes = entries.map(({ id, value: held, deleted, version }) => [
    el("a", { href: to.block(version.height) }, `${number(version.height)}.${version.position}`),
    deleted ? el("span", { class: "quiet" }, "deleted") : data(held, { longest: 500 }),
    hash(id, to.transaction(id)),
  ]);
  place(
    typeof name === "string" ? name : "Key",
    el("p", { class: "quiet over" }, "Key in ", el("a", { href: `#/keys/${namespace}` }, namespace)),
    el("h1", { class: "key" }, data(name)),
    now
      ? [
          el("pre", { tabindex: 0, class: "value" }, data(now.value, { lines: true })),
          el(
            "p",
            { class: "quiet" },
            "Since ",
            el("a", { href: to.block(now.version.height) }, `block ${number(now.version.height)}`),
          ),
        ]
      : el("p", { class: "empty" }, isDropped(key) ? "It holds nothing now." : "It holds nothing now: it was deleted."),
    section(
      "History",
      isDropped(key)
        ? el("p", { class: "quiet" }, "Browsers cannot ask for it; ", el("code", {}, "quipu history"), " can.")
        : table([["Version"], ["Value", "grow"], ["Transaction"]], changes),
    ),
    el(
      "p",
      { class: "pages" },
      next !== null && el("a", { href: `#/key/${path}/${encodeURIComponent(next)}`, rel: "next" }, "Later ones"),
    ),
  );
}
