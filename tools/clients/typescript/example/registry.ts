/**
 * A land registry in which only the owner edits an entry or hands it over. Usage: node registry.js URL NETWORK_ID PLOT
 *
 * The first of these commands prints the URL and the id:
 *
 *     quipu network up --nodes 1 --dir net --detach
 *     export QUIPU_NETWORK=net
 *     for name in mint alice bob; do quipu key generate $name.key; quipu member add $name $name.key; done
 *     quipu namespace add land --policy owned --writers everyone
 */
import { readFileSync } from "node:fs";
import { Client, Failed, OwnedKeys, readKey } from "quipu-client";

const [url = "", network = "", plot = ""] = process.argv.slice(2);

// In production, each party runs its own program and holds only its own key.
const connect = (member: string) =>
  new Client(url, { key: readKey(readFileSync(`${member}.key`, "utf8")), genesis: network });
const alice = new OwnedKeys(connect("alice"), "land");
const bob = new OwnedKeys(connect("bob"), "land");

const report = (what: string) => (error: unknown) => {
  if (!(error instanceof Failed)) throw error;
  console.log(`${what}: ${error.detail}`);
};

// The first put claims the key for its sender.
await alice.put(plot, "meadow");
console.log(`${plot} belongs to ${await alice.owner(plot)}`);

await bob.handOver(plot, "bob").catch(report("bob cannot take it"));

await alice.handOver(plot, "bob");
await bob.put(plot, "orchard");
console.log(`${plot} belongs to ${await alice.owner(plot)}`);

await alice.put(plot, "car park").catch(report("alice cannot edit it any more"));

for await (const { member, value } of bob.client.history(plot, "land")) console.log(`${member} wrote ${value}`);
