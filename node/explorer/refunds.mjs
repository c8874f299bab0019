/** The refunds of a payment. The ledger stores their sum, so they are the history of that record. */

import { Refused, encoded, get, to } from "./api.js";
import { amountTable } from "./asset-tables.mjs";
import { LOCAL, instructionRoute } from "./assets-api.mjs";
import { data, el, hash, section, utcTime } from "./dom.js";
import { readHistory } from "./history-api.mjs";
import { amountView } from "./instructions.mjs";
import { senderView } from "./provenance.js";
import { decode, formatUnits } from "./records.mjs";

const COLUMNS = [["Time (UTC)"], ["Transaction"], ["Sender", "grow"], ["Amount", "number"]];

/**
 * The reads are local, because a transaction's page must work without a quorum.
 * @param {import("./instructions.mjs").SentInstruction} payment An applied transfer or post.
 * @param {AbortSignal} signal
 * @returns {Promise<HTMLElement>}
 */
export async function refundSection(payment, signal) {
  const content = [];
  try {
    const stored = await get(`${instructionRoute(payment)}?${LOCAL}`, signal);
    const { refunded = "0", amount, asset } = stored;
    if (!/[1-9]/.test(refunded)) return section("Refunds", el("p", { class: "quiet" }, "Nothing has been refunded."));
    const share = refunded === amount ? "All" : amountView(refunded);
    content.push(el("p", {}, share, " of ", amountView(amount), " ", data(asset), " has been refunded."));
    content.push(...(await refundTable(stored, signal)));
  } catch (error) {
    if (!(error instanceof Refused)) throw error;
    content.push(el("p", { class: "alarm" }, "This node cannot list the refunds. It reports: ", data(error.message)));
  }
  return section("Refunds", content);
}

/**
 * One row for each transaction, newest first.
 * @param {{namespace: string, refunded_key: string, decimals: string, version: {height: string}}} payment
 * @param {AbortSignal} signal
 * @returns {Promise<unknown[]>}
 */
async function refundTable({ namespace, refunded_key: hex, decimals, version }, signal) {
  const path = `${namespace}.balance/${encoded({ hex })}`;
  const { entries, chain, earlier } = await readHistory(path, "", signal, "local");
  // Versions that are older than the payment were written before the namespace had its policy.
  const sums = chain.map(({ value, version: { height } }) =>
    value !== null && BigInt(height) >= BigInt(version.height) ? BigInt(decode("refunded", value)?.units ?? 0) : 0n,
  );
  if (earlier === null) sums.push(0n);
  const rows = entries
    .filter((_, index) => sums[index] > 0n)
    .map((entry, index) => [
      entry.time === null ? el("span", { class: "quiet" }, "pruned") : utcTime(entry.time),
      hash(entry.id, to.transaction(entry.id)),
      senderView(entry),
      index + 1 < sums.length ? amountView(formatUnits(String(sums[index] - sums[index + 1]), decimals)) : "unknown",
    ]);
  return [
    amountTable(COLUMNS, rows),
    earlier && el("p", { class: "pages" }, el("a", { href: `#/key/${path}/${earlier}` }, "Earlier refunds")),
  ];
}
