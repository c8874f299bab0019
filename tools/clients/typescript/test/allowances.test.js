/** Allowances and the rest of level 6. The network is that of `rules.test.js`, with new rules in `cash` and `plots`. */

import assert from "node:assert/strict";
import { readFileSync } from "node:fs";
import { join } from "node:path";
import test from "node:test";

import { Asset, Client, OwnedKeys, Shards, put, readKey, submitInstructions, verifyPayments } from "quipu-client";

import { IntentRun } from "../dist/intents.js";

const { QUIPU_RULES_NODE: NODE, QUIPU_RULES_DIR: DIR } = process.env;
const live = { skip: !NODE && "QUIPU_RULES_NODE names no network", timeout: 600_000 };

const read = (name) => readFileSync(join(DIR, name), "utf8");
const connect = (key = "net/client.key") => new Client(NODE, { key: readKey(read(key)) });
const grant = (id, options) => ({ spender: "ben", deadline: 2 ** 52, id, ...options });
const debit = (id, options) => ({ payer: "client", payee: "ben", id, ...options });
const first = async (items) => (await items.next().finally(() => items.return())).value;
const left = async (asset, options) => (await first(asset.allowances(options)))?.left;

/** Defines an asset, of which the member `client` has 100 and Ben nothing. */
async function accounts(name) {
  const [ann, ben] = [connect(), connect("ben.key")].map((client) => new Asset(client, "cash", name));
  await submitInstructions(ann.client, [
    await ann.operations.define({ decimals: 2, issuer: "client/mint" }),
    await ann.operations.open(),
    await ann.operations.issue(100n, { payee: "client", id: name }),
  ]);
  await ben.open();
  return { ann, ben };
}

test("an allowance is granted, drawn and revoked once", live, async () => {
  const { ann, ben } = await accounts("ts-debit");
  await assert.rejects(ben.draw(1n, debit("ts-draw")), { detail: "no_allowance" });
  await assert.rejects(ann.allow(101n, grant("ts-grant")), { detail: "rule_failed" });
  const done = { allow: await ann.allow(30n, grant("ts-grant")), transfer: await ben.draw("12.50", debit("ts-draw")) };
  assert.ok((await ann.allow(30n, grant("ts-grant"))).repeated);
  assert.ok((await ben.draw("12.50", debit("ts-draw"))).repeated);
  await assert.rejects(ben.draw("17.51", debit("ts-excess")), { detail: "exceeds_allowance" });
  await ben.refund("ts-draw", { owner: "ben", amount: 2n, id: "ts-back" });
  assert.equal((await ann.balance("client")).available, "89.50");
  assert.equal(await left(ann, { account: "client" }), "17.50");
  assert.equal(await left(ann, { account: "client/mint" }), undefined);
  assert.equal((await first(ben.payments({ payee: "ben", from: done.allow.height }))).payment.spender, "ben");
  done.revoke = await ann.revoke("ben", { id: "ts-end" });
  assert.ok((await ann.revoke("ben", { id: "ts-end" })).repeated);
  assert.deepEqual([await left(ann), await left(ann, { at: done.allow.height })], [undefined, "30.00"]);
  const zero = await ann.client.genesis();
  for (const [kind, { id }] of Object.entries(done)) {
    const { instructions, payments } = verifyPayments(await ann.client.receipt(id), zero);
    assert.deepEqual(instructions, (await ann.client.transaction(id)).instructions);
    assert.deepEqual([instructions[0].kind, payments.length > 0], [kind, kind === "transfer"]);
  }
  await ann.allow(3n, grant("ts-all", { spender: "development" }));
  await ben.draw(1n, debit("ts-all", { spender: "development" }));
  assert.ok((await ben.draw(1n, debit("ts-all"))).repeated);
  await assert.rejects(ben.draw(2n, debit("ts-all")), { detail: "id_used" });
  assert.equal(await left(ann), "2.00");
});

test("a late draw stops a replacement, but not a revocation", live, async () => {
  const { ann, ben } = await accounts("ts-race");
  await ann.allow(30n, grant("ts-first"));
  const [seen, revocation] = [await first(ann.allowances()), await ann.operations.revoke("ben")];
  const lower = await ann.operations.allow(10n, grant("ts-lower"));
  await ben.draw(30n, debit("ts-quick"));
  await assert.rejects(submitInstructions(ann.client, lower), /allowance has changed/);
  await assert.rejects(ann.allow(10n, grant("ts-lower", { replaces: seen })), /allowance has changed/);
  await ann.allow(10n, grant("ts-lower", { replaces: await first(ann.allowances()) }));
  await ann.allow(5n, grant("ts-lowest"));
  await submitInstructions(ann.client, revocation);
  await ann.allow(5n, grant("ts-again"));
  await ann.revoke("ben");
  assert.equal(await left(ann), undefined);

  await assert.rejects(ann.revoke("bne"), { name: "UnknownRecord", detail: "no_allowance" });
  await assert.rejects(ann.allow(1n, grant("x", { spender: "bne" })), /no member "bne"/);
  await assert.rejects(ann.allow(1n, grant("x", { replaces: "5" })), /replaces must/);
  for (const operations of [lower, revocation, await ben.operations.draw(1n, debit("x"))]) {
    const leg = { network: "00".repeat(32), client: ann.client, operations };
    await assert.rejects(IntentRun.sign([leg]), /cannot be part of an intent/);
  }
});

test("claims and hand-overs declare the reads that their memo causes", live, async (t) => {
  const client = connect();
  await client.submit(["client", "ben"].map((name) => put(`ts-${name}`, `{"to": "member:${name}"}`, "orders")));
  const [plots, attempts] = [new OwnedKeys(client, "plots"), t.mock.method(client, "send")];
  await plots.claim("ts", { memo: "ts-client" });
  assert.equal(attempts.mock.callCount(), 1);
  const message = /^Name the deed\. \(rule 'deed' of namespace plots;/;
  await assert.rejects(plots.handOver("ts", "ben", { memo: "ts-client" }), { message });
  const declared = await client.declareReads(await plots.operations.handOver("ts", "ben"), { memo: "ts-ben" });
  await client.send(await client.sign(declared, { memo: "ts-ben" }));
  assert.equal(await plots.owner("ts"), "ben");
});

test("a discarded key counts as moved", live, async (t) => {
  const change = (namespace) => ({ operations: [{ namespace, key: "step/discard/default" }], time: "1" });
  t.mock.method(Client.prototype, "history", () => ["quipu.system", "orders"].map(change));
  assert.deepEqual((await new Shards(connect()).history("ts")).map(({ moved }) => moved), [true, false]);
});
