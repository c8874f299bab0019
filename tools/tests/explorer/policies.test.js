/**
 * Assets, accounts, statements and owned keys in the explorer. The browser uses the node that requires a token. See
 * `explorer.test.js` for the variables; QUIPU_CLI is the `quipu` program.
 */

import assert from "node:assert/strict";
import { execFileSync } from "node:child_process";
import { mkdirSync } from "node:fs";
import { join } from "node:path";
import test, { after, before } from "node:test";

import { browse } from "./browser.js";
import { instructionsOf, setOwner } from "./instructions.js";
import { click, follow, main, openPage, path, rows, search, texts, visit } from "./pages.js";
import { Client, generateKey, publicKey, put, remove } from "../../clients/typescript/dist/index.js";

const { QUIPU_NODES, QUIPU_DIR, QUIPU_TOKEN, QUIPU_CLI, QUIPU_CHROMIUM, QUIPU_SCREENSHOTS } = process.env;
const node = QUIPU_NODES.split(",").at(-1);
const keys = { alice: generateKey(), bob: generateKey() };
const [alice, bob] = Object.values(keys).map((key) => new Client(node, { key, token: QUIPU_TOKEN }));

const MINT = "organisation:development/mint";
const eur = instructionsOf("payments", "EUR", { issuer: MINT, decimals: 2, cap: 100_000_000 });
const gold = instructionsOf("payments", "GOLD", { issuer: "alice/vault", decimals: 18 });
const LARGEST = "99999999999999999999.999999999999999999";
/** Each is the name of an asset, a label and an id. */
const HOSTILE = ["<img src=x>", "..", "=.", "a/b#c?d=%2F& %", "\u202Ex\n\0", "W".repeat(64)];
/** More than a page of accounts, holds and postings. */
const MANY = Array.from({ length: 52 }, (_, index) => String(index).padStart(2, "0"));
const NEVER = 2n ** 64n - 1n;

let browser;
let page;
/** The results of transactions. */
const sent = {};

function quipu(...words) {
  const env = { QUIPU_NETWORK: QUIPU_DIR, XDG_CACHE_HOME: join(QUIPU_DIR, ".cache") };
  execFileSync(QUIPU_CLI, words, { env, stdio: "pipe" });
}

/** A linearizable read, which returns once the node has executed the changes that the CLI made through another node. */
const catchUp = () => fetch(`${node}/v1/governance`, { headers: { Authorization: `Bearer ${QUIPU_TOKEN}` } });

const refusal = (submitted) => submitted.then(assert.fail, (error) => error.result ?? assert.fail(error));

async function writeLedger() {
  for (const [name, key] of Object.entries(keys)) quipu("member", "add", name, publicKey(key));
  quipu("namespace", "add", "payments", "--writers", "everyone");
  await catchUp();
  const lookalike = eur.transfer("early", "alice", "bob", 1);
  sent.lookalike = await alice.submit([lookalike, remove(lookalike[1].key, "payments")]);
  quipu("namespace", "remove", "payments");
  for (const [name, policy] of Object.entries({ payments: "assets", registry: "owned" })) {
    quipu("namespace", "add", name, "--policy", policy, "--writers", "everyone");
  }
  await catchUp();
  const pay = (client, ...operations) => client.submit([...operations, ...eur.guards]);
  sent.setUp = await pay(
    alice,
    eur.define("eur"),
    eur.open("open", "alice"),
    eur.transfer("issue", MINT, "alice", 1_234_500),
    eur.open("savings", "alice/savings"),
  );
  await pay(bob, eur.open("open", "bob"));
  sent.paid = await pay(alice, eur.transfer("invoice-17", "alice", "bob", 1250));
  sent.theft = await refusal(pay(bob, eur.transfer("theft", "alice", "bob", 100)));
  const overdraft = [eur.transfer("small", "bob", "alice", 1), eur.transfer("large", "bob", "alice", 5000)];
  sent.overdraft = await refusal(pay(bob, ...overdraft));
  await pay(alice, ...[1, 2, 3].map((n) => eur.hold(`order-${n}`, "alice", "bob", n * 100, NEVER)));
  await pay(bob, eur.post("post", "order-1", "alice", "bob", 75), eur.void("void", "order-2", "alice", "bob"));
  const all = gold.transfer("all", "alice/vault", "alice/safe", 10n ** 38n - 1n);
  sent.gold = await alice.submit([gold.define("gold"), gold.open("safe", "alice/safe"), all]);

  const points = instructionsOf("payments", "POINTS", { issuer: "bob/shop", decimals: 0 });
  await bob.submit([
    points.define("points"),
    ...MANY.map((n) => points.open(`open-${n}`, `bob/${n}`)),
    ...MANY.map((n) => points.hold(`hold-${n}`, "bob/shop", "bob/01", 1, NEVER)),
  ]);
  await Promise.all(MANY.map((n) => bob.submit(points.transfer(`point-${n}`, "bob/shop", "bob/00", 1))));
  const hostile = HOSTILE.flatMap((text, index) => {
    const asset = instructionsOf("payments", text, { issuer: "bob", decimals: 0 });
    const account = `bob/${text}`;
    return [asset.define(`d${index}`), asset.open(`o${index}`, account), asset.transfer(text, "bob", account, 7)];
  });
  await bob.submit(hostile);

  for (const key of ["plot-7", ".."]) {
    await alice.submit([setOwner("registry", key, "alice"), put(key, "a meadow", "registry")]);
  }
  await alice.submit([setOwner("registry", "plot-7", "bob"), setOwner("registry", "reserved", "bob")]);
  sent.stale = await refusal(alice.submit(put("plot-7", "mine again", "registry")));
}

before(async () => {
  const launched = browse(QUIPU_CHROMIUM).then((started) => (browser = started));
  await writeLedger().finally(() => launched);
  page = await openPage(browser, node);
  await page.goto(`${node}/#/assets`);
  await page.getByLabel("Token").fill(QUIPU_TOKEN);
  await page.keyboard.press("Enter");
  await page.getByRole("heading", { name: "Assets" }).waitFor();
});
after(() => browser?.close());

const visible = (text) => text.replace("\u202E", "U+202E").replace("\n", "U+000A").replace("\0", "U+0000");

test("the menu leads to the assets, their accounts and their open holds", async () => {
  await visit("/members");
  assert.match(await main(), /protocol level 1\./);
  const policies = Object.fromEntries(await rows("Namespaces"));
  assert.deepEqual([policies.default, policies.payments, policies.registry], ["none", "assets", "owned"]);
  await click("Assets");
  const assets = (await rows()).filter(([name]) => ["EUR", "GOLD"].includes(name));
  assert.deepEqual(assets, [
    ["EUR", "development/mint", "2", "1000000.00", "12345.00"],
    ["GOLD", "alice/vault", "18", "none", LARGEST],
  ]);
  await click("EUR");
  assert.deepEqual(await texts("nav [aria-current]"), ["Assets"]);
  assert.match(await main(), /mintControlsnot allowed/);
  assert.deepEqual((await rows("Accounts")).sort(), [
    ["alice", "12328.75", "3.00"],
    ["alice/savings", "0.00", "0.00"],
    ["bob", "13.25", "0.00"],
    ["development/mint (issuer)", "-12345.00", "0.00"],
  ]);
  const holds = (await rows("Open holds")).map((cells) => [...cells.slice(0, 3), cells.at(-1)]);
  assert.deepEqual(holds, [["order-3", "alice", "bob", "3.00"]]);
});

test("a statement has counterparties and running balances, and links to the transactions", async () => {
  await visit("/account/payments/EUR/alice");
  assert.deepEqual((await texts(".facts dd")).slice(0, 4), ["active", "12328.75 EUR", "3.00 EUR", "alice"]);
  assert.deepEqual(
    (await rows("Statement")).map(([, party, , id, amount, balance]) => [party, id, amount, balance]).reverse(),
    [
      ["from development/mint", "issue", "+12345.00", "12345.00"],
      ["to bob", "invoice-17", "-12.50", "12332.50"],
      ["1.00 held for bob", "order-1", "0.00", "12332.50"],
      ["2.00 held for bob", "order-2", "0.00", "12332.50"],
      ["3.00 held for bob", "order-3", "0.00", "12332.50"],
      ["to bob (hold order-1)", "post", "-0.75", "12331.75"],
      ["2.00 no longer held for bob (hold order-2)", "void", "0.00", "12331.75"],
    ],
  );
  const time = page.locator("tr:has-text('invoice-17') time");
  assert.equal(await follow(() => time.click()), `/transaction/${sent.paid.id}`);
  assert.deepEqual(await texts(".instruction"), ["payment of 12.50 EUR from alice to bob (payments)"]);
  await page.getByText("Checked in this browser").waitFor();
});

test("long lists are paged without gaps, also with the arrow keys", async () => {
  const lists = [
    ["/account/payments/POINTS/bob%2F00", "Statement", 5, MANY.map((n) => String(MANY.length - n))],
    ["/asset/payments/POINTS", "Accounts", 0, [...MANY.map((n) => `bob/${n}`), "bob/shop (issuer)"]],
    ["/account/payments/POINTS/bob%2F01", "Open holds", 0, MANY.map((n) => `hold-${n}`)],
  ];
  for (const [address, heading, column, expected] of lists) {
    await visit(address);
    const first = await rows(heading);
    await follow(() => page.keyboard.press("ArrowRight"));
    const both = [...first, ...(await rows(heading))].map((cells) => cells[column]);
    assert.deepEqual(both, expected);
  }
});

test("a refused payment says why, and none of its instructions reads as paid", async () => {
  const lines = ["0.01", "50.00"].map((amount) => `refused payment of ${amount} EUR from bob to alice (payments)`);
  for (const address of [`/transaction/${sent.overdraft.id}`, `/block/${sent.overdraft.height}`]) {
    await visit(address);
    assert.deepEqual(await texts(".instruction"), lines);
    assert.match(await main(), /refused: the payer's available balance is too low/);
  }
  await visit(`/transaction/${sent.theft.id}`);
  assert.match(await main(), /refused: the sender is not the owner.*Nothing was paid.*not applied: payment of 1\.00/);
  await visit(`/transaction/${sent.stale.id}`);
  assert.match(await main(), /refused: the sender is not the owner/);
});

test("a put from before the namespace had its policy does not read as a payment", async () => {
  await visit(`/transaction/${sent.lookalike.id}`);
  assert.doesNotMatch(await main(), /payment of/);
});

test("lists show instructions in place of their puts and guards, and keep other operations", async () => {
  await visit(`/block/${sent.setUp.height}`);
  assert.deepEqual(await texts(".operation-list > *"), [
    "definition of EUR with 2 decimal places and a cap of 1000000.00, issuer development/mint (payments)",
    "opening of the account alice in EUR (payments)",
    "issue of 12345.00 EUR from development/mint to alice (payments)",
    "and 1 more instruction",
  ]);
  await visit(`/block/${sent.paid.height}`);
  assert.deepEqual(await texts(".operation-list > *"), ["payment of 12.50 EUR from alice to bob (payments)"]);
  await visit("/");
  const payment = gold.transfer("back", "alice/safe", "alice/vault", 1);
  const { id } = await alice.submit([put("..", "sold", "registry"), payment]);
  const row = `tr:has(a[href="#/transaction/${id}"])`;
  await page.locator(row).waitFor();
  assert.deepEqual(await texts(`${row} .operation`), [
    "put registry / ..",
    "payment of 0.000000000000000001 GOLD from alice/safe to alice/vault (payments)",
  ]);
});

test("the keys of an assets namespace and of its companion are shown in words", async () => {
  const entries = async (namespace, prefix) => {
    await visit(path("keys", namespace, prefix));
    assert.equal(await page.locator("tbody .hex").count(), 0);
    return Object.fromEntries(await rows());
  };
  const own = await entries("payments", "\0\x05alice");
  assert.equal(own["all of alice"], `issue of ${LARGEST} GOLD from alice/vault to alice/safe`);
  assert.equal(own["order-3 of alice"], `hold of 3.00 EUR from alice to bob until ${NEVER}`);
  const settled = await entries("payments", "\0\x03bob\x04");
  assert.equal(settled["post of bob"], "payment of 0.75 EUR from alice to bob out of the hold order-1");
  assert.equal(settled["void of bob"], "release of the hold order-2 in EUR from alice to bob, without payment");
  const records = await entries("payments.balance", "");
  assert.match(records["asset EUR"], /^definition of EUR with 2 decimal places and a cap of 1000000\.00/);
  const holds = await entries("payments.balance", "\x02\0\x05alice");
  assert.deepEqual(holds, { "hold order-3 of alice": own["order-3 of alice"] });
  await entries("payments.balance", "\x01\x01");
  await click("account development/mint in EUR");
  assert.deepEqual(await texts(".current p"), ["development/mint: -12345.00 available, 0.00 held"]);
  assert.equal(await click("development/mint"), "/account/payments/EUR/development%2Fmint");
});

test("hostile asset names, labels and ids stay text, and their links work", async () => {
  for (const text of HOSTILE) {
    await visit("/assets");
    await follow(() => page.locator(`a[href="#${path("asset", "payments", text)}"]`).click());
    assert.deepEqual(await texts("h1"), [visible(text)]);
    await follow(() => page.locator("tbody a").last().click());
    assert.deepEqual(await texts("h1"), [`bob/${visible(text)}`]);
    const [[, , , id, amount]] = await rows("Statement");
    assert.deepEqual([id, amount], [visible(text), "+7"]);
    await follow(() => page.locator("[data-label=Id] a").click());
    assert.deepEqual(await texts("h1"), ["Payment"]);
  }
  await follow(() => page.locator("a[href^='#/transaction/']").click());
  const issues = HOSTILE.map(visible).map((text) => `issue of 7 ${text} from bob to bob/${text} (payments)`);
  assert.deepEqual(await texts(".instructions li:nth-child(3n) .instruction"), issues);
});

test("a wrong address says that nothing is there", async () => {
  const addresses = ["/asset/payments", "/asset/payments/%E0", "/assets/registry", "/account/payments/EUR/nobody"];
  for (const address of addresses) {
    await visit(address);
    assert.deepEqual(await texts("h1"), ["Not found"], address);
  }
});

test("a node that lacks the postings still shows the balance", async () => {
  const missing = { status: 404, json: { code: "not_known_here", detail: "it joined at block 9" } };
  await page.route("**/statement?*", (route) => route.fulfill(missing), { times: 1 });
  await visit("/account/payments/EUR/bob");
  assert.match(await main(), /13\.25 EUR.*ask another node.*it joined at block 9/);
});

test("the page of nodes shows engines and links, and keeps unknown apart from cut", async (t) => {
  // A table under the pointer would not be refreshed.
  await page.mouse.move(0, 0);
  await visit("/nodes");
  await page.getByText("All nodes reach each other.").waitFor();
  assert.match(await main(), new RegExp(`Engine${process.env.QUIPU_TEST_ENGINE ?? "raft"}`));
  const hostile = '"><img src=x>';
  const nodes = [
    { name: hostile, role: "leader", engine: "paxos", reaches: ["old"] },
    { name: "old", role: "follower", engine: "raft", reaches: null },
    { name: "gone", role: "unreachable", engine: null, reaches: null },
  ];
  await page.route("**/v1/nodes", (route) => route.fulfill({ json: { nodes } }));
  t.after(() => page.unroute("**/v1/nodes"));
  await page.getByText("The links of 2 nodes are unknown").waitFor();
  assert.deepEqual(await page.locator(".links [role=img]").allTextContents(), [..."✓✗????"]);
  assert.equal(await page.locator(".links .bad").getAttribute("aria-label"), `${hostile} does not reach gone`);
  assert.equal(await page.locator("main img").count(), 0);
  await visit("/members");
});

test("the pages of nodes, members and transactions need no quorum", async (t) => {
  const isLinearizable = ({ pathname, searchParams }) =>
    /^\/v1\/(governance|assets|state)/.test(pathname) && searchParams.get("consistency") !== "local";
  await page.route(isLinearizable, (route) => route.fulfill({ status: 503, json: {} }));
  t.after(() => page.unroute(isLinearizable));
  const expected = {
    "/nodes": /Protocol level1/,
    [`/member/${publicKey(keys.alice)}`]: /12328\.75/,
    [`/transaction/${sent.paid.id}`]: /payment of 12\.50/,
  };
  for (const [address, pattern] of Object.entries(expected)) {
    await visit(address);
    assert.match(await main(), pattern);
  }
});

test("amounts of every length and scale decode exactly, and cut or padded records do not decode", async () => {
  const amounts = Array.from({ length: 38 }, (_, index) => "1234567890".repeat(4).slice(0, index + 1));
  const values = amounts.map((units) => [...eur.transfer("id", MINT, "bob", units)[1].value]);
  const results = await page.evaluate(async (values) => {
    const { decode, formatUnits } = await import("/records.mjs");
    const read = (bytes) => decode("instruction", { hex: bytes.map((b) => b.toString(16).padStart(2, "0")).join("") });
    return values.map((bytes) => ({
      texts: Array.from({ length: 19 }, (_, places) => formatUnits(read(bytes).units, String(places))),
      damaged: [[...bytes, 0], ...bytes.map((_, length) => bytes.slice(0, length))].filter(read),
    }));
  }, values);
  for (const [index, { texts, damaged }] of results.entries()) {
    assert.deepEqual(damaged, []);
    for (const [places, text] of texts.entries()) {
      assert.match(text, new RegExp(`^(0|[1-9]\\d*)${places ? `\\.\\d{${places}}` : ""}$`));
      assert.equal(BigInt(text.replace(".", "")), BigInt(amounts[index]));
    }
  }
});

test("an owned key shows its owner and the hand-overs", async () => {
  await visit("/key/registry/plot-7");
  assert.match(await main(), /Policy owned.*Current ownerbob/);
  assert.deepEqual(
    (await rows("Ownership")).map(([owner, , sender]) => [owner, sender]),
    ["handed over to bob", "claimed for alice"].map((owner) => [owner, "alice of development"]),
  );
  await visit("/key/registry/..");
  assert.match(await main(), /Current owneralice/);
  await visit("/key/registry/reserved");
  assert.match(await main(), /never been written.*Current ownerbob/);
  await visit("/keys/registry.owner/plot");
  assert.deepEqual((await rows())[0].slice(0, 2), ["plot-7", "bob"]);
});

test("a search finds assets and accounts, and a member's page lists its accounts", async () => {
  assert.equal(await search("EUR"), "/asset/payments/EUR");
  assert.equal(await search("alice/savings"), "/account/payments/EUR/alice%2Fsavings");
  assert.equal(await search(HOSTILE[3]), path("asset", "payments", HOSTILE[3]));
  assert.equal(await search("alice"), "/search/alice");
  assert((await texts("tbody a")).includes("alice/safe in GOLD"));
  await click("alice");
  assert.deepEqual((await rows("Accounts"))[0], ["alice", "EUR (payments)", "12328.75", "3.00"]);
});

test("amounts line up, are never cut off, and can be copied", async () => {
  await page.setViewportSize({ width: 1280, height: 900 });
  await visit("/asset/payments/EUR");
  const edges = await page
    .locator("[data-label=Available] .amount")
    .evaluateAll((amounts) => amounts.map((amount) => Math.round(amount.getBoundingClientRect().right)));
  assert.deepEqual(edges, Array(4).fill(edges[0]));
  await visit("/account/payments/GOLD/alice%2Fsafe");
  assert(await page.locator(".scroll").evaluate((table) => table.scrollWidth <= table.clientWidth));
  await page.locator("[data-label=Balance] .amount").last().selectText();
  assert.equal(await page.evaluate(() => String(getSelection())), LARGEST);
});

test("screenshots", { skip: !QUIPU_SCREENSHOTS }, async () => {
  const pages = {
    assets: "/assets",
    asset: "/asset/payments/EUR",
    account: "/account/payments/EUR/alice",
    "account-large": "/account/payments/GOLD/alice%2Fsafe",
    payment: `/transaction/${sent.paid.id}`,
    refusal: `/transaction/${sent.overdraft.id}`,
    "refusal-block": `/block/${sent.overdraft.height}`,
    instructions: path("keys", "payments", "\0\x05alice"),
    balance: path("key", "payments.balance", "\x01\0\x05alice\0\x03EUR"),
    owned: "/key/registry/plot-7",
  };
  mkdirSync(QUIPU_SCREENSHOTS, { recursive: true });
  for (const [name, address] of Object.entries(pages)) {
    await visit(address);
    for (const colorScheme of ["light", "dark"]) {
      await page.emulateMedia({ colorScheme });
      for (const width of [390, 1280]) {
        await page.setViewportSize({ width, height: 900 });
        await page.screenshot({ path: join(QUIPU_SCREENSHOTS, `${name}-${colorScheme}-${width}.png`), fullPage: true });
      }
    }
  }
});
