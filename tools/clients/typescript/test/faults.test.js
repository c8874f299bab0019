/** Nodes that answer badly: each answer is a status with its JSON and any headers, or null where the connection is cut. */

import assert from "node:assert/strict";
import { execFileSync } from "node:child_process";
import { createServer } from "node:http";
import { createServer as createSecureServer } from "node:https";
import test from "node:test";

import { Client, Refused, Unsettled, generateKey, put } from "quipu-client";

const NOT_FOUND = [404, { code: "not_found" }];
const NOT_KNOWN = [404, { code: "not_known_here" }];
const BUSY = [503, { code: "busy" }];
const FORBIDDEN = [403, { code: "not_permitted" }];

/** Gives these answers, the last one for ever. */
async function node(t, ...answers) {
  const server = createServer(async (request, response) => {
    for await (const _ of request);
    const answer = answers.length > 1 ? answers.shift() : answers[0];
    if (answer === null) return request.socket.destroy();
    response.writeHead(answer[0], answer[2]).end(JSON.stringify(answer[1]));
  });
  await new Promise((listens) => server.listen(0, "127.0.0.1", listens));
  t.after(() => server.close().closeAllConnections());
  return `http://127.0.0.1:${server.address().port}`;
}

test("what one node does not have another is asked for", async (t) => {
  const [short, long, sure] = [await node(t, NOT_KNOWN), await node(t, [200, { value: "old" }]), await node(t, NOT_FOUND)];
  assert.deepEqual(await new Client([short, long]).get("key", { at: "1" }), { value: "old" });
  assert.equal(await new Client([short, sure]).get("key", { at: "1" }), null);
  const isLacking = (error) => error instanceof Refused && error.code === "not_known_here";
  await assert.rejects(new Client([short, short]).get("key", { at: "1" }), isLacking);
});

test("a node of another network is not believed", async (t) => {
  const [network, foreign] = ["00".repeat(32), { "Quipu-Network": "11".repeat(32) }];
  const own = await node(t, [200, { value: "ours" }, { "Quipu-Network": network }]);
  for (const answer of [[200, { value: "theirs" }], NOT_FOUND]) {
    const other = await node(t, [...answer, foreign]);
    assert.deepEqual(await new Client([other, own], { network }).get("key"), { value: "ours" });
    await assert.rejects(new Client(other, { network, timeoutMs: 200 }).get("key"), /belongs to another network/);
  }
});

test("a node that sends no network id is asked for it once", async (t) => {
  const [network, older] = ["00".repeat(32), { "Cross-Origin-Resource-Policy": "same-origin" }];
  const own = await node(t, [200, { value: "ours" }, older], [200, { network }, older], [200, { value: "again" }, older]);
  const other = await node(t, [200, { value: "theirs" }, older], [200, { network: "11".repeat(32) }, older]);
  const client = new Client([other, own], { network });
  assert.deepEqual([await client.get("key"), await client.get("key")], [{ value: "ours" }, { value: "again" }]);
});

/** Shows a certificate that nobody trusts; its URL, and how many have connected. */
async function stranger(t) {
  const made = "req -x509 -newkey ec -pkeyopt ec_paramgen_curve:P-256 -nodes -subj /CN=node -keyout - -out -";
  const pem = execFileSync("openssl", made.split(" "), { stdio: ["ignore", "pipe", "ignore"] });
  const server = createSecureServer({ key: pem, cert: pem });
  const seen = { connections: 0 };
  server.on("connection", () => (seen.connections += 1));
  await new Promise((listens) => server.listen(0, "127.0.0.1", listens));
  t.after(() => server.close());
  return [`https://127.0.0.1:${server.address().port}`, seen];
}

test("a node whose certificate nobody trusts is asked once", async (t) => {
  const [url, seen] = await stranger(t);
  const client = new Client(url, { key: generateKey(), network: "00".repeat(32) });
  const isUntrusted = (error) => /CERT/.test(error.cause.code);
  await assert.rejects(client.submit(put("key", "value")), isUntrusted);
  await assert.rejects(client.watch().next(), isUntrusted);
  assert.equal(seen.connections, 2);
});

test("a node that is trusted is waited for beside one that is not", async (t) => {
  const [untrusted] = await stranger(t);
  const busy = await node(t, BUSY, BUSY, [200, { value: "there" }]);
  assert.deepEqual(await new Client([untrusted, busy]).get("key"), { value: "there" });
});

test("what may have arrived is never said to be refused", async (t) => {
  const signer = new Client("http://127.0.0.1:1", { key: generateKey(), network: "00".repeat(32) });
  const signed = await signer.sign([put("key", "value")]);
  const isUnsettled = (error) => error instanceof Unsettled && error.signed === signed;
  await assert.rejects(new Client(await node(t, null, BUSY, FORBIDDEN)).send(signed), isUnsettled);
  await assert.rejects(new Client(await node(t, BUSY, FORBIDDEN)).send(signed), Refused);
});
