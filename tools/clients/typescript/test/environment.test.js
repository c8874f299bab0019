/** The client behind proxies and with servers that are no nodes. */

import assert from "node:assert/strict";
import { createServer } from "node:http";
import test from "node:test";

import { Client } from "quipu-client";

const SIGNED = new Uint8Array(100);

/** Starts a server with one answer, and returns its URL. */
async function serve(t, status, body, headers = {}, before = () => {}) {
  const server = createServer((request, response) => {
    before();
    request.resume();
    response.writeHead(status, headers).end(typeof body === "string" ? body : JSON.stringify(body));
  });
  await new Promise((listens) => server.listen(0, "127.0.0.1", listens));
  t.after(() => server.close().closeAllConnections());
  return `http://127.0.0.1:${server.address().port}`;
}

/** Makes each pause of the client take no time, and advance the clock by `stepMs`. */
function skipPauses(t, stepMs) {
  const [clock, real] = [{ now: 0 }, setTimeout];
  t.mock.method(Date, "now", () => clock.now);
  t.mock.method(globalThis, "setTimeout", (call, ms, ...rest) => {
    if (ms === 500) clock.now += stepMs;
    return real(call, ms === 500 ? 0 : ms, ...rest);
  });
  return clock;
}

test("a refused transaction is not sent again just before the deadline", async (t) => {
  const [clock, sent] = [skipPauses(t, 500), []];
  for (const code of ["busy", "disk_full"]) {
    clock.now = 0;
    const client = new Client(await serve(t, 503, { code }, {}, () => sent.push(clock.now)));
    await assert.rejects(client.send(SIGNED), { name: "Refused", code });
    assert.equal(sent.at(-1), 29_000);
  }
});

test("a malformed answer does not end the wait for a busy node", async (t) => {
  const clock = skipPauses(t, 5_000);
  const client = new Client([await serve(t, 200, {}), await serve(t, 503, { code: "busy" })]);
  await assert.rejects(client.get("k"), /malformed|503/);
  assert.ok(clock.now > 30_000);
});

test("a server's TLS alert does not prove that a transaction has not arrived", async (t) => {
  const client = new Client(await serve(t, 200, {}), { genesis: "00".repeat(32) });
  const cause = { code: "ERR_SSL_SSLV3_ALERT_BAD_CERTIFICATE" };
  t.mock.method(globalThis, "fetch", () => Promise.reject(new TypeError("fetch failed", { cause })));
  await assert.rejects(client.send(SIGNED), /Unsettled.*client certificate/);
  cause.code = "CERT_HAS_EXPIRED";
  await assert.rejects(client.send(SIGNED), /TypeError.*CERT_HAS_EXPIRED/);
});

test("a proxy's answers are named", async (t) => {
  skipPauses(t, 60_000);
  const login = await serve(t, 200, "<h1>Sign in", { "Content-Type": "text/html" });
  const client = new Client(await serve(t, 302, "", { Location: login }));
  await assert.rejects(client.receipt("00"), /Sign in.*text\/html.*redirected to/);
  await assert.rejects(client.watch().next(), /BadResponse.*event stream.*text\/html/);
  await assert.rejects(new Client(await serve(t, 502, "")).send(SIGNED), /Unsettled.*Bad Gateway.*proxy/);
  await assert.rejects(new Client(await serve(t, 407, "")).network(), /407/);
});

test("the failure of each node is named", async (t) => {
  skipPauses(t, 60_000);
  const cut = await serve(t, 200, "{", { "Content-Length": 9, Connection: "close" });
  await assert.rejects(new Client([cut.replace("http", "https"), cut]).network(), /TLS handshake.*is cut off/);
  assert.throws(() => new Client(cut, { token: "a\nb" }), /a token must be one line/);
});

test("a watch logs an outage once, and names a malformed event", async (t) => {
  skipPauses(t, 0);
  const { mock } = t.mock.method(console, "warn", () => {});
  t.mock.method(globalThis, "fetch", async () => new Response("", { status: 502 }), { times: 3 });
  const client = new Client(await serve(t, 200, "event: block\ndata: 7\n\n"));
  await assert.rejects(client.watch().next(), /an event from .* is malformed/);
  assert.equal(mock.callCount(), 1);
});

test("any malformed field is named, and the next node is asked", async (t) => {
  const [valid, page] = [{ height: "1", next: null, entries: [{ version: { height: "1" } }] }, {}];
  const [broken, healthy] = [await serve(t, 200, page), await serve(t, 200, valid)];
  const client = new Client(broken);
  await assert.rejects(client.get("k"), /BadResponse.*malformed: value/);
  await assert.rejects(client.send(SIGNED), /Unsettled.*malformed: id/);
  for (const field of Object.keys(valid)) {
    for (const junk of [undefined, true, 1.5, {}, [null], [{ version: { height: "x" } }]]) {
      Object.assign(page, valid, { [field]: junk });
      await assert.rejects(client.history("k").next(), new RegExp(`malformed: ${field}`));
    }
  }
  assert.deepEqual((await new Client([broken, healthy]).history("k").next()).value, valid.entries[0]);
});
