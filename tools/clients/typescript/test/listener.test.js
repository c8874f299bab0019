/** Watches, unknown namespaces, folders, busy ledgers and the test ledger, with the programs in QUIPU_PROGRAMS. */

import assert from "node:assert/strict";
import { spawn, spawnSync } from "node:child_process";
import { once } from "node:events";
import * as fs from "node:fs";
import { tmpdir } from "node:os";
import { dirname } from "node:path";
import { after, test } from "node:test";
import { setTimeout } from "node:timers/promises";

import { Asset, Client, Shards, put, remove, require, verifyProof, verifyShardProof } from "quipu-client";
import { Ledger } from "quipu-client/testing";

const programs = process.env.QUIPU_PROGRAMS;
const live = { skip: !programs };
const fullTier = { skip: !programs || process.env.QUIPU_TEST_DEPTH !== "full" };
const signal = AbortSignal.timeout(240_000); // a watch that misses an event waits for ever

for (const name of ["NETWORK", "KEY", "CONTACTS", "OUTPUT"]) process.env[`QUIPU_${name}`] = "missing";
const RULES = `rule.bank = { check = "sender.organisation == 'bank'", message = "Only the bank." }
rule.reveal = { prefix = "bid/", check = "time >= new.closes", message = "Too early." }
rule.known = { prefix = "bid/", check = "raw('default', 'lot') != b'sold'", message = "Sold." }
rule.heavy = { prefix = "sum/", check = "new.all(a, new.all(b, new.all(c, true)))", message = "Unbalanced." }`;
const settings = {
  members: { ann: { roles: ["clerk"], organisation: "bank" } },
  namespaces: { loans: { writers: ["role:clerk", "member:client"], policy: "write-once" }, empty: {} },
  rules: { loans: RULES },
};
const shared = programs && (await Ledger.start({ ...settings, programs }));
const ann = shared?.client("ann");
after(() => shared?.close());

async function take(client, count, options) {
  const events = [];
  for await (const { data } of client.watch({ signal, ...options })) if (events.push(data) === count) return events;
}
const first = async (client, options) => (await take(client, 1, options))[0];

async function start(t, options) {
  const ledger = await Ledger.start({ ...options, programs });
  t.after(() => ledger.close());
  return ledger;
}

test("the ledger has the members, policies and rules", live, async () => {
  await ann.submit(put("1", "x", "loans"));
  await assert.rejects(ann.submit(put("1", "y", "loans")), /write-once/);
  await assert.rejects((await Client.fromFolder(shared.folder)).submit(put("2", "x", "loans")), /Only the bank/);
  await assert.rejects(Client.fromFolder("missing"), /quipu network up/);
  assert.throws(() => shared.client("bob"), /only client, ann/);
});

test("a proxy that merges slashes gives no other key's value", live, async (t) => {
  await ann.submit([put("p//q", "double"), put("p/q", "single")]);
  const real = fetch;
  let isOld = true;
  t.mock.method(globalThis, "fetch", async (url, init) => {
    const refusal = { code: "invalid_request", detail: "this route has no parameter 'exact_key'" };
    if (isOld && url.includes("exact_key")) return Response.json(refusal, { status: 400 });
    return real(url.replace(/^([^?]*)%2f%2f/, "$1%2f"), init);
  });
  await assert.rejects(ann.get("p//q"), /a proxy/);
  await assert.rejects(ann.history("p//q").next(), /a proxy/);
  isOld = false;
  assert.equal((await ann.get("p//q")).value, "double");
  assert.equal((await ann.history("p//q").next()).value.value, "double");
});

/** `lies` maps a part of a URL to a function that replaces its responses. Returns the transactions that are sent. */
function intercept(t, lies) {
  const [real, sent] = [fetch, []];
  t.mock.method(globalThis, "fetch", async (url, init) => {
    if (url.includes("/v1/transactions?")) sent.push(init.body);
    const response = await real(url, init);
    return lies[Object.keys(lies).find((part) => url.includes(part))]?.(response) ?? response;
  });
  return sent;
}
const claim = (fields) => async (response) => Response.json({ ...(await response.json()), ...fields });
const refuse = (status, code) => () => Response.json({ code }, { status });
const precheck = true;

test("a precheck sends nothing that would fail", live, async (t) => {
  const { height, position } = await ann.submit(put("held", "1"));
  const [sent, early] = [intercept(t, {}), put("bid/early", '{"closes": 9000000000000}', "loans")];
  const clock = t.mock.method(Date, "now", () => 1e13);
  const refusal = { name: "PrecheckFailed", code: "rule_failed", message: /^Too early.*was not sent/ };
  await assert.rejects(ann.submit(early, { precheck }), refusal);
  clock.mock.restore();
  assert.equal((await ann.submitMany([early], { precheck }))[0].rule.name, "reveal");
  for (const condition of ["absent", { value: "2" }, { version: { height, position: "9" } }]) {
    const operations = [require("held", condition), put("held", "secret")];
    await assert.rejects(ann.submit(operations, { precheck }), { code: "condition_failed" });
  }
  await assert.rejects(ann.submit(early, { precheck: "yes" }), TypeError);
  assert.equal(sent.length, 0);
  const met = ["present", { value: "1" }, { version: { height, position } }].map((one) => require("held", one));
  await ann.submit([...met, remove("held"), require("held", "absent")], { precheck });
});

/** An asset of Ann's mint, in a new namespace. */
async function newAsset(namespace) {
  await shared.run("namespace", "add", namespace, "--policy=assets", "--controls", "--writers=everyone");
  const asset = new Asset(ann, namespace, "EUR");
  await asset.define({ decimals: 2, issuer: "ann/mint" });
  await asset.open();
  return asset;
}

test("a precheck sends nothing that a policy may refuse", live, async (t) => {
  const [asset, single, twice] = [await newAsset("cash"), put("once", "1", "loans"), put("twice", "1", "loans")];
  await shared.run("namespace", "add", "land", "--policy=owned", "--writers=everyone");
  await ann.submit(single, { precheck });
  const sent = intercept(t, {});
  for (const [code, operations] of [
    ["unforeseeable", await asset.operations.transfer("1", { payee: "ann/mint", id: "overdraft" })],
    ["unforeseeable", put("plot", "1", "land")],
    ["policy_failed", single],
    ["policy_failed", [twice, twice]],
    ["policy_failed", remove("once", "loans")],
    ["condition_failed", [put("k", "1"), require("k", { value: "2" })]],
    ["condition_failed", [put("k", "1"), require("plot", "present", "land.owner")]],
  ]) {
    await assert.rejects(ann.submit(operations, { memo: "secret", precheck }), { name: "PrecheckFailed", code });
  }
  assert.equal(sent.length, 0);
});

test("an unknown option may name no other account than the one that is used", live, async (t) => {
  t.mock.method(console, "warn", () => {});
  const [asset, payment] = [await newAsset("till"), { payee: "ann/mint", id: "1" }];
  await asset.issue("1", { payee: "ann", id: "start", from: "ann/mint" });
  const [sent, refusal] = [intercept(t, {}), { name: "TypeError", message: /would not use the account/ }];
  await assert.rejects(asset.transfer("1", { ...payment, from: "ann/savings" }), refusal);
  await assert.rejects(asset.allow("1", { spender: "client", deadline: 1, id: "1", acount: "ann/savings" }), refusal);
  assert.equal(sent.length, 0);
  await asset.transfer("1", { ...payment, from: "ann", amount: "1" });
});

test("a repetition fails if it has been undone", live, async () => {
  const [asset, rules] = [await newAsset("bank"), `${shared.folder}/bank.toml`];
  fs.writeFileSync(rules, 'rule.grants = { on = ["allow"], check = "true", message = "Never." }');
  await shared.run("rules", "set", rules, "--namespace=bank");
  const allow = (limit, options) => asset.allow(limit, { spender: "client", deadline: 2 ** 52, ...options });
  for (const [id, act, undo] of [
    ["allow", (options) => allow("1", options), () => allow("2", { id: "more" })],
    ["revoke", (options) => asset.revoke("client", options), () => allow("1", { id: "again" })],
    ["freeze", (options) => asset.freeze("ann", options), () => asset.unfreeze("ann")],
    ["unfreeze", (options) => asset.unfreeze("ann", options), () => asset.freeze("ann")],
    ["nominate", (options) => asset.setIssuer("ann", options), () => asset.setIssuer(null)],
  ]) {
    for (const repeated of [false, true]) assert.equal((await act({ id })).repeated, repeated);
    await undo();
    await assert.rejects(act({ id }), { name: "Failed", detail: "id_used", message: /since been undone/ });
    await assert.rejects(act({ id, precheck }), { name: "PrecheckFailed", code: "id_used" });
  }
});

for (const [what, lies] of [
  ["the route is missing", { "/try": refuse(404, "no_route") }],
  ["the memo is refused", { "/try": refuse(400, "invalid_request") }],
  ["there is no verdict", { "/try": claim({ verdict: null }) }],
  ["the node's clock is not confirmed", { "max_age=0": refuse(403, "forbidden") }],
]) {
  test(`a precheck fails closed if ${what}`, live, async (t) => {
    const sent = intercept(t, lies);
    await assert.rejects(ann.submit(put("bid/closed", '{"closes": 0}', "loans"), { memo: "m", precheck }));
    assert.equal(sent.length, 0);
  });
}

test("a precheck precedes every attempt", live, async (t) => {
  // The first write outdates a declared read, and the second makes a rule false.
  const thenWrite = (part, value) => async (response) => {
    delete lies[part];
    await ann.submit(put("lot", value));
    return response;
  };
  const lies = { "/state/default/": thenWrite("/state/default/", "open"), "/receipt": thenWrite("/receipt", "sold") };
  const sent = intercept(t, lies);
  t.after(() => ann.submit(remove("lot")));
  const operations = [put("bid/raced", '{"closes": 0}', "loans"), require("race", "absent")];
  await assert.rejects(ann.submit(operations, { precheck }), /Sold.*failed attempt/);
  assert.equal(sent.length, 3);
});

test("an exhausted budget is not reported as the message", live, async (t) => {
  const [heavy, lies] = [put("sum/1", JSON.stringify(Array(40).fill(1)), "loans"), {}];
  const isBudget = ({ message, rule }) => /budget/.test(rule.error) && /^(?!.*Unbalanced).*budget of/.test(message);
  intercept(t, lies);
  await assert.rejects(ann.submit(heavy), isBudget);
  await assert.rejects(ann.submit(heavy, { precheck }), isBudget);
  lies["/try"] = claim({ rule: { namespace: "loans", name: "heavy", message: "Unbalanced." } }); // as an older node
  await assert.rejects(ann.submit(heavy), isBudget);
  lies["/try"] = refuse(503, "busy");
  await assert.rejects(ann.send(await ann.sign(heavy)), { name: "Failed", message: /^Unbalanced/ });
});

test("a watch without options compares its last block", live, async (t) => {
  // The first stream ends after a keep-alive, and the chain has another block 1 from then on.
  let streams = 0;
  let reads = 0;
  const restored = async (response) => {
    const [block] = (await response.json()).blocks;
    return Response.json({ blocks: [++reads === 1 ? block : { ...block, hash: "0".repeat(64) }] });
  };
  const stream = (response) => {
    if (++streams > 1) return response;
    response.body.cancel();
    return new Response("id: 1\n\n", { headers: { "Content-Type": "text/event-stream" } });
  };
  intercept(t, { "/v1/events": stream, "/v1/blocks": restored });
  await assert.rejects(first(ann, {}), { code: "unknown_cursor", message: /another hash/ });
});

test("a watch selects applied writes of a prefix", live, async () => {
  const { height: from } = await ann.submit([require("é/1", "absent"), put("other", ""), put("é/1", "", "loans")]);
  const [failed] = await ann.submitMany([[require("other", "absent"), put("é/1", "")]]);
  const { height, position } = await ann.submit(remove(Uint8Array.of(0xc3, 0xa9, 0x2f, 0xff)));
  const options = { from, namespace: "default", prefix: "é/" };
  const cursors = (await take(ann, 2, { ...options, status: "applied" })).map(({ cursor }) => cursor);
  assert.deepEqual(cursors, [`${height}.${position}`, height]);
  assert.equal((await first(ann, { ...options, status: "failed" })).id, failed.result.id);
  assert.equal((await first(ann, { ...options, progress: true })).cursor, from);
  assert.equal((await first(ann, { from, prefix: "é/" })).height, from);
  assert.ok(Number((await first(ann, { from: "1", namespace: "empty", progress: true })).cursor) >= Number(height));
  await assert.rejects(first(ann, { namespace: "empty", signal: AbortSignal.timeout(50) }), { name: "TimeoutError" });
});

test("a watch resumes inside a block", live, async () => {
  const puts = Array.from({ length: 32 }, (_, number) => put(`many/${number}`, ""));
  let second;
  while (!second) second = (await ann.submitMany(puts)).find(({ position }) => position === "1");
  const { cursor, checkpoint } = await first(ann, { from: second.height });
  for (const after of [cursor, `${checkpoint}\n`]) {
    assert.equal((await first(ann, { from: "1", prefix: "many/", after })).id, second.id);
  }
});

test("a binary key has no bucket", live, async () => {
  const { id } = await ann.submit(put(Uint8Array.of(0, 1, 2), ""));
  assert.equal((await first(ann, { from: "1", prefix: Uint8Array.of(0, 1) })).id, id);
});

test("a signal also ends the checks of a watch", live, async (t) => {
  const [real, controller, aborted] = [fetch, new AbortController(), []];
  t.mock.method(globalThis, "fetch", (url, init) => {
    if (!url.includes("/v1/events")) {
      controller.abort();
      aborted.push(init.signal.aborted);
    }
    return real(url, init);
  });
  const options = { namespace: "empty", after: "1", signal: controller.signal };
  await assert.rejects(first(ann, options), { name: "AbortError" });
  assert.deepEqual(aborted, [true, true]);
});

test("a foreign cursor is refused", live, async () => {
  const causes = { 99999: /ends at/, "1.0": /no such transaction/, [`1@${"0".repeat(64)}`]: /another hash/ };
  for (const [after, message] of Object.entries(causes)) {
    await assert.rejects(first(ann, { after }), { code: "unknown_cursor", message });
  }
  for (const after of ["", "1.", "1@ab", 17.1]) await assert.rejects(first(ann, { after }), /after must be/);
});

test("a watch resumes after the last pruned block", live, async (t) => {
  const [real, pruned] = [fetch, Response.json({ code: "not_known_here" }, { status: 404 })];
  t.mock.method(globalThis, "fetch", async (url, init) => (url.includes("/v1/blocks") ? pruned : real(url, init)));
  assert.equal((await first(ann, { after: "1" })).height, "2");
});

test("an unknown namespace does not look empty", live, async (t) => {
  const { mock } = t.mock.method(console, "warn", () => {});
  for (const read of [
    (client, namespace) => client.get("k", { namespace }),
    (client, namespace) => client.get(".", { namespace }),
    async (client, namespace) => (await client.scan("", { namespace }).next()).value,
    async (client, namespace) => (await client.history("k", namespace).next()).value,
    async (client, namespace) => !(await first(client, { namespace, progress: true })),
  ]) {
    mock.resetCalls();
    assert.ok(!(await read(ann, "empty")));
    await assert.rejects(read(ann, "emty"), { code: "unknown_namespace" });
    const lenient = new Client(shared.urls);
    assert.ok(!(await read(lenient, "emty")) && !(await read(lenient, "emty")));
    assert.equal(mock.callCount(), 1);
    assert.match(mock.calls[0].arguments[0], /no namespace 'emty'/);
  }
});

for (const [what, tier, end, killedBy] of [
  ["is killed", live, "process.kill(0, 9)", "SIGKILL"],
  ["does not close its ledger", fullTier, "", null],
]) {
  test(`a test that ${what} ends, and leaves nothing`, tier, async () => {
    const script = `import { Ledger } from "quipu-client/testing";
      const { folder, urls } = await Ledger.start({ programs: process.env.QUIPU_PROGRAMS });
      process.stdout.write(folder + " " + urls[0], () => { ${end} });`;
    const words = [process.execPath, "--input-type=module", "-e", script];
    const done = spawnSync("setsid", words, { encoding: "utf8", timeout: 120_000 });
    assert.equal(done.signal, killedBy, done.stderr);
    const [folder, url] = done.stdout.split(" ");
    while (fs.existsSync(dirname(folder))) await setTimeout(20, null, { signal });
    await assert.rejects(fetch(url), ({ cause }) => cause.code === "ECONNREFUSED");
  });
}

test("a failed set-up says why, and leaves nothing", live, async (t) => {
  const usual = tmpdir();
  const folder = (process.env.TMPDIR = fs.mkdtempSync(`${usual}/set-up-`));
  t.after(() => (process.env.TMPDIR = usual));
  await assert.rejects(Ledger.start({ programs: folder }), /install Quipu/);
  await assert.rejects(Ledger.start({ members: "ann" }), /list of strings/);
  await assert.rejects(Ledger.start({ members: { ann: { role: "clerk" } } }), /any of roles/);
  await assert.rejects(Ledger.start({ members: { client: { roles: ["a"] } } }), /always exists/);
  await assert.rejects(Ledger.start({ rules: { default: "no.toml" }, programs }), /CommandFailed.*no.toml/);
  await assert.rejects(Ledger.start({ nodes: 0, programs }), /network up.*--nodes/);
  assert.deepEqual(fs.readdirSync(folder), []);
  fs.rmdirSync(folder);
});

test("a running watch notices a restored chain", fullTier, async (t) => {
  const ledger = await start(t);
  const [client, copy] = [ledger.client(), `${ledger.folder}.copy`];
  await ledger.run("network", "down");
  await assert.rejects(Client.fromFolder(ledger.folder), /quipu network up/);
  fs.cpSync(ledger.folder, copy, { recursive: true });
  await ledger.run("network", "up", "--detach");
  const lost = await client.submit(put("k", "lost"));
  const events = client.watch({ from: lost.height, signal });
  assert.equal((await events.next()).value.data.id, lost.id);
  await ledger.run("network", "down");
  fs.rmSync(ledger.folder, { recursive: true });
  fs.renameSync(copy, ledger.folder);
  await ledger.run("network", "up", "--detach");
  for (const value of "123456") await client.submit(put("k", value));
  await assert.rejects(Promise.all([events.next(), events.next(), events.next()]), /another hash/);
});

test("a watch resumes on another node", fullTier, async (t) => {
  const [ledger, ids] = [await start(t, { members: ["client"], nodes: 3 }), []];
  for (const value of "12") ids.push((await ledger.client().submit(put("k", value))).id);
  const [, { checkpoint }] = await take(ledger.client(), 2, { from: "1", prefix: "k" });
  await ledger.run("network", "stop", "node1");
  assert.equal((await first(await Client.fromFolder(ledger.folder), { prefix: "k", after: checkpoint })).id, ids[1]);
});

test("a prefix matches the keys of a shard", fullTier, async (t) => {
  const ledger = await start(t, { members: ["ann"], shards: 2 });
  await new Shards(ledger.client("ann")).apply(Array.from({ length: 40 }, (_, seat) => put(`seat/${seat}`, "free")));
  const { mock } = t.mock.method(console, "warn", () => {});
  for (const folder of [ledger.folder, `${ledger.folder}/shard2`]) {
    const event = await first(await Client.fromFolder(folder), { from: "1", namespace: "default", prefix: "seat/" });
    assert.ok(event.operations.some(({ value }) => value === "free"));
  }
  assert.match(mock.calls[1].arguments[0], /only one shard/);
});

test("a watch works through a gateway", fullTier, async (t) => {
  const ledger = await start(t, { namespaces: ["shop"], shards: 2 });
  await new Shards(ledger.client()).apply(Array.from({ length: 40 }, (_, seat) => put(`seat/${seat}`, "free")));
  const later = await ledger.client().submit(put("seat/1", "", "shop"));
  const [home, tokens] = [`${ledger.folder}/gateway`, {}];
  for (const name of ["default", "shop"]) {
    const grant = [`--key=${ledger.keyFile("client")}`, "--access=read", `--namespace=${name}`, "--namespace=shop"];
    tokens[name] = (await ledger.run("gateway", "token", "add", name, "--dir", home, ...grant)).trim();
  }
  const words = ["gateway", "--network", ledger.folder, "--dir", home, "--listen=127.0.0.1:0"];
  const gateway = spawn(`${programs}/quipu`, words, { stdio: ["ignore", "pipe", "inherit"], env: {} });
  t.after(() => gateway.kill("SIGKILL"));
  const [url] = /http\S+/.exec(await once(gateway.stdout, "data", { signal }));
  const event = await first(new Client(url, { token: tokens.default }), { from: "1", prefix: "seat/" });
  assert.ok(Number(event.height) < Number(later.height));
  const limited = new Client(url, { token: tokens.shop });
  await assert.rejects(first(limited, { namespace: "shop", after: "99999" }), { code: "unknown_cursor" });
});

/** Sends a transaction every 20 ms during `work`, so that the leader never pauses to add an empty block. */
async function steadily(client, operations, work) {
  let isDone = false;
  const write = async () => {
    for (let number = 0; !isDone; number += 1) {
      // The response may have the outcome already.
      await client.submit(await operations(number), { wait: "none" }).catch((error) => assert.ok(error.result, error));
      await setTimeout(20);
    }
  };
  await Promise.all([write(), work().finally(() => (isDone = true))]);
}

const uncertified = (detail = "that state is not certified yet") =>
  Response.json({ code: "not_certified", detail }, { status: 409 });

/** Calls `act` with the `at` of each request for a proof. It may return a response in place of the node's. */
function beforeProofs(t, act) {
  const real = fetch;
  t.mock.method(globalThis, "fetch", async (url, init) => {
    const scripted = url.includes("/v1/proof/") && (await act(new URL(url).searchParams.get("at")));
    return scripted || real(url, init);
  });
}

test("on a busy ledger", live, async (t) => {
  const rules = {
    bids: 'rule.open = { check = "time < 4102444800000", message = "Closed." }',
    cash: 'rule.grants = { on = ["allow"], check = "new.limit <= 50000", message = "Too generous." }',
  };
  const ledger = await start(t, { members: ["bob"], namespaces: { bids: {}, cash: { policy: "assets" } }, rules });
  const client = ledger.client();
  const zero = await client.genesis();
  const [euro, bob] = ["client", "bob"].map((name) => new Asset(ledger.client(name), "cash", "EUR"));
  await euro.define({ decimals: 2 });
  await bob.open();
  const debit = (id) => ({ payer: "client", payee: "bob", id });
  const left = async () => (await euro.allowances().next()).value?.left;

  /** Grants Bob `limit`. He gets one of his `draws` in before each of the owner's transactions. */
  async function allow(limit, id, draws = []) {
    const send = euro.client.send.bind(euro.client);
    const { mock } = t.mock.method(euro.client, "send", async (...given) => {
      if (draws.length > 0) await bob.draw(draws.shift(), debit(`${id}-${draws.length}`));
      return send(...given);
    });
    return euro.allow(limit, { spender: "bob", deadline: 2 ** 52, id }).finally(() => mock.restore());
  }

  const load = (number) => put(`load/${number}`, "x");
  await steadily(ledger.client(), load, async () => {
    await t.test("a proof covers the last write", async () => {
      await client.submit(put("last", "written"));
      assert.equal(verifyProof(await client.proof("last"), zero, "last").value, "written");
    });

    await t.test("a proof at a fixed height has a time", async (t) => {
      await client.submit(put("price", "1"));
      const changes = [put("price", "2")];
      // Each requested height becomes older than the newest certificate, and the key changes once.
      beforeProofs(t, async (at) => {
        if (at === null) return uncertified();
        await client.submit(changes.pop() ?? put("other", ""), { wait: "certified" });
      });
      for (const [key, value] of Object.entries({ price: "2", absent: null })) {
        const proof = await client.proof(key, { maxAgeMs: 0 });
        assert.equal(verifyProof(proof, zero, key, { maxAgeMs: 240_000 }).value, value);
      }
    });

    await t.test("a fixed height does not move, and is not the only request", async (t) => {
      const asked = [];
      beforeProofs(t, (at) => asked.push(at) < 5 && uncertified());
      await client.proof("k");
      assert.notEqual(asked[1], null);
      assert.deepEqual(asked.slice(0, 5), [null, asked[1], null, asked[1], null]);
    });

    await t.test("no height stands in for a fresh block", async (t) => {
      const asked = [];
      const stale = uncertified("the network has certified no block in the last 0 s");
      beforeProofs(t, (at) => (asked.push(at) === 1 ? stale : refuse(403, "forbidden")()));
      await assert.rejects(client.proof("k", { maxAgeMs: 0 }), { code: "forbidden" });
      assert.deepEqual(asked, [null, null]);
    });

    await t.test("a precheck and a balance get their proofs", async (t) => {
      const { height } = await euro.issue(3n, { payee: "bob", id: "proven" });
      beforeProofs(t, (at) => at === null && uncertified());
      await client.submit(put("bid", "12", "bids"), { precheck });
      for (const demand of [{ at: height }, { maxAgeMs: 240_000 }]) {
        assert.equal((await euro.provenBalance("bob", zero, demand)).available, "3.00");
      }
    });

    await t.test("draws during a grant count against its limit", async () => {
      await allow(400n, "first");
      await assert.rejects(allow(501n, "refused", [1n, 2n]), /Too generous/);
      assert.equal(await left(), "397.00");
      assert.equal((await allow(50n, "lower", [10n, 20n])).repeated, false);
      assert.equal((await allow(50n, "lower")).repeated, true);
      assert.equal(await left(), "20.00");
      await allow(5n, "lowest", [2n, 3n]);
      await assert.rejects(allow(5n, "lowest"), /now revoked/);
      assert.equal(await left(), undefined);
    });

    await t.test("an allowance is lowered while the spender draws", async () => {
      await allow(400n, "usage");
      const draw = (number) => bob.operations.draw("0.01", debit(`usage-${number}`));
      await steadily(bob.client, draw, async () => {
        for (let limit = 59n; limit >= 50n; limit -= 1n) await allow(limit, `limit-${limit}`);
      });
      assert.ok(Number(await left()) <= 50);
    });
  });
});

test("shards keep the height that they wait for", fullTier, async (t) => {
  const shards = new Shards((await start(t, { shards: 2 })).client());
  const seats = new Map();
  for (let seat = 0; seat < 20; seat += 1) seats.set((await shards.shardOf(`seat/${seat}`)).network, `seat/${seat}`);
  const asked = new Set();
  // Each height is refused once, while both shards grow.
  beforeProofs(t, async (at) => {
    if (at === null) return uncertified();
    if (asked.has(at)) return null;
    asked.add(at);
    for (const key of seats.values()) await shards.put(`{${key}}/note`, "");
    return uncertified();
  });
  await shards.apply([...seats.values()].map((key) => put(key, "sold")));
  const { shard, data } = await shards.proof("seat/0", { maxAgeMs: 0 });
  assert.notEqual(verifyShardProof(data, await shard.client.genesis(), "seat/0").time, null);
});
