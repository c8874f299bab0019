/** Writes, reads and proves. `net` is the folder of a network, the arguments a node's address and the network's id. */
import { readFileSync } from "node:fs";
import { Client, put, readKey, toHex, verifyReceipt } from "quipu-client";

const key = readKey(readFileSync("net/client.key", "utf8"));
const client = new Client(process.argv[2]!, { key, genesis: process.argv[3]! });
const { id, height } = await client.submit(put("greeting", "hello from TypeScript"), { wait: "certified" });
console.log((await client.get("greeting"))?.value, "in block", height);
const { transaction, outcome } = verifyReceipt(await client.receipt(id), await client.genesis());
console.log("proven:", toHex(transaction.id) === id && outcome[0] === "applied");
