/** Who paid whom, how much, when and why: the page of one instruction, and the top of its transaction's page. */

import { get, to } from "./api.js";
import { decodeAddress, instructionRoute } from "./assets-api.mjs";
import { data, el, facts, hash, number, section, wholeTime } from "./dom.js";
import { accountLink, instructionLink, instructionView } from "./instructions.mjs";
import { refundSection } from "./refunds.mjs";

/**
 * @import {SentInstruction} from "./instructions.mjs"
 * @import {Bytes} from "./provenance.js"
 */

const HEADINGS = new Map([
  ["transfer", "Payment"],
  ["post", "Payment"],
  ["order", "Payment"],
  ["refund", "Refund"],
  ["allow", "Allowance"],
]);
/** A longer list of instructions would push the time, the reference and the outcome off the screen. */
const MAX_LEADING = 3;

/** @type {(instruction: SentInstruction) => boolean} */
const isRefundable = ({ kind }) => kind === "transfer" || kind === "post";

/**
 * The address is `#/instruction/NAMESPACE/OWNER/ID`. Only applied instructions have such a page.
 * @param {import("./assets.mjs").Place} place
 * @param {AbortSignal} signal
 * @param {string[]} parts
 * @returns {Promise<void>}
 */
export async function showInstruction(place, signal, ...parts) {
  const [namespace, owner, id] = decodeAddress(parts, 3);
  const stored = await get(instructionRoute({ namespace, owner, id }), signal);
  const { time, transaction, memo, version } = stored;
  const heading = HEADINGS.get(stored.kind) ?? "Instruction";
  const block = el("a", { href: to.block(version.height) }, `block ${number(version.height)}`);
  const unknown = () => el("span", { class: "quiet" }, "unknown: this node does not have the block");
  place(
    `${heading} ${id}`,
    el("h1", {}, heading),
    el("p", { class: "instructions" }, instructionView(stored, "applied")),
    facts(
      ["Time", time === null ? unknown() : wholeTime(time)],
      ["Reference", time === null ? unknown() : data(memo ?? null, { lines: true })],
      ["Id", [data(id), el("span", { class: "quiet" }, " of ", data(stored.owner))]],
      ["Issuer at the time", accountLink(stored, stored.issuer)],
      ["Transaction", [transaction && [hash(transaction, to.transaction(transaction)), " "], "in ", block]],
    ),
    isRefundable(stored) && (await refundSection(stored, signal)),
  );
}

/**
 * The top of the page of a transaction with instructions. If it has several payments, each links to its refunds.
 * @param {{
 *   instructions: SentInstruction[], status: string | null, time: string, memo: Bytes, step?: unknown
 * }} transaction
 * @param {unknown[]} outcome The lines that say whether it was applied.
 * @param {AbortSignal} signal
 * @returns {Promise<unknown[]>}
 */
export async function paymentSummary({ instructions, status, time, memo, step }, outcome, signal) {
  const isApplied = status === "applied";
  const payments = isApplied ? instructions.filter(isRefundable) : [];
  const item = (/** @type {SentInstruction} */ one) => {
    // A refused instruction does not use its id, so the id's page would show another instruction, or none.
    const id = isApplied ? instructionLink(one, one.owner, one.id) : data(one.id);
    const refunds = payments.length > 1 && isRefundable(one) && instructionLink(one, one.owner, one.id, "see refunds");
    const note = el("small", { class: "quiet" }, "Id ", id, refunds && [" · ", refunds]);
    return el("li", {}, instructionView(one, status), note);
  };
  // The relayer wrote the memo of a step, and the payer has not signed it.
  const reference = step
    ? el("span", { class: "quiet" }, "none: this is part of an intent")
    : data(memo || null, { lines: true });
  const list = el("ul", { class: "instructions" }, instructions.map(item));
  const shared = facts(["Time", wholeTime(time)], ["Reference", reference], ["Outcome", outcome]);
  const count = instructions.length;
  const heading = (count === 1 && HEADINGS.get(instructions[0].kind)) || "Transaction";
  return [
    el("h1", {}, heading, status === "failed" && " refused"),
    ...(count > MAX_LEADING ? [shared, section(`${number(count)} instructions`, list)] : [list, shared]),
    payments.length === 1 && (await refundSection(payments[0], signal)),
  ];
}
