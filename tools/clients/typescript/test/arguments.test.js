/** A call refuses what it would otherwise ignore. No node is needed. */

import assert from "node:assert/strict";
import { beforeEach, mock, test } from "node:test";

import * as quipu from "quipu-client";
import { Asset, Client, OwnedKeys, Shards, put, remove, require } from "quipu-client";

const NODE = "http://node.invalid";
const notFound = async () => Response.json({ code: "not_found" }, { status: 404 });
const fetched = mock.method(globalThis, "fetch", notFound).mock;
const warned = mock.method(console, "warn", () => {}).mock;
beforeEach(() => [fetched, warned].forEach((one) => one.resetCalls()));

const client = new Client(NODE, { key: quipu.generateKey(), network: "00".repeat(32) });
const [asset, owned] = [new Asset(client, "cash", "EUR"), new OwnedKeys(client, "land")];
const condition = require("approval", "present");

test("every method with parameters refuses a surplus condition", async () => {
  const without = ["constructor", "impatient", "genesis", "ring"];
  for (const object of [client, asset, asset.operations, owned, owned.operations, new Shards(client)]) {
    const methods = Object.entries(Object.getOwnPropertyDescriptors(Object.getPrototypeOf(object)));
    for (const [name, { value }] of methods.filter(([name, { value }]) => value && !without.includes(name))) {
      const call = async () => value.call(object, undefined, undefined, undefined, condition);
      await assert.rejects(call, { name: "TypeError", message: /too many arguments.*one array/ }, name);
    }
  }
  assert.equal(fetched.callCount(), 0);
});

test("nothing else may stand in the place of the options", async () => {
  for (const wrong of [condition, [condition], "certified", 7, true, null, new Map(), Promise.resolve({})]) {
    const refusal = { name: "TypeError", message: /got options that are of type/ };
    await assert.rejects(client.submit(put("k", "v"), wrong), refusal);
    await assert.rejects(asset.transfer("1", wrong), refusal);
    await assert.rejects(owned.put("k", "v", wrong), refusal);
    await assert.rejects(quipu.submitInstructions(client, [], wrong), refusal);
    await assert.rejects(Client.fromFolder("net", wrong), refusal);
    assert.throws(() => client.scan("", wrong), refusal);
    assert.throws(() => new Client(NODE, wrong), refusal);
    assert.throws(() => new Shards(client, "default", wrong), refusal);
    assert.throws(() => quipu.listAssets(client, "cash", wrong), refusal);
    for (const verify of ["verifyProof", "verifyScanProof", "verifyShardProof", "verifyShardScanProof"]) {
      assert.throws(() => quipu[verify](new Uint8Array(), undefined, "k", wrong), refusal);
    }
  }
  assert.throws(() => put("k", "v", "default", condition), /too many arguments/);
  assert.throws(() => remove("a", "b", "c"), /too many arguments/);
  await assert.rejects(client.send(new Uint8Array(99), { wait: "certified" }), /wait must be/);
  assert.equal(fetched.callCount(), 0);
});

test("an unknown option is reported once, by the outermost call", async () => {
  for (let count = 0; count < 2; count += 1) await client.get("k", { namspace: "orders" });
  await asset.transfer("1", { payer: "member:a", payee: "member:b", id: "1", memo: "m", mem: "m" }).catch(() => {});
  require("k", { value: "v", version: { height: "1", position: "0" } });
  const texts = warned.calls.map((call) => call.arguments[0]).join("\n");
  assert.match(texts, /^Client.get .*'namspace'.*namespace, at\nAsset.transfer .*'mem'.*\n.*'version' has no effect$/);
});

test("a precheck that would have no effect is an error", async () => {
  await assert.rejects(client.submit(put("k", "v"), { preCheck: true }), /no option 'preCheck'/);
  await assert.rejects(client.sign([put("k", "v")], { precheck: true }), /no option 'precheck'/);
  assert.equal(fetched.callCount(), 0);
});

test("an unknown option that asks for no effect, or selects another account, is an error", async () => {
  for (const name of ["dryRun", "dry_run", "simulate"]) {
    await assert.rejects(client.submit(put("k", "v"), { [name]: true }), { name: "TypeError", message: /no option/ });
  }
  for (const name of ["acount", "accuont", "Account", "accounts"]) {
    assert.throws(() => asset.holds({ [name]: "ann" }), /no option/);
  }
  assert.equal(fetched.callCount(), 0);
  asset.holds({ account: "ann", acount: "ann", amount: "1", dryRun: false });
  assert.equal(warned.callCount(), 3);
});

test("inherited options and callbacks of arrays work", async () => {
  await asset.definition(Object.create({ at: "7" }));
  assert.match(fetched.calls[0].arguments[0], /\?at=7$/);
  assert.deepEqual(await Promise.all(["a", "b"].map(client.get, client)), [null, null]);
  assert.equal(warned.callCount(), 0);
});

test("decimal places may be the string that a node sends", () => {
  assert.deepEqual([quipu.formatAmount(1250n, "2"), quipu.parseAmount("12.5", "2")], ["12.50", 1250n]);
  assert.throws(() => quipu.formatAmount(1250n), TypeError);
  assert.throws(() => quipu.formatAmount(12.5, 2), TypeError);
});
