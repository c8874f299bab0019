/** Reads the history of a key: a page in either direction, or a single version. */

import { Refused, get } from "./api.js";
import { isUnknownParameter } from "./assets-api.mjs";
import { versionText } from "./provenance.js";

/**
 * @import {Entry} from "./history.js"
 * @typedef {object} HistoryPage
 * @property {Entry[]} entries Newest first.
 * @property {Entry[]} chain The entries, and then the version before them if the node has one.
 * @property {string | null} earlier The cursor of the page before this one.
 * @property {string | null} later The cursor of the page after this one.
 */

/** The cursor of the oldest page. That of the newest page is empty. */
export const OLDEST = "0.0";
const BEFORE = "before-";
const MAX_POSITION = 2 ** 32 - 1;

/**
 * @param {string} path `NAMESPACE/KEY`, percent-encoded.
 * @param {string} cursor `VERSION` for the page after that version, or `before-VERSION`.
 * @param {AbortSignal} signal
 * @param {string} consistency
 * @returns {Promise<HistoryPage>}
 */
export async function readHistory(path, cursor, signal, consistency = "linearizable") {
  /** @type {(query: string) => Promise<{entries: Entry[], next: string | null}>} */
  const read = (query) => get(`/v1/history/${path}?consistency=${consistency}&${query}`, signal);
  const isReverse = cursor === "" || cursor.startsWith(BEFORE);
  const after = cursor && `&after=${cursor.replace(BEFORE, "")}`;
  const page = await read(`limit=100${after}${isReverse ? "&reverse=true" : ""}`).catch((error) => {
    if (!isUnknownParameter(error) || !isReverse) throw error;
  });
  if (!page) return readHistory(path, OLDEST, signal, consistency);
  const entries = isReverse ? page.entries : page.entries.reverse();
  if (entries.length === 0) return { entries, chain: [], earlier: null, later: null };
  const [newest, oldest] = [entries[0], entries[entries.length - 1]].map(({ version }) => versionText(version));
  let hasEarlier = isReverse ? page.next !== null : cursor !== OLDEST;
  const hasLater = isReverse ? cursor !== "" : page.next !== null;
  const chain = [...entries];
  try {
    if (hasEarlier) chain.push(...(await read(`limit=1&after=${oldest}&reverse=true`)).entries);
    hasEarlier = chain.length > entries.length;
  } catch (error) {
    if (!isUnknownParameter(error) && !(error instanceof Refused && error.code === "not_known_here")) throw error;
  }
  return { entries, chain, earlier: hasEarlier ? BEFORE + oldest : null, later: hasLater ? newest : null };
}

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
