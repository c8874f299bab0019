/** An asset register. Usage: node assets.js URL NETWORK_ID ASSET, in a folder that has the network's folder `net`. */
import { readFileSync } from "node:fs";
import { Client, Failed, put, readKey, remove, require, verifyProof } from "quipu-client";

const [url = "", network = "", asset = ""] = process.argv.slice(2);
const client = new Client(url, { key: readKey(readFileSync("net/client.key", "utf8")), genesis: network });
const key = `asset/${asset}`;

// Register the asset, unless it exists.
await client.submit([require(key, "absent"), put(key, "alice"), put(`owner/alice/${asset}`, "")]);

// Sell it twice, based on one read. The version condition lets only the first sale through.
const { version } = (await client.get(key))!;
for (const buyer of ["bob", "carol"]) {
  const sale = [
    require(key, { version }),
    put(key, buyer),
    remove(`owner/alice/${asset}`),
    put(`owner/${buyer}/${asset}`, ""),
  ];
  try {
    await client.submit(sale);
    console.log(`sold to ${buyer}`);
  } catch (error) {
    if (!(error instanceof Failed)) throw error;
    console.log(`not sold to ${buyer}: operation ${error.failedOperation} failed`);
  }
}

// List every owner, with the member who wrote the change and the block time.
for await (const { value, member, time } of client.history(key)) {
  console.log(`owner ${value}, written by ${member} at ${new Date(Number(time)).toISOString()}`);
}

// Prove the current owner. `genesis` checks block 0 against the network id, so the node is not trusted.
const proven = verifyProof(await client.proof(key), await client.genesis(), key, { maxAgeMs: 60_000 });
console.log(`proven: ${proven.value} owns ${asset}`);
