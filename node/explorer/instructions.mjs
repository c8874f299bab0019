/** Amounts, links to assets and accounts, and asset instructions in words. */

import { address } from "./assets-api.mjs";
import { data, el, plural, wholeTime } from "./dom.js";
import { operationSummary } from "./provenance.js";

/**
 * An instruction as the HTTP API gives it. The fields that its kind lacks are null, and are not read. `amount` is null
 * if the asset is not defined.
 * @typedef {import("./assets-api.mjs").AssetName} AssetName
 * @typedef {AssetName & {
 *   kind: string, account: string, from: string, to: string, amount: string | null, units: string, hold: string,
 *   deadline: string, decimals: string | null, issuer: string | null, cap: string | null, status?: string,
 *   original?: string, original_owner?: string, spender?: string,
 * }} Instruction
 * @typedef {Instruction & {operation: string, owner: string, id: string}} SentInstruction
 * @typedef {import("./provenance.js").Operation} Operation
 */

/** Instructions in a row of a list: as many as the HTTP API gives for each transaction of a block. */
const LISTED_INSTRUCTIONS = 3;
/** Characters of the longest amount that always stays on one line. */
const MAX_UNBROKEN = 22;

/**
 * A decimal string. Thousands are set apart by margins and not by characters, so a copied amount is valid input.
 * @param {string} amount
 * @returns {HTMLElement}
 */
export function amountView(amount) {
  const groups = amount.split(/(?<=^[+-]?\d+)(?=(?:\d{3})+(?:\.|$))/);
  return el(
    "bdi",
    { class: amount.length > MAX_UNBROKEN ? "amount wraps" : "amount", dir: "ltr" },
    groups.map((group) => el("span", {}, group)),
  );
}

/** @type {(asset: AssetName) => HTMLElement} */
export const assetLink = ({ namespace, asset }) => el("a", { href: address("asset", namespace, asset) }, data(asset));

/** @type {(asset: AssetName, account: string) => HTMLElement} */
export const accountLink = ({ namespace, asset }, account) =>
  el("a", { href: address("account", namespace, asset, account) }, data(account));

/** @type {(owner: string) => HTMLElement} */
export const ownerLink = (owner) => el("a", { href: address("search", owner) }, data(owner));

/** @type {(asset: AssetName, owner: string, id: string, label?: string) => HTMLElement} */
export const instructionLink = ({ namespace }, owner, id, label) =>
  el("a", { href: address("instruction", namespace, owner, id) }, label ?? data(id));

/**
 * What an instruction asks for, such as "payment of 12.50 EUR from alice to bob". It does not say whether it happened.
 * @param {Instruction} instruction
 * @returns {unknown[]}
 */
export function instructionWords(instruction) {
  const { kind, account, from, to, amount, units, hold, deadline, decimals, issuer, cap, spender = "" } = instruction;
  const asset = assetLink(instruction);
  const parties = () => [" from ", accountLink(instruction, from), " to ", accountLink(instruction, to)];
  const sum = () => (amount === null ? [amountView(units), " of the smallest unit of "] : [amountView(amount), " "]);
  const payment = () => [...sum(), asset, ...parties()];
  const subject = () => ["the account ", accountLink(instruction, account), " in ", asset];
  const allowed = () => [asset, " for ", ownerLink(spender), " on the account ", accountLink(instruction, account)];
  switch (kind) {
    case "define": {
      const limit = cap === null ? [] : [" and a cap of ", amountView(cap)];
      const terms = [` with ${plural(decimals, "decimal place")}`, ...limit];
      return ["definition of ", asset, ...terms, ", issuer ", accountLink(instruction, account)];
    }
    case "open":
      return ["opening of ", ...subject()];
    case "transfer":
      if (spender) return ["payment of ", ...payment(), ", drawn by ", ownerLink(spender)];
      return [from === issuer ? "issue of " : "payment of ", ...payment()];
    case "hold":
      return ["hold of ", ...payment(), " until ", wholeTime(deadline)];
    case "post":
      return ["payment of ", ...payment(), " out of the hold ", data(hold)];
    case "void":
      return ["release of the hold ", data(hold), " in ", asset, ...parties(), ", without payment"];
    case "freeze":
      return [instruction.status === "debits_frozen" ? "freezing of debits from " : "freezing of ", ...subject()];
    case "unfreeze":
      return ["unfreezing of ", ...subject()];
    case "order":
      return ["payment of ", ...payment(), ", ordered by the issuer"];
    case "close":
      return ["closing of ", ...subject()];
    case "refund": {
      const { original = "", original_owner: owner = "" } = instruction;
      return ["refund of ", ...payment(), " for the payment ", instructionLink(instruction, owner, original)];
    }
    case "nominate":
      if (!account) return ["withdrawal of the nomination of an issuer of ", asset];
      return ["nomination of ", accountLink(instruction, account), " as the issuer of ", asset];
    case "takeover": {
      // The new issuer is the payer.
      const issuers = [accountLink(instruction, to), " to ", accountLink(instruction, from)];
      return ["change of the issuer from ", ...issuers, ", with ", ...(units ? sum() : ["no "]), asset, " issued"];
    }
    case "allow":
      return ["allowance of ", ...sum(), ...allowed(), " until ", wholeTime(deadline)];
    case "revoke":
      return ["revocation of the allowance in ", ...allowed()];
    default:
      return [`${kind} in `, asset];
  }
}

/**
 * An instruction on a line. Unless its transaction was applied, the line begins by saying so, even if another operation
 * was at fault. The namespace is always named, because two namespaces can have assets of the same name.
 * @param {SentInstruction} instruction
 * @param {string | null} status The status of its transaction.
 * @returns {HTMLElement}
 */
export function instructionView(instruction, status) {
  const state = status === "failed" ? "refused" : status === "applied" ? null : "pending";
  return el(
    "span",
    { class: state === "refused" ? "operation instruction failed" : "operation instruction" },
    state && [el("span", { class: "verb" }, state), " "],
    instructionWords(instruction),
    el("span", { class: "quiet" }, ` (${instruction.namespace})`),
  );
}

/**
 * The first instructions of a transaction for a row of a list, and those of its first operations that are neither
 * instructions nor their guards.
 * @param {{
 *   instructions: SentInstruction[], instruction_count?: string, status: string | null, failed_operation: string | null
 * }} transaction
 * @param {Operation[]} first The first operations.
 * @param {number} count All operations of the transaction.
 * @returns {HTMLElement}
 */
export function instructionList(transaction, first, count) {
  const { instructions, status, failed_operation: failed } = transaction;
  const listed = instructions.slice(0, LISTED_INSTRUCTIONS);
  const lines = new Map(listed.map((one) => [Number(one.operation), instructionView(one, status)]));
  const isGuard = (/** @type {Operation} */ { kind, namespace }) =>
    kind === "require" && listed.some((one) => ["quipu.system", `${one.namespace}.balance`].includes(namespace));
  const covered = new Set([...lines.keys(), ...first.keys()]).size;
  for (const [index, operation] of first.entries()) {
    if (lines.has(index) || isGuard(operation)) continue;
    lines.set(index, operationSummary(operation, String(index) === failed));
  }
  const omitted = Number(transaction.instruction_count ?? instructions.length) - listed.length;
  // A list has only the first operations, so a later guard cannot be told from a write.
  const unseen = `${plural(count - covered, "guard")} or other operation${count - covered > 1 ? "s" : ""}`;
  const rest = omitted > 0 ? plural(omitted, "more instruction") : unseen;
  return el(
    "div",
    { class: "operation-list" },
    [...lines].sort(([a], [b]) => a - b).map(([, line]) => line),
    count > covered && el("span", { class: "quiet" }, `and ${rest}`),
  );
}
