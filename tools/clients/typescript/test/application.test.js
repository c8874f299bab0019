/** What applications rely on: pipelining, provenance, ranges, and proofs from a node. */

import assert from "node:assert/strict";
import { readFileSync } from "node:fs";
import { createServer } from "node:http";
import { join } from "node:path";
import test from "node:test";
import { setImmediate } from "node:timers/promises";

import { Client, Failed, Unsettled, generateKey, publicKey, put, readKey, require, verifyProof } from "quipu-client";

const { QUIPU_NODES, QUIPU_DIR } = process.env;
const live = { skip: !QUIPU_NODES && "QUIPU_NODES names no network" };
const key = QUIPU_NODES ? readKey(readFileSync(join(QUIPU_DIR, "client.key"), "utf8")) : generateKey();
const node = QUIPU_NODES?.split(",")[0] ?? "http://127.0.0.1:1";
const client = new Client(node, { key });
const offline = () => new Client("http://127.0.0.1:1", { key, network: "00".repeat(32) });

async function all(entries) {
  const found = [];
  for await (const entry of entries) found.push(entry);
  return found;
}

test("a pipeline fills its window, does not exceed it, and keeps the order of results", async (t) => {
  const client = offline();
  let [inFlight, most] = [0, 0];
  t.mock.method(client, "submit", async ([[, { key }]]) => {
    most = Math.max(most, (inFlight += 1));
    // Later transactions finish first.
    for (let turns = 20 - key[0]; turns > 0; turns -= 1) await setImmediate();
    inFlight -= 1;
    return key[0];
  });
  const numbers = [...Array(12).keys()];
  const batch = numbers.map((number) => put(Uint8Array.of(number), ""));
  assert.deepEqual([await client.submitMany(batch.values(), { window: 4 }), most], [numbers, 4]);
});

test("a pipeline sends nothing if an argument is wrong, and stops once the network is down", async (t) => {
  const [client, one] = [offline(), put("k", "v")];
  const { mock } = t.mock.method(client, "submit", () => Promise.reject(new Unsettled(new Uint8Array())));
  await assert.rejects(client.submitMany([one, [one, 7]]), /^TypeError: operation 1 of transaction 1 .* Number/);
  await assert.rejects(client.submitMany([one], { window: 0 }), RangeError);
  await assert.rejects(client.submitMany([one], { memo: 1 }), /a memo must/);
  assert.equal(mock.callCount(), 0);
  const names = (await client.submitMany(Array(10).fill(one), { window: 1 })).map(({ name }) => name);
  assert.deepEqual([names, mock.callCount()], [[...Array(8).fill("Unsettled"), "NotSent", "NotSent"], 8]);
});

test("a generator may reuse its array and its buffer", async (t) => {
  const client = offline();
  t.mock.method(client, "submit", async ([[, { key, value }]]) => [key[0], value[0]]);
  function* transactions() {
    const [operations, buffer] = [[], Buffer.alloc(1)];
    for (const number of [1, 2]) {
      operations[0] = put(Uint8Array.of(number), buffer.fill(number));
      yield operations;
    }
  }
  assert.deepEqual(await client.submitMany(transactions()), [[1, 1], [2, 2]]);
});

test("a network id of the wrong length is named", async () => {
  for (const network of ["", "abcd", "00".repeat(33)]) {
    const signed = new Client(node, { key, network }).sign([put("k", "v")], { lifetimeMs: 1000 });
    await assert.rejects(signed, /^Wrong: a network id must have 64 hex digits/);
  }
});

test("a failure from an older node names no operation", () => {
  const { failedOperation, operation, message } = new Failed({ id: "1", reason: "not_permitted" }, [put("k", "v")]);
  assert.deepEqual([failedOperation, operation, message], [null, null, "transaction 1 had no effect: not_permitted"]);
});

test("history and events say who and when, and a failure names its operation", live, async () => {
  const { height } = await client.submit(put("ts/who", "1"));
  const [change] = await all(client.history("ts/who"));
  const events = client.watch({ from: height, member: "client" });
  const { data } = (await events.next()).value;
  await events.return();
  assert.deepEqual([change.member, change.sender, change.operation_count], ["client", publicKey(key), "1"]);
  assert.deepEqual([change.time, change.organisation], [data.time, data.organisation]);
  assert.match(`${data.time} ${data.organisation}`, /^\d{13} (?!undefined|null)/);
  const operation = require("ts/who", "absent");
  const message = /at operation 1 \(require "ts\/who" in default: absent\)$/;
  await assert.rejects(client.submit([put("k", "v"), operation]), { failedOperation: 1, operation, message });
});

test("failures in a pipeline lose no other result", live, async () => {
  const batch = Array.from({ length: 40 }, (_, number) => put(`ts/many/${number}`, ""));
  batch.splice(3, 3, [require("ts/nobody", "present")], put("k", "v", "none"), []);
  const outcomes = await client.submitMany(batch, { window: 8 });
  assert.deepEqual(outcomes.slice(3, 6).map(({ name }) => name), ["Failed", "Refused", "Wrong"]);
  const written = await all(client.scan("ts/many/"));
  assert.equal(written.length, 37);
  for (const { key, version } of written) {
    const { height, position } = outcomes[key.slice("ts/many/".length)];
    assert.deepEqual({ height, position }, version);
  }
});

test("a scan has an end and a direction across pages", live, async () => {
  const keys = Array.from({ length: 230 }, (_, number) => `ts/range &${1000 + number}`);
  await client.submit(keys.map((key) => put(key, "")));
  const scan = async (options) => (await all(client.scan("ts/range ", options))).map(({ key }) => key);
  assert.deepEqual(await scan({ end: keys[220] }), keys.slice(0, 220));
  assert.deepEqual(await scan({ reverse: true }), keys.toReversed());
  assert.deepEqual(await scan({ end: keys[220], reverse: true }), keys.slice(0, 220).reverse());
});

test("proofs from a node verify, and one that a proxy cuts off is requested again", live, async (t) => {
  const [key, value, zero] = [Uint8Array.of(0xff, 0x2f), Uint8Array.of(0xfe), await client.genesis()];
  const { height: at } = await client.submit(put(key, value));
  await client.submit(put(key, "\ufefflater"));
  assert.deepEqual(verifyProof(await client.proof(key, { at }), zero, key, { at }).value, value);
  const latest = await client.proof(key, { maxAgeMs: 0 });
  assert.equal(verifyProof(latest, zero, key, { maxAgeMs: 600_000 }).value, "\ufefflater");
  const bodies = [latest.subarray(0, 100), latest];
  const proxy = createServer((_, response) => response.writeHead(200).end(bodies.shift()));
  await new Promise((listens) => proxy.listen(0, "127.0.0.1", listens));
  t.after(() => proxy.close().closeAllConnections());
  assert.deepEqual(await new Client(`http://127.0.0.1:${proxy.address().port}`).proof(key), latest);
});
