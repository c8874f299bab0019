/** Checks of instructions while names and statuses change. QUIPU_PROGRAMS is the folder of `quipu` and `quipu-node`. */

import assert from "node:assert/strict";
import test from "node:test";

import { Asset, Client, Refused, generateKey, publicKey, submitInstructions } from "quipu-client";
import { Ledger } from "quipu-client/testing";

const programs = process.env.QUIPU_PROGRAMS;
const live = { skip: !programs && "QUIPU_PROGRAMS names no folder", timeout: 300_000 };

async function start(t) {
  const ledger = await Ledger.start({ namespaces: { cash: { policy: "assets", controls: true } }, programs });
  t.after(() => ledger.close());
  const mint = new Asset(ledger.client(), "cash", "EUR");
  await mint.define({ decimals: 0 });
  return { ledger, mint };
}

test("an id does not pay again after the name of its payer has passed on", live, async (t) => {
  const { ledger, mint } = await start(t);
  const pay = (asset, id, payer = "development/till") => asset.transfer(1n, { payer, payee: "client", id });
  await mint.open("development/till");
  await mint.issue(9n, { payee: "development/till", id: "organisation" });
  await pay(mint, "first");
  await mint.transfer(1n, { payer: "development/till", payee: "client", id: "scoped", idScope: "account" });

  const key = generateKey();
  await ledger.run("member", "add", "development", publicKey(key), "--role", "writer");
  const member = new Asset(new Client(ledger.urls, { key }), "cash", "EUR");
  await member.open("development/till");
  await mint.issue(9n, { payee: "member:development/till", id: "member" });
  const message = /ambiguous: organisation:development has already used the id first; write member:development or/;
  await assert.rejects(pay(member, "first"), { name: "RangeError", message });
  const hold = { payer: "development", payee: "client", id: "first", deadline: 2 ** 52 };
  await assert.rejects(member.hold(1n, hold), { name: "RangeError", message });
  await assert.rejects(pay(member, "scoped"), /has already used the id till:scoped/);
  await assert.rejects(member.hold(1n, { ...hold, payer: "development/till", idScope: "account" }), { message });
  assert.equal((await pay(member, "first", "organisation:development/till")).repeated, true);
  assert.equal((await pay(member, "first", "member:development/till")).repeated, false);
  assert.equal((await pay(member, "first")).repeated, true);
  await pay(member, "second");
  const { mock } = t.mock.method(member.client, "find");
  const reads = [];
  for (const payer of [undefined, "member:development", "development"]) {
    mock.resetCalls();
    await member.operations.transfer(1n, { payer, payee: "client", id: "third" });
    reads.push(mock.calls.filter((call) => call.arguments[0].includes("/instructions/")).length);
  }
  assert.deepEqual(reads, [0, 0, 1]);
  mock.resetCalls();
  await Promise.all(["a", "b", "c"].map((id) => member.operations.transfer(1n, { payee: "client", id })));
  assert.equal(mock.calls.filter((call) => call.arguments[0].includes("/assets/")).length, 1);

  await ledger.run("member", "revoke", "development");
  const organisation = new Asset(ledger.client(), "cash", "EUR");
  await assert.rejects(pay(organisation, "second"), /member:development has already used the id second/);
});

test("a deadline in microseconds or nanoseconds is refused", live, async (t) => {
  const { operations } = (await start(t)).mint;
  const hold = (deadline) => operations.hold(1n, { payee: "development", id: "unit", deadline });
  const allow = (deadline) => operations.allow(1n, { spender: "development", id: "unit", deadline });
  for (const build of [hold, allow]) {
    await assert.rejects(build(1_799_020_800e6), { name: "RangeError", message: /looks like microseconds/ });
    await assert.rejects(build(1_799_020_800e9), { name: "RangeError", message: /looks like nanoseconds/ });
    for (const deadline of [1_799_020_800_000, 10 ** 15, 2 ** 50, Number.MAX_SAFE_INTEGER]) await build(deadline);
  }
});

test("a transfer right after a take-over does not repeat an issue", live, async (t) => {
  t.mock.method(console, "warn", () => {});
  const { ledger, mint } = await start(t);
  const deposit = { payee: "client/till", id: "deposit" };
  await mint.open("client/till");
  const issued = await mint.issue(1n, deposit);
  const key = generateKey();
  await ledger.run("member", "add", "heir", publicKey(key), "--role", "writer");
  const heir = new Asset(new Client(ledger.urls, { key }), "cash", "EUR");
  await heir.open();
  await mint.setIssuer("member:heir");
  await new Asset(heir.client, "cash", "EUR").acceptIssuer();
  const built = await heir.operations.transfer(1n, deposit);
  assert.equal((await submitInstructions(heir.client, built)).id, issued.id);
  assert.equal((await heir.transfer(1n, deposit)).id, issued.id);
});

test("warnings are about the record that an instruction has really replaced", live, async (t) => {
  t.mock.method(console, "warn", () => {});
  const { ledger, mint } = await start(t);
  const rival = new Asset(ledger.client(), "cash", "EUR");
  const till = "client/till";
  await mint.open(till);
  const submit = mint.client.submit.bind(mint.client);

  /** The warnings of `call`, if the rival's method `first` is applied after its review. */
  async function overtaken(first, call) {
    t.mock.method(mint.client, "submit", (...given) => rival[first](till).then(() => submit(...given)), { times: 1 });
    return String((await call()).warnings ?? "");
  }

  assert.match(await overtaken("freeze", () => mint.freeze(till, { debitsOnly: true })), /frozen in full/);
  assert.match(await overtaken("unfreeze", () => mint.unfreeze(till)), /was not frozen/);
  assert.equal(await overtaken("freeze", () => mint.unfreeze(till)), "");
  assert.match(await overtaken("freeze", () => mint.freeze(till)), /already frozen/);
  assert.equal(await overtaken("setIssuer", () => mint.setIssuer(null)), "");

  // Without the history, the read before sending decides.
  const ask = mint.client.ask.bind(mint.client);
  t.mock.method(mint.client, "ask", (path, ...rest) =>
    path.startsWith("/v1/history/") ? Promise.reject(new Refused(403, {})) : ask(path, ...rest),
  );
  assert.deepEqual((await mint.freeze(till)).warnings, [`${till} was already frozen; one unfreeze ends both freezes`]);
});
