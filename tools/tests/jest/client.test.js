/** The installed TypeScript client under Jest without any configuration. The package test runs this. */

/* eslint-disable @typescript-eslint/no-require-imports -- Jest's default mode is CommonJS */
/* global afterAll, beforeAll, expect, test */

const quipu = require("quipu-client");
const { Ledger } = require("quipu-client/testing");

const { once } = require("node:events");
const { createServer } = require("node:http");

const TIMEOUT_MS = 120_000;
let ledger;
beforeAll(async () => (ledger = await Ledger.start()), TIMEOUT_MS);
afterAll(() => ledger?.close(), TIMEOUT_MS);

const check = (name, body) => test(name, body, TIMEOUT_MS);

check("both entry points have the same classes", async () => {
  expect(ledger.client()).toBeInstanceOf(quipu.Client);
  await expect(ledger.client().submit(quipu.require("none", "present"))).rejects.toThrow(quipu.Failed);
});

check("a client writes, reads, watches and verifies", async () => {
  const client = await quipu.Client.fromFolder(ledger.folder);
  const key = Uint8Array.of(0xff);
  const { id, height } = await client.submit(quipu.put(key, Buffer.of(0xfe)), { wait: "certified" });
  expect([...(await client.get(key)).value]).toEqual([0xfe]);
  expect(quipu.verifyReceipt(await client.receipt(id), await client.genesis()).outcome[0]).toBe("applied");
  for await (const { data } of client.watch({ from: height, prefix: key })) {
    expect(data.id).toBe(id);
    break;
  }
});

// The errors of `fetch` come from outside the test's VM context.
check("a client fails over from a node that drops the connection", async () => {
  const broken = createServer((request) => request.socket.destroy());
  await once(broken.listen(0, "127.0.0.1"), "listening");
  try {
    const client = new quipu.Client([`http://127.0.0.1:${broken.address().port}`, ...ledger.urls]);
    expect(await client.get("none")).toBeNull();
  } finally {
    broken.close();
  }
});
