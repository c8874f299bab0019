/** Encodes owners and asset instructions by sections 21 and 25 of `ledger/FORMAT.md`, as test data. */

import { put, require } from "../../clients/typescript/dist/index.js";

function varint(value) {
  const [low, high] = [Number(BigInt(value) & 0x7fn), BigInt(value) >> 7n];
  return high === 0n ? [low] : [low | 0x80, ...varint(high)];
}

const name = (text) => [Buffer.byteLength(text), ...Buffer.from(text)];
const optional = (value, encode) => (value === undefined ? [0] : [1, ...encode(value)]);
const bytes = (...parts) => Uint8Array.from(parts.flat());
const owner = (text) => [Number(text.startsWith("organisation:")), ...name(text.replace("organisation:", ""))];
const ownerOf = (text) => owner(text.split("/")[0]);
const account = (text) => [...ownerOf(text), ...optional(text.match(/\/(.*)/s)?.[1], name)];
const payment = (from, to, units) => [...account(from), ...account(to), ...varint(units)];

/** The put that claims a key of an owned namespace, or hands it over. */
export const setOwner = (namespace, key, text) => put(key, bytes(owner(text)), `${namespace}.owner`);

/** The puts of one asset's instructions, and their guards. Amounts are in the smallest unit. */
export function instructionsOf(namespace, asset, { issuer, decimals, cap }) {
  const definition = [...account(issuer), decimals, ...optional(cap, varint)];
  const instruction = (actor, id, ...action) =>
    put(bytes(ownerOf(actor), name(id)), bytes(name(asset), ...action), namespace);
  return {
    define: (id) => instruction(issuer, id, 0, definition),
    open: (id, opened) => instruction(opened, id, 1, account(opened)),
    transfer: (id, from, to, units) => instruction(from, id, 2, payment(from, to, units)),
    hold: (id, from, to, units, deadline) => instruction(from, id, 3, payment(from, to, units), varint(deadline)),
    post: (id, hold, from, to, units) => instruction(to, id, 4, name(hold), payment(from, to, units)),
    void: (id, hold, from, to) => instruction(to, id, 5, name(hold), account(from), account(to)),
    freeze: (id, frozen, status) => instruction(issuer, id, 6, account(frozen), optional(status, varint)),
    order: (id, from, to, units) => instruction(issuer, id, 7, payment(from, to, units)),
    close: (id, closed) => instruction(closed, id, 8, account(closed)),
    refund: (id, paid, from, to, units) => instruction(from, id, 9, ownerOf(to), name(paid), payment(from, to, units)),
    nominate: (id, nominee) => instruction(issuer, id, 10, optional(nominee, account)),
    takeOver: (id, from, to, issued) =>
      instruction(to, id, 11, account(from), account(to), optional(issued, varint), varint(cap)),
    issuerGuard: (later) => require(bytes(4, name(asset)), { value: bytes(account(later)) }, `${namespace}.balance`),
    guards: [
      require(`policy/${namespace}`, { value: bytes(2) }, "quipu.system"),
      require(bytes(0, name(asset)), { value: bytes(definition) }, `${namespace}.balance`),
    ],
  };
}
