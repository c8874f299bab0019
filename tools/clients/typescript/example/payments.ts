/**
 * Payments between members, with a refused theft, a retry and a receipt. Usage: node payments.js URL NETWORK_ID ASSET
 *
 * The first of these commands prints the URL and the id:
 *
 *     quipu network up --nodes 1 --dir net --detach
 *     export QUIPU_NETWORK=net
 *     for name in mint alice bob; do quipu key generate $name.key; quipu member add $name $name.key; done
 *     quipu namespace add cash --policy assets --writers everyone
 */
import { readFileSync } from "node:fs";
import { Asset, Client, Failed, readKey, verifyPayments } from "quipu-client";

const [url = "", network = "", name = ""] = process.argv.slice(2);

// In production, each party runs its own program and holds only its own key.
const connect = (member: string) =>
  new Client(url, { key: readKey(readFileSync(`${member}.key`, "utf8")), genesis: network });
const mint = new Asset(connect("mint"), "cash", name);
const alice = new Asset(connect("alice"), "cash", name);
const bob = new Asset(connect("bob"), "cash", name);

await mint.define({ decimals: 2 });
await alice.open();
await bob.open();
await mint.issue("100", { payee: "alice", id: `${name}-issue-1` });

// Bob signs a payment out of Alice's account. The ledger refuses it.
try {
  await bob.transfer("100", { payer: "alice", payee: "bob", id: `${name}-theft` });
} catch (error) {
  if (!(error instanceof Failed)) throw error;
  console.log(`theft refused: ${error.detail}: ${error.detailMessage}`);
}

// Alice pays, and then repeats the payment as she would after a crash. Its id pays once.
const paid = await alice.transfer("12.50", { payee: "bob", id: `${name}-invoice-17` });
const again = await alice.transfer("12.50", { payee: "bob", id: `${name}-invoice-17` });
console.log("retry:", again.repeated ? "already paid" : "paid twice");

// `genesis` checks block 0 against the network id, so proofs and receipts do not trust the node.
const genesis = await bob.client.genesis();
for (const account of ["alice", "bob"]) {
  const { available } = await bob.provenBalance(account, genesis);
  console.log(`${account} has ${available} ${name}`);
}
console.log(verifyPayments(await alice.client.receipt(paid.id!), genesis).text);
