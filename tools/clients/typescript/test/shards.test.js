/** Sharded namespaces. The Rust test that runs this starts two shards, and adds and removes one when asked. */

import assert from "node:assert/strict";
import { execFileSync, spawnSync } from "node:child_process";
import { existsSync, readFileSync, writeFileSync } from "node:fs";
import { join } from "node:path";
import test from "node:test";
import { setTimeout } from "node:timers/promises";

import { ed25519 } from "@noble/curves/ed25519.js";
import * as quipu from "quipu-client";

import { Backoff } from "../dist/backoff.js";
import { IntentRun } from "../dist/intents.js";
import { decodeBuckets, encodeBuckets } from "../dist/ring.js";
import { LOCKED, claim, refuse, startGateway } from "./gateway.js";

const { Client, Shards, bucketOf, fromHex, put, remove, require, ringOwners, storedKey, toHex } = quipu;
const { QUIPU_SHARDS_NODE: NODE, QUIPU_SHARDS_DIR: DIR } = process.env;
const live = { skip: !NODE && "QUIPU_SHARDS_NODE names no network", timeout: 600_000 };
const read = (name) => readFileSync(join(DIR, "net", name), "utf8");
const client = (options) =>
  new Client(NODE, { key: quipu.readKey(read("client.key")), genesis: read("shard1/genesis.toml"), ...options });
const numbered = (prefix, length) => Array.from({ length }, (_, index) => prefix + String(index).padStart(3, "0"));
const values = (router, keys) => Promise.all(keys.map(async (key) => (await router.get(key))?.value));
const putAll = (keys, value) => keys.map((key) => put(key, value));

async function take(items) {
  const found = [];
  for await (const item of items) found.push(item);
  return found;
}

/** Asks for a change of the shards, and repeats `work` until it is complete. */
async function during(change, work) {
  writeFileSync(join(DIR, `${change}.typescript`), "");
  for (let number = 0, isDone = false; !isDone; number += 1) {
    isDone = existsSync(join(DIR, `${change}.typescript.done`));
    await work(number);
    await setTimeout(50);
  }
}

/** A key for each shard of the ring. */
async function spread(router, prefix) {
  const ring = await router.ring();
  const owners = ringOwners(ring);
  return ring.ledgers.map((network) => numbered(prefix, 200).find((key) => owners[bucketOf(key)] === network));
}

async function prepare(router, keys, value) {
  const leg = async (key) => ({ ...(await router.shardOf(key)), operations: [put(storedKey(key), value)] });
  const run = await IntentRun.sign(await Promise.all(keys.map(leg)));
  await run.prepare();
  return run;
}

test("proofs are judged as by the CLI", live, async () => {
  const [router, file] = [new Shards(client()), join(DIR, "typescript.proof")];
  const cli = (...words) => spawnSync("quipu", ["--network", join(DIR, "net"), ...words]).status;
  const [key, far] = await spread(router, "ts/proof/");
  const old = (await router.put(key, "old")).result.height;
  const now = (await router.put(key, "new")).result.height;
  const [{ shard, data: good }, other] = [await router.proof(key, { maxAgeMs: 30_000 }), await router.proof(far)];
  const [zero, earlier] = [await shard.client.genesis(), (await router.proof(key, { at: old })).data];
  const verify = (data, ...rest) => quipu.verifyShardProof(data, zero, ...rest);
  assert.equal(verify(good, key, { maxAgeMs: 3_600_000 }).value, "new");
  assert.equal(verify(earlier, key, { at: old }).value, "old");
  assert.equal(quipu.verifyShardProof(other.data, await other.shard.client.genesis(), far).value, null);
  await assert.rejects(router.proof(key, { at: "1" }), quipu.NoRoute);
  assert.throws(() => verify(earlier, key, { maxAgeMs: 3_600_000 }), /earlier state/);
  assert.throws(() => verify(good, `{${key}}`), /another key/);
  assert.throws(() => verify(good, key, { namespace: "land" }), /another key/);
  await assert.rejects(async () => verify(await shard.client.proof(key), key), /not a shard proof/);
  assert.throws(() => quipu.verifyProof(good, zero, key), /verifyShardProof/);

  const both = async (stored, record = "shard/default", at = now) => {
    const ownership = await shard.client.proof(record, { namespace: "quipu.system", at });
    return Uint8Array.of(131, ...ownership, ...(await shard.client.proof(stored, { at: now })));
  };
  const judge = (data) => {
    writeFileSync(file, data);
    return cli("proof", "verify", file, "--genesis", join(DIR, "net", shard.name, "genesis.toml"));
  };
  assert.deepEqual([good, earlier, await both(storedKey(key))].map(judge), [0, 0, 0]);
  const places = [1, ...Array.from({ length: 8 }, (_, part) => part * (good.length >> 3))];
  const bad = [
    [await both(storedKey(far)), far], // absent, but only from this shard
    [await both(Buffer.concat([storedKey(key).subarray(0, 2), Buffer.from(far)])), far],
    [await both(storedKey(key), "shard/default", old), key],
    [await both(storedKey(key), "ring/default"), key],
    [other.data, far],
    [good.subarray(0, -1), key],
    [Uint8Array.of(...good, 0), key],
    ...places.map((index) => [good.with(index, good[index] ^ 1), key]),
  ];
  for (const [number, [data, asked]] of bad.entries()) {
    assert.equal(judge(data), 3, `case ${number}`);
    assert.throws(() => verify(data, asked), quipu.Wrong, `case ${number}`);
  }

  assert.equal(cli("get", key, "--proof", "--out", file), 0);
  assert.equal(verify(readFileSync(file), key).value, "new");
  const tagged = await (await router.apply(putAll(numbered("ts{proof}", 3), "v"))).shard.client.genesis();
  assert.equal(cli("scan", "ts{proof}", "--after=ts{proof}000", "--limit=1", "--proof", "--out", file), 0);
  const scan = (...rest) => quipu.verifyShardScanProof(readFileSync(file), tagged, ...rest);
  const { entries, more } = scan("ts{proof}", { after: "ts{proof}000" });
  assert.deepEqual([entries.map((entry) => entry.key), more], [["ts{proof}001"], true]);
  assert.throws(() => scan("ts{proof}"), /another key/);
  assert.throws(() => scan("ts"), /without a \{tag\}/);
});

test("buckets and rings agree with the ledger", live, () => {
  const { keys, rings } = JSON.parse(readFileSync(join(DIR, "vectors.json"), "utf8"));
  for (const [key, stored] of keys) assert.equal(toHex(storedKey(fromHex(key))), stored);
  for (const { ledgers, owners, first } of rings) {
    assert.deepEqual(ringOwners({ ledgers }), owners);
    const buckets = owners.flatMap((owner, bucket) => (owner === ledgers[0] ? [bucket] : []));
    assert.deepEqual([decodeBuckets(first), encodeBuckets(buckets)], [buckets, first]);
  }
});

test("a signer signs batches and intents", live, async () => {
  const [key, messages] = [quipu.readKey(read("client.key")), []];
  async function sign(message) {
    // Call 1 is for the first intent, 2 for the second, 3 locks one shard, and 4 is to lock the other.
    if ([1, 4].includes(messages.push(toHex(message)))) throw new TypeError("fetch failed");
    return ed25519.sign(message, key);
  }
  const remote = client({ key: undefined, signer: { publicKey: quipu.publicKey(key), sign } });
  const router = new Shards(remote);
  const keys = await spread(router, "ts/signer/");
  await assert.rejects(router.apply(putAll(keys, "lost")), quipu.SigningFailed);
  assert.deepEqual(await values(router, keys), [undefined, undefined]);
  assert.ok((await router.apply(putAll(keys, "kept"))).intent);
  assert.deepEqual(await values(router, keys), ["kept", "kept"]);

  const before = messages.length;
  const outcomes = await remote.submitMany(keys.map((name) => require(name, "absent", "land")));
  assert.deepEqual(messages.slice(before).sort(), outcomes.map(({ id }) => id).sort());
});

test("bad input is refused", live, async () => {
  const router = new Shards(client());
  await assert.rejects(router.get("k".repeat(1023)), /1 to 1022 bytes/);
  await assert.rejects(router.put("ts/large", new Uint8Array(131_073)), /131072/);
  await assert.rejects(router.put("ts/k", "v", { wait: "none" }), /wait must/);
  await assert.rejects(router.apply(putAll(numbered("ts/many/", 129), "")), /128 operations.*\{tag\}/);
  await assert.rejects(new Shards(client(), "land").get("k"), { name: "NoRoute", message: /not sharded/ });
});

test("keys are written, read and scanned in order", live, async (t) => {
  const router = new Shards(client());
  const binary = Uint8Array.from([...Buffer.from("ts/scan/"), 0xff]);
  const keys = [...numbered("ts/scan/", 12), "ts/scan/{t}a", binary];
  const written = await router.apply([...keys.map((key) => put(key, key)), put("ts/scan0", "outside")]);
  assert.deepEqual((await router.get(binary)).value, binary);

  const real = fetch;
  t.mock.method(globalThis, "fetch", (url, init) => real(url.replace("limit=1000", "limit=2"), init));
  const scan = async (...range) => (await take(router.scan(...range))).map(({ key }) => key);
  assert.deepEqual(await scan("ts/scan/"), keys);
  assert.deepEqual(await scan("ts/scan/", { reverse: true, end: keys[9] }), keys.slice(0, 9).reverse());
  assert.deepEqual(await scan("ts/scan/{t}"), ["ts/scan/{t}a"]);

  const deleted = await router.delete(keys[0]);
  assert.deepEqual([await router.get(keys[0]), deleted.shard.name], [null, (await router.shardOf(keys[0])).name]);
  const history = (await router.history(keys[0])).map(({ value }) => value);
  assert.deepEqual(history, [keys[0], null]);
  for (const { shard, result } of [written, deleted]) {
    const { outcome } = quipu.verifyReceipt(await shard.client.receipt(result.id), await shard.client.genesis());
    assert.equal(outcome[0], "applied");
  }
});

test("intents are atomic under contention", live, async () => {
  const router = new Shards(client());
  const keys = await spread(router, "ts/pair/");
  assert.match((await router.apply(putAll(keys, "0"), { wait: "certified" })).intent, /^[0-9a-f]{64}$/);
  for (const stale of keys) {
    const attempt = router.apply([require(stale, "absent"), ...putAll(keys, "lost")]);
    await assert.rejects(attempt, { name: "Aborted", detail: "condition_failed" });
  }
  await assert.rejects(router.apply(require(keys[0], "absent")), new RegExp(`require "${keys[0]}" in default`));

  async function increment() {
    for (;;) {
      const { value } = await router.get(keys[0]);
      try {
        return await router.apply([...keys.map((key) => require(key, { value })), ...putAll(keys, `${+value + 1}`)]);
      } catch (error) {
        assert.equal(error.detail, "condition_failed", error.message);
      }
    }
  }
  await Promise.all([increment(), increment(), increment()]);
  assert.deepEqual(await values(router, keys), ["3", "3"]);
  // Another namespace is on the first ledger, and its policy adds a lock.
  await new quipu.OwnedKeys(client(), "land").claim("ts");
  await router.apply([put("ts", "meadow", "land"), ...keys.map((key) => remove(key))]);
  assert.equal((await client().get("ts", { namespace: "land" })).value, "meadow");
});

test("an intent that cannot end is in doubt, and can be continued by several relayers", live, async (t) => {
  const router = new Shards(client());
  const keys = await spread(router, "ts/doubt/");
  const run = await prepare(router, keys, "late");
  const proof = t.mock.method(Client.prototype, "proof", () => Promise.reject(new quipu.Refused(503, {})));
  await assert.rejects(run.run(0), { name: "InDoubt", intent: run.id, message: /quipu relay/ });
  proof.mock.restore();
  assert.deepEqual(await values(router, keys), [undefined, undefined]);
  const [one, other] = await Promise.all([run.run(30_000), run.run(30_000)]);
  assert.deepEqual([one.id, await values(router, keys)], [other.id, ["late", "late"]]);
});

test("locked writes are signed again", live, async (t) => {
  const router = new Shards(client());
  const keys = await spread(router, "ts/lock/");
  const [run, plain] = [await prepare(router, keys, "intent"), (await router.shardOf(keys[0])).client];
  const writers = [
    (options) => plain.submit(put(storedKey(keys[0]), "plain"), options),
    (options) => router.put(keys[1], "routed", options),
  ];
  for (const write of writers) await assert.rejects(write({ lockTimeoutMs: 20 }), { detail: "locked" });
  const waiting = new Set();
  const { wait } = Backoff.prototype;
  t.mock.method(Backoff.prototype, "wait", async function () {
    const hasWaited = await wait.call(this);
    if (hasWaited) waiting.add(this);
    return hasWaited;
  });
  const writes = Promise.all(writers.map((write) => write()));
  while (waiting.size < writers.length) await Promise.race([writes, setTimeout(5)]);
  await Promise.all([run.run(30_000), writes]);
  assert.deepEqual(await values(router, keys), ["plain", "routed"]);
});

test("a ledger that is not a shard yet gets no write", live, async (t) => {
  const { shards } = await client().ask("/v1/shards/default");
  // One answer is for the survey, and one for the check before the write.
  const lies = { "/shards": refuse(404, "not_sharded"), "/shards/": refuse(404, "not_sharded") };
  const gateway = await startGateway(t, shards.find(({ name }) => name === "shard2").urls[0], lies);
  const router = new Shards(client(), "default", { urls: { shard2: gateway.url }, timeoutMs: 0 });
  await assert.rejects(router.apply(putAll(await spread(new Shards(client()), "ts/early/"), "early")), /not ready/);
  assert.equal(gateway.signed.size, 0);
});

test("a plain client does not scan one shard in silence", live, async (t) => {
  const warn = t.mock.method(console, "warn", () => {});
  await take(client().scan(""));
  assert.match(warn.mock.calls[0].arguments[0], /only one shard/);
});

test("a lying gateway of another shard gets one signature", live, async (t) => {
  const { shards } = await client().ask("/v1/shards/default");
  const gateway = await startGateway(t, shards.find(({ name }) => name === "shard2").urls[0]);
  const router = new Shards(client(), "default", { urls: { shard2: gateway.url } });
  const keys = await spread(router, "ts/lie/");
  const key = keys[(await router.shardOf(keys[0])).name === "shard2" ? 0 : 1];
  const cases = [
    [{ POST: claim({ ...LOCKED, detail: "wrong_shard" }) }, "applied"],
    [{ POST: refuse(503, "busy") }, "applied"],
    [{ POST: refuse(409, "wrong_shard") }, "Unsettled"],
    [{ POST: refuse(421, "misdirected") }, "Refused"],
    [{ POST: refuse(302, "moved") }, "Refused"],
    [{ POST: claim({ ...LOCKED, instructions: 1 }) }, "Unsettled"],
    [{ POST: claim(LOCKED), "/receipt": () => [200, ""] }, "Failed"],
  ];
  for (const [number, [lies, expected]] of cases.entries()) {
    await t.test(`lie ${number}`, async () => {
      Object.assign(gateway.lies, lies);
      gateway.signed.clear();
      const outcome = await router.put(key, "once").catch((error) => error);
      assert.deepEqual([gateway.signed.size, outcome.name ?? outcome.result.status], [1, expected]);
    });
  }
});

test("a lie about a decision is not believed", live, async (t) => {
  const router = new Shards(client());
  const keys = await spread(router, "ts/decision/");
  // The intent commits, but the nodes report an abort, which they cannot prove.
  const [{ run }, real] = [IntentRun.prototype, fetch];
  let hasEnded = false;
  t.mock.method(globalThis, "fetch", async (url, init) => {
    hasEnded &&= url.includes("/v1/proof/");
    return hasEnded ? new Response("forged") : real(url, init);
  });
  const { mock } = t.mock.method(IntentRun.prototype, "run", async function (timeoutMs) {
    const result = await run.call(this, timeoutMs);
    hasEnded = true;
    throw new quipu.Aborted(this.id, "locked", result);
  });
  await assert.rejects(router.apply(putAll(keys, "once"), { lockTimeoutMs: 2000 }), { name: "Aborted" });
  assert.equal(mock.callCount(), 1);
});

test("other shards get no token, and must be the right ledger", live, async (t) => {
  const { mock } = t.mock.method(globalThis, "fetch");
  async function tokens(options) {
    mock.resetCalls();
    await take(new Shards(client({ token: "secret" }), "default", options).scan("ts/none"));
    const sent = mock.calls.map(({ arguments: [url, { headers }] }) => [url.startsWith(NODE), headers.Authorization]);
    return [...new Set(sent.map(String))].sort();
  }
  assert.deepEqual(await tokens(), ["false,", "true,Bearer secret"]);
  const connect = ({ urls, name }) => new Client(urls, { token: name });
  assert.deepEqual(await tokens({ connect }), ["false,Bearer shard2", "true,Bearer secret"]);
  await assert.rejects(tokens({ urls: { shard2: NODE } }), { name: "NoRoute", message: /is a node of network/ });
});

test("shards change under a running client", live, async () => {
  const router = new Shards(client());
  const idle = Array.from({ length: 3 }, () => new Shards(client({ genesis: undefined })));
  const [first] = await Promise.all([router, ...idle].map((old) => old.ring()));
  const keys = numbered("ts/move/", 60);
  const expected = new Map(keys.map((key) => [key, "old"]));
  await router.apply(putAll(keys, "old"));
  const pair = await spread(router, "ts/both/");

  async function check(reader) {
    const found = (await take(reader.scan("ts/move/"))).map(({ key, value }) => [key, value]);
    assert.deepEqual(found, [...expected]);
  }
  async function work(number) {
    const key = keys[number % keys.length];
    expected.set(key, `${expected.get(key)}.`);
    await router.put(key, expected.get(key));
    assert.equal((await router.get(key)).value, expected.get(key));
    await router.apply(putAll(pair, `${number}`));
    assert.deepEqual(await values(router, pair), [`${number}`, `${number}`]);
    await check(router);
  }

  const tagged = numbered("", 40).map((tag) => `ts/{${tag}}/`);
  await router.apply(tagged.flatMap((prefix) => putAll([`${prefix}a`, `${prefix}b`], "old")));
  const histories = await Promise.all(tagged.map((prefix) => router.history(`${prefix}a`)));
  const at = new Date(Math.max(...histories.map((changes) => Number(changes.at(-1).time))));
  await during("add", work);
  const owners = ringOwners(await router.ring());
  const moved = keys.find((key) => !first.ledgers.includes(owners[bucketOf(key)]));
  assert.equal((await idle[0].put(moved, expected.get(moved))).shard.name, "shard3");
  const moves = (await idle[0].history(moved)).flatMap((change) => (change.moved ? [change.deleted] : []));
  assert.deepEqual(moves, [true, false]);

  // The past of a moved key is on its former shard.
  const prefix = tagged.find((prefix) => !first.ledgers.includes(owners[bucketOf(prefix)]));
  const key = `${prefix}a`;
  await router.put(key, "new");
  assert.equal((await router.get(key, { at })).value, "old");
  assert.equal((await router.get(key, { at: "9999-01-01" })).value, "new");
  const listed = (await take(router.scan(prefix, { at, end: `${prefix}b` }))).map(({ key, value }) => [key, value]);
  assert.deepEqual(listed, [[key, "old"]]);
  const { shard, data } = await router.proof(key, { at });
  assert.equal(quipu.verifyShardProof(data, await shard.client.genesis(), key).value, "old");
  await assert.rejects(router.get(key, { at: "2000-01-01" }), /no shard served/);
  await assert.rejects(take(router.scan("ts/", { at })), /quipu scan --at/);

  await during("remove", work);
  await during("stop", () => {});
  await check(idle[1]);
  assert.deepEqual(await values(idle[2], keys), [...expected.values()]);
  await assert.rejects(new Shards(client(), "default", { timeoutMs: 0 }).history(moved), /no response/);
  assert.equal((await router.history(moved, { former: false })).at(-1).value, expected.get(moved));

  // Each link must be advanced before it accepts a proof.
  await during("members", () => {});
  const member = ["member", "add", "typescript", quipu.publicKey(quipu.generateKey())];
  for (const name of ["shard1", "shard3"]) {
    execFileSync("quipu", ["--network", join(DIR, "net", name), ...member]);
  }
  const last = await spread(router, "ts/both/");
  await router.apply(putAll(last, "advanced"));
  assert.deepEqual(await values(router, last), ["advanced", "advanced"]);
});
