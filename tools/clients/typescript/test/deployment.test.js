/**
 * The client with wrong argument types, and with real nodes behind proxies that cut, delay or move responses.
 * `tools/tests/it/clients.rs` starts the networks. QUIPU_SHORT_DIR has one whose transactions live for at most 10 s.
 */

import assert from "node:assert/strict";
import dns from "node:dns";
import { once } from "node:events";
import { readFileSync } from "node:fs";
import { createServer } from "node:http";
import { networkInterfaces } from "node:os";
import { join } from "node:path";
import { buffer } from "node:stream/consumers";
import test from "node:test";
import { setTimeout as sleep } from "node:timers/promises";

import { Client, Unsettled, generateKey, put, readKey, remove, require, verifyReceipt, writeKey } from "quipu-client";

const { QUIPU_NODES, QUIPU_DIR, QUIPU_SHORT_DIR } = process.env;
const live = { skip: !QUIPU_NODES && "QUIPU_NODES names no network" };
const node = QUIPU_NODES?.split(",")[0];
const key = node && readKey(readFileSync(join(QUIPU_DIR, "client.key"), "utf8"));
const direct = node && new Client(node, { key });
const network = node && (await direct.network()).network;
const done = node && (await direct.submit(put("typescript proxied", "value"), { wait: "certified" }));

async function all(entries) {
  const found = [];
  for await (const entry of entries) found.push(entry);
  return found;
}

async function listen(t, handle, host = "127.0.0.1") {
  const server = createServer(handle).listen(0, host);
  await once(server, "listening");
  t.after(() => server.close().closeAllConnections());
  return `http://${host.includes(":") ? `[${host}]` : host}:${server.address().port}`;
}

const whole = (response, status, body) => response.writeHead(status, { "Content-Length": body.length }).end(body);

/** Sends only half of the first `times` responses. */
const cut = (framing, times) => (response, status, body) => {
  if (times-- <= 0) return whole(response, status, body);
  const head = {
    length: `Content-Length: ${body.length}\r\n\r\n`,
    chunks: `Transfer-Encoding: chunked\r\n\r\n${body.length.toString(16)}\r\n`,
    close: "\r\n",
  }[framing];
  response.socket.write(`HTTP/1.1 ${status} -\r\nConnection: close\r\nContent-Type: application/json\r\n${head}`);
  response.socket.end(body.subarray(0, body.length >> 1));
};

/** Serves the first node under the sub-path /quipu/, and returns that URL. */
async function proxy(t, { reply = whole, host, rewrite = (path) => path } = {}) {
  const forward = async (request, response) => {
    const path = request.url.startsWith("/quipu/") ? request.url.slice("/quipu".length) : "/missing";
    const body = request.method === "POST" ? await buffer(request) : undefined;
    const headers = { Accept: request.headers.accept, "Content-Type": "application/octet-stream" };
    const upstream = await fetch(node + rewrite(path), { method: request.method, headers, body });
    reply(response, upstream.status, Buffer.from(await upstream.arrayBuffer()));
  };
  return `${await listen(t, forward, host)}/quipu/`;
}

/** Makes the client's 30 seconds of retries pass during its first request. */
function exhaustPatience(t) {
  const [now, fetchNow] = [Date.now, globalThis.fetch];
  let ahead = 0;
  t.mock.method(Date, "now", () => now() + ahead);
  t.mock.method(globalThis, "fetch", (...request) => ((ahead = 60_000), fetchNow(...request)));
}

test("keys and values of other types are refused", async () => {
  const client = new Client("http://127.0.0.1:1", { key: generateKey(), network: "00".repeat(32) });
  const uses = [
    (wrong) => put("k", wrong),
    (wrong) => put(wrong, "v"),
    (wrong) => require("k", { value: wrong }),
    (wrong) => client.sign([remove("k")], { memo: wrong, lifetimeMs: 1 }),
    (wrong) => client.get(wrong),
    (wrong) => client.scan(wrong),
    (wrong) => client.history(wrong),
    remove,
  ];
  for (const wrong of [100, true, null, [1, 2], {}, new ArrayBuffer(2), Uint16Array.of(256), "\ud800"]) {
    for (const use of uses) await assert.rejects(async () => use(wrong), /must be a string or|unpaired surrogate/);
  }
  assert.throws(() => put("k", "v", 5), /a namespace must be a string/);
  for (const wrong of ["missing", { values: "v" }, { version: 3 }]) {
    assert.throws(() => require("k", wrong), /a condition must be/);
  }
  assert.deepEqual([...put("k", Buffer.from("😀"))[1].value], [...put("k", "😀")[1].value]);
});

test("an address that is no URL is refused at once", () => {
  for (const wrong of ["127.0.0.1:1", "localhost:1", "ftp://a", "http://", "http://::1:1", "http://a/?b"]) {
    assert.throws(() => new Client(wrong), /is not the URL of a node/);
  }
});

test("a key file may have text around the key", () => {
  const secret = generateKey();
  assert.deepEqual(readKey(`\ufeffnote\n${writeKey(secret)}\nnote\n`), secret);
});

test("a failed lookup names DNS and the host", async (t) => {
  const failure = Object.assign(new Error("getaddrinfo ENOTFOUND"), { code: "ENOTFOUND" });
  t.mock.method(dns, "lookup", (_host, _options, answer) => setImmediate(answer, failure));
  exhaustPatience(t);
  await assert.rejects(new Client("http://node.test:27500").network(), /DNS lookup of node\.test/);
});

for (const framing of ["length", "chunks", "close"]) {
  test(`a response that is cut off (${framing}) is requested again`, live, async (t) => {
    const client = async () => new Client(await proxy(t, { reply: cut(framing, 1) }), { key, network });
    const [receipt, absent] = await Promise.all([
      (await client()).receipt(done.id),
      (await client()).get("typescript never written"),
      (await client()).submit(put(`typescript cut ${framing}`, "once")),
    ]);
    assert.deepEqual([receipt, absent], [await direct.receipt(done.id), null]);
    assert.equal((await all(direct.history(`typescript cut ${framing}`))).length, 1);
  });
}

test("the signed bytes survive responses that are always cut off", live, async (t) => {
  const client = new Client(await proxy(t, { reply: cut("close", Infinity) }), { key, network });
  exhaustPatience(t);
  const error = await client.submit(put("typescript unsettled", "once")).catch((error) => error);
  assert.ok(error instanceof Unsettled, error);
  await direct.send(error.signed);
  assert.equal((await all(direct.history("typescript unsettled"))).length, 1);
});

test("only silence times out, and every node is tried", live, async (t) => {
  const reply = async (response, _status, body) => {
    for (let part = 0; part < 12; part += 1) {
      response.write(body.subarray(Math.floor((part * body.length) / 12), Math.floor(((part + 1) * body.length) / 12)));
      await sleep(100);
    }
    response.end();
  };
  const client = new Client([await listen(t, () => {}), await proxy(t, { reply })], { timeoutMs: 1000 });
  exhaustPatience(t);
  assert.equal((await client.get("typescript proxied")).value, "value");
});

const hasIpv6 = Object.values(networkInterfaces()).some((list) => list.some(({ address }) => address === "::1"));
test("IPv6 literals and later addresses of a name are used", { skip: live.skip || !hasIpv6 }, async (t) => {
  const url = await proxy(t, { host: "::1" });
  const addresses = [
    { address: "127.0.0.2", family: 4 },
    { address: "::1", family: 6 },
  ];
  t.mock.method(dns, "lookup", (_host, _options, answer) => setImmediate(answer, null, addresses));
  for (const base of [url, url.replace("[::1]", "node.test")]) {
    assert.equal((await new Client(base).get("typescript proxied")).value, "value");
  }
});

test("pages are of one height, even if the cursor has none", live, async (t) => {
  const rewrites = { new: (path) => path, old: (path) => path.replace(/(after=\w+)-\d+/, "$1") };
  for (const [name, rewrite] of Object.entries(rewrites)) {
    const keys = Array.from({ length: 101 }, (_, number) => `typescript ${name} ${1000 + number}`);
    await direct.submit(keys.map((key) => put(key, "before")));
    const scan = new Client(await proxy(t, { rewrite })).scan(`typescript ${name} `);
    const first = (await scan.next()).value;
    await direct.submit(put(keys.at(-1), "after"));
    const values = [first, ...(await all(scan))].map(({ value }) => value);
    assert.deepEqual(values, Array(101).fill("before"), name);
  }
});

test("a watch moves on from a pruned node", live, async (t) => {
  const pruned = await listen(t, (_, response) => response.writeHead(404).end('{"code": "not_known_here"}'));
  const events = new Client([pruned, node]).watch({ from: done.height, member: "client" });
  assert.equal((await events.next()).value.data.height, done.height);
  await events.return();
  await assert.rejects(new Client(pruned).watch({ from: "1" }).next(), { code: "not_known_here" });
});

test("a receipt can be fresh", live, async () => {
  const old = await direct.receipt(done.id, { maxAgeMs: 3_600_000 });
  const fresh = await direct.receipt(done.id, { maxAgeMs: 0 });
  assert.notDeepEqual(old, fresh);
  verifyReceipt(fresh, await direct.genesis());
});

test("the default lifetime fits the network", { skip: !QUIPU_SHORT_DIR }, async () => {
  const read = (name) => readFileSync(join(QUIPU_SHORT_DIR, name), "utf8");
  const url = `http://${read("acme/node.toml").match(/^\[http\][^]*?^listen = "(.+?)"/m)[1]}`;
  const key = readKey(read("clerk-acme.key"));
  const write = put("typescript", "short");
  assert.equal((await new Client(url, { key, genesis: read("genesis.toml") }).submit(write)).status, "applied");
  for (const network of [undefined, (await new Client(url).network()).network]) {
    assert.equal((await new Client(url, { key, network }).submit(write)).status, "applied");
    const client = new Client(url, { key, network });
    assert.equal((await client.send(await client.sign([write]))).status, "applied");
    await assert.rejects(client.submit(write, { lifetimeMs: 60_000 }), { code: "expiry_too_far" });
  }
});

test("writes go through while the chain is a day ahead of the clock", live, async (context) => {
  const key = readKey(readFileSync(join(QUIPU_DIR, "client.key"), "utf8"));
  const client = new Client(QUIPU_NODES.split(",")[0], { key });
  await client.submit(put("ts/ahead", "1"));
  const dayAgo = Date.now() - 86_400_000;
  context.mock.method(Date, "now", () => dayAgo);
  assert.equal((await client.submit(put("ts/ahead", "2"))).status, "applied");
});
