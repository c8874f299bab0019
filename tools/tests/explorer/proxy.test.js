/** The explorer under a sub-path of a reverse proxy. See `explorer.test.js` for the variables. */

import assert from "node:assert/strict";
import { once } from "node:events";
import { readFileSync } from "node:fs";
import { createServer, request } from "node:http";
import { join } from "node:path";
import test from "node:test";

import { PATIENCE, browse } from "./browser.js";
import { Client, publicKey, put, readKey } from "../../clients/typescript/dist/index.js";

const { QUIPU_NODES, QUIPU_DIR, QUIPU_TOKEN, QUIPU_CHROMIUM } = process.env;
const [node, , guarded] = QUIPU_NODES.split(",");
const key = readKey(readFileSync(join(QUIPU_DIR, "client.key"), "utf8"));

test("every request and link stays under the sub-path", async (t) => {
  const { id, height } = await new Client(node, { key }).submit(put("behind a proxy", "value"), { wait: "certified" });
  const outside = [];
  const proxy = createServer((incoming, response) => {
    if (!incoming.url.startsWith("/quipu/")) {
      outside.push(incoming.url);
      return response.writeHead(404).end();
    }
    const { method, headers, url } = incoming;
    const upstream = request(guarded + url.slice("/quipu".length), { method, headers }, (answer) => {
      answer.pipe(response.writeHead(answer.statusCode, answer.headers));
    });
    incoming.pipe(upstream).on("error", () => response.destroy());
    response.on("close", () => upstream.destroy());
  }).listen(0, "127.0.0.1");
  await once(proxy, "listening");
  t.after(() => proxy.close().closeAllConnections());
  const base = `http://127.0.0.1:${proxy.address().port}/quipu/`;
  const browser = await browse(QUIPU_CHROMIUM);
  t.after(() => browser.close());
  const page = await browser.newPage();
  page.setDefaultTimeout(PATIENCE);

  await page.goto(base);
  await page.waitForSelector("main h1", { state: "attached" });
  assert.deepEqual(outside, []);
  await page.fill("#token", QUIPU_TOKEN);
  await page.keyboard.press("Enter");
  await page.waitForSelector(".connection.live");
  await page.goto(`${base}#/transaction/${id}`);
  const receipt = await page.locator("a[download]").evaluate((link) => link.href);
  assert.equal(receipt, `${base}v1/transactions/${id}/receipt`);
  await page.getByRole("link", { name: "Assets" }).click();
  await page.waitForSelector('main[data-shown="#/assets"]');
  assert.equal(await page.textContent("h1"), "Assets");

  // A proxy could merge the slashes of this key in a path.
  await new Client(node, { key }).submit(put("behind//a proxy", "two slashes"), { wait: "certified" });
  const exact = page.waitForRequest(/\/v1\/history\/default\/-\?exact_key=behind%2F%2Fa/);
  await page.goto(`${base}#/key/default/${encodeURIComponent("behind//a proxy")}`);
  await exact;
  await page.getByText("two slashes").first().waitFor();

  // A pruned node cannot search its older blocks, but the page of a member still follows the new ones.
  const pruned = { status: 404, json: { code: "not_known_here", known_from: height } };
  await page.route(/\/v1\/activity/, (route) => route.fulfill(pruned));
  const events = page.waitForRequest(/\/v1\/events/);
  await page.goto(`${base}#/member/${publicKey(key)}`);
  await events;
  await page.getByText("This node lacks the blocks before").waitFor();

  await page.click("#leave");
  await page.waitForSelector("#token");
  assert.deepEqual(outside, []);
});
