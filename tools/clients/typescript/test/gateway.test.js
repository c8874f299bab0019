/** A client that has the genesis, behind a gateway that lies about the answers of a real node. */

import assert from "node:assert/strict";
import { readFileSync } from "node:fs";
import { join } from "node:path";
import test from "node:test";

import { Asset, Client, Failed, OwnedKeys, Unsettled, instructionsIn, put, readKey, require } from "quipu-client";

import { Source, u64 } from "../dist/encoding.js";
import { TransactionBody, readHeader } from "../dist/ledger.js";
import { Directory } from "../dist/owners.js";
import { Attested } from "../dist/receipt.js";
import { Instruction, InstructionId } from "../dist/records.js";
import { withError } from "../dist/rules.js";
import { LOCKED, claim, refuse, startGateway } from "./gateway.js";

const { QUIPU_NODES, QUIPU_DIR } = process.env;
const live = { skip: !QUIPU_NODES && "QUIPU_NODES names no network" };
const node = QUIPU_NODES?.split(",")[0];
const key = node && readKey(readFileSync(join(QUIPU_DIR, "client.key"), "utf8"));
const genesis = node && readFileSync(join(QUIPU_DIR, "genesis.toml"), "utf8");
const direct = node && new Client(node, { key, genesis });
const write = put("typescript gateway", "once");
const TIME_PROOF = Buffer.from("quipu membership proof, format 1").toString("hex");

/** A client whose gateway starts to lie after the lookups that precede a first write. */
async function behind(t, lies, ...others) {
  const gateway = await startGateway(t, node);
  const client = new Client([gateway.url, ...others], { key, genesis });
  await client.sign([write]);
  Object.assign(gateway.lies, lies);
  return Object.assign(client, { gateway });
}

test("payments are found although a gateway has removed operations", async (t) => {
  const transfer = (...names) => {
    const [payer, payee] = names.map((name) => ({ owner: ["member", name], label: null }));
    const value = Instruction.write({ asset: "EUR", action: ["transfer", { payer, payee, amount: 1n }] });
    return put(InstructionId.write({ owner: payer.owner, id: "invoice" }), value, "cash");
  };
  const shown = [transfer("ann", "eve"), transfer("cat", "bob")];
  const operations = shown.map(([kind, fields]) => ({ kind, ...fields }));
  for (const hidden of [[], [put("key", "value", "hidden")]]) {
    const client = new Client("http://127.0.0.1:1");
    const data = { status: "applied", operations, instructions: instructionsIn([...hidden, ...shown]) };
    t.mock.method(client, "watch", () => [{ kind: "transaction", data }]);
    const found = [];
    for await (const { payment } of new Asset(client, "cash", "EUR").payments({ payee: "member:bob" })) {
      found.push([payment.from, payment.to]);
    }
    assert.deepEqual(found, [["cat", "bob"]]);
  }
});

test("an exhausted budget is recognised by its code or else by its text", () => {
  const errors = [{ error: "reworded", error_code: "budget_exhausted" }, { error: "the budget of steps is exhausted" }];
  const refusing = { namespace: "default", name: "limit", message: "Too much." };
  for (const error of errors) {
    const rule = withError(refusing, { rule: { ...refusing, ...error } });
    assert.match(new Failed({ id: "00", reason: "requirement_failed", rule }).message, new RegExp(`^${error.error}`));
  }
});

test("an unknown parameter is recognised by its field or else by its text", async (t) => {
  const responses = [];
  t.mock.method(globalThis, "fetch", async () => responses.shift());
  const client = new Client("http://127.0.0.1:1");
  for (const problem of [{ unknown_parameter: "exact_key" }, { detail: "this route has no parameter 'exact_key'" }]) {
    const refusal = () => Response.json({ code: "invalid_request", ...problem }, { status: 400 });
    responses.push(refusal(), Response.json({ code: "not_found" }, { status: 404 }), refusal());
    assert.equal(await client.get("a//b"), null);
    await assert.rejects(client.history(".").next(), /cannot ask a node of this release/);
  }
});

test("a key with a zero byte is sent in the query", async (t) => {
  const absent = async () => Response.json({ code: "not_found" }, { status: 404 });
  const { mock } = t.mock.method(globalThis, "fetch", absent);
  await new Client("http://127.0.0.1:1").get("a\0b");
  assert.match(String(mock.calls[0].arguments[0]), /\/default\/-\?exact_key=%61%00%62/);
});

test("a rejected expiry is not signed again, and a false time is not followed", live, async (t) => {
  function postdate(data) {
    const { header } = readHeader(Attested.read(new Source(data.subarray(1))).footing.header);
    data.set(u64.write(2n ** 41n), data.indexOf(u64.write(header.time)));
    return [200, data];
  }
  for (const code of ["expired", "expiry_too_far"]) {
    const lies = { "/blocks?": claim({ blocks: [{ time: 2 ** 41 }] }), "/network": claim({ max_lifetime_ms: 1e5 }) };
    const client = await behind(t, { POST: refuse(422, code), [TIME_PROOF]: postdate, ...lies });
    await assert.rejects(client.submit(write), { code });
    assert.equal(client.gateway.signed.size, 1);
    assert.ok(TransactionBody.read(new Source(await client.sign([write]))).expires_at <= Date.now() + 50_000);
  }
});

test("the receipt overrules a false outcome", live, async (t) => {
  let client = await behind(t, { POST: claim({ ...LOCKED, height: "0" }) });
  const { id, height, detail } = await client.submit(write);
  assert.deepEqual([client.gateway.signed.size, height, detail], [1, (await direct.transaction(id)).height, undefined]);
  client = await behind(t, { POST: claim({ status: "applied", reason: null, failed_operation: null }) });
  const attempt = client.submit(require("never written", "present"), { wait: "certified" });
  await assert.rejects(attempt, /requirement_failed at operation 0/);
});

test("nothing is certified or signed again without a valid receipt", live, async (t) => {
  const { result } = await direct.submit(require("never written", "present")).catch((error) => error);
  const other = await direct.receipt(result.id);
  for (const lie of [() => [200, other], (data) => [200, data.fill(0, data.length - 9)]]) {
    await assert.rejects((await behind(t, { "/receipt": lie })).submit(write, { wait: "certified" }), Unsettled);
    const client = await behind(t, { POST: claim(LOCKED), "/receipt": lie });
    await assert.rejects(client.submit(write), Failed);
    assert.equal(client.gateway.signed.size, 1);
  }
  const withHonestNode = await behind(t, { "/receipt": () => [200, other] }, node);
  assert.equal((await withHonestNode.submit(write, { wait: "certified" })).certified, true);
  assert.equal((await (await behind(t, { POST: claim({ certified: true }) })).submit(write)).certified, false);
});

test("a false race for a claim is not signed again", live, async (t) => {
  const keys = new OwnedKeys(await behind(t, { POST: claim({ status: "failed", failed_operation: "0" }) }), "default");
  t.mock.method(keys.operations, "put", () => [require("never written", "absent"), write]);
  assert.deepEqual([(await keys.put("key", "once")).status, keys.client.gateway.signed.size], ["applied", 1]);
});

test("withholding block 0 does not switch verification off", live, async (t) => {
  const { url, lies } = await startGateway(t, node, { "/blocks/0": refuse(404, "not_found") });
  const client = new Client(url, { key, genesis });
  const signed = await client.sign([write]);
  lies["/blocks/0"] = () => [200, "forged"];
  await assert.rejects(client.send(signed, "certified"), Unsettled);
});

test("each write is one request, also while the chain is ahead", live, async (t) => {
  const clock = t.mock.method(Date, "now");
  for (const now of [Date.now(), Date.now() - 86_400_000]) {
    clock.mock.mockImplementation(() => now);
    const client = await behind(t, {});
    client.gateway.requests.length = 0;
    await client.submit(write);
    await client.submitMany([write, write]);
    assert.deepEqual(client.gateway.requests, ["POST", "POST", "POST"]);
  }
});

test("writes read the members only from a node that cannot leave them out", live, async (t) => {
  const { network } = await direct.network();
  const older = () => Response.json({ code: "invalid_request" }, { status: 400 });
  const [real, asked] = [fetch, []];
  let isOlder;
  t.mock.method(globalThis, "fetch", async (url, init) => {
    const { pathname, search } = new URL(url);
    if (pathname === "/v1/network") asked.push(search);
    return isOlder && search === "?members=false" ? older() : real(url, init);
  });
  for (isOlder of [false, true]) {
    for (const options of [{}, { network }, { genesis }]) {
      const results = await new Client(node, { key, ...options }).submitMany([write, write, write]);
      assert.deepEqual(results.map(({ status }) => status), ["applied", "applied", "applied"]);
      const once = isOlder ? ["", "?members=false"] : ["?members=false"];
      // To verify block 0, the client also reads the network's name.
      assert.deepEqual(asked.splice(0).sort(), options.genesis ? [...once, ...once].sort() : once);
    }
  }
});

test("members are downloaded again only if the copy is wrong", live, async (t) => {
  const { url, requests } = await startGateway(t, node, { "/network": claim({ members: [] }) });
  const directory = new Directory(new Client(url, { key }));
  await assert.rejects(directory.signer(), /is not a member's/);
  assert.deepEqual((await directory.signer()).member, ["member", "client"]);
  requests.length = 0;
  assert.deepEqual([await directory.listedOwner("client"), requests], [["member", "client"], ["GET"]]);
});

test("a client without a genesis warns once", live, async (t) => {
  const { mock } = t.mock.method(console, "warn", () => {});
  const { url, signed } = await startGateway(t, node, { POST: claim(LOCKED) });
  await new Client(url, { key }).submit(write, { wait: "certified" });
  assert.deepEqual([mock.callCount(), signed.size], [1, 2]);
});

test("a wrong genesis is refused", live, () => {
  const network = "00".repeat(32);
  for (const wrong of [3, "", "net/genesis.toml", `${genesis}\nnetwork = "${network}"`]) {
    assert.throws(() => new Client(node, { genesis: wrong }), /genesis must be/);
  }
  assert.throws(() => new Client(node, { genesis, network }), /the genesis is of network/);
});
