/** Chain format 3, by the examples in `ledger/vectors-bft.json`. */

import assert from "node:assert/strict";
import { readFileSync } from "node:fs";
import test from "node:test";

import { Wrong, fromHex, verifyProof, verifyReceipt } from "quipu-client";

import { readGenesis } from "../dist/ledger.js";

const vectors = JSON.parse(readFileSync(new URL("../../../../ledger/vectors-bft.json", import.meta.url), "utf8"));
const zero = readGenesis(vectors.encodings[0].value.network, "levels", fromHex(vectors.block_0));

for (const { kind, why, bytes, fault } of vectors.files.filter((file) => file.kind !== "evidence")) {
  test(`a BFT ${kind} with ${why} is ${fault === null ? "accepted" : "refused"}`, () => {
    const data = fromHex(bytes);
    const verify = () => (kind === "receipt" ? verifyReceipt(data, zero) : verifyProof(data, zero, "greeting"));
    if (fault === null) assert.equal(verify().certified.header.version, 3);
    else assert.throws(verify, (error) => error instanceof Wrong && error.message.includes(fault));
  });
}
