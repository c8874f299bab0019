/**
 * A notary that records who presented a file first. It writes FILE.receipt. Usage: node notary.js URL NETWORK_ID FILE
 *
 * The first of these commands prints the URL and the id:
 *
 *     quipu network up --nodes 1 --dir net --detach
 *     export QUIPU_NETWORK=net
 *     for name in mint alice bob; do quipu key generate $name.key; quipu member add $name $name.key; done
 *     quipu namespace add notary --policy write-once --writers everyone
 */
import { createHash } from "node:crypto";
import { createReadStream, readFileSync, writeFileSync } from "node:fs";
import { isDeepStrictEqual } from "node:util";
import { Client, Failed, put, readKey, verifyReceipt } from "quipu-client";

const [url = "", network = "", path = ""] = process.argv.slice(2);

// In production, each party runs its own program and holds only its own key.
const connect = (member: string) =>
  new Client(url, { key: readKey(readFileSync(`${member}.key`, "utf8")), genesis: network });
const [alice, bob] = [connect("alice"), connect("bob")];

// The key is the file's hash. So is the value, which is where `quipu receipt verify --file` looks for it.
const hash = createHash("sha256");
for await (const chunk of createReadStream(path)) hash.update(chunk);
const digest = `sha256:${hash.digest("hex")}`;
const record = put(digest, digest, "notary");
const { id } = await alice.submit(record);

try {
  await bob.submit(record);
} catch (error) {
  if (!(error instanceof Failed)) throw error;
  console.log(`overwrite refused: ${error.detail}: ${error.detailMessage}`);
}

for await (const { member } of bob.history(digest, "notary")) console.log(`notarised by ${member}`);

// `genesis` checks block 0 against the network id, so the receipt does not trust the node.
const receipt = await alice.receipt(id);
writeFileSync(`${path}.receipt`, receipt);
const { transaction, outcome } = verifyReceipt(receipt, await bob.genesis());
if (outcome[0] === "applied" && isDeepStrictEqual(transaction.body.operations, [record])) {
  console.log(`proven: ${digest}`);
}
