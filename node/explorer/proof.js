/**
 * Checks in the browser, by `ledger/FORMAT.md`, what the node says of a transaction: that its id, its place in a block
 * and the hash of that block follow from its signed bytes. Who has signed the block is proven by a receipt, not here.
 */

import { deriveKey } from "./blake3.js";

const H = (context, ...parts) => deriveKey(`quipu v1 ${context}`, joined(...parts));

function joined(...parts) {
  return Uint8Array.from(parts.flatMap((part) => [...part]));
}

export const toHex = (data) => Array.from(data, (byte) => byte.toString(16).padStart(2, "0")).join("");
export const fromHex = (text) => Uint8Array.from(text.match(/../g) ?? [], (digits) => parseInt(digits, 16));

function le64(value) {
  const view = new DataView(new ArrayBuffer(8));
  view.setBigUint64(0, BigInt(value), true);
  return new Uint8Array(view.buffer);
}

/** The id that signed bytes have. */
export const idOf = (signed) => toHex(H("transaction", signed.subarray(0, -64)));

export const blockHash = (header) => toHex(H("header", header));

/**
 * True, or null where this browser cannot tell: it may know no Ed25519, and what it refuses can still be valid by
 * ZIP-215, by which the ledger judges.
 */
export async function isSigned(signed, sender) {
  try {
    const key = await crypto.subtle.importKey("raw", fromHex(sender), "Ed25519", false, ["verify"]);
    const id = H("transaction", signed.subarray(0, -64));
    return (await crypto.subtle.verify("Ed25519", key, signed.subarray(-64), id)) || null;
  } catch {
    return null;
  }
}

/**
 * The way from a leaf to the root of its tree, step by step: on which side the hash beside it stands, that hash, and
 * the one above both. A tree is split at the greatest power of two below the number of its leaves.
 */
export function climb(signed, { index, size, path }) {
  const sides = [];
  for (let at = Number(index), count = Number(size); count > 1;) {
    const left = 2 ** Math.floor(Math.log2(count - 1));
    sides.unshift(at < left ? "right" : "left");
    [at, count] = at < left ? [at, left] : [at - left, count - left];
  }
  if (sides.length !== path.length) throw new Error("The Merkle path has the wrong length for this position.");
  let hash = H("transaction leaf", signed);
  const leaf = toHex(hash);
  const steps = path.map((beside, step) => {
    const pair = sides[step] === "right" ? [hash, fromHex(beside)] : [fromHex(beside), hash];
    hash = H("merkle node", ...pair);
    return { side: sides[step], beside, above: toHex(hash) };
  });
  return { leaf, steps, root: toHex(H("body root", le64(size), hash)) };
}
