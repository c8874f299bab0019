/** The keys of sharded namespaces. Each is stored after the two bytes of its bucket, and is shown without them. */

import { Refused, get, isDropped, networkSummary, value } from "./api.js";
import { LOCAL, governance, segment } from "./assets-api.mjs";
import { deriveKey } from "./blake3.js";
import { el } from "./dom.js";
import { fromHex, toHex } from "./proof.js";

/** @typedef {import("./provenance.js").Bytes} Bytes */

const SHARDS_LEVEL = 3;
const [OPEN_BRACE, CLOSE_BRACE] = [0x7b, 0x7d];

/** @type {string[]} */
let sharded = [];

/**
 * Finds out which namespaces are sharded. It runs before each page, so that lists can show keys without waiting.
 * @param {AbortSignal} signal
 * @returns {Promise<void>}
 */
export async function loadSharded(signal) {
  if (Number((await networkSummary()).level) >= SHARDS_LEVEL) ({ sharded } = await governance(signal));
}

/** @type {() => string[]} */
export const shardedNamespaces = () => sharded;

/** @type {(namespace: string) => boolean} */
export const isSharded = (namespace) => sharded.includes(namespace);

/** @type {(key: Bytes) => Uint8Array} */
const toBytes = (key) => (typeof key === "string" ? new TextEncoder().encode(key) : fromHex(key.hex));

/** @type {(bytes: Uint8Array) => Bytes} */
function fromBytes(bytes) {
  try {
    return new TextDecoder("utf-8", { fatal: true, ignoreBOM: true }).decode(bytes);
  } catch {
    return { hex: toHex(bytes) };
  }
}

/**
 * A key after its bucket, by section 24 of `ledger/FORMAT.md`.
 * @type {(key: Uint8Array) => Uint8Array}
 */
function withBucket(key) {
  const open = key.indexOf(OPEN_BRACE);
  const close = open < 0 ? -1 : key.indexOf(CLOSE_BRACE, open);
  const [high, low] = deriveKey("quipu v1 bucket", close > open + 1 ? key.subarray(open + 1, close) : key);
  return Uint8Array.of(high >> 4, (high << 4) | (low >> 4), ...key);
}

/** @type {(bytes: Uint8Array) => boolean} */
const isStored = (bytes) => bytes.length > 2 && toHex(withBucket(bytes.subarray(2))) === toHex(bytes);

/**
 * The key under which a namespace stores `key`.
 * @type {(namespace: string, key: Bytes) => Bytes}
 */
export const storedKey = (namespace, key) => (isSharded(namespace) ? fromBytes(withBucket(toBytes(key))) : key);

/**
 * The inverse of `storedKey`. A key without its bucket, as a failed transaction may have, stays whole.
 * @type {(namespace: string, key: Bytes) => Bytes}
 */
export function plainKey(namespace, key) {
  return isSharded(namespace) && isStored(toBytes(key)) ? fromBytes(toBytes(key).subarray(2)) : key;
}

/**
 * The stored key for the key in a page's address, which may also be a plain one. Both are percent-encoded.
 * @type {(namespace: string, key: string) => string}
 */
export function storedAddress(namespace, key) {
  if (!isSharded(namespace) || !key) return key;
  const parts = key.split(/%([0-9a-f]{2})/i);
  const bytes = Uint8Array.from(parts.flatMap((part, index) => [...(index % 2 ? fromHex(part) : toBytes(part))]));
  return isStored(bytes) ? key : toHex(withBucket(bytes)).replace(/../g, "%$&");
}

/**
 * A page of `/v1/state/NAMESPACE`. In a sharded namespace, the prefix and the order are those of the plain keys.
 * @param {string} namespace
 * @param {string} query
 * @param {AbortSignal} [signal]
 * @returns {Promise<{entries: {key: Bytes}[], next: string | null, height: string, namespace_exists: boolean}>}
 */
export async function scan(namespace, query, signal) {
  if (!isSharded(namespace)) return get(`/v1/state/${namespace}?${query}`, signal);
  const page = await get(`/v1/shards/${segment(namespace)}/keys?${query}`, signal);
  for (const entry of page.entries) entry.key = storedKey(namespace, entry.key);
  const { namespaces } = await networkSummary();
  const exists = namespaces.some((/** @type {{name: string}} */ { name }) => name === namespace);
  return { ...page, namespace_exists: exists };
}

/**
 * A key's entry, the intent that has locked it, and whether another shard answers for it.
 * @param {string} namespace
 * @param {string} key The stored key, percent-encoded.
 * @param {AbortSignal} signal
 * @returns {Promise<{entry: object | null, inDoubt?: string, isElsewhere?: boolean}>}
 */
export async function readKey(namespace, key, signal) {
  if (isDropped(key)) return { entry: await value(namespace, key, signal) };
  try {
    const entry = await get(`/v1/state/${namespace}/${key}`, signal);
    return { entry, inDoubt: entry.in_doubt };
  } catch (error) {
    if (!(error instanceof Refused)) throw error;
    if (error.code === "wrong_shard") return { entry: null, isElsewhere: true };
    if (error.code === "not_found" || error.status === 400) return { entry: null, inDoubt: error.inDoubt };
    throw error;
  }
}

/**
 * This ledger's part of a sharded namespace.
 * @param {string} namespace
 * @param {AbortSignal} signal
 * @returns {Promise<{served: number, ledgers: string[], outgoing: {target: string, buckets: string[]} | null}>}
 */
export async function shardPart(namespace, signal) {
  const { serving, ring, outgoing } = await get(`/v1/shards/${segment(namespace)}?${LOCAL}`, signal);
  const served = [...fromHex(serving)].reduce((sum, byte) => sum + byte.toString(2).replaceAll("0", "").length, 0);
  return { served, ledgers: ring.ledgers, outgoing };
}

/**
 * Says that a list has only this ledger's keys of these namespaces. Null if none of them is sharded.
 * @type {(namespaces: string[]) => HTMLElement | null}
 */
export function shardNote(namespaces) {
  const names = namespaces.filter(isSharded).join(", ");
  if (names === "") return null;
  const others = el("a", { href: "#/links" }, "other shards");
  return el("p", { class: "quiet sharded" }, `This ledger has only part of ${names}. The rest is on the `, others, ".");
}
