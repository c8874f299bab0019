/**
 * Freezes, refunds, new issuers and statements. The live tests need the network of `policies.test.js`, and on it a
 * namespace `bank` with controls.
 */

import assert from "node:assert/strict";
import { readFileSync } from "node:fs";
import { join } from "node:path";
import test from "node:test";

import * as quipu from "quipu-client";

import { decode } from "../dist/encoding.js";
import { IntentRun } from "../dist/intents.js";
import { Operation } from "../dist/ledger.js";

const { QUIPU_POLICIES_NODE: NODE, QUIPU_POLICIES_DIR: DIR } = process.env;
const FAR = 2 ** 52;
const live = { skip: !NODE && "QUIPU_POLICIES_NODE names no network", timeout: 300_000 };
const connect = (member) =>
  new quipu.Client(NODE, { key: quipu.readKey(readFileSync(join(DIR, `${member}.key`), "utf8")) });
const refused = (detail, attempt) => assert.rejects(attempt, { name: "Failed", detail });

async function take(items, count = Infinity) {
  const found = [];
  for await (const item of items) if (found.push(item) === count) break;
  return found;
}

/** Makes a call twice, and expects that only the first has an effect. */
async function once(call) {
  const first = await call();
  assert.deepEqual([first.repeated, await call()], [false, { ...first, repeated: true }]);
  return first;
}

/** Defines an asset, of which Alice has 100 and Bob nothing. All three are members of `development`. */
async function bank(name, issuer = "mint") {
  const [mint, alice, bob] = ["mint", "alice", "bob"].map((member) => new quipu.Asset(connect(member), "bank", name));
  await mint.define({ decimals: 2, issuer });
  await Promise.all([alice.open(), bob.open()]);
  await mint.issue(100n, { payee: "alice", id: name });
  return { mint, alice, bob };
}

/** The payments that receipts prove. Each receipt must read as the node reads its transaction. */
async function paid(...results) {
  const client = connect("bob");
  const [zero, payments] = [await client.genesis(), []];
  for (const { id } of results) {
    const proven = quipu.verifyPayments(await client.receipt(id), zero);
    // Only the node has the membership, which lets it leave out a prefix.
    const bare = ({ instructions }) => JSON.parse(JSON.stringify(instructions).replaceAll("organisation:", ""));
    assert.deepEqual(bare(proven), bare(await client.transaction(id)));
    payments.push(...proven.payments.map(({ kind, amount, issuer }) => `${kind} ${amount} ${issuer}`));
  }
  return payments;
}

test("the words for instructions are those of the vectors", () => {
  const files = [4, 6].map((level) => new URL(`../../../../ledger/vectors-level-${level}.json`, import.meta.url));
  for (const { operations, words } of files.flatMap((file) => JSON.parse(readFileSync(file, "utf8")).readings)) {
    const found = quipu.instructionsIn(operations.map((bytes) => decode(Operation, quipu.fromHex(bytes))));
    const texts = found.map(({ text }) => text);
    assert.deepEqual(texts, words);
  }
});

test("the issuer freezes an account, voids its hold and forces a transfer", live, async () => {
  const { mint, alice, bob } = await bank("ts-court", "development");
  const order = { payer: "alice", payee: "bob", id: "ts-order", memo: "case 7" };
  await alice.hold(100n, { payee: "bob", id: "ts-shield", deadline: FAR });
  await refused("not_owner", mint.void("ts-shield", { payer: "alice" }));
  await assert.rejects(mint.forceTransfer(100n, { ...order, memo: undefined }), /needs a reason/);
  await assert.rejects(mint.forceTransfer(100n, { ...order, memo: " \t" }), /needs a reason/);
  await assert.rejects(mint.freeze("alice", { debitsOnly: "no" }), /debitsOnly/);
  const done = [await mint.freeze("alice", { debitsOnly: true })];
  done.push(await mint.freeze("alice"), await mint.unfreeze("alice"), await mint.freeze("alice"));
  assert.equal((await bob.definition()).controls, true);
  await mint.void("ts-shield", { payer: "alice" });
  done.push(await once(() => mint.forceTransfer(100n, order)));
  await mint.unfreeze("alice");
  assert.ok((await mint.void("ts-shield", { payer: "alice" })).repeated);
  done.push(await once(() => alice.close()));
  assert.deepEqual(await paid(...done), ["order 100.00 organisation:development"]);

  const leg = { network: "00".repeat(32), client: mint.client, operations: await mint.operations.freeze("bob") };
  await assert.rejects(IntentRun.sign([leg]), /freeze .* cannot be part of an intent/);
});

test("a payment is refunded in parts, and each part once", live, async () => {
  const { alice, bob } = await bank("ts-shop");
  const refund = (id, options) => bob.refund("ts-sale", { owner: "alice", id, ...options });
  const { height } = await alice.transfer(10n, { payee: "bob", id: "ts-sale", memo: "order 17" });
  const part = await once(() => refund("ts-part", { amount: "2.50", memo: Uint8Array.of(255) }));
  await refused("id_used", refund("ts-part"));
  const rest = await once(() => refund("ts-rest"));
  await refused("exceeds_payment", refund("ts-more"));
  assert.deepEqual(await paid(part, rest), ["refund 2.50 mint", "refund 7.50 mint"]);
  const followed = (await take(bob.payments({ payee: "alice", from: height }), 2)).map(({ payment }) => payment.id);
  assert.deepEqual(followed, ["ts-part", "ts-rest"]);
  const references = (await take(bob.statement("bob"))).flatMap(({ memo, original }) => [memo, original]);
  assert.deepEqual(references, ["order 17", null, Uint8Array.of(255), "ts-sale", null, "ts-sale"]);

  await alice.hold(5n, { payee: "bob", id: "ts-hold", deadline: FAR });
  await bob.post("ts-hold", { payer: "alice", amount: 4n, id: "ts-post" });
  await assert.rejects(bob.refund("ts-hold", { owner: "alice", id: "ts-back" }), /no transfer or post "ts-hold"/);
  await bob.refund("ts-post", { owner: "bob", id: "ts-back" });
  assert.equal((await bob.instruction("bob", "ts-post")).refunded, "4.00");
});

test("a take-over is retried, and no repetition pays again after it", live, async () => {
  const { mint, alice, bob } = await bank("ts-heir");
  await Promise.all([bob.open("development"), mint.freeze("alice")]);
  const order = { payer: "alice", payee: "bob", id: "ts-fine", memo: "case 8" };
  const before = await mint.forceTransfer(10n, order);
  const done = [await mint.setIssuer("development"), await mint.setIssuer(null), await mint.setIssuer("development")];
  assert.equal((await bob.definition()).nominee, "development");
  await mint.hold(1n, { payee: "bob", id: "ts-open", deadline: FAR });
  await refused("issuer_mismatch", bob.acceptIssuer("development"));
  const build = bob.operations.acceptIssuer.bind(bob.operations);
  bob.operations.acceptIssuer = (...given) => build(...given).finally(() => bob.post("ts-open", { payer: "mint" }));
  done.push(await once(() => bob.acceptIssuer("development", { id: "ts-accept" })));
  assert.ok((await mint.issue(100n, { payee: "alice", id: "ts-heir" })).repeated);
  assert.ok((await mint.forceTransfer(10n, order)).repeated);
  done.push(await alice.issue(1n, { payee: "bob", id: "ts-new" }));
  assert.deepEqual(await paid(...done), ["takeover 101.00 mint", "transfer 1.00 organisation:development"]);
  const zero = await bob.client.genesis();
  const proven = await Promise.all([before.height, undefined].map((at) => bob.provenBalance("bob", zero, { at })));
  const issuers = proven.flatMap(({ issuer, proofs }) => [issuer, proofs.length]);
  assert.deepEqual(issuers, ["mint", 3, "organisation:development", 4]);
});

test("a cached asset survives take-overs", live, async (t) => {
  const { mint, alice, bob } = await bank("ts-cache");
  await mint.setIssuer("bob");
  await bob.acceptIssuer();
  const now = performance.now.bind(performance);
  t.mock.method(performance, "now", () => now() + 5_001);
  const done = [await alice.transfer(1n, { payee: "bob", id: "ts-1" })];
  const payment = await alice.operations.transfer(2n, { payee: "bob", id: "ts-2" });
  const issue = await bob.operations.issue(1n, { payee: "alice", id: "ts-3" });
  await bob.setIssuer("mint");
  const takeover = await mint.operations.acceptIssuer();
  assert.deepEqual(quipu.combine(payment, takeover), [payment[0], ...takeover]);
  await quipu.submitInstructions(mint.client, takeover);
  done.push(await once(() => quipu.submitInstructions(alice.client, payment)));
  await assert.rejects(quipu.submitInstructions(bob.client, issue), /no longer the asset's issuer/);
  done.push(await bob.transfer(1n, { payee: "alice", id: "ts-4" }));
  assert.deepEqual(await paid(...done), ["transfer 1.00 bob", "transfer 2.00 mint", "transfer 1.00 mint"]);

  await bob.open("bob/mint");
  await mint.setIssuer("bob/mint");
  await bob.acceptIssuer("bob/mint");
  await refused("id_used", bob.issue(1n, { payee: "alice", id: "ts-4" }));

  // A node that joined from a snapshot refuses to read the past.
  assert.equal((await bob.issue(1n, { payee: "alice", id: "ts-5" })).warnings, undefined);
  const get = bob.client.get.bind(bob.client);
  t.mock.method(bob.client, "get", (key, options) =>
    options?.at ? Promise.reject(new quipu.Refused(404, { code: "not_known_here" })) : get(key, options),
  );
  assert.match((await bob.issue(1n, { payee: "alice", id: "ts-6" })).warnings[0], /is not recognised/);
});

test("statements and histories are filtered and reversed across pages", live, async (t) => {
  const { alice, bob } = await bank("ts-pages");
  for (let number = 1n; number < 6n; number++) await alice.transfer(number, { payee: "bob", id: `ts-page-${number}` });
  const statement = (options) => take(bob.statement("bob", options));
  const [lines, send] = [await statement(), fetch];
  t.mock.method(globalThis, "fetch", (target, options) => {
    const url = new URL(target);
    if (/\/(statement|history)/.test(url.pathname)) url.searchParams.set("limit", "2");
    return send(url, options);
  });
  assert.deepEqual(await statement({ reverse: true }), lines.toReversed());
  assert.deepEqual(await statement({ reverse: true, after: lines[1].version.height }), lines.slice(2).reverse());
  const [since, until] = [new Date(Number(lines[1].time)), Number(lines[4].time)];
  const within = lines.filter(({ time }) => since <= Number(time) && Number(time) < until);
  assert.deepEqual(await statement({ since, until }), within);
  assert.deepEqual(await statement({ since, until, reverse: true }), within.toReversed());
  const before = (end) => lines.findLast(({ time }) => Number(time) < end)?.balance ?? "0.00";
  assert.deepEqual(await bob.statementBalances("bob", { since, until }), [since, until].map(before));
  for (const [name, value] of Object.entries({ since: 1.5, until: new Date(NaN), reverse: "no", after: "x" })) {
    await assert.rejects(statement({ reverse: true, [name]: value }), new RegExp(`Error: ${name} must`));
  }
  const key = quipu.fromHex((await bob.balance("bob")).record_key);
  const history = (reverse) => take(bob.client.history(key, "bank.balance", { reverse }));
  assert.deepEqual(await history(true), (await history(false)).reverse());
});

test("each instruction is reviewed after the earlier ones", live, async (t) => {
  const { mock } = t.mock.method(console, "warn", () => {});
  const { client, operations: build } = (await bank("ts-review")).mint;
  const parts = [
    await build.freeze("alice"),
    await build.freeze("alice", { debitsOnly: true }),
    await build.freeze("bob"),
    await build.freeze("bob", { debitsOnly: true, replace: true }),
    await build.unfreeze("bob"),
    await build.setIssuer("bob"),
    await build.setIssuer(null),
  ];
  const { warnings } = await quipu.submitInstructions(client, parts);
  assert.match(String(warnings), /^alice .* frozen in full/);
  assert.deepEqual(mock.calls.map((call) => call.arguments[0]), [warnings[0]]);
  assert.ok(!("warnings" in (await quipu.submitInstructions(client, parts))));
});

test("a failed review does not stop the instruction", live, async (t) => {
  t.mock.method(console, "warn", () => {});
  const { mint, bob } = await bank("ts-blind");
  t.mock.method(mint.client, "get", () => Promise.reject(new quipu.Refused(403, {})));
  assert.match(String((await mint.freeze("alice")).warnings), /^cannot check whether alice was frozen/);
  assert.equal((await bob.balance("alice")).status, "frozen");
});
