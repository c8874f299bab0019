/**
 * Drives the explorer in a headless Chromium. `tools/tests/explorer.rs` starts it, and says by variables where a live
 * network of three nodes is (QUIPU_NODES, the last of which wants QUIPU_TOKEN, and QUIPU_DIR), which browser to take
 * (QUIPU_CHROMIUM), and where the screenshots go (QUIPU_SCREENSHOTS).
 */

import assert from "node:assert/strict";
import { mkdirSync, readFileSync } from "node:fs";
import { join } from "node:path";
import test, { after, before } from "node:test";

import { PATIENCE, browse } from "./browser.js";
import { Client, Failed, publicKey, put, readKey, remove, require } from "../../clients/typescript/dist/index.js";

const { QUIPU_NODES, QUIPU_DIR, QUIPU_TOKEN, QUIPU_SCREENSHOTS, QUIPU_CHROMIUM } = process.env;
const [node, other, guarded] = QUIPU_NODES.split(",");
const key = readKey(readFileSync(join(QUIPU_DIR, "client.key"), "utf8"));
const client = new Client([node, other], { key });

/** Each of them would change the title if it were taken for markup, or turn the text around it. */
const HOSTILE = [
  `<script>document.title = "taken"</script>`,
  `"><img src=x onerror="document.title = 'taken'">`,
  "invoice\u202Efdp.exe",
];

let browser;
let page;
let first;
/** One of several in its block. */
let crowded;
/** What the browser says of faults and of what its policy forbids. */
const complaints = [];

before(async () => {
  for (const [index, text] of HOSTILE.entries()) {
    await client.submit([put(text, text), put(`account/${index}`, JSON.stringify({ owner: text }))], { memo: text });
  }
  first = await client.submit([put("greeting", "hello"), put(Uint8Array.of(0, 255), Uint8Array.of(1, 254))]);
  await client.submit(put("greeting", "hello again"), { wait: "certified" });
  await client.submit(remove("account/2"));
  await assert.rejects(client.submit([require("greeting", "absent"), put("greeting", "never")]), Failed);
  while (!crowded) crowded = inOneBlock(await Promise.all(HOSTILE.map((text) => client.submit(put("crowd", text)))));
  browser = await browse(QUIPU_CHROMIUM);
  page = await open({});
});
after(() => browser?.close());

const inOneBlock = (sent) => sent.find((one) => sent.some(({ id, height }) => id !== one.id && height === one.height));

async function open(options) {
  const page = await browser.newPage({ viewport: { width: 1280, height: 900 }, ...options });
  page.setDefaultTimeout(PATIENCE);
  page.on("pageerror", (error) => complaints.push(error.message));
  page.on("console", (message) => {
    // That a node has refused something is no fault: a search asks for what may not be there.
    const isFault = message.type() === "error" && !message.text().startsWith("Failed to load resource");
    if (isFault) complaints.push(message.text());
  });
  return page;
}

async function visit(path, on = page) {
  await on.goto(`${node}/#${path}`);
  await shown(`#${path}`, on);
}

const shown = (address, on = page) => on.waitForSelector(`main[data-shown="${address}"]:not([aria-busy]) h1`);

/** Waits until the page shows a text. */
const see = (text, on = page) => on.getByText(text).first().waitFor();

async function search(text) {
  await page.keyboard.press("/");
  await page.keyboard.insertText(text);
  await page.keyboard.press("Enter");
}

test("the page forbids itself everything that is not its own", async () => {
  const { headers } = await fetch(node);
  const policy = headers.get("content-security-policy");
  for (const part of ["default-src 'none'", "script-src 'self'", "style-src 'self'", "frame-ancestors 'none'"]) {
    assert(policy.includes(part), policy);
  }
  assert(!policy.includes("unsafe"), policy);
});

test("the overview shows a new transaction without being asked", async () => {
  await visit("/");
  await see("Live");
  const { id } = await client.submit(put("live", "now"));
  await page.locator(`a[href="#/transaction/${id}"]`).waitFor();
  for (const name of ["node1", "node2", "node3", "leader"]) await see(name);
});

let touchPage;
/** A page with a touch screen. It is reset after the test, which is much faster than opening another one. */
async function openFor(t) {
  touchPage ??= await open({ hasTouch: true });
  t.after(async () => {
    await touchPage.mouse.move(0, 0);
    await visit("/nowhere", touchPage);
    await touchPage.unrouteAll({ behavior: "ignoreErrors" });
  });
  return touchPage;
}

const read = async (route) => (await fetch(`${node}/v1/${route}`)).json();
const linkTo = ({ id }, on) => on.locator(`a[href="#/transaction/${id}"]`);

/** The table's first heading, which is not a link. */
const CORNER = { position: { x: 5, y: 5 } };
/** How a reader begins to use a part of a page, and how that ends. */
const USES = {
  pointer: [(part) => part.hover(CORNER), (page) => page.mouse.move(0, 0)],
  touch: [(part) => part.tap(CORNER), (page) => page.locator("#source").tap(CORNER)],
  focus: [(part) => part.evaluate((part) => part.querySelector("a").focus()), (page) => page.focus("#query")],
  selection: [
    (part) => part.evaluate((part) => getSelection().selectAllChildren(part.querySelector("a"))),
    (page) => page.evaluate(() => getSelection().removeAllRanges()),
  ],
};

for (const [name, path, uses] of [
  ["the overview", "/", Object.keys(USES)],
  ["a member's page", `/member/${publicKey(key)}`, ["pointer"]],
]) {
  test(`the list of ${name} holds still while it is in use, and counts the rows that wait`, async (t) => {
    const page = await openFor(t);
    let latest = await client.submit(put("held", "before"));
    await visit(path, page);
    const part = page.locator("section:has(.stacked) .live-part");
    await linkTo(latest, page).waitFor();
    for (const use of uses) {
      const [begin, end] = USES[use];
      await begin(part);
      const top = await part.locator("tbody tr").first().elementHandle();
      await client.submit(put("held", `first ${use}`));
      latest = await client.submit(put("held", `second ${use}`));
      await part.getByText("Paused: 2 new").waitFor();
      assert(await top.evaluate((row) => row.isConnected && row.sectionRowIndex === 0), use);
      await end(page);
      await linkTo(latest, page).waitFor();
      assert.equal(await part.locator(".paused").textContent(), "", use);
    }
  });
}

test("a list in use also holds the list above it, which would move it", async (t) => {
  const page = await openFor(t);
  await visit("/", page);
  const [begin] = USES.focus;
  await begin(page.locator(".columns .live-part").first());
  const sent = await client.submit(put("held", "above"));
  for (const section of ["Latest transactions", "Latest blocks"]) {
    await page.locator("section", { hasText: section }).getByText(/^Paused: \d+ new$/).waitFor();
  }
  assert.equal(await linkTo(sent, page).count(), 0);
});

test("the overview's figures and the page of nodes keep the focus", async (t) => {
  const page = await openFor(t);
  for (const path of ["/", "/nodes"]) {
    await visit(path, page);
    const link = await page.evaluateHandle(() => {
      const link = document.querySelector(".figures a, .facts a");
      link.focus();
      return link;
    });
    await see("Paused", page);
    assert(await link.evaluate((link) => link === document.activeElement), path);
  }
});

test("the overview compares a certificate with a height of the same moment", async (t) => {
  const page = await openFor(t);
  const status = { ...(await read("status")), height: "1001", executed: "1001", certified: "1000" };
  const tip = { ...(await read("blocks?limit=1")).blocks[0], height: "1100", count: "0" };
  await page.route("**/v1/status", (route) => route.fulfill({ json: status }));
  await page.route("**/v1/blocks?limit=1000", (route) => route.fulfill({ json: { blocks: [tip] } }));
  await page.route("**/v1/events?*", (route) => route.abort());
  for (const [certificate, expected] of [
    [null, ["1,000", "1 behind"]],
    ["1098", ["1,098", "2 behind"]],
  ]) {
    tip.certificate = certificate;
    await visit("/nowhere", page);
    await visit("/", page);
    assert.deepEqual(await page.locator(".figures > :last-child dd").allTextContents(), expected);
  }
});

test("a node is not behind because its status is older than that of another", async (t) => {
  const page = await openFor(t);
  let heights = { answering: "1100", cached: "1000", stuck: "500" };
  // Each answer is given once, so that the page keeps showing it.
  await page.route("**/v1/nodes", (route) => {
    if (!heights) return route.abort();
    const nodes = Object.entries(heights).map(([name, height]) => ({ name, height }));
    heights = null;
    return route.fulfill({ json: { nodes } });
  });
  const lags = () => page.locator("table").first().locator("td:nth-child(5)").allTextContents();
  await visit("/nodes", page);
  assert.deepEqual(await lags(), ["–", "–", "500 blocks"]);
  heights = { answering: "1280", cached: "1300", joined: "1300", stuck: "500" };
  await see("1,300", page);
  assert.deepEqual(await lags(), ["–", "–", "–", "600 blocks"]);
});

test("a member's page finds what was sent many blocks ago", async (t) => {
  const page = await openFor(t);
  const sent = await client.submit(put("long ago", "sent"));
  const latest = { ...(await read("blocks/latest")), height: String(Number(sent.height) + 10_000) };
  await page.route("**/v1/blocks/latest", (route) => route.fulfill({ json: latest }));
  await visit(`/member/${publicKey(key)}`, page);
  await linkTo(sent, page).waitFor();
});

test("a key's value is the newest one of its history, although it is written between the two reads", async (t) => {
  const page = await openFor(t);
  await client.submit(put("hot", "older"));
  const older = await read("state/default/hot");
  await client.submit(put("hot", "newer"));
  await page.route("**/v1/state/default/hot", (route) => route.fulfill({ json: older }));
  await visit("/key/default/hot", page);
  assert.equal(await page.locator(".current").textContent(), "newer");
  await client.submit(remove("hot"));
  await visit("/key/default/hot/", page);
  await see("No current value", page);
});

test("an account's statement ends at the height of its balance", async (t) => {
  const page = await openFor(t);
  const account = { namespace: "cash", asset: "EUR", account: "bob", owner: "bob", record_key: "00", height: "7" };
  const lists = { holds: [], allowances: [], postings: [], next: null };
  await page.route("**/v1/assets/**", (route) => {
    const closing = new URL(route.request().url()).searchParams.get("at") === account.height ? "5" : "9";
    const balances = { available: "5", held: "0", closing_balance: closing, version: { height: "6" } };
    return route.fulfill({ json: { ...account, ...lists, ...balances } });
  });
  await visit("/account/cash/EUR/bob", page);
  assert.match(await page.locator("main").textContent(), /Available5 EUR.*Closing balance5 EUR/);
});

test("a transaction is proven in the browser, and what is false is found", async () => {
  await visit(`/transaction/${crowded.id}`);
  await see("Checked in this browser");
  assert.equal(await page.locator(".checks .good").count(), 5);
  assert((await page.locator(".path .beside").count()) > 0);
  const route = `**/v1/transactions/${crowded.id}`;
  const lies = [
    (json) => (json.merkle.path[0] = "00".repeat(32)),
    (json) => (json.operations[0].value = "forged"),
    (json) => (json.memo = "forged"),
    (json) => (json.position = "77"),
    (json) => (json.time = "77"),
  ];
  for (const lie of lies) {
    await page.route(route, async (asked) => {
      const answer = await asked.fetch();
      if (!answer.headers()["content-type"].includes("json")) return asked.fulfill({ response: answer });
      const json = await answer.json();
      lie(json);
      return asked.fulfill({ response: answer, json });
    });
    await page.reload();
    await see("Verification failed");
    await page.unroute(route);
  }
});

test("what the browser's own Ed25519 refuses is left open", async () => {
  await visit("/");
  await page.evaluate(() => (crypto.subtle.verify = async () => false));
  await visit(`/transaction/${first.id}`);
  await see("This browser cannot verify the sender's signature");
  await see("except for: the signature");
  await page.reload();
});

test("events are told once, though the node refuses a connection in between", async () => {
  const event = (id) => `event: transaction\nid: ${id}\ndata: "${id}"\n\n`;
  const answers = [
    { contentType: "text/event-stream", body: `retry: 10\n\n${event("5.0")}${event("5.1")}` },
    { status: 503 },
    { contentType: "text/event-stream", body: event("5.0") + event("5.1") + event("5.2") },
  ];
  const page = await open({});
  const asked = [];
  await page.goto(`${node}/#/blocks`);
  await page.route("**/v1/events?*", (route) => {
    asked.push(new URL(route.request().url()).searchParams.get("from"));
    return answers.length ? route.fulfill(answers.shift()) : route.abort();
  });
  const told = await page.evaluate(async () => {
    const { watch } = await import("/api.js");
    const [seen, end] = [[], new AbortController()];
    await new Promise((done) => {
      watch({ from: 1 }, (_, id) => seen.push(id) && id === "5.2" && done(), end.signal);
    });
    end.abort();
    return seen;
  });
  assert.deepEqual(told, ["5.0", "5.1", "5.2"]);
  assert.deepEqual(asked.slice(0, 3), ["1", "1", "5"]);
  await page.close();
});

test("everything is found by what people know of it", async () => {
  await visit("/");
  const block = await (await fetch(`${node}/v1/blocks/${first.height}`)).json();
  const finds = [
    [first.height, `#/block/${first.height}`],
    [`${first.height}.${first.position}`, `#/block/${first.height}`],
    [block.hash, `#/block/${first.height}`],
    [first.id, `#/transaction/${first.id}`],
    ["greeting", "#/key/default/greeting"],
    ["client", `#/member/${publicKey(key)}`],
    [publicKey(key), `#/member/${publicKey(key)}`],
    ["acc", "#/search/acc"],
  ];
  for (const [text, target] of finds) {
    await search(text);
    await shown(target);
    await visit("/");
  }
  await search("acc");
  await see("account/0");
  await search("no such thing");
  await see("Nothing found");
});

test("a key shows all that it has held", async () => {
  await visit("/key/default/greeting");
  const values = await page.locator("tbody td:nth-child(2)").allTextContents();
  assert.deepEqual(values.slice(0, 2), ["hello again", "hello"]);
  await visit("/key/default/account%2F2");
  await see("No current value");
  await client.submit(put("..", "two dots"));
  await visit("/key/default/..");
  await see("two dots");
});

test("keys are shown as they were", async () => {
  await visit("/keys/default/greet");
  await see("hello again");
  await page.getByLabel("after block").fill(first.height);
  await page.getByRole("button", { name: "Show" }).click();
  await shown(`#/keys/default/greet/${first.height}`);
  assert.deepEqual(await page.locator("tbody td:nth-child(2)").allTextContents(), ["hello"]);
});

test("hostile content is text", async () => {
  await visit("/keys");
  const names = await page.locator("tbody td:first-child").allTextContents();
  for (const text of HOSTILE) {
    const shown = text.replace("\u202E", "U+202E");
    assert(names.includes(shown), `${shown} is not among ${names}`);
    await visit(`/key/default/${encodeURIComponent(text)}`);
    assert.equal(await page.locator("h1").textContent(), shown);
    assert.equal(await page.title(), `${text.replace("\u202E", "")} – Quipu`);
    await page.locator("tbody a[href^='#/transaction/']").last().click();
    await see("Checked in this browser");
    assert.equal(await page.locator("pre").first().textContent(), shown);
    assert.equal(await page.locator("main script, main img").count(), 0);
    assert.match(await page.title(), /^Transaction [0-9a-f]{8} – Quipu$/);
  }
});

test("blocks are walked through with the arrow keys", async () => {
  await visit(`/block/${first.height}`);
  await see("computed here");
  await page.keyboard.press("ArrowLeft");
  await shown(`#/block/${Number(first.height) - 1}`);
  await page.keyboard.press("ArrowRight");
  await shown(`#/block/${first.height}`);
});

test("every page fits wide and narrow screens, light and dark", async () => {
  const pages = {
    overview: "/",
    blocks: "/blocks",
    block: `/block/${first.height}`,
    transaction: `/transaction/${crowded.id}`,
    keys: "/keys",
    key: "/key/default/greeting",
    members: "/members",
    member: `/member/${publicKey(key)}`,
    nodes: "/nodes",
    search: "/search/acc",
    "not-found": "/search/nothing",
  };
  for (const colorScheme of process.env.QUIPU_TEST_DEPTH === "full" ? ["light", "dark"] : ["dark"]) {
    const page = await open({ colorScheme });
    for (const [name, path] of Object.entries(pages)) {
      await visit(path, page);
      if (name === "transaction") await page.locator("summary").click();
      await photograph(page, `${name}-${colorScheme}`);
    }
    await page.close();
  }
});

async function photograph(page, name) {
  if (QUIPU_SCREENSHOTS) mkdirSync(QUIPU_SCREENSHOTS, { recursive: true });
  for (const width of [1280, 390]) {
    await page.setViewportSize({ width, height: 900 });
    if (QUIPU_SCREENSHOTS) {
      await page.screenshot({ path: join(QUIPU_SCREENSHOTS, `${name}-${width}.png`), fullPage: true });
    }
    const beyond = await page.evaluate(() => document.documentElement.scrollWidth - innerWidth);
    assert(beyond <= 0, `${name} is wider than ${width} pixels`);
  }
}

test("a node that wants a token gets one from people", async () => {
  const page = await open({});
  await page.goto(guarded);
  for (const [token, answer] of [
    ["wrong", "The node does not accept this token."],
    [QUIPU_TOKEN, "Latest blocks"],
  ]) {
    await page.getByLabel("Token").fill(token);
    if (token !== QUIPU_TOKEN) await photograph(page, "login-light");
    await page.getByRole("button", { name: "Log in" }).click();
    await see(answer, page);
  }
  await page.getByRole("button", { name: "Log out" }).click();
  await see("This node requires a token", page);
  await page.close();
});

test("the switch changes the colours, and the page remembers it", async () => {
  await visit("/");
  const paper = () => page.evaluate(() => getComputedStyle(document.body).backgroundColor);
  const light = await paper();
  await page.getByRole("button", { name: "Colours" }).click({ clickCount: 2 });
  assert.notEqual(await paper(), light);
  await page.reload();
  assert.notEqual(await paper(), light);
});

test("nothing went wrong in the browser", () => assert.deepEqual(complaints, []));
