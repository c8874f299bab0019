/**
 * What an auditor reviews: the page of transactions and the history of governance. The browser uses the node that
 * requires a token. See `policies.test.js` for the variables.
 */

import assert from "node:assert/strict";
import { execFileSync } from "node:child_process";
import { readFileSync, writeFileSync } from "node:fs";
import { join } from "node:path";
import test, { after, afterEach, before } from "node:test";

import { browse } from "./browser.js";
import { click, follow, main, openPage, rows, search, texts, visit } from "./pages.js";
import { Client, generateKey, publicKey, put, readKey } from "../../clients/typescript/dist/index.js";

const { QUIPU_NODES, QUIPU_DIR, QUIPU_TOKEN, QUIPU_CLI, QUIPU_CHROMIUM, QUIPU_SCREENSHOTS } = process.env;
const node = QUIPU_NODES.split(",").at(-1);
const keys = [generateKey(), generateKey(), generateKey()];
const [first, rotated, other] = keys.map((key) => new Client(node, { key, token: QUIPU_TOKEN }));
const MARKUP = `"><img src=x onerror=alert(1)>&amp;#/?%${"W".repeat(70)}`;
const HOSTILE = `${MARKUP}\u202E\n`;
const SHOWN = `${MARKUP}U+202EU+000A`;
const LONG_NAME = "w".repeat(64);

let browser;
let page;
let refused;
/** What `request show` says about the addition of a member. */
let requested;

/** Runs the CLI, and waits until the browser's node has executed what it did. */
async function quipu(...words) {
  const env = { QUIPU_NETWORK: QUIPU_DIR, XDG_CACHE_HOME: join(QUIPU_DIR, ".cache"), QUIPU_OUTPUT: "json" };
  const output = execFileSync(QUIPU_CLI, words, { env, cwd: QUIPU_DIR, stdio: "pipe" });
  await fetch(`${node}/v1/governance`, { headers: { Authorization: `Bearer ${QUIPU_TOKEN}` } });
  return output;
}

async function writeLedger() {
  await quipu("member", "add", "teller", publicKey(keys[0]), "--sign", "teller.request");
  requested = JSON.parse(await quipu("request", "show", "teller.request")).changes;
  await quipu("request", "send", "teller.request");
  await quipu("member", "add", LONG_NAME, publicKey(keys[2]));
  await quipu("namespace", "add", "books", "--writers", "everyone");
  const rule = (n) => `[rule.r${n}]\non = ["create"]\ncheck = "key != 'no'"\nmessage = '${MARKUP}'\n`;
  writeFileSync(join(QUIPU_DIR, "books.toml"), [1, 2, 3, 4, 5].map(rule).join(""));
  await quipu("rules", "set", "books.toml", "--namespace", "books");
  await Promise.all(Array.from({ length: 55 }, (_, n) => first.submit(put(`entry-${n}`, "v", "books"))));
  await quipu("member", "rotate", "teller", publicKey(keys[1]));
  refused = await rotated.submit(put("no", "v", "books")).then(assert.fail, (error) => error.result);
  await other.submit(put(HOSTILE, HOSTILE, "books"));
  await quipu("member", "revoke", "teller");
}

before(async () => {
  const launched = browse(QUIPU_CHROMIUM).then((started) => (browser = started));
  await writeLedger().finally(() => launched);
  page = await openPage(browser, node);
  await visit("/transactions/status=failed&member=teller");
  await page.getByLabel("Token").fill(QUIPU_TOKEN);
  await page.keyboard.press("Enter");
  await page.getByRole("heading", { name: "Transactions" }).waitFor();
});
afterEach(() => page.unrouteAll());
after(() => browser?.close());

const field = (name) => page.locator(`main [name=${name}]`);
const show = () => page.getByRole("button", { name: "Show" }).click();
const ids = () => page.locator("tbody a.hash").evaluateAll((links) => links.map((link) => link.title));

/** Checks on a wide and a narrow screen that long text pushes no column out of sight. */
async function checkLayout(name) {
  for (const width of [1280, 390]) {
    await page.setViewportSize({ width, height: 1200 });
    const clipped = (boxes) => boxes.some((box) => box.scrollWidth > box.clientWidth);
    assert.equal(await page.locator(".scroll, nav").evaluateAll(clipped), false, `${name} at ${width}`);
    if (QUIPU_SCREENSHOTS) await page.screenshot({ path: join(QUIPU_SCREENSHOTS, `${name}-${width}.png`) });
  }
}

test("a shared address keeps its filters through the login", async () => {
  assert.deepEqual(await ids(), [refused.id]);
  assert.equal(await field("status").inputValue(), "failed");
  assert.ok((await main()).includes(`refused: rule 'r1' of namespace books: ${MARKUP}`));
  assert.equal(await search(refused.id.slice(0, 13)), `/transaction/${refused.id}`);
});

test("filters survive paging, new blocks and the back button", async () => {
  await click("Transactions");
  await field("namespace").fill(" books ");
  assert.equal(await follow(show), "/transactions/namespace=books");
  await checkLayout("transactions");
  const newest = await ids();
  const late = await other.submit(put("late", "v", "books"));
  await click("Older →");
  const older = await ids();
  assert.deepEqual([newest.length, older.length, new Set([...newest, ...older]).size], [50, 7, 57]);
  await field("member").fill("teller");
  assert.equal(await follow(show), "/transactions/namespace=books&member=teller");
  assert.deepEqual(await ids(), [...newest.slice(1), older[0]]);
  await follow(() => page.goBack());
  assert.deepEqual([await ids(), await field("member").inputValue()], [older, ""]);
  await click("← Newest");
  assert.equal((await ids())[0], late.id);
  await other.submit(put("later", "v", "books"));
  await show();
  await page.getByRole("link", { name: "later" }).waitFor();
  await click(LONG_NAME);
  await click("all");
  assert.equal((await rows()).length, 3);
});

test("a wrong filter is not an empty list", async () => {
  await visit("/transactions/member=teller&namespace=default");
  assert.deepEqual(await texts(".empty, .alarm"), ["There are no transactions that match these filters."]);
  for (const name of ["status", "namespace", "before", "first", "last", HOSTILE, "member"]) {
    await visit(`/transactions/${new URLSearchParams({ [name]: HOSTILE })}`);
    assert.match((await texts(".empty, .alarm")).join(), /^Check the filters: /);
  }
  assert.ok((await main()).includes(`never had a member '${SHOWN}'`));
  await visit("/transactions/namespace=Books");
  assert.match(await main(), /Check the filters: a namespace has 1 to 64/);
});

test("dates select whole days in UTC, both included", async () => {
  await visit("/transactions/status=failed&member=teller");
  const time = Date.parse(await page.locator("tbody time").getAttribute("datetime"));
  const day = (offset) => new Date(time + offset * 86_400_000).toISOString().slice(0, 10);
  const select = async (first, last) => {
    await field("first").fill(first);
    await field("last").fill(last);
    await follow(show);
    return [await ids(), await texts(".empty, .alarm")];
  };
  const none = [[], ["There are no transactions that match these filters."]];
  assert.deepEqual(await select(day(0), day(0)), [[refused.id], []]);
  assert.deepEqual([await field("first").inputValue(), await field("last").inputValue()], [day(0), day(0)]);
  const swap = "Check the filters: The period ends before it begins. Swap the two dates.";
  assert.deepEqual(await select(day(1), day(0)), [[], [swap]]);
  assert.deepEqual(await select(day(1), ""), none);
  assert.deepEqual(await select("", day(-1)), none);
});

test("a search that ends early says so, and keeps its matches", async () => {
  const lacking = { status: 404, json: { code: "not_known_here", known_from: "1200" } };
  let further = lacking;
  await page.route(/v1\/activity/, async (route) => {
    if (route.request().url().includes("before=")) return route.fulfill(further);
    return route.fulfill({ json: { ...(await (await route.fetch()).json()), next: "2000.0" } });
  });
  await visit("/transactions/status=failed&namespace=books");
  assert.deepEqual(await ids(), [refused.id]);
  assert.match(await main(), /lacks the blocks before 1,200/);
  further = { status: 500, json: { code: "store", detail: "the archive is down" } };
  await visit("/transactions/namespace=books&status=failed");
  assert.deepEqual(await ids(), [refused.id]);
  assert.match(await main(), /could not be searched: the archive is down.*Search further/s);
  further = { json: { transactions: [], next: "1500.0" } };
  await visit("/transactions/member=teller&namespace=default");
  assert.deepEqual(await texts(".empty"), ["Searched back to block 1,500. Older blocks may match."]);
  further = lacking;
  assert.equal(await click("Search further →"), "/transactions/member=teller&namespace=default&before=1500.0");
  assert.deepEqual(await texts(".empty"), []);
});

test("the history and the block have the words of `request show`, and the approvers", async () => {
  await click("Governance");
  await checkLayout("governance");
  assert.match((await texts(".line"))[0], /^removes member teller /);
  assert.equal((await texts(".quoted")).filter((line) => line.includes("<img src=x")).length, 5);
  await follow(() => page.locator(".changes li", { hasText: "adds member teller" }).getByRole("link").click());
  assert.deepEqual(await texts(".line"), requested);
  assert.deepEqual(await texts(".approvers"), ["Approved by development."]);
  assert.ok((await page.locator(".line").innerText()).includes(publicKey(keys[0])));
  await checkLayout("governance-block");
});

test("the history shortens keys until they are asked for", async () => {
  await visit("/governance");
  const key = publicKey(keys[1]);
  const card = page.locator(".changes li", { hasText: "member teller becomes" });
  assert.doesNotMatch(await card.innerText(), /[0-9a-f]{15}/);
  assert.ok((await card.innerText()).includes(key.slice(0, 8)));
  await card.getByText("Whole keys and hashes").press("Enter");
  assert.match(await card.innerText(), new RegExp(`key ${key};.*Administrator of development\\s+[0-9a-f]{64}`, "s"));
});

test("the headings of the history say what changed", async () => {
  await visit("/governance");
  const headings = await texts(".changes h2");
  assert.deepEqual(headings.slice(0, 3), [
    "teller of development is no longer a member",
    "teller of development has a new key",
    "namespace books has new rules",
  ]);
  assert.ok(headings.includes(`${LONG_NAME} of development becomes a member`));
  const joint = Number((await texts(".changes .note a"))[1].replace(/\D/g, "")) - 1;
  await visit(`/block/${joint}`);
  assert.deepEqual(await texts(".changes h2"), ["membership change begins: teller of development has a new key"]);
});

test("the history is paged", async () => {
  await visit("/governance");
  const all = await texts(".changes li");
  await visit("/blocks");
  await page.route(/history/, (route) => route.continue({ url: route.request().url().replace("limit=50", "limit=2") }));
  await click("Governance");
  await click("Older →");
  assert.deepEqual(await texts(".changes li"), all.slice(2, 4));
});

test("an organisation's edits of its members are marked, and name its administrator", async () => {
  const listed = generateKey();
  const ended = generateKey();
  const keyFile = join(QUIPU_DIR, "given.key");
  const alone = ["--alone", "--administrator", join(QUIPU_DIR, "administrator.key")];
  await quipu("member", "add", "cashier", publicKey(listed));
  await quipu("member", "add", "leaver", publicKey(ended));
  await quipu("organisation", "delegate", "development", "--rotate");
  await quipu("key", "generate", keyFile);
  await quipu("member", "rotate", "cashier", keyFile, ...alone);
  await quipu("member", "revoke", "leaver", ...alone);

  await visit("/members");
  assert.ok((await rows()).some(([name]) => name === "cashier (new key)"));
  assert.deepEqual((await rows("Revoked members")).map(([name]) => name), ["leaver"]);
  assert.equal((await rows("Organisations"))[0][2], "revoke members and give them new keys");
  assert.equal(await search("leaver"), `/member/${publicKey(ended)}`);
  assert.deepEqual(await texts(".alarm"), ["This member is revoked, and cannot sign."]);
  await visit(`/member/${publicKey(listed)}`);
  assert.deepEqual(await texts("h1, .alarm"), ["cashier", "This key was replaced, and can no longer sign."]);
  const cashier = new Client(node, { key: readKey(readFileSync(keyFile, "utf8")), token: QUIPU_TOKEN });
  // A list under the pointer would hold back the new transaction.
  await page.mouse.move(0, 0);
  await cashier.submit(put("till", "v", "books"));
  await page.locator("tbody .sender", { hasText: "cashier of development" }).waitFor();

  await visit("/transactions/namespace=quipu.system");
  assert.deepEqual((await texts("tbody .sender")).slice(0, 2), Array(2).fill("administrator of development"));
  const steps = await texts(".step");
  assert.match(steps.join(), /^revoke leaver of development,give cashier of development the new key /);
  await click("Governance");
  assert.equal((await texts(".approvers"))[0], "Decided by development alone.");
  const headings = (await texts(".changes h2")).slice(0, 2);
  assert.deepEqual(headings, ["leaver of development is revoked", "cashier of development has a new key"]);
});

test("hostile names, which only a lying node can report, stay text", async () => {
  const names = ["name", "member", "organisation", "title", "summary", "message", "key", "namespace"];
  const poison = (name, value) => (name === "changes" ? [HOSTILE] : names.includes(name) ? HOSTILE : value);
  await page.route(/v1\/(activity|network|governance\/history|blocks\/0)/, async (route) =>
    route.fulfill({ json: JSON.parse(await (await route.fetch()).text(), poison) }),
  );
  for (const address of ["/transactions", "/governance", "/block/0"]) {
    await visit(address);
    assert.ok((await main()).includes(SHOWN), address);
  }
});
