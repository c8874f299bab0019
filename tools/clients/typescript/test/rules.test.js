/** Rules. The Rust test that runs this starts two shards, with rules in `trade`, `cash` and the sharded `default`. */

import assert from "node:assert/strict";
import { readFileSync } from "node:fs";
import { join } from "node:path";
import test from "node:test";

import { Asset, Client, Shards, bucketOf, put, readKey, require, ringOwners } from "quipu-client";

import { IntentRun } from "../dist/intents.js";

const { QUIPU_RULES_NODE: NODE, QUIPU_RULES_DIR: DIR } = process.env;
const live = { skip: !NODE && "QUIPU_RULES_NODE names no network", timeout: 600_000 };
const ORDER = "ts-order";
const NO_ORDER = "The shipment must name an existing order.";

const read = (name) => readFileSync(join(DIR, name), "utf8");
const connect = (key = "net/client.key", options = { genesis: read("net/shard1/genesis.toml") }) =>
  new Client(NODE, { key: readKey(read(key)), ...options });
const shipment = (name, { order = ORDER, status = "booked", namespace = "trade" } = {}) =>
  put(`shipment/ts/${name}`, JSON.stringify({ status, order }), namespace);
const claim = (fields) => async (response) => Response.json({ ...(await response.json()), ...fields });

async function refused(rule, call) {
  const error = await call.catch((error) => error);
  assert.deepEqual([error.detail, error.rule?.name], ["rule_failed", rule], String(error));
  return error;
}

/**
 * `lies` maps a part of a URL to a function that replaces every response to it. The returned function tells what was
 * posted since its last call: `t` for a dry run, and `S` for a signed transaction.
 */
function intercept(t, lies) {
  const [real, posts] = [fetch, []];
  t.mock.method(globalThis, "fetch", async (url, init) => {
    if (init.method === "POST") posts.push(url.endsWith("/try") ? "t" : "S");
    const response = await real(url, init);
    return lies[Object.keys(lies).find((part) => url.includes(part))]?.(response, init) ?? response;
  });
  return () => posts.splice(0).join("");
}

if (NODE) await connect().submit([put(ORDER, "{}", "orders"), put("TS", '{"limit": 500}', "orders")]);

test("no plain value is sent to a private namespace", live, async (t) => {
  const [client, posts] = [connect(), intercept(t, {})];
  const unasked = connect(undefined, { network: (await connect().network()).network });
  const guess = [put("ts-guess", "1", "orders"), require("price", { value: "212" }, "secrets")];
  for (const operations of [[put("price", "212", "secrets")], guess]) {
    await assert.rejects(unasked.submit(operations), { code: "plain_value" });
    for (const call of ["submit", "sign", "declareReads"]) {
      await assert.rejects(client[call](operations), { code: "plain_value" });
    }
  }
  assert.equal(posts(), "");
});

test("the example rules accept and refuse", live, async () => {
  const [client, ben] = [connect(), connect("ben.key")];
  const { rule, message } = await refused("order-exists", client.submit(shipment(1, { order: "none" })));
  assert.deepEqual(rule, { namespace: "trade", name: "order-exists", message: NO_ORDER });
  assert.ok(message.startsWith(`${NO_ORDER} (rule 'order-exists' of namespace trade; transaction `), message);
  await refused("booked-first", ben.submit(shipment(1), { wait: "certified" }));
  for (const { status } of await client.submitMany([shipment(1), shipment(2)])) assert.equal(status, "applied");
  await refused("next-status", client.submit(shipment(1, { status: "in-transit" })));
  await ben.submit(shipment(1, { status: "in-transit" }));

  const invoice = (checker) => put("invoice/ts", JSON.stringify({ maker: "client", amount: 1.5, checker }), "trade");
  await client.submit(invoice());
  await refused("four-eyes", client.submit(invoice("client")));
  const approvals = await ben.submitMany([invoice("ben"), invoice("ben")]);
  assert.deepEqual(approvals.map((one) => one.status ?? one.rule.name).sort(), ["applied", "four-eyes"]);
});

test("only rules that read cost a request", live, async (t) => {
  const [client, unaware, lies] = [connect(), connect(), {}];
  const posts = intercept(t, lies);
  await client.submit(put("ts-plain", "", "orders"));
  await client.submit(shipment("known"));
  await assert.rejects(client.submit([shipment("own"), require("none", "present", "trade")]), { failedOperation: 1 });
  assert.equal(posts(), "StStS");
  await connect(undefined, { network: (await client.network()).network }).submit(shipment("blind"), { wait: "none" });
  assert.equal(posts(), "tS");
  lies["/network"] = claim({ namespaces: [] });
  await unaware.submit(shipment("learnt"));
  await unaware.submit(shipment("remembered"));
  assert.equal(posts(), "StStS");
});

test("reads are declared for signing", live, async (t) => {
  const [client, write] = [connect(), shipment("signed")];
  await assert.rejects(client.send(await client.sign([write])), { detail: "undeclared_read" });
  assert.deepEqual(await client.declareReads(write), [write, require(ORDER, "present", "orders")]);
  const lies = { "/try": () => Response.json({ code: "no_route" }, { status: 404 }) };
  intercept(t, lies);
  assert.deepEqual(await client.declareReads(write), [write]);
  lies["/try"] = claim({ reads: [{}] });
  await assert.rejects(client.submit(write), { name: "BadResponse" });
});

test("reads are declared by a node that refuses the memo", live, async (t) => {
  const older = (response, { body }) =>
    Buffer.from(body).includes('"memo"') ? Response.json({ code: "invalid_request" }, { status: 400 }) : response;
  const posts = intercept(t, { "/try": older });
  await connect().submit(shipment("memo"), { memo: "urgent" });
  assert.equal(posts(), "ttS");
});

test("a changed read is declared again, but not for ever", live, async (t) => {
  const [client, lies] = [connect(), {}];
  const posts = intercept(t, lies);
  lies["/try"] = async (response) => {
    delete lies["/try"];
    await client.submit(put("ts-late", "{}", "orders"));
    return response;
  };
  await client.submit(shipment("late", { order: "ts-late" }));
  assert.equal(posts(), "tSStS");
  await assert.rejects(client.submit(shipment("undeclarable", { order: "" })), { detail: "undeclared_read" });
  assert.equal(posts(), "tSt");
  lies["/try"] = claim({ reads: [{ namespace: "orders", key: ORDER, present: false }] });
  await assert.rejects(client.submit(shipment("never")), { failedOperation: 1 });
  assert.equal(posts(), "tS".repeat(5));
});

test("a false failure is not signed again", live, async (t) => {
  const failure = { status: "failed", reason: "requirement_failed", detail: "undeclared_read", failed_operation: "0" };
  const [client, lies] = [connect(), { "/transactions?": claim({ ...failure, rule: { name: "false" } }) }];
  const posts = intercept(t, lies);
  const { status, rule } = await client.submit(shipment("once"));
  assert.deepEqual([status, rule, posts()], ["applied", undefined, "tS"]);
  lies["/receipt"] = () => new Response("forged");
  await assert.rejects(client.submit(shipment("unproven")), { name: "Failed" });
  assert.equal(posts(), "tS");
});

test("payments are limited, and can be repeated", live, async () => {
  const [asset, payee] = [new Asset(connect(), "cash", "TS"), "client/till"];
  await asset.define({ decimals: 2 });
  await asset.open(payee);
  for (const repeated of [false, true]) assert.equal((await asset.issue("5", { payee, id: "ts" })).repeated, repeated);
  const { rule, message } = await refused("limit", asset.transfer("5.01", { payee, id: "ts-more" }));
  assert.deepEqual([rule.message, message.split(" (")[0]], ["Too much.\u202e", "Too much.\\u{202e}"]);
  await assert.rejects(asset.issue("6", { payee, id: "ts-more", precheck: true }), { name: "PrecheckFailed" });
  await connect().submit(put("TS", '{"limit": 1}', "orders"));
  assert.ok((await asset.issue("5", { payee, id: "ts", precheck: true, wait: "certified" })).repeated);
  await connect().submit(put("TS", '{"limit": 500}', "orders"));
  if (process.env.QUIPU_TEST_ENGINE === "bft") return; // BFT shards are at level 7 from the start.
  await assert.rejects(asset.allow(1n, { spender: "ben", deadline: 2 ** 52, id: "ts-early" }), /protocol level 6/);
});

test("shards and intents", live, async (t) => {
  const [router, namespace] = [new Shards(connect()), "default"];
  const ring = await router.ring();
  const [owners, tags] = [ringOwners(ring), Array.from({ length: 200 }, (_, number) => `{ts${number}}`)];
  const orders = ring.ledgers.map((network) => tags.find((tag) => owners[bucketOf(tag)] === network));
  const book = (name, suffix = "") => orders.map((tag) => shipment(tag + name, { order: tag + suffix, namespace }));

  const { message, intent } = await refused("order-exists", router.apply(book("a")));
  const outcome = `intent ${intent} was aborted, and had no effect`;
  assert.equal(message, `${NO_ORDER} (rule 'order-exists' of namespace default; ${outcome})`);
  await refused("order-exists", router.apply(book("a")[1]));
  for (const operations of [book("a"), book("a")[1]]) {
    await assert.rejects(router.apply(operations, { precheck: true }), { name: "PrecheckFailed", code: "rule_failed" });
  }
  for (const order of orders) await router.put(order, "{}");
  assert.equal((await router.apply(book("a")[1])).intent, null);
  const apart = shipment(orders[0], { order: orders[1], namespace });
  await assert.rejects(router.apply(apart), { code: "read_on_other_shard" });

  const [runs, { run }] = [[], IntentRun.prototype];
  t.mock.method(IntentRun.prototype, "run", async function (timeoutMs) {
    if (runs.push(this.id) === 1) for (const order of orders) await router.put(`${order}late`, "{}");
    return run.call(this, timeoutMs);
  });
  assert.equal((await router.apply(book("b", "late"))).intent, runs[1]);
  await assert.rejects(router.apply([...book("c"), require("none", "present")]), { detail: "condition_failed" });
  assert.equal(runs.length, 3);

  const lies = { "/network": claim({ namespaces: [] }) };
  intercept(t, lies);
  for (const network of ring.ledgers) await (await router.shard(network)).client.network();
  delete lies["/network"];
  t.mock.method(IntentRun.prototype, "confirmDecision", async () => false, { times: 1 });
  await assert.rejects(router.apply(book("d")), { name: "Aborted", detail: "undeclared_read" });
  assert.notEqual((await router.apply(book("d"), { precheck: true })).intent, null);
});
