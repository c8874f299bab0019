/**
 * Statements, refunds, freezes, new issuers and allowances in the explorer. It uses the first shard of QUIPU_SHARDS,
 * because `policies.test.js` needs the other network at level 1. See that file for the other variables.
 */

import assert from "node:assert/strict";
import { execFileSync } from "node:child_process";
import { mkdirSync, readFileSync, writeFileSync } from "node:fs";
import { join } from "node:path";
import test, { after, before } from "node:test";

import { browse } from "./browser.js";
import { instructionsOf } from "./instructions.js";
import { click, follow, main, openPage, path, rows, texts, visit } from "./pages.js";
import { Asset, Client, readKey, submitInstructions } from "../../clients/typescript/dist/index.js";

const { QUIPU_SHARDS, QUIPU_CLI, QUIPU_CHROMIUM, QUIPU_SCREENSHOTS } = process.env;
const ACCOUNTS = ["mint", "ann", "shop", "bank", "old", "busy"].map((label) => `client/${label}`);
const [MINT, ANN, SHOP, BANK, OLD, BUSY] = ACCOUNTS;
const chf = instructionsOf("bank", "CHF", { issuer: MINT, decimals: 2, cap: 100_000 });
/** References, and their cells in a CSV file. */
const CELLS = [
  ["=1+1", "'=1+1"],
  [" @SUM(A1)", "' @SUM(A1)"],
  ['a;"-2,+3', `"a;'""-2,+3"`],
  ["\t=1\r\n=2\u202E", "\\t=1\\r\\n=2\\u{202e}"],
  ["\uFF1D1", "'\uFF1D1"],
  ["<img src=x> Zürich", "<img src=x> Zürich"],
  ["W".repeat(200), "W".repeat(200)],
  [Uint8Array.of(0x3d, 0xff), "hex:3dff"],
];
/** More than a page of a history. */
const BUSY_POSTINGS = 103;

let browser;
let page;
let client;
/** The address of each transaction's page. */
const sent = {};

function quipu(...words) {
  const env = { QUIPU_NETWORK: QUIPU_SHARDS, XDG_CACHE_HOME: join(QUIPU_SHARDS, ".cache") };
  return execFileSync(QUIPU_CLI, ["--output", "json", ...words], { env, stdio: "pipe", encoding: "utf8" });
}

async function writeLedger(node) {
  quipu("namespace", "add", "bank", "--policy", "assets", "--controls", "--writers", "everyone");
  client = new Client(node, { key: readKey(readFileSync(join(QUIPU_SHARDS, "client.key"), "utf8")) });
  const send = async (memo, ...operations) => {
    const { id } = await client.submit([...chf.guards, ...operations], { memo });
    return `/transaction/${id}`;
  };
  await client.submit([chf.define("chf"), ...ACCOUNTS.slice(1).map((account) => chf.open(account, account))]);
  sent.batch = await send("", chf.transfer("salary", MINT, ANN, 10_000), chf.transfer("loan", MINT, SHOP, 100));
  sent.paid = await send("Two chairs, order 4711", chf.transfer("invoice-17", ANN, SHOP, 1250));
  sent.refund = await send("Scratched leg", chf.refund("back-1", "invoice-17", SHOP, ANN, 250));
  await send("", chf.refund("back-2", "invoice-17", SHOP, ANN, 100));
  const repeat = send("", chf.transfer("invoice-17", ANN, SHOP, 1));
  sent.refused = await repeat.then(assert.fail, ({ result }) => `/transaction/${result.id}`);
  const payBusy = (_, n) => send(CELLS[n]?.[0] ?? "", chf.transfer(`-${n}`, MINT, BUSY, 1));
  await Promise.all(Array.from({ length: BUSY_POSTINGS }, payBusy));
  await send("", chf.freeze("stop", SHOP, 1));
  sent.controls = await send(
    "Court order 12/26",
    chf.freeze("debits", ANN, 0),
    chf.order("seize", ANN, BANK, 500),
    chf.freeze("all", BUSY, 1),
    chf.freeze("resume", SHOP),
    chf.close("close", OLD),
    chf.nominate("withdraw"),
    chf.nominate("nominate", BANK),
    chf.takeOver("accept", MINT, BANK, 10_100 + BUSY_POSTINGS),
  );
  sent.guarded = await send("", chf.nominate("next", SHOP), chf.issuerGuard(BANK));
}

before(async () => {
  const node = JSON.parse(quipu("network", "status")).shards[0].nodes[0].http;
  const launched = browse(QUIPU_CHROMIUM).then((started) => (browser = started));
  await writeLedger(node).finally(() => launched);
  page = await openPage(browser, node, { timezoneId: "Pacific/Kiritimati" });
});
after(() => browser?.close());

const account = (name, ...rest) => path("account", "bank", "CHF", name, ...rest);
const fact = (name) => page.locator(`dt:text-is("${name}") + dd`).textContent();
// A search by role is slow on a page with many rows.
const press = (name) => page.locator("form button", { hasText: name }).click();
const turn = (name) => follow(() => page.locator(".pages a", { hasText: name }).click());

async function download() {
  const [file] = await Promise.all([page.waitForEvent("download"), press("Download CSV")]);
  return readFileSync(await file.path(), "utf8");
}

/** Handles the browser's requests for a URL pattern until the test ends. */
async function intercept(t, pattern, handler) {
  await page.route(pattern, handler);
  t.after(() => page.unroute(pattern));
}

test("a statement opens with the newest posting, and shows references and the status", async () => {
  await visit(account(ANN));
  assert.match(await fact("Status"), /^debits frozenIt can receive/);
  assert.deepEqual(
    (await rows("Statement")).map((cells) => cells.slice(1)),
    [
      [`to ${BANK} (ordered by the issuer)`, "Court order 12/26", "seize", "-5.00", "86.00"],
      [`from ${SHOP} (refund of invoice-17)`, "", "back-2", "+1.00", "91.00"],
      [`from ${SHOP} (refund of invoice-17)`, "Scratched leg", "back-1", "+2.50", "90.00"],
      [`to ${SHOP}`, "Two chairs, order 4711", "invoice-17", "-12.50", "87.50"],
      [`from ${MINT}`, "", "salary", "+100.00", "100.00"],
    ],
  );
  await click("Status history");
  assert.deepEqual(await texts("h1, .current p"), [`status of the account ${ANN} in CHF`, `${ANN}: debits frozen`]);
});

test("a period has whole days in UTC, and applies to later pages and to the download", async () => {
  await visit(account(ANN));
  const times = await texts("tbody time");
  const [first, last] = [times.at(-1), times[0]].map((time) => time.slice(0, 10));
  const shift = (day, days) => new Date(Date.parse(day) + days * 86_400_000).toISOString().slice(0, 10);
  const periods = [
    [first, last, 5, "0.00 CHF", "86.00 CHF"],
    [shift(last, 1), "", 0, "86.00 CHF", "86.00 CHF"],
    ["", shift(first, -1), 0, "0.00 CHF", "0.00 CHF"],
  ];
  for (const [from, to, count, ...balances] of periods) {
    await page.getByLabel("From", { exact: true }).fill(from);
    await page.getByLabel("To", { exact: true }).fill(to);
    await follow(() => press("Show"));
    assert.equal((await rows("Statement")).length, count);
    assert.deepEqual([await fact("Opening balance"), await fact("Closing balance")], balances);
    assert.equal((await download()).trim().split("\n").length, 1 + count);
  }
  await visit(account(BUSY, "", "", first, last));
  assert((await turn("Earlier postings")).endsWith(`/${first}/${last}`));
  await visit(account(ANN, "", "", "2026-02-30"));
  assert.match(await main(), /86\.00 CHF.*invalid date/);
  await visit(account(ANN, "", "", "2026-02-02", "2026-02-01"));
  assert.match(await main(), /ends before it begins/);
});

test("a saved link with a plain cursor still leads to the postings after it", async () => {
  await visit(account(BUSY, "1.4294967295", ""));
  assert.equal((await rows("Statement"))[0].at(-1), "0.01");
  for (const [link, balance] of Object.entries({ Later: "0.51", Newest: "1.03", Earlier: "0.53" })) {
    await turn(link);
    assert.equal((await rows("Statement"))[0].at(-1), balance, link);
    assert.equal(await fact("Closing balance"), "1.03 CHF");
  }
});

test("the download has every page or none, equals the CLI's, and has no formula", async (t) => {
  await visit(account(BUSY));
  let failures = [null, { status: 429, json: {} }];
  await intercept(t, "**/statement?*", (route) => {
    const failure = failures.shift();
    const url = route.request().url().replace("limit=1000", "limit=40");
    return failure ? route.fulfill(failure) : route.continue({ url });
  });
  const csv = await download();
  assert.equal(csv.match(/,transfer,'-\d+,/g).length, BUSY_POSTINGS);
  for (const [, cell] of CELLS) assert(csv.includes(`,${cell},\n`), cell);
  const printed = quipu("asset", "statement", BUSY, "--asset", "CHF", "--namespace", "bank", "--csv");
  assert.equal(csv, `\uFEFF${printed}`);
  failures = [null, { status: 404, json: { code: "not_known_here" } }];
  await press("Download CSV");
  await page.getByText("Nothing was downloaded. This node lacks").waitFor();
});

test("a payment's page leads with the payment, links to its refunds, and ends with the guards", async () => {
  await visit(sent.paid);
  assert.match(await main(), /^Paymentpayment of 12\.50 CHF from client\/ann to client\/shop.*?UTCReferenceTwo chairs/);
  assert.deepEqual(await texts("h2"), ["Refunds", "Signed transaction", "Proof", "Operations", "Guards"]);
  assert.deepEqual(await page.$$eval(".what", (all) => all.map(({ dataset }) => dataset.index)), ["2", "0", "1"]);
  await page.getByText("Checked in this browser").waitFor();
  assert.match((await texts(".checks .open")).join(), /Not checked: the outcome.*Not checked: the certificate/);
  assert.match(await main(), /except for: [^.]*the amounts and accounts/);
  assert.match(await main(), /3\.50 of 12\.50 CHF has been refunded/);
  const refunds = await rows("Refunds");
  assert.deepEqual(refunds.map((cells) => cells[3]), ["1.00", "2.50"]);
  assert.equal(await click(refunds[1][1]), sent.refund);
  const words = `refund of 2.50 CHF from ${SHOP} to ${ANN} for the payment invoice-17`;
  assert.deepEqual(await texts(".instruction, .stored > p"), [`${words} (bank)`, words]);
  await click("invoice-17");
  assert.deepEqual([await fact("Reference"), await rows("Refunds")], ["Two chairs, order 4711", refunds]);
  await visit(sent.batch);
  await click("see refunds");
  assert.match(await main(), /issue of 100\.00 CHF.*Nothing has been refunded/);
  await visit(sent.refused);
  assert.deepEqual(await texts("h1"), ["Payment refused"]);
  assert.doesNotMatch(await main(), /Refunds/);
});

test("the issuer's actions read the same from the node's JSON and from their bytes", async () => {
  await visit(sent.controls);
  const words = [
    `freezing of debits from the account ${ANN} in CHF`,
    `payment of 5.00 CHF from ${ANN} to ${BANK}, ordered by the issuer`,
    `freezing of the account ${BUSY} in CHF`,
    `unfreezing of the account ${SHOP} in CHF`,
    `closing of the account ${OLD} in CHF`,
    "withdrawal of the nomination of an issuer of CHF",
    `nomination of ${BANK} as the issuer of CHF`,
    `change of the issuer from ${MINT} to ${BANK}, with 102.03 CHF issued`,
  ];
  assert.deepEqual(await texts(".instruction"), words.map((line) => `${line} (bank)`));
  assert.deepEqual(await texts(".stored > p"), words);
  await visit(sent.guarded);
  assert.match(await main(), /Guards.*issuer of CHFmust be: client\/bank$/);
  await follow(() => page.locator(".lead a").click());
  assert.match(await main(), /and 1 guard or other operation/);
});

test("an asset and its records show the issuer, the nominee, the controls and the statuses", async () => {
  await visit("/asset/bank/CHF");
  assert.match(await main(), /Issuerclient\/bankNomineeclient\/shop may.*Controlsallowed/);
  const accounts = [`${ANN} debits frozen`, `${BANK} (issuer)`, `${BUSY} frozen`, MINT, `${OLD} closed`, SHOP];
  assert.deepEqual((await rows("Accounts")).map(([name]) => name).sort(), accounts);
  await visit("/keys/bank.balance");
  const records = Object.fromEntries(await rows());
  assert.deepEqual([records["issuer of CHF"], records["nominee of CHF"]], [BANK, SHOP]);
  assert.equal(records["refunds of invoice-17 of client"], "3.50 CHF refunded in total for the payment invoice-17");
  await visit(path("key", "bank.balance", "\x03\0\x06client\x01\x04shop\x03CHF"));
  assert.deepEqual(await texts("td.preview"), ["deleted: the account is active", `${SHOP}: frozen`]);
  await visit("/key/quipu.system/controls%2Fbank");
  await follow(() => page.locator("tbody a[href^='#/transaction/']").click());
  assert.match(await main(), /request to let issuers in bank freeze.*issuers in bank may freeze/s);
});

test("a long history opens at its newest page, and pages in both directions", async (t) => {
  const balances = async () => (await texts("td.preview")).map((text) => Number(text.match(/\d\.\d\d/)[0]));
  const all = Array.from({ length: BUSY_POSTINGS + 1 }, (_, cents) => cents / 100).reverse();
  await visit(path("key", "bank.balance", "\x01\0\x06client\x01\x04busy\x03CHF"));
  assert.deepEqual(await balances(), all.slice(0, 100));
  assert.equal(await page.locator("tbody button").count(), 100);
  const pages = { Earlier: all.slice(100), Later: all.slice(0, 100), Oldest: all.slice(-100) };
  for (const [link, expected] of Object.entries(pages)) {
    await turn(link);
    assert.deepEqual(await balances(), expected, link);
  }
  const olderNode = { status: 400, json: { detail: "this route has no parameter 'reverse'" } };
  await intercept(t, "**/*reverse=true", (route) => route.fulfill(olderNode));
  await turn("Newest");
  assert.deepEqual(await balances(), pages.Oldest);
});

const RULES = `
rule.approve = { on = ["allow"], check = "true", message = "-" }
rule.whole = { on = ["transaction"], prefix = "a", check = "true", message = "-" }
rule.owners = { on = ["claim", "hand-over"], check = "true", message = "-" }`;
const [DEADLINE, UNTIL] = [Date.UTC(2100, 0), "2100-01-01 00:00:00.000 UTC"];

test("rules of level 6 read the same from the node's JSON and from their bytes", async () => {
  writeFileSync(join(QUIPU_SHARDS, "bank.toml"), RULES);
  quipu("rules", "set", join(QUIPU_SHARDS, "bank.toml"), "--namespace", "bank");
  for (const address of ["/rules/bank", "/key/quipu.system/rules%2Fbank"]) {
    await visit(address);
    assert.deepEqual(await texts(".rules .quiet"), [
      " on allow, which grants an allowance",
      " on transaction, if it writes keys that begin with a",
      " on claim, hand-over of every key",
    ]);
  }
});

test("allowances and draws are put into words, and listed page by page", async () => {
  const usd = new Asset(client, "bank", "USD").operations;
  const allow = (account, spender = "client") =>
    usd.allow("30", { account, spender, deadline: DEADLINE, id: account + spender });
  const send = async (...parts) => `/transaction/${(await submitInstructions(client, await Promise.all(parts))).id}`;
  await send(await usd.define({ decimals: 2, issuer: MINT }), usd.open(SHOP), allow(SHOP, "development"));
  const draw = usd.draw("12.50", { payer: MINT, payee: SHOP, id: "debit" });
  sent.drawn = await send(allow(MINT), draw, usd.revoke("development", { account: SHOP }));
  await visit(sent.drawn);
  const words = [
    `allowance of 30.00 USD for client on the account ${MINT} until ${UNTIL}`,
    `payment of 12.50 USD from ${MINT} to ${SHOP}, drawn by client`,
    `revocation of the allowance in USD for development on the account ${SHOP}`,
  ];
  assert.deepEqual(await texts(".instruction"), words.map((line) => `${line} (bank)`));
  assert.deepEqual(await texts(".stored > p"), words);
  await send(usd.refund("debit", { owner: "client", amount: "2", id: "debit-back" }));
  await click("debit");
  assert.match(await main(), /2\.00 of 12\.50 USD has been refunded/);
  await visit("/keys/bank.balance");
  const records = Object.fromEntries(await rows());
  assert.equal(records[`allowance for client on the account ${MINT} in USD`], `${MINT}: 17.50 left until ${UNTIL}`);

  const others = Array.from({ length: 50 }, (_, n) => `client/${n}`);
  await send(...others.flatMap((name) => [usd.open(name), allow(name)]));
  const listed = [[MINT, "client", UNTIL, "17.50"]];
  await visit("/asset/bank/USD");
  assert.equal((await rows("Allowances")).length, others.length);
  await follow(() => page.locator("a[rel=next]").last().click());
  assert.deepEqual(await rows("Allowances"), listed);
  await click(MINT);
  assert.deepEqual(await rows("Allowances"), listed);
});

test("a statement and its file name the spender of a draw", async () => {
  const usd = new Asset(client, "bank", "USD").operations;
  const grant = await usd.allow("1", { account: MINT, spender: "development", deadline: DEADLINE, id: "for-draw" });
  await submitInstructions(client, [grant]);
  const options = ["--asset", "USD", "--namespace", "bank"];
  quipu("asset", "draw", "1", "--from", MINT, "--to", SHOP, "--spender", "development", ...options);
  // The browser still shows the account MINT, and a visit to the same address would load nothing.
  for (const name of [SHOP, MINT]) {
    await visit(path("account", "bank", "USD", name));
    assert.equal((await main()).match(/\(drawn by development\)/g).length, 1);
    await page.getByLabel("With spenders").check();
    const csv = await download();
    assert.equal(csv.match(/,development\n/g).length, 1);
    assert.equal(csv, `\uFEFF${quipu("asset", "statement", name, ...options, "--csv", "--spenders")}`);
  }
});

test("an account's page works with a node that reports neither allowances nor a statement's balances", async (t) => {
  await intercept(t, "**/allowances?*", (route) => route.fulfill({ status: 404, json: { code: "no_route" } }));
  const json = { postings: [], next: null, opening_balance: null };
  await intercept(t, "**/statement?*", (route) => route.fulfill({ json }));
  await visit(account(ANN));
  assert.match(await main(), /86\.00 CHF.*Opening balanceunknown to this nodeClosing balanceunknown to this node/);
});

test("a discard is put into words", async () => {
  const step = { kind: "discard", namespace: "default" };
  const addStep = async (route) => route.fulfill({ json: { ...(await (await route.fetch()).json()), step } });
  await page.route("**/v1/transactions/*", addStep, { times: 1 });
  await visit(sent.guarded);
  assert.deepEqual(await texts(".step"), ["discard stale keys of default, whose buckets this shard has given up"]);
});

test("screenshots", { skip: !QUIPU_SCREENSHOTS }, async () => {
  const pages = {
    ...sent,
    statement: account(ANN, "", "", "2020-01-01"),
    instruction: "/instruction/bank/client/invoice-17",
    asset: "/asset/bank/CHF",
    allowances: path("account", "bank", "USD", MINT),
    records: "/keys/bank.balance",
  };
  mkdirSync(QUIPU_SCREENSHOTS, { recursive: true });
  for (const [name, address] of Object.entries(pages)) {
    await visit(address);
    for (const width of [1280, 390]) {
      await page.setViewportSize({ width, height: 900 });
      await page.screenshot({ path: join(QUIPU_SCREENSHOTS, `bank-${name}-${width}.png`), fullPage: true });
    }
  }
});
