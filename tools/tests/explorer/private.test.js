/** Private values in the explorer. See `policies.test.js` for the variables. */

import assert from "node:assert/strict";
import { execFileSync } from "node:child_process";
import { writeFileSync } from "node:fs";
import { join } from "node:path";
import test, { after, before } from "node:test";

import { browse } from "./browser.js";
import { click, main, openPage, path, rows, search, texts, visit } from "./pages.js";

const { QUIPU_NODES, QUIPU_DIR, QUIPU_CLI, QUIPU_CHROMIUM, QUIPU_SCREENSHOTS } = process.env;
const [node] = QUIPU_NODES.split(",");
const OWNER = "development";
const KEY = "<img src=x>/ü?%2F#";
const HASH = `sha256:${"0".repeat(64)}`;

let browser;
let page;
let stored;

function quipu(namespace, ...words) {
  const env = {
    QUIPU_NETWORK: QUIPU_DIR,
    QUIPU_VAULT: "vault",
    QUIPU_IDENTITY: "identity",
    XDG_CACHE_HOME: join(QUIPU_DIR, ".cache"),
  };
  const options = { env, cwd: QUIPU_DIR, stdio: "pipe", encoding: "utf8" };
  return execFileSync(QUIPU_CLI, [...words, ...(namespace ? ["--namespace", namespace] : [])], options);
}

function file(name, content) {
  writeFileSync(join(QUIPU_DIR, name), content);
  return name;
}

const quipuPrivate = (...words) => JSON.parse(quipu("prices", "private", ...words, "--output", "json"));
const facts = () => texts('section:has(h2:text("Private value")) dd');

function putAccess(namespace, key, readers = [OWNER]) {
  quipu(namespace, "tx", "put", `.access/${key}`, JSON.stringify({ owner: OWNER, readers, erased: false }));
}

/** Reloads a page, once the node has executed what the CLI wrote through another node. */
async function open(...parts) {
  await fetch(`${node}/v1/governance`);
  if (page.url().endsWith(path(...parts))) await visit("/members");
  await visit(path(...parts));
}

before(async () => {
  quipuPrivate("init");
  stored = quipuPrivate("put", KEY, "--value-file", file("price", "412.50"));
  browser = await browse(QUIPU_CHROMIUM);
  page = await openPage(browser, node);
});
after(() => browser?.close());

test("a private value is marked as such, and its page names the owner and the readers", async () => {
  const words = `private value ${stored.hash}`;
  await open("transaction", stored.id);
  assert.deepEqual(await texts(".meaning"), [words]);
  await open("keys", "prices");
  assert.deepEqual(await texts(".meaning"), [words]);
  await click(KEY);
  assert.deepEqual(await texts(".meaning"), [words, words]);
  assert.deepEqual(await facts(), [OWNER, OWNER, "no"]);
  assert.equal(await click("access record"), path("key", "prices", `.access/${KEY}`));
});

test("the names of readers stay text", async () => {
  putAccess("prices", KEY, ["<img src=x>", OWNER, "a, b\n\u202E", "W".repeat(200)]);
  await open("key", "prices", KEY);
  assert.deepEqual(await texts("dd p"), ["<img src=x>", OWNER, "a, bU+000AU+202E", "W".repeat(200)]);
  assert.equal((await facts())[0], OWNER);
  if (QUIPU_SCREENSHOTS) await page.screenshot({ path: join(QUIPU_SCREENSHOTS, "private-390.png"), fullPage: true });
});

test("a key without a value still shows its owner, and then its erasure", async () => {
  putAccess("prices", "never-put");
  await open("key", "prices", "never-put");
  assert.deepEqual(await facts(), [OWNER, OWNER, "no"]);
  for (const key of [KEY, "never-put"]) {
    const { height } = quipuPrivate("erase", key);
    await open("key", "prices", key);
    const [owner, , erased] = await facts();
    assert.deepEqual([owner, erased], [OWNER, `yes, in block ${Number(height).toLocaleString("en")}`]);
  }
  assert.equal(await search(KEY), path("key", "prices", KEY));
  const values = (await rows("History")).map(([, value]) => value);
  assert.deepEqual(values, ["deleted", `private value ${stored.hash}`]);
});

test("only records that the three rules have checked are shown as private", async () => {
  const rules = quipu("prices", "rules", "show").replaceAll("'prices'", "'imitation'");
  const setRules = (text) => quipu("imitation", "rules", "set", file("rules.toml", text));
  const write = () => {
    putAccess("imitation", "offer");
    quipu("imitation", "tx", "put", "offer", HASH);
  };
  const expectOrdinary = async (reason) => {
    await open("key", "imitation", "offer");
    assert.deepEqual(await texts(".current"), [HASH], reason);
    assert.doesNotMatch(await main(), /private value/i, reason);
  };
  quipu(null, "namespace", "add", "imitation", "--writers", "everyone");
  write();
  await expectOrdinary("no rules");
  setRules(rules.replace("!old.erased", "true"));
  write();
  await expectOrdinary("a weakened rule");
  setRules(rules);
  await expectOrdinary("both records predate the rules");
  putAccess("imitation", "offer");
  await expectOrdinary("the value predates the rules");
  quipu("imitation", "tx", "put", "offer", HASH);
  await open("key", "imitation", "offer");
  assert.deepEqual(await facts(), [OWNER, OWNER, "no"]);
});
