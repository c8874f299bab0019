/** `ledger/vectors.json`, which has an example of all that is hashed and signed. */

import assert from "node:assert/strict";
import { readFileSync } from "node:fs";
import test from "node:test";

import { Wrong, fromHex, publicKey, signTransaction, toHex, verifyReceipt } from "quipu-client";

import {
  bind,
  checkForm,
  hash,
  merkleRoot,
  readBlock,
  readHeader,
  readMembershipBlock,
  readTransaction,
  verify,
} from "../dist/ledger.js";

const vectors = JSON.parse(readFileSync(new URL("../../../../ledger/vectors.json", import.meta.url), "utf8"));
const zero = readMembershipBlock(fromHex(vectors.blocks[0].block));

test("hashes are those of the format", () => {
  for (const { context, empty, quipu } of vectors.hashes.contexts) {
    const name = context.replace("quipu v1 ", "");
    assert.equal(toHex(hash(name)), empty);
    assert.equal(toHex(hash(name, new TextEncoder().encode("quipu"))), quipu);
  }
  for (const { leaves, root, chain_root } of vectors.hashes.merkle) {
    const found = merkleRoot(leaves.map(fromHex));
    assert.equal(toHex(found), root);
    assert.equal(toHex(bind("chain root", BigInt(leaves.length), found)), chain_root);
  }
});

test("transactions are signed byte for byte as in the ledger", () => {
  const seeds = Array.from({ length: 256 }, (_, byte) => new Uint8Array(32).fill(byte));
  const known = new Map(seeds.map((seed) => [publicKey(seed), seed]));
  let signed = 0;
  for (const shown of vectors.blocks.flatMap(({ transactions }) => transactions)) {
    const { id, body } = readTransaction(fromHex(shown.bytes), zero.header.network);
    assert.equal(toHex(id), shown.id);
    assert.equal(toHex(signTransaction(body, known.get(shown.sender))), shown.bytes);
    signed += 1;
  }
  assert.equal(signed, 12);
});

test("blocks are read, and what is not canonical is refused", () => {
  for (const { block, hash } of vectors.blocks) assert.equal(toHex(readBlock(fromHex(block)).hash), hash);
  for (const { header, what } of vectors.refused) assert.throws(() => readHeader(fromHex(header)), Wrong, what);
});

test("signatures are judged by ZIP-215", () => {
  for (const { public: key, message, signature } of vectors.keys) {
    assert(verify(fromHex(key), fromHex(message), fromHex(signature)));
    assert(!verify(fromHex(key), fromHex(message).reverse(), fromHex(signature)));
  }
  // The neutral point with y written as P + 1: others refuse it, by ZIP-215 it counts.
  const neutral = `ee${"ff".repeat(30)}7f`;
  assert(verify(fromHex(neutral), hash("transaction"), fromHex(neutral + "00".repeat(32))));
});

test("only the members' keys can be left unchecked", () => {
  const { membership } = zero.record[1];
  const key = new Uint8Array(32);
  const unsound = (list) => ({ ...membership, [list]: membership[list].with(0, { ...membership[list][0], key }) });
  assert.throws(() => checkForm(unsound("members")), /members is not sound/);
  checkForm(unsound("members"), { checkMemberKeys: false });
  assert.throws(() => checkForm(unsound("nodes"), { checkMemberKeys: false }), /nodes is not sound/);
});

test("receipts are verified, and every change of them is found", () => {
  for (const vector of vectors.receipts) {
    const receipt = fromHex(vector.receipt);
    const { transaction, height, position, certified } = verifyReceipt(receipt, zero);
    assert.deepEqual(
      [toHex(transaction.id), Number(height), position, Number(certified.header.height)],
      [vector.id, vector.height, vector.position, vector.certified],
    );
    for (let place = 0; place < receipt.length; place += process.env.QUIPU_TEST_DEPTH === "full" ? 41 : 163) {
      const changed = Uint8Array.from(receipt);
      changed[place] ^= 1 << (place % 8);
      assert.throws(() => verifyReceipt(changed, zero), Wrong, `byte ${place}`);
    }
  }
});
