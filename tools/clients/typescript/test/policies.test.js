/** Assets and owned keys. The live tests need the network that the headers of the examples set up. */

import assert from "node:assert/strict";
import { readFileSync } from "node:fs";
import { join } from "node:path";
import test from "node:test";
import { setTimeout } from "node:timers/promises";

import * as quipu from "quipu-client";

import { decode } from "../dist/encoding.js";
import { Operation } from "../dist/ledger.js";
import { Directory } from "../dist/owners.js";
import * as records from "../dist/records.js";

const { Asset, OwnedKeys, combine, formatAmount, fromHex, instructionsIn, parseAmount, put, submitInstructions } =
  quipu;
const VECTORS = JSON.parse(readFileSync(new URL("../../../../ledger/vectors-level-1.json", import.meta.url), "utf8"));
const vectors = (kind) => VECTORS.encodings.filter(({ type }) => type === kind).map(({ bytes }) => fromHex(bytes));
const NINES = "9".repeat(36);

const { QUIPU_POLICIES_NODE: NODE, QUIPU_POLICIES_DIR: DIR } = process.env;
const live = { skip: !NODE && "QUIPU_POLICIES_NODE names no network", timeout: 300_000 };
const connect = (member, genesis) =>
  new quipu.Client(NODE, { key: quipu.readKey(readFileSync(join(DIR, `${member}.key`), "utf8")), genesis });

async function take(items, count = Infinity) {
  const found = [];
  for await (const item of items) if (found.push(item) === count) break;
  return found;
}

async function refused(detail, attempt) {
  const error = await attempt.then(
    () => assert.fail("it was applied"),
    (error) => error,
  );
  assert.deepEqual([error.name, error.detail], ["Failed", detail], error.message);
  return error;
}

const twice = async (call) => [(await call()).repeated, (await call()).repeated];

/** Defines an asset, of which Alice has 100 and Bob nothing. */
async function bank(name) {
  const [mint, alice, bob] = ["mint", "alice", "bob"].map((member) => new Asset(connect(member), "cash", name));
  await mint.define({ decimals: 2 });
  await Promise.all([alice.open(), bob.open()]);
  await mint.issue(100n, { payee: "alice", id: name });
  return { alice, bob };
}

test("the words for instructions are those of the vectors", () => {
  for (const { operations, words } of VECTORS.readings) {
    const found = instructionsIn(operations.map((bytes) => decode(Operation, fromHex(bytes))));
    assert.deepEqual(
      found.map(({ text }) => text),
      words,
    );
  }
});

test("only exact and unambiguous amounts are read", () => {
  assert.deepEqual(
    ["12.50", "012.5", "12.500000", "+1.25E+1", ".125e2", 100n].map((amount) => parseAmount(amount, 2)),
    [1250n, 1250n, 1250n, 1250n, 1250n, 10_000n],
  );
  assert.deepEqual([formatAmount(-5n, 2), formatAmount(120n, 0)], ["-0.05", "120"]);
  for (const amount of [12, 12.5, true, null, undefined]) assert.throws(() => parseAmount(amount, 2), TypeError);
  const cases = [
    [/ambiguous/, "1,000"],
    [/only 2 decimal places/, "1.000", "1e-3", "1e-9999"],
    [/greater than zero/, "0.00", 0n, -1n],
    [/38 digits/, `1${NINES}`, "9".repeat(5000), 10n ** 36n],
    [/not an amount/, "", ".", "-1", "1e", "1e99999", "0x10", " 1", "1\n", "NaN", "١٢"],
  ];
  for (const [message, ...amounts] of cases)
    amounts.forEach((one) => assert.throws(() => parseAmount(one, 2), message));
  for (let units = 10n ** 38n - 1n; units > 0n; units /= 7n) {
    for (let places = 0; places <= 18; places += 1)
      assert.equal(parseAmount(formatAmount(units, places), places), units);
  }
});

test("records are read and written as in the vectors", () => {
  const isKnown = ({ type }) => type in records;
  const [valid, malformed] = [VECTORS.encodings.filter(isKnown), VECTORS.malformed.filter(isKnown)];
  assert.deepEqual([valid.length, malformed.length], [18, 10]);
  const asJson = (_, value) => {
    if (Array.isArray(value)) return { [value[0]]: value[1] };
    return ["bigint", "number"].includes(typeof value) ? String(value) : value;
  };
  for (const { type, bytes, value } of valid) {
    const decoded = decode(records[type], fromHex(bytes));
    assert.deepEqual(JSON.parse(JSON.stringify(decoded, asJson)), value);
    assert.equal(quipu.toHex(records[type].write(decoded)), bytes);
  }
  for (const { type, bytes, why } of malformed)
    assert.throws(() => decode(records[type], fromHex(bytes)), quipu.Wrong, why);
});

test("instructions are built as in the vectors", async () => {
  const [[definition], [id], expected] = ["Definition", "InstructionId", "Instruction"].map(vectors);
  const members = [{ name: "alice", organisation: "bank", key: "key" }];
  const client = {
    publicKey: "key",
    network: async () => ({ members, organisations: [{ name: "bank" }] }),
    find: async () => ({ definition: quipu.toHex(definition), value: quipu.toHex(expected[3]) }),
  };
  const [euro, amount, payee] = [
    new Asset(client, "cash", "EUR").operations,
    formatAmount(1250n, 18),
    "bank/customer-17",
  ];
  const built = await Promise.all([
    euro.define({ decimals: 18, cap: formatAmount(10n ** 38n - 1n, 18) }),
    euro.open(payee),
    euro.transfer(amount, { payee, id: "invoice-17" }),
    euro.hold(amount, { payee, id: "order", deadline: new Date(300) }),
    euro.post("order", { payer: "alice" }),
    euro.void("order", { payer: "alice" }),
  ]);
  const puts = built.map(([first]) => first);
  assert.deepEqual(
    puts.map(([, { value }]) => value),
    expected,
  );
  const guards = [
    quipu.require("policy/cash", { value: vectors("Policy")[2] }, "quipu.system"),
    quipu.require(vectors("RecordKey")[0], { value: definition }, "cash.balance"),
  ];
  assert.deepEqual(built[2], [put(id, expected[2], "cash"), ...guards]);
  await assert.rejects(euro.transfer(amount, { payee }), /an id must be a string/);

  const combined = combine(built[0], put("note", "text"), combine(...built.slice(1)));
  assert.deepEqual(combined, [puts[0], put("note", "text"), ...puts.slice(1), ...guards]);
  const route = "EUR from alice to organisation:bank/customer-17";
  assert.deepEqual(
    instructionsIn(combined).map(({ text }) => text.split(" (")[0]),
    [
      `definition of EUR with 18 decimal places and a cap of ${"9".repeat(20)}.${"9".repeat(18)}`,
      "opening of the account organisation:bank/customer-17 in EUR",
      `issue of ${amount} ${route}`,
      `hold of ${amount} ${route}, not yet paid`,
      `payment of ${amount} ${route} out of the hold order`,
      `release of the hold order in ${route}, without payment`,
    ],
  );
  for (const guard of guards) assert.equal(instructionsIn([puts[2], guard])[0].amount, null);
});

test("damaged bytes are no instruction, or another one", () => {
  const read = (value) => instructionsIn([put(vectors("InstructionId")[0], value)]);
  for (const value of vectors("Instruction")) {
    for (let bit = 0; bit < 8 * value.length; bit += 1) {
      assert.notDeepEqual(read(value.with(bit >> 3, value[bit >> 3] ^ (1 << (bit & 7)))), read(value));
    }
    assert.deepEqual([read(value.slice(0, -1)), read(Uint8Array.of(...value, 0))], [[], []]);
  }
});

test("a name is read by the membership", async () => {
  const members = ["bank", "acme"].map((name) => ({ name, organisation: "bank" }));
  const organisations = ["acme", "bank", "dune"].map((name) => ({ name }));
  const directory = new Directory({ network: async () => ({ members, organisations }) });
  assert.deepEqual(await directory.account("bank/a:b/c"), { owner: ["member", "bank"], label: "a:b/c" });
  assert.deepEqual(await directory.owner("dune"), ["organisation", "dune"]);
  assert.deepEqual(await directory.owner("organisation:acme"), ["organisation", "acme"]);
  assert.deepEqual(await directory.owner("revoked"), ["member", "revoked"]);
  for (const text of ["acme", "role:x", "", "member:", "bank/", "é".repeat(33)]) {
    await assert.rejects(directory.account(text), RangeError);
  }
});

test("a repeated payment pays once, and only an equal one succeeds", live, async () => {
  const { alice, bob } = await bank("ts-retry");
  assert.match((await refused("malformed", bob.close())).message, /quipu network upgrade/);
  assert.equal((await alice.open()).repeated, true);
  // The program does not learn the outcome of its first attempt.
  const order = { payee: "bob", id: "ts-1" };
  await alice.client.submit(await alice.operations.transfer("10", order), { wait: "none" });
  const first = await alice.transfer(10n, order);
  assert.deepEqual(await alice.transfer(10n, order), { ...first, repeated: true });
  assert.equal((await bob.instruction("alice", "ts-1")).transaction, first.id);
  const used = await refused("id_used", alice.transfer(11n, order));
  assert.match(used.message, /payment of 11.00 ts-retry from alice to bob .* could pay twice/);
  await refused("not_owner", bob.transfer(10n, { ...order, payer: "alice" }));
  const overdraft = await refused("insufficient_funds", alice.transfer(91n, { payee: "bob", id: "ts-2" }));
  assert.equal(overdraft.detailMessage, "the payer's available balance is too low");

  // A repeated sale fails at its condition, before the ledger looks at the id.
  const payment = await alice.operations.transfer(5n, { payee: "bob", id: "ts-2" });
  const sale = [quipu.require("ts-delivery", "absent", "notary"), put("ts-delivery", "x", "notary"), payment];
  assert.deepEqual(await twice(() => submitInstructions(alice.client, sale)), [false, true]);
  for (const other of [
    put("ts-other", "x", "notary"),
    await alice.operations.transfer(1n, { payee: "bob", id: "t" }),
  ]) {
    await refused("id_used", submitInstructions(alice.client, [payment, other]));
  }

  assert.equal((await bob.balance("bob", { at: first.height })).available, "10.00");
  assert.equal((await bob.definition()).issued, "100.00");
  assert.ok((await take(quipu.listAssets(bob.client, "cash"))).some(({ asset }) => asset === "ts-retry"));
  const postings = (await take(bob.statement("alice"))).map(
    (line) => `${line.counterparty} ${line.amount} ${line.balance}`,
  );
  assert.deepEqual(postings, ["mint 100.00 100.00", "bob -10.00 90.00", "bob -5.00 85.00"]);
});

test("holds are posted or voided, and only payments are followed", live, async (t) => {
  const { alice, bob } = await bank("ts-hold");
  const [ids, deadline, payer] = [["ts-a", "ts-b", "ts-c"], new Date(Date.now() + 3_600_000), "alice"];
  const holds = await Promise.all(ids.map((id) => alice.operations.hold(20n, { payee: "bob", id, deadline })));
  const { height } = await submitInstructions(alice.client, holds);
  const find = t.mock.method(alice.client, "find");
  assert.deepEqual([(await submitInstructions(alice.client, holds)).height, find.mock.callCount()], [height, 1]);
  assert.deepEqual(
    (await take(bob.holds({ account: "bob" }))).map(({ id }) => id),
    ids,
  );
  assert.deepEqual(await take(bob.holds({ account: "mint" })), []);
  assert.deepEqual(await twice(() => bob.post("ts-a", { payer, amount: 15n })), [false, true]);
  assert.deepEqual(await twice(() => bob.void("ts-b", { payer })), [false, true]);
  await assert.rejects(bob.post("ts-d", { payer }), { name: "UnknownRecord", detail: "unknown_hold" });
  await assert.rejects(bob.post("ts-c", { payer: "alice/savings" }), { name: "UnknownRecord" });
  await bob.transfer(1n, { payee: "alice", id: "ts-refund" });
  await bob.post("ts-c", { payer });
  const followed = await take(bob.payments({ payee: "bob", from: height }), 2);
  assert.deepEqual(
    followed.map(({ payment }) => `${payment.hold} ${payment.amount}`),
    ["ts-a 15.00", "ts-c 20.00"],
  );

  const genesis = await bob.client.genesis();
  const then = await bob.provenBalance("alice", genesis, { at: height });
  assert.deepEqual([then.available, then.held, then.issuer, then.height], ["40.00", "60.00", "mint", BigInt(height)]);
  assert.equal((await bob.provenBalance("mint", genesis, { maxAgeMs: 600_000 })).available, "-100.00");
  assert.equal((await bob.provenBalance("bob/closed", genesis)).available, null);
  // A node that lies about the membership cannot pass another owner's proof for Alice's.
  t.mock.method(bob.client, "network", async () => ({ members: [], organisations: [{ name: "alice" }] }));
  const other = await new Asset(bob.client, "cash", "ts-hold").provenBalance("alice", genesis);
  assert.deepEqual([other.account, other.available], ["organisation:alice", null]);
});

test("the payer voids an expired hold", live, async (t) => {
  const { alice, bob } = await bank("ts-expiry");
  let hold, deadline;
  for (let lifetime = 250; !hold; lifetime *= 2) {
    deadline = Date.now() + lifetime;
    const placing = alice.hold(30n, { payee: "bob", id: "ts-brief", deadline });
    hold = await placing.catch((error) => assert.equal(error.detail, "deadline_passed"));
  }
  await setTimeout(Math.max(0, deadline + 10 - Date.now()));
  const { result } = await refused("deadline_passed", bob.post("ts-brief", { payer: "alice" }));
  assert.deepEqual(await twice(() => alice.void("ts-brief", { payer: "alice" })), [false, true]);
  const postings = await take(alice.statement("alice", { after: hold.height }));
  assert.deepEqual(
    postings.map(({ kind, available }) => `${kind} ${available}`),
    ["void 100.00"],
  );

  // With the genesis, a node cannot pass off another transaction as the certified one.
  const wary = new Asset(connect("alice", readFileSync(join(DIR, "net/genesis.toml"), "utf8")), "cash", alice.name);
  const repeat = () => wary.void("ts-brief", { payer: "alice", wait: "certified" });
  assert.equal((await repeat()).repeated, true);
  t.mock.method(wary.client, "find", async (path) => ({ ...(await alice.client.find(path)), transaction: hold.id }));
  await refused("id_used", repeat());

  // The node answers before the repetition is certified.
  t.mock.method(alice.client, "submit", () => Promise.reject(new quipu.Failed({ ...result, certified: false })));
  const receipt = t.mock.method(alice.client, "receipt");
  assert.equal((await alice.void("ts-brief", { payer: "alice", wait: "certified" })).repeated, true);
  assert.deepEqual(receipt.mock.calls[0]?.arguments, [result.id]);
});

test("an organisation keeps many accounts, with any names and 38 digits", live, async () => {
  const [alice, bob] = ["alice", "bob"].map((member) => new Asset(connect(member), "cash", ".."));
  await assert.rejects(alice.open(), { name: "UnknownRecord", detail: "unknown_asset" });
  const labels = [
    ".",
    "€ ?",
    "a/b#c",
    "x\nproven: \u202e",
    ...Array.from({ length: 110 }, (_, index) => String(index)),
  ];
  const parts = [await alice.operations.define({ decimals: 2, issuer: "development" })];
  for (const label of labels) parts.push(await alice.operations.open(`development/${label}`));
  await submitInstructions(alice.client, parts);
  const accounts = await take(bob.accounts({ owner: "development" }));
  assert.deepEqual(new Set(accounts.map(({ label }) => label)), new Set([null, ...labels]));
  const order = { payee: `development/${labels[3]}`, id: "." };
  const paid = await bob.issue(`${NINES}.99`, order);
  assert.equal((await bob.balance(order.payee)).available, `${NINES}.99`);
  assert.equal((await alice.issue(`${NINES}.99`, order)).repeated, true);
  const { text } = quipu.verifyPayments(await bob.client.receipt(paid.id), await bob.client.genesis());
  assert.ok(text.startsWith(`proven: issue of ${NINES}.99 .. from organisation:development to`), text);
  assert.ok(text.includes('development/x\\u{a}proven: \\u{202e}" (id .'), text);
});

test("a receipt shows a payment only if it paid", live, async () => {
  const { alice, bob } = await bank("ts-receipt");
  const proven = async (id) => quipu.verifyPayments(await bob.client.receipt(id), await bob.client.genesis());
  const paid = await alice.transfer("12.5", { payee: "bob", id: "ts-paid" });
  const { payments } = await proven(paid.id);
  assert.deepEqual(payments, (await bob.client.transaction(paid.id)).instructions);
  assert.equal(payments[0].amount, "12.50");
  const theft = await refused("not_owner", bob.transfer(1n, { payer: "alice", payee: "bob", id: "ts-theft" }));
  const hold = await alice.hold(1n, { payee: "bob", id: "ts-held", deadline: 2 ** 50 });
  const [[, { key, value }], ...guards] = await alice.operations.transfer(1n, { payee: "bob", id: "ts-fake" });
  const lookAlike = await submitInstructions(alice.client, [put(key, value, "notary"), guards]);
  await refused("already_written", submitInstructions(alice.client, [put(key, value, "notary")]));
  for (const [{ id }, words] of [
    [theft.result, /^refused, without effect: payment of 1.00/],
    [hold, /^proven: hold of 1.00 .* not yet paid/],
    [lookAlike, /^not proven: payment of 100 of the smallest unit/],
  ]) {
    const { payments, text } = await proven(id);
    assert.deepEqual(payments, []);
    assert.match(text, words);
  }
});

test("a record from before the policy is no proven balance", live, async () => {
  const euro = new Asset(connect("mint"), "old", "EUR");
  await euro.define({ decimals: 2 });
  const key = records.RecordKey.write([
    "account",
    { account: { owner: ["member", "alice"], label: null }, asset: "EUR" },
  ]);
  const [[{ version }], genesis] = [await take(euro.client.history(key, "old.balance")), await euro.client.genesis()];
  await assert.rejects(euro.provenBalance("alice", genesis, { at: version.height }), /before the namespace had/);
  const plain = new Asset(euro.client, "land", "EUR");
  await assert.rejects(plain.provenBalance("alice", genesis), /does not have the policy/);
  await assert.rejects(plain.define({ decimals: 2 }), { code: "wrong_policy" });
});

test("keys are claimed and handed over", live, async (t) => {
  const [alice, bob] = ["alice", "bob"].map((member) => new OwnedKeys(connect(member), "land"));
  const { level, policies } = await quipu.readGovernance(alice.client);
  assert.deepEqual([level, policies.get("land")], [1, "owned"]);
  const key = Uint8Array.of(0x2f, 0xff);
  assert.equal(await alice.owner(key), null);
  await refused("no_owner", alice.handOver(key, "bob"));
  const late = await bob.operations.put(key, "bob's");
  const { height } = await alice.claim(key, { owner: "development" });
  assert.match((await refused(null, bob.claim(key))).message, /already has an owner/);
  // Bob loses the race for the claim, but acts for the organisation that has won it.
  t.mock.method(bob.operations, "put", async () => late, { times: 1 });
  await bob.put(key, "bob's");
  await refused("unknown_owner", bob.handOver(key, "nobody"));
  await bob.handOver(key, "alice");
  await refused("not_owner", bob.put(key, "again"));
  assert.deepEqual([await bob.owner(key), await bob.owner(key, { at: height })], ["alice", "development"]);
  assert.equal((await alice.client.get(key, { namespace: "land" })).value, "bob's");
  await assert.rejects(new OwnedKeys(alice.client, "notary").operations.claim(key), { code: "wrong_policy" });
});
