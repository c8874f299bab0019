/**
 * A network that runs: QUIPU_NODES has the URLs of its nodes, the last of which wants QUIPU_TOKEN, and QUIPU_DIR the
 * folder of `quipu network up`. `tools/tests/clients.rs` starts one.
 */

import assert from "node:assert/strict";
import { readFileSync } from "node:fs";
import { connect, createServer } from "node:net";
import { join } from "node:path";
import test from "node:test";

import {
  Client,
  Refused,
  Wrong,
  put,
  readKey,
  toHex,
  verifyProof,
  verifyReceipt,
} from "quipu-client";

const { QUIPU_NODES, QUIPU_DIR, QUIPU_TOKEN } = process.env;
const live = { skip: !QUIPU_NODES && "QUIPU_NODES names no network" };
const nodes = (QUIPU_NODES ?? "").split(",");
const guarded = nodes.pop();
const key = QUIPU_NODES && readKey(readFileSync(join(QUIPU_DIR, "client.key"), "utf8"));
const client = new Client(["http://127.0.0.1:1", ...nodes], { key });
const bytes = (text) => Uint8Array.from(text, (letter) => letter.charCodeAt(0));

async function all(entries) {
  const found = [];
  for await (const entry of entries) found.push(entry);
  return found;
}

test("a key is read at a time", live, async () => {
  const key = "typescript time";
  const times = [];
  for (const value of ["1", "2"]) {
    await client.submit(put(key, value));
    times.push(new Date(Number((await all(client.history(key))).at(-1).time)));
    // This returns once the chain has passed the time, so the next write is later.
    assert.equal((await client.get(key, { at: times.at(-1) })).value, value);
  }
  const values = async (entries) => (await all(entries)).map((entry) => entry.value);
  assert.deepEqual(await values(client.scan(key, { at: times[0] })), ["1"]);
  assert.deepEqual(await values(client.history(key, "default", { since: times[1] })), ["2"]);
  assert.deepEqual(await values(client.history(key, "default", { until: times[1].toISOString() })), ["1"]);
  const proof = await client.proof(key, { at: times[0] });
  assert.equal(verifyProof(proof, await client.genesis(), key).value, "1");
  await assert.rejects(client.get(key, { at: new Date("never") }), /at is an invalid Date/);
});

test("a key that paths lose is proven", live, async () => {
  await client.submit(put(".", "one"));
  assert.equal(verifyProof(await client.proof("."), await client.genesis(), ".").value, "one");
});

test("a scan goes over all pages", live, async () => {
  const keys = Array.from({ length: 250 }, (_, number) => bytes(`typescript pages \xff${1000 + number}`));
  const { height } = await client.submit(keys.map((key) => put(key, "")));
  const found = await all(client.scan(bytes("typescript pages \xff")));
  assert.deepEqual(found.map((entry) => entry.key), keys);
  const before = { at: String(Number(height) - 1) };
  assert.deepEqual(await all(client.scan(bytes("typescript pages \xff"), before)), []);
});

test("a receipt is verified offline", live, async () => {
  const { id, height } = await client.submit(put("typescript receipt", "kept"), { memo: "hi", wait: "certified" });
  const { status, memo } = await client.transaction(id);
  assert.deepEqual([status, memo, (await client.get("typescript receipt")).version.height], ["applied", "hi", height]);
  const [receipt, genesis] = [await client.receipt(id), await client.genesis()];
  const proven = verifyReceipt(receipt, genesis);
  assert.deepEqual([toHex(proven.transaction.id), String(proven.height)], [id, height]);
  receipt[receipt.length >> 1] ^= 1;
  assert.throws(() => verifyReceipt(receipt, genesis), Wrong);
});

/** Passes on what a node says, but only the first 5,000 bytes of each connection. */
async function shaky(node) {
  const server = createServer((caller) => {
    const { hostname, port } = new URL(node);
    const called = connect(Number(port), hostname);
    let left = 5000;
    called.on("data", (data) => {
      caller.write(data.subarray(0, left));
      left -= data.length;
      if (left <= 0) called.destroy();
    });
    called.on("close", () => caller.destroySoon()).on("error", () => {});
    caller.on("data", (data) => called.write(data)).on("close", () => called.destroy()).on("error", () => {});
  });
  await new Promise((listens) => server.listen(0, "127.0.0.1", listens));
  return server;
}

test("a watch loses and doubles nothing though connections break", live, async () => {
  const sent = [];
  // U+2028 ends a line for JavaScript, and none in a stream of events.
  const write = (number) => client.submit(put("typescript watched", `${number}\u2028`));
  for (let number = 0; number < 12; number += 1) sent.push(await write(number));
  const server = await shaky(nodes[0]);
  let connections = 0;
  server.on("connection", () => (connections += 1));
  const seen = [];
  const watched = new Client(`http://127.0.0.1:${server.address().port}`);
  for await (const { kind, data } of watched.watch({ from: sent[0].height, member: "client" })) {
    if (kind === "transaction") seen.push(data.id);
    else if (data.height === sent.at(-1).height) break;
  }
  server.close();
  assert.deepEqual(seen, sent.map(({ id }) => id));
  assert(connections > 1, "no connection was broken");
});

test("a node may want a token", live, async () => {
  const isStranger = (error) => error instanceof Refused && error.code === "unauthorized";
  await assert.rejects(new Client(guarded).network(), isStranger);
  const { network } = await new Client(guarded, { token: QUIPU_TOKEN }).network();
  assert.equal(network, (await client.network()).network);
});
