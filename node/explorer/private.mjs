/** Recognises private values, and shows what the chain says about one: its owner, its readers and its erasure. */

import { Refused, find, get, to } from "./api.js";
import { LOCAL } from "./assets-api.mjs";
import { deriveKey } from "./blake3.js";
import { data, el, facts, number, section } from "./dom.js";
import { toHex } from "./proof.js";

/** @typedef {{rules: (import("./records.mjs").Rule & {check: string})[], version: {height: string}}} RuleList */

/** The digest of the three rules in section 29 of `FORMAT.md`, as `isPrivate` computes it. */
const RULES_DIGEST = "8534e6350f08bff7fde4bbc45e8c7ec29bb9e24d35c7c3377bcceda2ed9a80c9";

/** @type {(namespace: string, list: RuleList) => boolean} */
function isPrivate(namespace, { rules }) {
  // Splitting a check here makes the digest the same for every namespace.
  const read = `get('${namespace}'`;
  const fields = rules.map(({ name, prefix, on, check, message }) => [name, prefix, on, check.split(read), message]);
  return toHex(deriveKey("private rules", new TextEncoder().encode(JSON.stringify(fields)))) === RULES_DIGEST;
}

/** One instance serves one page, and reads each rule list once. */
export class PrivateValues {
  #candidates;
  #signal;
  /** @type {Map<string, Promise<RuleList>>} */
  #lists = new Map();

  /**
   * @param {import("./assets-api.mjs").Governance} governance
   * @param {AbortSignal} signal
   */
  constructor({ ruled, sharded, policies }, signal) {
    this.#candidates = ruled.filter((namespace) => !sharded.includes(namespace) && !policies.has(namespace));
    this.#signal = signal;
  }

  /**
   * Whether the namespace is private, and was so when the block at this height was executed.
   * @type {(namespace: string, height: string | undefined) => Promise<boolean>}
   */
  async covers(namespace, height) {
    if (!this.#candidates.includes(namespace)) return false;
    const route = `/v1/rules/${namespace}?${LOCAL}`;
    const current = await this.#list(route);
    if (!isPrivate(namespace, current)) return false;
    if (height === undefined || BigInt(height) > BigInt(current.version.height)) return true;
    try {
      return isPrivate(namespace, await this.#list(`${route}&at=${BigInt(height) - 1n}`));
    } catch (error) {
      if (error instanceof Refused && error.code === "not_known_here") return false;
      throw error;
    }
  }

  /**
   * The access record of a percent-encoded key, in words. Null unless the three rules have checked such a record.
   * @type {(namespace: string, key: string) => Promise<HTMLElement | null>}
   */
  async accessSection(namespace, key) {
    if (!this.#candidates.includes(namespace)) return null;
    const record = await find(`/v1/state/${namespace}/.access%2F${key}`, this.#signal);
    if (record === null || !(await this.covers(namespace, record.version.height))) return null;
    /** @type {{owner: string, readers: string[], erased: boolean}} */
    const { owner, readers, erased } = JSON.parse(record.value);
    const block = el("a", { href: to.block(record.version.height) }, `block ${number(record.version.height)}`);
    const names = readers.map((reader) => el("p", {}, data(reader)));
    const link = el("a", { href: to.key(namespace, record.key) }, "access record");
    return section(
      "Private value",
      facts(["Owner", data(owner)], ["Readers", names], ["Erased", erased ? ["yes, in ", block] : "no"]),
      el("p", { class: "quiet" }, "The chain holds salted hashes and the ", link, ", but not the value."),
    );
  }

  /** @type {(route: string) => Promise<RuleList>} */
  #list(route) {
    const list = this.#lists.get(route) ?? get(route, this.#signal);
    this.#lists.set(route, list);
    return list;
  }
}
