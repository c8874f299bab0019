/** State proofs: the ledger's vectors, the released proofs of both chain formats, and forgeries made from them. */

import assert from "node:assert/strict";
import { execFileSync } from "node:child_process";
import { createHash } from "node:crypto";
import { readFileSync } from "node:fs";
import test from "node:test";
import { fileURLToPath } from "node:url";

import { Wrong, fromHex, toHex, verifyProof, verifyScanProof } from "quipu-client";

import { decode } from "../dist/encoding.js";
import { readBlock, readMembershipBlock } from "../dist/ledger.js";
import { toBytes } from "../dist/operations.js";
import { StateProof } from "../dist/proof.js";

const inRepository = (path) => fileURLToPath(new URL(`../../../../${path}`, import.meta.url));
const vectors = JSON.parse(readFileSync(inRepository("ledger/vectors.json"), "utf8"));
const vectorZero = readMembershipBlock(fromHex(vectors.blocks[0].block));

/** Verifies a proof for whatever it claims to be about, so that only the checks of its content can refuse it. */
function verifyClaim(bytes, zero, options = {}) {
  const [kind, asked] = decode(StateProof, bytes).question;
  if (kind === "prefix") {
    const range = { namespace: asked.namespace, after: asked.after ?? undefined };
    return verifyScanProof(bytes, zero, asked.prefix, { ...range, ...options });
  }
  const [namespace, key] = [new TextDecoder().decode(asked.subarray(1, 1 + asked[0])), asked.subarray(1 + asked[0])];
  const proven = verifyProof(bytes, zero, key, { namespace, ...options });
  return { ...proven, entries: proven.value === null ? [] : [{ key, ...proven }], more: false };
}

/** Block 0 and the proofs in the fixture that the release wrote in a chain format. */
function released(format) {
  const archive = inRepository(`tools/tests/compatibility/fixtures/cee339a/format-${format}.tar.gz`);
  const read = (name) => Uint8Array.from(execFileSync("tar", ["-xzOf", archive, name]));
  // An export has 15 bytes of magic, the length of a record, its variant, and the length of block 0.
  const chain = read("chain.export").subarray(15);
  const skipVarint = (at) => chain.findIndex((byte, index) => index >= at && byte < 0x80) + 1;
  const [start, end] = [skipVarint(skipVarint(0) + 1), 2 + (chain[0] & 0x7f) + (chain[1] << 7)];
  const block = chain.subarray(start, end);
  assert.equal(readBlock(block).header.version, format);
  const lines = new TextDecoder().decode(read("expected/proofs.ndjson")).trim().split("\n");
  const proofs = lines.map(JSON.parse).map((record) => [read(record.arguments[2]), record.output[0]]);
  return { zero: readMembershipBlock(block), proofs };
}

const formats = [released(1), released(2)];

test("the vectors prove what the ledger says", () => {
  assert.equal(vectors.state_proofs.length, 6);
  for (const { proof, ...expected } of vectors.state_proofs) {
    const { entries, height, more } = verifyClaim(fromHex(proof), vectorZero);
    const shown = entries.map(({ key, value, version }) => ({
      key: toHex(toBytes(key)),
      value: toHex(toBytes(value)),
      height: Number(version.height),
      position: Number(version.position),
    }));
    assert.deepEqual({ entries: shown, height: Number(height), more }, expected);
  }
});

test("proofs of both chain formats verify only for their question, height and network", () => {
  for (const [index, { zero, proofs }] of formats.entries()) {
    assert.equal(proofs.length, 4);
    for (const [proof, { asked, entries, height, signers }] of proofs) {
      const [verify, key] = "key" in asked ? [verifyProof, asked.key] : [verifyScanProof, asked.prefix];
      const proven = verify(proof, zero, key, { at: height });
      const { value = null, version = null } = entries[0] ?? {};
      if ("key" in asked) assert.deepEqual([proven.value, proven.version], [value, version]);
      else assert.deepEqual([proven.entries, proven.more], [entries, false]);
      assert.deepEqual(proven.signers, signers.map(({ node }) => node));
      assert.throws(() => verify(proof, zero, `${key}x`), /^Wrong: .*another key/);
      assert.throws(() => verify(proof, zero, key, { namespace: "other" }), /^Wrong: .*another key/);
      assert.throws(() => verify(proof, formats[1 - index].zero, key), /^Wrong: .*(another network|strangers)/);
    }
    const [[latest], [earlier]] = proofs;
    const check = (proof, options) => () => verifyProof(proof, zero, "greeting", options);
    assert.throws(check(latest, { at: "1" }), /^Wrong: .*not at 1/);
    assert.throws(check(latest, { trust: { height: 0n, hash: "00".repeat(32) } }), /^Wrong: .*another chain/);
    assert.throws(check(earlier, { maxAgeMs: 2 ** 50 }), /^Wrong: .*earlier state/);
    const age = Date.now() - Number(check(latest, { maxAgeMs: 2 ** 50 })().time);
    assert.throws(check(latest, { maxAgeMs: age - 60_000 }), /^Wrong: .*ms old/);
  }
});

test("well-formed forgeries from true entries are refused", () => {
  const { zero, proofs } = formats[1];
  const [value, earlier, absence, scan] = proofs.map(([proof]) => proof);
  const ask = (key) => (proof) => (proof.question = ["key", toBytes(`\x07default${key}`)]);
  const forgeries = [
    [value, /another value/, (proof) => (proof.shown[0].value = toBytes("forged"))],
    [value, /another value/, (proof) => (proof.shown[0].value = null)],
    [value, /another value/, (proof) => (proof.height = 3n)],
    [value, /later state than/, (proof) => (proof.height += 1n)],
    [value, /not the certified one/, (proof) => (proof.bits[0] ^= 1)],
    [value, /superseded/, (proof) => proof.shown[0].held[1].bits.fill(255)],
    [value, /begins with another key/, ask("greetinh")],
    [value, /more than was asked/, (proof) => proof.shown.push(proof.shown[0])],
    [value, /strangers/, (proof) => proof.certified.certificate.signatures.splice(1)],
    [value, /ends before/, (proof) => ([, proof.shown[0].value] = [ask("zzz")(proof), null])],
    [value, /begins with another key/, (proof) => ([, proof.shown[0].value] = [ask("a")(proof), null])],
    [earlier, /superseded/, (proof) => (proof.height = decode(StateProof, value).height)],
    [earlier, /superseded/, (proof) => (proof.shown[0].held = decode(StateProof, value).shown[0].held)],
    [earlier, /superseded/, (proof) => (proof.shown[0].held = ["until", decode(StateProof, scan).shown[2].entry])],
    [absence, /next key of a later state/, (proof) => (proof.height = 1n)],
    [scan, /not consecutive/, (proof) => proof.shown.splice(2, 1)],
    [scan, /leaves out/, (proof) => proof.shown.splice(1)],
    [scan, /not in the certified state journal/, (proof) => (proof.shown[1].entry.index ^= 1n)],
  ];
  for (const [bytes, reason, forge] of forgeries) {
    const proof = decode(StateProof, bytes);
    forge(proof);
    assert.throws(() => verifyClaim(StateProof.write(proof), zero), { name: "Wrong", message: reason }, `${forge}`);
  }
  const shortened = decode(StateProof, scan);
  shortened.shown.pop();
  assert.equal(verifyClaim(StateProof.write(shortened), zero).more, true);
});

test("a proof that is cut off or has any bit changed is refused", () => {
  for (const { zero, proofs } of formats) {
    const [proof, { height }] = proofs[0];
    for (let place = 0; place < proof.length; place += process.env.QUIPU_TEST_DEPTH === "full" ? 1 : 67) {
      const changed = Uint8Array.from(proof);
      changed[place] ^= 1 << (place % 8);
      for (const bytes of [changed, proof.subarray(0, place)]) {
        assert.throws(() => verifyProof(bytes, zero, "greeting", { at: height }), Wrong, `byte ${place}`);
      }
    }
  }
});

/**
 * A proof with random bytes replaced, or a well-formed one with parts of other true proofs.
 * @param {number} seed
 * @param {Uint8Array} bytes
 * @param {ReturnType<typeof StateProof.read>["shown"]} trueEntries
 * @returns {Uint8Array}
 */
function mutated(seed, bytes, trueEntries) {
  let count = 0;
  const below = (limit) => createHash("sha256").update(`${seed} ${count++}`).digest().readUInt32LE() % limit;
  if (below(5) < 2) {
    const [start, inserted] = [below(bytes.length), Array.from({ length: below(4) }, () => below(256))];
    return Uint8Array.from([...bytes.subarray(0, start), ...inserted, ...bytes.subarray(start + below(4))]);
  }
  const proof = decode(StateProof, bytes);
  for (let edits = 1 + below(2); edits > 0; edits -= 1) {
    const [index, other] = [below(proof.shown.length), trueEntries[below(trueEntries.length)]];
    const own = proof.shown[index];
    const parts = [own, other, { ...other, value: null }, { ...own, value: other.value }, { ...own, held: other.held }];
    const length = Math.max(below(3), proof.shown.length === 1 ? 1 : 0);
    proof.shown.splice(index, 1, ...Array.from({ length }, () => parts[below(parts.length)]));
  }
  return StateProof.write(proof);
}

test("a mutated proof is refused or still true", () => {
  const { zero, proofs } = formats[1];
  const trueEntries = proofs.flatMap(([proof]) => decode(StateProof, proof).shown);
  for (let seed = 0; seed < (process.env.QUIPU_TEST_DEPTH === "full" ? 2000 : 100); seed += 1) {
    const [proof, { asked, entries, height: at }] = proofs[seed % proofs.length];
    const bytes = mutated(seed, proof, trueEntries);
    try {
      if ("key" in asked) {
        const { value, version } = verifyProof(bytes, zero, asked.key, { at });
        assert.deepEqual([value, version], [entries[0]?.value ?? null, entries[0]?.version ?? null]);
      } else {
        const { entries: shown, more } = verifyScanProof(bytes, zero, asked.prefix, { at });
        assert.deepEqual([shown, more], [entries.slice(0, shown.length), shown.length < entries.length]);
      }
    } catch (cause) {
      if (!(cause instanceof Wrong)) throw new Error(`seed ${seed}`, { cause });
    }
  }
});
