/**
 * Who, when and what in the explorer: histories, differences, failed operations, signers and the search by id prefix.
 * See `explorer.test.js` for the variables.
 */

import assert from "node:assert/strict";
import { readFileSync } from "node:fs";
import { join } from "node:path";
import test, { after, before } from "node:test";

import { PATIENCE, browse } from "./browser.js";
import { Client, put, readKey, remove, require } from "../../clients/typescript/dist/index.js";

const { QUIPU_NODES, QUIPU_DIR, QUIPU_CHROMIUM } = process.env;
const [node] = QUIPU_NODES.split(",");
const client = new Client(node, { key: readKey(readFileSync(join(QUIPU_DIR, "client.key"), "utf8")) });

const MARKUP = "<img src=x>";
const order = (amount) => `{"amount":${amount},"note":"${MARKUP}\u202E"}`;
const SENDER = "client of development";

let browser;
let page;
/** The versions of the key `order`: two JSON values, a deletion and bytes. */
const versions = [];
let failed;
const errors = [];

before(async () => {
  const writes = [
    [put("order", order("9007199254740992")), put(MARKUP, "x")],
    put("order", order("9007199254740993")),
    remove("order"),
    put("order", Uint8Array.of(255, 1)),
  ];
  for (const operations of writes) versions.push(await client.submit(operations, { wait: "certified" }));
  const operations = [require("order", "present"), require(MARKUP, "absent"), put("a", "1"), put("b", "2")];
  failed = await client.submit(operations).then(assert.fail, (error) => error.result);
  browser = await browse(QUIPU_CHROMIUM);
  page = await browser.newPage({ viewport: { width: 390, height: 900 } });
  page.setDefaultTimeout(PATIENCE);
  page.on("pageerror", (error) => errors.push(error.message));
});
after(() => browser?.close());

const version = ({ height, position }) => `${height}.${position}`;
const api = async (path) => (await fetch(`${node}/v1/${path}`)).json();
const texts = (selector) => page.locator(selector).allTextContents();
const blockTime = async ({ height }) => new Date(Number((await api(`blocks/${height}`)).time)).toISOString();

/** Opens a page, and checks that it fits a narrow screen and has taken no text for markup. */
async function visit(path) {
  await page.goto(`${node}/#${path}`);
  await page.waitForSelector(`main[data-shown="#${path}"]:not([aria-busy]) h1`);
  assert.equal(await page.evaluate(() => document.documentElement.scrollWidth), 390);
  assert.equal(await page.locator("main img").count(), 0);
  assert.deepEqual(errors, []);
}

/** Searches from the list of blocks, and returns the address that the search leads to. */
async function search(text) {
  await visit("/blocks");
  await page.fill("#query", text);
  await page.keyboard.press("Enter");
  return (await page.waitForSelector('main:not([data-shown="#/blocks"])')).getAttribute("data-shown");
}

test("a history shows the time, the sender and the operations of each version", async () => {
  await visit("/key/default/order");
  assert.deepEqual(await texts("tbody .sender"), Array(4).fill(SENDER));
  assert.equal(await page.locator("tbody time").last().getAttribute("datetime"), await blockTime(versions[0]));
  assert.deepEqual(await texts("tbody tr:last-child .operation"), ["put order", `put ${MARKUP}`]);
});

test("a history shows senders that were no members, and versions whose block was pruned", async () => {
  const json = await api("history/default/order?reverse=true");
  const unknown = { member: null, organisation: null };
  Object.assign(json.entries[0], unknown, { time: null, sender: null, operations: null, operation_count: null });
  const { sender } = Object.assign(json.entries[1], unknown);
  await page.route("**/v1/history/**", (route) => route.fulfill({ json }), { times: 1 });
  await visit("/key/default/order/");
  assert.deepEqual((await texts("tbody tr:first-child td")).slice(2, 4), ["pruned", "unknown"]);
  assert.equal((await texts("tbody .sender"))[0], `${sender.slice(0, 8)}…${sender.slice(-6)}`);
});

test("any two versions can be compared, also from different pages", async () => {
  await visit("/key/default/order");
  assert.deepEqual([await texts("del"), await texts("ins")], [[], ["ff 01"]]);
  await page.getByLabel(`Difference between version ${version(versions[1])} `).click();
  assert.deepEqual(await texts(".diff mark"), ["9007199254740992", "9007199254740993"]);
  assert.equal((await texts(".diff > div"))[1], `  "note": "${MARKUP}U+202E"`);
  await page.selectOption("[name=to]", version(versions[2]));
  assert.deepEqual([(await texts("del")).length, await texts("ins")], [4, []]);
  assert(page.url().endsWith(`/order//${version(versions[0])}/${version(versions[2])}`), page.url());

  // With pages of three versions, the selected version is carried to the page that lists only the first one.
  await page.selectOption("[name=from]", version(versions[3]));
  const shorten = (route) => route.continue({ url: route.request().url().replace("limit=100", "limit=3") });
  await page.route("**/v1/history/**", shorten);
  await page.reload();
  await page.getByRole("link", { name: "Earlier" }).click();
  await page.getByRole("link", { name: "Newest" }).waitFor();
  await page.unroute("**/v1/history/**");
  assert.match((await texts("del"))[0], /^7b 22 61/);
  assert.deepEqual(await texts("[name=from] option"), [versions[0], versions[3]].map(version));
  await visit("/key/default/order//1.7");
  assert.deepEqual(await texts(".alarm"), ["This key has no version 1.7."]);
});

test("a transaction shows its time, its sender, and JSON both formatted and raw", async () => {
  await visit(`/transaction/${versions[1].id}`);
  assert.equal(await page.locator(".facts time").first().getAttribute("datetime"), await blockTime(versions[1]));
  assert.deepEqual(await texts(".sender"), [SENDER]);
  assert.deepEqual(await texts("pre"), [`{\n  "amount": 9007199254740993,\n  "note": "${MARKUP}U+202E"\n}`]);
  await page.getByRole("button", { name: "Show raw" }).click();
  assert.deepEqual(await texts("pre"), [order("9007199254740993").replace("\u202E", "U+202E")]);
});

test("only so many invisible characters become elements, and none is dropped", async () => {
  await client.submit(put("zeros", "\0".repeat(3000)));
  await visit("/key/default/zeros");
  assert((await page.locator("pre .mark").count()) <= 2000);
  assert.equal((await texts("pre"))[0].match(/U\+0000/g).length, 3000);
});

test("the operation that failed is marked and named", async () => {
  await visit(`/transaction/${failed.id}`);
  assert.match((await texts(".alarm"))[0], /operation 1 failed: require <img src=x> to be absent$/);
  assert.deepEqual(await texts(".operations .failed a"), [MARKUP]);
  await visit(`/block/${failed.height}`);
  assert.deepEqual(await texts(".operation-list > *"), ["require order", `require ${MARKUP}`, "put a", "and 1 more"]);
  assert.deepEqual(await texts(".operation.failed a"), [MARKUP]);
});

test("a block shows the signers of its certificate", async () => {
  await visit(`/block/${versions[0].height}`);
  const { signers } = (await api(`blocks/${versions[0].height}`)).certified_by;
  assert(signers.length >= 2);
  assert.deepEqual(await texts(".signers li"), signers.map(({ slot }) => `node${slot} of development`));
});

test("the beginning of an id leads to the transaction, unless it matches more", async () => {
  const [{ id, height }, other] = versions;
  assert.equal(await search(id.slice(0, 11).toUpperCase()), `#/transaction/${id}`);
  assert.equal(await search(`${id.slice(0, 8)}…${id.slice(-6)}`), `#/transaction/${id}`);
  await search("0123456789abcdef");
  assert.deepEqual(await texts(".over"), ["Nothing found for"]);

  const key = id.slice(0, 12);
  await client.submit(put(key, "also a key"));
  assert.equal(await search(key), `#/search/${key}`);
  assert.deepEqual(await texts("td.long a"), [key]);
  assert.equal(await page.locator(`main a[href="#/transaction/${id}"]`).count(), 1);

  // This ledger is too small for ids that share a prefix with each other and with a height.
  const digits = height.padStart(4, "0");
  await page.route(`**/v1/transactions?*prefix=${digits}`, (route) =>
    route.fulfill({ json: { ids: [id, other.id], more: true } }),
  );
  assert.equal(await search(digits), `#/search/${digits}`);
  const links = await page.$$eval("td:first-child a, td.grow > a", (all) => all.map((link) => link.hash));
  assert.deepEqual(links, [`#/block/${height}`, `#/transaction/${id}`, `#/transaction/${other.id}`]);
  assert.match(await page.textContent("main"), /More ids begin/);
});

test("a namespace that does not exist says so", async () => {
  for (const path of ["/keys/nowhere", "/key/nowhere/order"]) {
    await visit(path);
    assert.match((await texts(".alarm")).join(), /^There is no namespace 'nowhere'/);
  }
  await visit("/key/default/unwritten");
  assert.deepEqual(await texts("h1, .alarm"), ["This key has never been written"]);
});
