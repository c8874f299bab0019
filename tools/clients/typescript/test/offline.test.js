/** Verification from files alone: the genesis, the released receipts and proofs, senders' names and cosignatures. */

import assert from "node:assert/strict";
import { execFileSync } from "node:child_process";
import { existsSync, mkdirSync, mkdtempSync, readFileSync, readdirSync, rmSync } from "node:fs";
import { tmpdir } from "node:os";
import { dirname, join } from "node:path";
import test, { after } from "node:test";
import { fileURLToPath } from "node:url";

import {
  Wrong,
  fromHex,
  readGenesis,
  readWitnessPolicy,
  toHex,
  verifyAnyProof,
  verifyCosignatures,
  verifyReceipt,
  verifySender,
} from "quipu-client";

import { Source, blob, decode, fixed, joined, option, structure, u8 } from "../dist/encoding.js";
import { readBlock, readMembershipBlock, readTransaction } from "../dist/ledger.js";
import { StateProof } from "../dist/proof.js";
import { editedName } from "../dist/sender.js";

const inRepository = (path) => fileURLToPath(new URL(`../../../../${path}`, import.meta.url));
const readJson = (path) => JSON.parse(readFileSync(inRepository(path), "utf8"));
const vectors = readJson("ledger/vectors.json");
const vectorZero = readMembershipBlock(fromHex(vectors.blocks[0].block));
const isWrong = (message) => ({ name: "Wrong", message });

const unpacked = mkdtempSync(join(tmpdir(), "quipu-fixtures-"));
after(() => rmSync(unpacked, { recursive: true }));
const fixtures = inRepository("tools/tests/compatibility/fixtures");
const isQuick = process.env.QUIPU_TEST_DEPTH !== "full";
const wanted = isQuick ? /^(f633b7d5-(raft|bft)|c2e69721-level-8|level-1|levels-2-3)\/format-/ : /\/format-/;
for (const archive of readdirSync(fixtures, { recursive: true }).filter((name) => wanted.test(name))) {
  const folder = join(unpacked, archive.replace(".tar.gz", ""));
  mkdirSync(folder, { recursive: true });
  execFileSync("tar", ["-xzf", join(fixtures, archive), "-C", folder, "--exclude=node[0-9]*"]);
}
const files = readdirSync(unpacked, { recursive: true }).sort();
const read = (name) => Uint8Array.from(readFileSync(join(unpacked, name)));
const fixtureOf = (name) => name.split("/").slice(0, 2).join("/");
const genesisFiles = files.filter((name) => name.endsWith("/genesis.toml"));
const geneses = new Map(genesisFiles.map((name) => [dirname(name), readGenesis(read(name))]));

/** The genesis in the fixture of a receipt or proof whose network id that file contains. */
function genesisOf(name) {
  const bytes = Buffer.from(read(name));
  const candidates = [...geneses].filter(([folder]) => fixtureOf(folder) === fixtureOf(name));
  // A transaction between ledgers names several networks. The last one in the file is that of a header.
  const lastPlace = ([, zero]) => bytes.lastIndexOf(zero.header.network);
  return candidates.sort((a, b) => lastPlace(b) - lastPlace(a))[0][1];
}

/** The wire blocks in a fixture's export. After 15 bytes of magic, each is the variant 0 of a record. */
function* blocksOf(folder) {
  const source = new Source(read(`${folder}/chain.export`).subarray(15));
  for (let record = blob.read(source); record[0] === 0; record = blob.read(source)) {
    yield decode(blob, record.subarray(1));
  }
}

function flipped(bytes, place) {
  const changed = Uint8Array.from(bytes);
  changed[place] ^= 1 << (place % 8);
  return changed;
}

const BFT = "f633b7d5-bft/format-3";
const text = new TextDecoder().decode(read(`${BFT}/genesis.toml`));

test("each released genesis file gives the block 0 of its chain", () => {
  const exported = [...geneses].filter(([folder]) => existsSync(join(unpacked, folder, "chain.export")));
  assert.deepEqual(new Set(exported.map(([, zero]) => zero.header.version)), new Set([1, 2, 3]));
  for (const [folder, zero] of exported) {
    const [block] = blocksOf(folder);
    assert.deepEqual(zero, readGenesis(zero.id, zero.name, block), folder);
  }
});

test("a genesis is read however it was saved", () => {
  const [top, ...tables] = text.split(/^(?=\[)/m);
  const time = /time = "(.*Z)"/;
  const milliseconds = Date.parse(time.exec(text)[1]);
  const east = new Date(milliseconds + 7_200_000).toISOString().replace("Z", "+02:00");
  const forms = {
    "a byte order mark and CRLF": `\ufeff${text.replaceAll("\n", "\r\n")}`,
    "no last line end": text.trimEnd(),
    "other quotes": text.replaceAll('"', "'"),
    "another order": top + tables.reverse().join(""),
    "a TOML date": text.replace(time, `time = ${east.replace("T", " ")}`),
    "an offset": text.replace(time, `time = "${east}"`),
    numbers: text.replace(time, `time = ${milliseconds}`).replace('"10min"', "600_000"),
    "another unit": text.replace('"10min"', '"600 s"'),
  };
  for (const [what, form] of Object.entries(forms)) {
    assert.notEqual(form, text, what);
    assert.deepEqual(readGenesis(form), geneses.get(BFT), what);
  }
  assert.equal(geneses.get(BFT).name, "bft");
});

test("a genesis that is edited, unsigned or malformed is refused with the reason", () => {
  const last = text.lastIndexOf("[[approval]]");
  const cases = [
    [text.replace('"bob"', '"eve"'), /edited after acme signed/],
    [text.slice(0, last), /not signed by bank/],
    [text + text.slice(last), /approval of bank is repeated/],
    [text + text.slice(last).replace("bank", "other"), /no such organisation/],
    [text.replace(/signature = "../, 'signature = "00'), /signature of acme does not verify/],
    [text.replace('engine = "bft"', ""), /engine = "bft"/],
    [text.replace("format = 3", "format = 4\nnew = 1"), /format 4, which needs a newer version/],
    [text.replace("slot = 2", "slot = 2.0"), /node: entry 2: slot: it must be an integer/],
    [text.replace("slot = 2", "slot = 1"), /nodes are not sorted, each once/],
    [text.replace("roles = []", ""), /member: entry 1: roles is missing/],
    [text.replace("roles = []", "roles = []\n__proto__ = 1"), /"__proto__" is not one of name,/],
    [text.replace(/time = "(.*)Z"/, "time = $1"), /time: it must be/],
    [text.replace('Z"', '5Z"'), /to the millisecond/],
    [text.replace('"bft"\ntime', "“bft”\ntime"), /line 7, column 8 is not valid TOML/],
    [Buffer.from(`\ufeff${text}`, "utf16le"), /save it as UTF-8/],
    [Buffer.from(`\ufeff${text}`, "utf16le").toString(), /save it as UTF-8/],
    [`${text}# ${"é".repeat(2 ** 19)}`, /more than 1048576 bytes/],
    [`a = ${"[".repeat(100_000)}`, /not valid TOML/],
    ["", /format is missing/],
  ];
  for (const [file, message] of cases) assert.throws(() => readGenesis(file), isWrong(message));
  assert.throws(() => readGenesis(undefined), TypeError);
});

test("released receipts verify with their genesis, but not with another one or with a changed byte", () => {
  const receipts = files.filter((name) => name.endsWith("receipt"));
  assert(receipts.length >= (isQuick ? 15 : 50));
  const stride = isQuick ? 2801 : 53;
  for (const [index, name] of receipts.entries()) {
    const [bytes, zero] = [read(name), genesisOf(name)];
    assert.equal(toHex(verifyReceipt(bytes, zero).transaction.body.network), zero.id, name);
    assert.throws(() => verifyReceipt(bytes, vectorZero), isWrong(/another network/));
    for (let place = (index * 43) % stride; place < bytes.length; place += stride) {
      assert.throws(() => verifyReceipt(flipped(bytes, place), zero), Wrong, `${name}, byte ${place}`);
    }
  }
});

test("released proofs of every kind say what they are about", () => {
  const names = files.filter((name) => name.endsWith(".proof"));
  const proven = new Map(names.map((name) => [name, verifyAnyProof(read(name), genesisOf(name))]));
  const expectFields = (name, fields) => assert.deepEqual(proven.get(name), { ...proven.get(name), ...fields });
  const balance = { account: "alice", asset: "EUR", available: "78.50", held: "5.00", issuer: "client", height: 50n };
  expectFields("level-1/format-2/balance.proof", { kind: "balance", namespace: "cash", ...balance });
  expectFields(`${BFT}/value.proof`, { kind: "key", key: "greeting", value: "hello", bucket: null });
  expectFields("f633b7d5-raft/format-2/absence.proof", { kind: "key", key: "temporary", value: null });
  expectFields("f633b7d5-raft/format-2/scan.proof", { kind: "range", prefix: "item/", after: null, more: false });
  assert.equal(proven.get("f633b7d5-raft/format-2/scan.proof").entries.length, 4);
  expectFields("levels-2-3/format-2/key.proof", { kind: "key", key: "key-1", value: "again", bucket: 3493 });
});

test("a balance proof needs both guards, and a shard proof its record", () => {
  const name = "level-1/format-2/balance.proof";
  const BalanceProof = structure({ version: u8, policy: StateProof, definition: StateProof, balance: StateProof });
  const parts = decode(BalanceProof, read(name));
  const forgeries = [{ policy: parts.definition }, { definition: parts.policy }, { balance: parts.definition }];
  for (const changed of forgeries) {
    assert.throws(() => verifyAnyProof(BalanceProof.write({ ...parts, ...changed }), genesisOf(name)), Wrong);
  }
  // This is a true proof of the same account, from before the namespace had its policy.
  const early = BalanceProof.write({ ...parts, balance: decode(StateProof, read("level-1/format-2/early.proof")) });
  assert.throws(() => verifyAnyProof(early, genesisOf(name)), isWrong(/a policy at that height/));
  assert.throws(() => verifyAnyProof(read(name), genesisOf(name), { at: 49n }), isWrong(/not at 49/));

  const sharded = "levels-2-3/format-2/key.proof";
  const ShardProof = structure({ version: u8, ownership: StateProof, keys: StateProof });
  const { keys } = decode(ShardProof, read(sharded));
  const unowned = ShardProof.write({ version: 131, ownership: keys, keys });
  assert.throws(() => verifyAnyProof(unowned, genesisOf(sharded)), Wrong);
});

test("a sender is named by block 0 or by the membership of its receipt", () => {
  const folder = "f633b7d5-raft/format-2";
  const zero = geneses.get(folder);
  const first = verifyReceipt(read(`${folder}/applied.receipt`), zero);
  const later = verifyReceipt(read(`${folder}/after-change.receipt`), zero);
  const founder = { name: "client", organisation: "acme", source: "genesis", height: 0n };
  assert.deepEqual(first.senderName, { ...founder, atTransaction: true });
  assert.equal(later.senderName, null);
  assert.equal(verifyReceipt(fromHex(vectors.receipts[1].receipt), vectorZero).senderName.atTransaction, false);

  const { height } = later.membership.header;
  const signed = [...blocksOf(folder)][height];
  const Wire = structure({ header: blob, signature: option(fixed(64)), body: blob });
  const proofOf = (block) => joined(Uint8Array.of(160, 0), blob.write(block));
  const proof = proofOf(Wire.write({ ...decode(Wire, signed), signature: null }));
  const named = { name: "clerk", organisation: "acme", source: "membership", height };
  assert.deepEqual(verifySender(proof, later, zero), { ...named, atTransaction: true });
  assert.deepEqual(verifySender(proof, { ...later, height: height - 1n }, zero), { ...named, atTransaction: false });
  assert.throws(() => verifySender(proof, first, zero), isWrong(/another membership/));
  assert.throws(() => verifySender(proofOf(signed), later, zero), isWrong(/a signature/));
  const stranger = { ...later, transaction: { body: { sender: new Uint8Array(32) } } };
  assert.throws(() => verifySender(proof, stranger, zero), isWrong(/does not list/));
});

test("a sender is named by the applied edit that gave it its key", () => {
  const folder = "c2e69721-level-8/format-2";
  const zero = geneses.get(folder);
  const receipt = verifyReceipt(read(`${folder}/payment.receipt`), zero);
  assert.equal(receipt.senderName, null);
  const revocation = joined(Uint8Array.of(160, 1), blob.write(read(`${folder}/edit.receipt`)));
  assert.throws(() => verifySender(revocation, { ...receipt, height: 99n }, zero), isWrong(/does not give/));

  // The fixture has no receipt of the rotation, but its export has the transaction.
  const sender = Buffer.from(receipt.transaction.body.sender);
  const blocks = [...blocksOf(folder)].map(readBlock).filter(({ items }) => items[0] === "transactions");
  const hasKey = (signed) => Buffer.from(signed).includes(sender);
  const { header, items } = blocks.find(({ items }) => items[1].some(hasKey));
  const transaction = readTransaction(items[1].find(hasKey), zero.header.network);
  const edit = { transaction, outcome: ["applied", null], height: header.height, recoveries: [] };
  const named = { name: "alice", organisation: "acme", source: "edit", height: edit.height, atTransaction: false };
  assert.deepEqual(editedName(edit, receipt), named);
  const [, put] = transaction.body.operations[0];
  const lookAlike = (fields) => ({ transaction: { body: { operations: [["put", { ...put, ...fields }]] } } });
  for (const [changed, message] of [
    [{ outcome: ["failed", ["requirement_failed", 0]] }, /not applied/],
    [{ height: receipt.height }, /not before/],
    [{ recoveries: [3n] }, /forced recovery/],
    [lookAlike({ namespace: "default" }), /no edit/],
    [lookAlike({ key: put.key.subarray(1) }), /no edit/],
    [lookAlike({ value: flipped(put.value, put.value.length - 65) }), /does not give/],
  ]) {
    assert.throws(() => editedName({ ...edit, ...changed }, receipt), isWrong(message));
  }
});

test("witness policies and cosignatures are judged as in the ledger's vectors", () => {
  const witnessed = readJson("ledger/vectors-witnesses.json");
  const namesOf = (witnesses) => witnesses.map(({ name }) => name);
  for (const { why, text, names } of witnessed.policies) {
    if (names) assert.deepEqual(namesOf(readWitnessPolicy(text).witnesses), names, why);
    else assert.throws(() => readWitnessPolicy(text), Wrong, why);
  }
  const policy = readWitnessPolicy(witnessed.policy);
  const header = { network: fromHex(witnessed.network), height: BigInt(witnessed.height) };
  const certified = { header, hash: fromHex(witnessed.hash) };
  for (const { why, bytes, names } of witnessed.cosignatures) {
    const check = () => namesOf(verifyCosignatures(fromHex(bytes), policy, certified));
    if (names) assert.deepEqual(check(), names, why);
    else assert.throws(check, Wrong, why);
  }
  const valid = fromHex(witnessed.cosignatures[0].bytes);
  const fork = { ...certified, hash: flipped(certified.hash, 0) };
  assert.throws(() => verifyCosignatures(valid, policy, fork), isWrong(/another block/));
  const foreign = { ...policy, network: "0".repeat(64) };
  assert.throws(() => verifyCosignatures(valid, foreign, certified), isWrong(/another network/));
});
