/**
 * Opens the pages of `quipu receipt page` from `file://`, offline. The receipts are those of the released fixtures, and
 * of the network with one witness that `receipt_page.rs` has started.
 */

import assert from "node:assert/strict";
import { spawnSync } from "node:child_process";
import { createHash } from "node:crypto";
import { existsSync, mkdirSync, mkdtempSync, readFileSync, readdirSync, rmSync, writeFileSync } from "node:fs";
import { createServer } from "node:http";
import { tmpdir } from "node:os";
import { dirname, join, resolve } from "node:path";
import test, { after } from "node:test";
import { fileURLToPath, pathToFileURL } from "node:url";

import { PATIENCE, browse } from "./browser.js";

const { QUIPU_CHROMIUM, QUIPU_CLI, QUIPU_DIR } = process.env;
const FIXTURES = fileURLToPath(new URL("../compatibility/fixtures", import.meta.url));
const GENESIS = join(QUIPU_DIR, "genesis.toml");
const POLICY = join(QUIPU_DIR, "witnesses.toml");
const HOSTILE = "</dd><img src=x>”\u202e";
const RECORDED = "yes: This exact document was recorded";
const MISMATCH = "no: This document does not match the receipt";
const UNRELATED = "no: This receipt is not for this document";
const INVALID = "no: This receipt could not be confirmed";

const folder = mkdtempSync(join(tmpdir(), "receipt-page-"));
const browser = await browse(QUIPU_CHROMIUM);
const page = await browser.newPage({ offline: true, viewport: { width: 390, height: 900 } });
page.setDefaultTimeout(PATIENCE);
/** Errors, violations of the page's policy, and requests for anything but the page. */
const incidents = [];
page.on("pageerror", (error) => incidents.push(error.message));
page.on("console", (message) => message.type() === "error" && incidents.push(message.text()));
page.on("request", (request) => request.isNavigationRequest() || incidents.push(request.url()));
after(async () => {
  await browser.close();
  rmSync(folder, { recursive: true });
});

const path = (name) => resolve(folder, name);
const write = (name, content) => writeFileSync(path(name), content);
const fingerprint = (name) => `sha256:${createHash("sha256").update(readFileSync(path(name))).digest("hex")}`;

/** `line` is split at spaces, and `words` are not. */
function run(line, ...words) {
  const env = { ...process.env, QUIPU_NETWORK: QUIPU_DIR, QUIPU_OUTPUT: "json" };
  return spawnSync(QUIPU_CLI, [...line.split(" "), ...words], { cwd: folder, env, encoding: "utf8" });
}

function quipu(line, ...words) {
  const { status, stdout, stderr } = run(line, ...words);
  assert.equal(status, 0, `${line}: ${stderr}`);
  return JSON.parse(stdout.trim().split("\n").at(-1));
}

/** Sends a transaction, which may fail, and saves its receipt. */
function record(name, line, ...words) {
  const { stdout, stderr } = run(line, ...words);
  assert.ok(stdout, stderr);
  quipu(`receipt get ${JSON.parse(stdout).id} --out ${name}.receipt --witnesses`, POLICY);
}

function recordBatch(name, ...operations) {
  write("batch.json", JSON.stringify(operations));
  record(name, "tx apply batch.json");
}

let pages = 0;
async function open(genesis, ...options) {
  const { file, network } = quipu(`receipt page --out ${pages++}.html --genesis`, genesis, ...options);
  await page.goto(pathToFileURL(path(file)).href);
  assert.equal(await page.textContent("#network-id"), network);
}

/** Waits for the verdict, and checks that the page fits the screen and has taken no text for markup. */
async function verdict() {
  await page.locator("main:not([aria-busy])").waitFor();
  const { text, excess } = await page.evaluate(() => ({
    text: `${document.querySelector("#verdict").className}: ${document.querySelector("#verdict h2").textContent}`,
    excess: document.documentElement.scrollWidth - innerWidth + document.images.length,
  }));
  assert.equal(excess, 0);
  assert.deepEqual(incidents, []);
  return text;
}

/** Starts again, and chooses a file for each slot. */
async function check(files) {
  await page.dispatchEvent("#clear", "click");
  for (const [slot, name] of Object.entries(files)) await page.setInputFiles(`#${slot} input`, path(name));
  return verdict();
}

/** Drops files on the page. Each is a name and an array of bytes. */
async function drop(...files) {
  await page.evaluate((files) => {
    const dataTransfer = new DataTransfer();
    for (const [name, bytes] of files) dataTransfer.items.add(new File([Uint8Array.from(bytes)], name));
    document.body.dispatchEvent(new DragEvent("drop", { dataTransfer, bubbles: true }));
  }, files);
  return verdict();
}

const bytes = (name) => [...readFileSync(path(name))];
const fact = (label) => page.locator(`dt:text-is("${label}") + dd`).first().textContent();

// The deed is longer than the pieces in which the page reads it, and the forgery differs only in its last byte.
write("deed.pdf", `${"deed".repeat(1_200_000)}1`);
write("forged.pdf", `${"deed".repeat(1_200_000)}2`);
write("note.txt", "note");
write("empty", "");
const putDeed = (key) => ({ op: "put", key, value: fingerprint("deed.pdf") });
record("deed", "tx put deed --hash-file deed.pdf");
record("note", "tx put note --hash-file note.txt");

test("a document is confirmed exactly if `receipt verify --file` confirms it", async () => {
  record("failed", "tx put deed --hash-file deed.pdf --if-absent");
  record("delete", "tx delete deed");
  record("plain", "tx put plain text");
  record("empty", "tx put empty --hash-file empty");
  record("memo", "tx put", fingerprint("deed.pdf"), "text", "--memo", fingerprint("deed.pdf"));
  recordBatch("batch", { op: "put", key: "a", value: "1" }, putDeed("b"));
  recordBatch("required", { ...putDeed("b"), op: "require" }, { op: "delete", key: "a" });
  recordBatch("deleted", putDeed("c"), { op: "delete", key: "c" });
  recordBatch("replaced", putDeed("d"), { op: "put", key: "d", value: "1" }, { op: "put", key: "e", value: "1" });
  const refused = "no: This request was refused, and had no effect";
  const removal = "open: This receipt is for a removal";
  const other = "open: This receipt is not for a document or a payment";
  const incomplete = "open: Now choose the document";
  await open(GENESIS);
  for (const [name, document, alone, together] of [
    ["deed", "deed.pdf", incomplete, RECORDED],
    ["deed", "forged.pdf", incomplete, MISMATCH],
    ["deed", "empty", incomplete, MISMATCH],
    ["empty", "empty", incomplete, RECORDED],
    ["failed", "deed.pdf", refused, refused],
    ["delete", "deed.pdf", removal, UNRELATED],
    ["plain", "deed.pdf", other, UNRELATED],
    ["memo", "deed.pdf", other, UNRELATED],
    ["batch", "deed.pdf", incomplete, RECORDED],
    ["batch", "forged.pdf", incomplete, MISMATCH],
    ["required", "deed.pdf", removal, UNRELATED],
    ["deleted", "deed.pdf", removal, UNRELATED],
    ["replaced", "deed.pdf", "open: This receipt is for several entries", UNRELATED],
  ]) {
    const receipt = `${name}.receipt`;
    assert.equal(await check({ receipt }), alone, name);
    assert.equal(await check({ receipt, document }), together, name);
    const { status } = run(`receipt verify ${receipt} --file ${document} --genesis`, GENESIS);
    assert.equal(status, together === RECORDED ? 0 : 3, name);
  }
});

test("a document is confirmed in each usual spelling, but not by a mention", async () => {
  const cases = JSON.parse(readFileSync(new URL("../spellings.json", import.meta.url), "utf8"));
  write("plot.txt", cases.file);
  await open(GENESIS);
  const checkValues = async (...values) => {
    recordBatch("spelled", ...values.map((value, index) => ({ op: "put", key: `spelled/${index}`, value })));
    return check({ receipt: "spelled.receipt", document: "plot.txt" });
  };
  for (const value of cases.records) assert.equal(await checkValues(value), RECORDED, value);
  assert.equal(await checkValues(...cases.mentions), "open: An entry mentions this document");
  assert.equal(await checkValues(...cases.other), MISMATCH);
});

test("the receipt of a required value, absence or balance is put into words", async () => {
  quipu("namespace add cash --policy assets --writers everyone");
  quipu("asset define EUR --decimals 2 --namespace cash");
  quipu("asset open client/till --asset EUR --namespace cash");
  quipu("asset issue 12.50 --to client/till --asset EUR --namespace cash");
  quipu("asset balance client/till --asset EUR --namespace cash --receipt till.receipt");
  quipu("get note --receipt value.receipt");
  run("get nothing --receipt absent.receipt");
  await open(GENESIS);
  assert.equal(await check({ receipt: "till.receipt" }), "open: This receipt shows the balance of an account");
  assert.equal(await fact("Available"), "12.50 “EUR”");
  assert.equal(await check({ receipt: "value.receipt" }), "open: This receipt shows what an entry held");
  assert.equal(await fact("File fingerprint"), fingerprint("note.txt"));
  const held = await check({ receipt: "value.receipt", document: "note.txt" });
  assert.equal(held, "open: An entry held this exact document");
  assert.equal(await check({ receipt: "value.receipt", document: "empty" }), MISMATCH);
  assert.equal(await check({ receipt: "absent.receipt" }), "open: This receipt shows that an entry did not exist");
  assert.equal(await fact("Missing entry"), "“nothing”");
});

test("a time proof dates its own state proof, and nothing else", async () => {
  const save = (name) =>
    quipu(`get note --proof --out ${name}.proof --timeout 60s --at`, new Date().toISOString()).proof.period;
  const period = save("first");
  quipu("tx put between proofs --wait certified");
  save("second");
  await open(GENESIS);
  const files = { receipt: "first.proof", document: "note.txt" };
  assert.equal(await check({ ...files, time: "first.proof.time" }), RECORDED);
  const [from, until] = [period.from, period.until].map((time) => new Date(time).toISOString().slice(11, 23));
  assert.match(await fact("Period"), new RegExp(`^From .* ${from} UTC until .* ${until} UTC`));
  const misfit = "no: The file with the date does not fit";
  assert.equal(await check({ ...files, time: "second.proof.time" }), misfit);
  assert.equal(await check({ receipt: "note.receipt", time: "first.proof.time" }), misfit);
});

test("on a web site, the page runs with any character set, and says what to do under the site's policy", async () => {
  const written = quipu("receipt page --out site.html --genesis", GENESIS);
  const headers = {
    "/latin": { "Content-Type": "text/html; charset=iso-8859-1" },
    "/own": { "Content-Security-Policy": written.content_security_policy },
    "/strict": { "Content-Security-Policy": "default-src 'self'" },
  };
  const site = createServer(({ url }, response) => {
    response.writeHead(200, { "Content-Type": "text/html", ...headers[url] }).end(readFileSync(path("site.html")));
  });
  await new Promise((resolve) => site.listen(0, "127.0.0.1", resolve));
  const visitor = await browser.newPage();
  try {
    for (const url of Object.keys(headers)) {
      await visitor.goto(`http://127.0.0.1:${site.address().port}${url}`);
      assert.equal(await visitor.textContent("#network-id"), url === "/strict" ? "" : written.network, url);
      assert.equal(await visitor.textContent("#sender b"), "Sender’s name");
    }
    const [download] = await Promise.all([visitor.waitForEvent("download"), visitor.click("#verdict a")]);
    assert.match(download.suggestedFilename(), /\.html?$/);
    assert.deepEqual(readFileSync(await download.path()), readFileSync(path("site.html")));
  } finally {
    await visitor.close();
    site.close();
    site.closeAllConnections();
  }
});

test("missing, swapped and surplus files confirm nothing, and dropped ones find their places", async () => {
  await open(GENESIS);
  assert.equal(await check({ document: "deed.pdf" }), "open: Now choose the receipt");
  assert.equal(await check({ receipt: "deed.pdf", document: "deed.receipt" }), "no: This file is not a receipt");
  assert.equal(await check({ receipt: "empty", document: "empty" }), "no: This file is not a receipt");
  const note = ["note.txt", bytes("note.txt")];
  assert.equal(await drop(note, ["attachment.bin", bytes("note.receipt")]), RECORDED);
  assert.equal(await drop(["other.txt", [1]], note), "no: These files were not checked");
});

test("any changed byte of a receipt is refused, and so is a shorter or a longer one", async () => {
  await open(GENESIS);
  assert.equal(await check({ receipt: "note.receipt", document: "note.txt" }), RECORDED);
  const genuine = bytes("note.receipt");
  const changed = genuine.map((byte, index) => genuine.with(index, byte ^ (1 << index % 8)));
  const accepted = await page.evaluate(
    async (receipts) => {
      const accepted = [];
      for (const [index, receipt] of receipts.entries()) {
        const dataTransfer = new DataTransfer();
        dataTransfer.items.add(new File([Uint8Array.from(receipt)], "changed.receipt"));
        document.querySelector("#receipt").dispatchEvent(new DragEvent("drop", { dataTransfer, bubbles: true }));
        while (document.querySelector("main").ariaBusy) await new Promise((resolve) => setTimeout(resolve));
        if (document.querySelector("#verdict").className !== "no") accepted.push(index);
      }
      return accepted;
    },
    [genuine, ...changed, genuine.slice(0, -1), [...genuine, 0]],
  );
  assert.deepEqual(accepted, [0]);
});

test("a large document shows progress, and its answer does not replace that of a later one", async () => {
  await open(GENESIS);
  await check({ receipt: "deed.receipt" });
  // Holds back each piece of the deed until the test lets it go.
  await page.evaluate(() => {
    const read = Blob.prototype.arrayBuffer;
    Blob.prototype.arrayBuffer = async function () {
      const data = await read.call(this);
      if (data.byteLength > 100_000) await new Promise((resolve) => (window.release = resolve));
      return data;
    };
  });
  const release = async () => {
    while (!(await page.evaluate(() => Boolean(window.release))));
    await page.evaluate(async () => {
      window.release();
      window.release = null;
      await new Promise((resolve) => setTimeout(resolve));
    });
  };
  await page.setInputFiles("#document input", path("deed.pdf"));
  await release();
  await release();
  assert.ok(await page.isVisible("progress"));
  assert.ok((await page.evaluate(() => document.querySelector("progress").value)) > 0.8);
  await page.setInputFiles("#document input", path("note.txt"));
  assert.equal(await verdict(), MISMATCH);
  await release();
  assert.equal(await verdict(), MISMATCH);
});

test("a page with a witness policy needs the receipt's own cosignatures", async () => {
  const files = { receipt: "note.receipt", document: "note.txt" };
  await open(GENESIS, "--witnesses", POLICY);
  assert.equal(await check(files), "open: Now choose the witnesses’ signatures");
  assert.equal(await check({ ...files, cosignatures: "note.receipt.cosignatures" }), RECORDED);
  const unconfirmed = "no: The witnesses have not confirmed this receipt";
  assert.equal(await check({ ...files, cosignatures: "deed.receipt.cosignatures" }), unconfirmed);
  write("foreign.toml", readFileSync(POLICY, "utf8").replace(/[0-9a-f]{64}/, "0".repeat(64)));
  assert.equal(run("receipt page --out never.html --witnesses foreign.toml --genesis", GENESIS).status, 3);
  assert.ok(!existsSync(path("never.html")));
});

test("a state proof says what it shows, and confirms only the document in it", async () => {
  quipu("get note --proof --out note.proof");
  await open(GENESIS);
  assert.equal(await check({ receipt: "note.proof" }), "open: Now choose the document");
  assert.equal(await check({ receipt: "note.proof", document: "note.txt" }), RECORDED);
  assert.equal(await check({ receipt: "note.proof", document: "empty" }), "no: This document does not match the proof");
});

test("the page works by keyboard, and its policy forbids requests", async () => {
  // The first listener turns interception on, which takes a moment. A dialogue that opened before that would be missed.
  page.on("filechooser", () => {});
  await open(GENESIS);
  for (const name of ["note.receipt", "note.txt"]) {
    await page.keyboard.press("Tab");
    const [chooser] = await Promise.all([page.waitForEvent("filechooser"), page.keyboard.press("Space")]);
    await chooser.setFiles(path(name));
  }
  assert.equal(await verdict(), RECORDED);
  // Without the policy, this request would succeed even offline.
  const other = await browser.newPage({ offline: true });
  await other.goto(page.url());
  assert.equal(await other.evaluate(() => fetch("data:,").then(String, () => "refused")), "refused");
  await other.close();
});

test("hostile text in keys, notes, the names of witnesses and file names stays text", async () => {
  record("hostile", "tx put --hash-file note.txt --memo", HOSTILE, HOSTILE + "w".repeat(900));
  const name = HOSTILE.replace("/", "");
  write(name, "note");
  const witness = '</script><img src=x>"@WITNESSES@';
  write("hostile.toml", readFileSync(POLICY, "utf8").replace(/^name = .*/m, `name = '${witness}'`));
  await open(GENESIS, "--witnesses", "hostile.toml");
  const files = { receipt: "hostile.receipt", document: name, cosignatures: "hostile.receipt.cosignatures" };
  assert.equal(await check(files), RECORDED);
  for (const label of ["Entry", "Sender’s note", "Your document"]) {
    assert.ok((await fact(label)).includes("dd><img src=x>\\”\\u{202e}"), label);
  }
  assert.ok((await fact("Witnessed by")).includes(witness));
  assert.ok(!(await page.innerText("body")).includes("\u202e"));
});

test("a later member is named only by a sender proof", async () => {
  await open(GENESIS);
  await check({ receipt: "note.receipt" });
  assert.match(await fact("Sent by"), /^“[^”]+” of the organisation “[^”]+”$/);
  quipu("key generate ann.key");
  quipu("member add ann ann.key --role writer");
  record("ann", "tx put ann --hash-file note.txt --key ann.key");
  const files = { receipt: "ann.receipt", document: "note.txt" };
  assert.equal(await check(files), RECORDED);
  assert.match(await fact("Sent by"), /does not prove a name/);
  assert.equal(await check({ ...files, sender: "ann.receipt.sender" }), RECORDED);
  assert.match(await fact("Sent by"), /^“ann” of the organisation “[^”]+”$/);
  const misplaced = await check({ ...files, receipt: "note.receipt", sender: "ann.receipt.sender" });
  assert.equal(misplaced, "no: The file with the sender’s name does not fit");
});

test("the receipt and the sender proof from a gateway name a hosted member", async () => {
  const file = (name) => join(process.env.QUIPU_HOSTING_DIR, name);
  await open(file("genesis.toml"));
  await check({ receipt: file("hosted.receipt"), sender: file("hosted.receipt.sender") });
  assert.match(await fact("Sent by"), /^“farm-a” of the organisation “development”$/);
});

/** The verdicts on the fixtures' files, by name. Those of other names are `open`. */
const FIXTURE_VERDICTS = {
  "yes: This payment was made": /^(payment|draw|order|refund|takeover)\.receipt/,
  "no: This request was refused, and had no effect": /^(failed|overdraft)\.receipt|level-5.*refused/,
  "no: This receipt shows no completed record or payment": /levels-2-3.*refused/,
};

test("every receipt and proof of the released fixtures verifies, and only on its own network's page", async () => {
  // No further receipt is needed, and the background writes would slow the browser down.
  quipu("network down");
  const list = (root, pattern) => readdirSync(root, { recursive: true }).filter((name) => pattern.test(name));
  const seen = new Set();
  for (const archive of list(FIXTURES, /format-\d\.tar\.gz$/)) {
    const root = path(archive);
    mkdirSync(root, { recursive: true });
    assert.equal(spawnSync("tar", ["-xzf", join(FIXTURES, archive), "-C", root]).status, 0);
    const files = list(root, /receipt$|\.proof$/);
    const unverified = new Set(files);
    for (const genesis of files.length > 0 ? list(root, /^((net\/)?(?!node|peer)\w+\/)?genesis\.toml$/) : []) {
      await open(join(root, genesis));
      for (const file of files) {
        const kind = file.endsWith("receipt") ? "receipt" : "proof";
        const { status } = run(`${kind} verify`, join(root, file), "--genesis", join(root, genesis));
        const shown = await check({ receipt: join(root, file) });
        const context = `${archive}: ${file} with ${genesis}: ${shown}`;
        assert.equal(shown === INVALID, status !== 0, context);
        if (status !== 0) continue;
        const matches = ([, pattern]) => pattern.test(file) || pattern.test(`${dirname(archive)} ${file}`);
        const [expected = "open: "] = Object.entries(FIXTURE_VERDICTS).find(matches) ?? [];
        assert.ok(shown.startsWith(expected), context);
        unverified.delete(file);
        seen.add(expected);
      }
    }
    assert.deepEqual([...unverified], [], archive);
    if (files.length === 0) continue;
    assert.equal(await check({ receipt: "note.receipt", document: "note.txt" }), INVALID, archive);
  }
  assert.equal(seen.size, Object.keys(FIXTURE_VERDICTS).length + 1);
});
