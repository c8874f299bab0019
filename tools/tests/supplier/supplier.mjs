/** The same as `supplier.py`, in the folder of the TypeScript client. */

import assert from "node:assert/strict";
import { readFileSync } from "node:fs";

const quipu = await import(`${process.cwd()}/dist/index.js`);
const [url, token, folder, name, ids] = process.argv.slice(1);
const [key, genesis] = [`${name}.key`, "genesis.toml"].map((file) => readFileSync(`${folder}/${file}`, "utf8"));
const client = new quipu.Client(url, { key: quipu.readKey(key), token, genesis });
const euro = new quipu.Asset(client, "cash", "EUR");

async function first(count, items) {
  const found = [];
  for await (const item of items) if (found.push(item) === count) break;
  return found;
}
const column = (items, field) => items.map((item) => item[field]);

assert.deepEqual(column(await first(9, client.scan("", { namespace: "orders" })), "key"), [`${name}/1`]);
let operations;
// The block of a rival's order may come first.
for await (const { data } of client.watch({ namespace: "orders", from: "1" })) {
  operations = data.operations;
  if (operations) break;
}
assert.deepEqual(column(operations, "key"), [`${name}/1`]);
const payments = column(await first(2, euro.payments({ payee: name, from: "1" })), "payment");
assert.deepEqual(column(payments, "id"), ids.split(","));
assert.deepEqual(column(await first(9, euro.statement(name)), "id"), ids.split(","));

const delivery = JSON.stringify({ order: `${name}/1`, price: 10 });
const done = await client.submit(quipu.put(`${name}/lot`, delivery, "events"), { wait: "certified", precheck: true });
assert(done.certified);
const pay = () => euro.transfer(1n, { payer: name, payee: "farm", id: "fee", wait: "certified" });
assert.deepEqual({ ...(await pay()), repeated: true }, await pay());
await euro.open(`${name}/till`);
assert.equal((await euro.close(`${name}/till`)).warnings, undefined);
