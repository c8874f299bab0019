/** Opens the pages that `audit_report.rs` has made with `quipu verify --report`, from a chain full of hostile names. */

import assert from "node:assert/strict";
import { join } from "node:path";
import test, { after } from "node:test";
import { pathToFileURL } from "node:url";

import { browse } from "./browser.js";
import { openPage, texts } from "./pages.js";

const { QUIPU_CHROMIUM, QUIPU_REPORTS, QUIPU_SCREENSHOTS } = process.env;
/** @type {Record<string, string>} The fields with hostile text that each page must show. */
const FIELDS = {
  passed: "source organisation node address member role grant check message prefix voter url",
  failed: "source",
};

const browser = await browse(QUIPU_CHROMIUM);
after(() => browser.close());

for (const [verdict, fields] of Object.entries(FIELDS)) {
  test(`the page of a verification that ${verdict} is self-contained and takes no text for markup`, async () => {
    const url = pathToFileURL(join(QUIPU_REPORTS, `${verdict}.html`)).href;
    // Without the page's policy, as in a mail program, so that only the escaping protects it.
    const page = await openPage(browser, url, { bypassCSP: true });
    /** @type {string[]} */
    const requests = [];
    page.on("request", (request) => requests.push(request.url()));
    await page.goto(url);

    assert.deepEqual(await texts("h1"), [`Verification ${verdict}`]);
    assert.deepEqual(await texts("script, img, [src], [href]"), []);
    assert.deepEqual(requests, [url]);
    const text = await page.locator("body").innerText();
    for (const field of fields.split(" ")) assert.ok(text.includes(`${field}<img src=x`), field);
    assert.ok(text.includes("&lt;") && !text.includes("\u202e") && !text.includes("w".repeat(2001)));
    assert.doesNotMatch(text, /\\u\{202e\}\n/, "a name has started a line");
    for (const [media, width] of Object.entries({ screen: 390, print: 660 })) {
      await page.emulateMedia({ media });
      await page.setViewportSize({ width, height: 900 });
      assert.equal(await page.evaluate(() => document.documentElement.scrollWidth - innerWidth), 0, media);
    }
    if (QUIPU_SCREENSHOTS) await page.screenshot({ path: join(QUIPU_SCREENSHOTS, `${verdict}.png`), fullPage: true });
  });
}

test("the tables have the founding members, and break no ordinary word at any width", async () => {
  const url = pathToFileURL(join(QUIPU_REPORTS, "passed.html")).href;
  const page = await openPage(browser, url);
  await page.goto(url);
  // The chain has since given her a hostile name.
  assert.ok((await texts("[data-label=Member]")).includes("alice"));
  const brokenWords = (cells) =>
    cells.flatMap(({ firstChild: text }) =>
      [...(text?.data ?? "").matchAll(/(?<!\S)\w{2,13}(?!\S)/g)].flatMap(({ 0: word, index }) => {
        const range = new Range();
        range.setStart(text, index);
        range.setEnd(text, index + word.length);
        return range.getClientRects().length > 1 ? [word] : [];
      }),
    );
  for (const width of [390, 800, 1280]) {
    await page.setViewportSize({ width, height: 900 });
    assert.deepEqual(await page.locator("th, td").evaluateAll(brokenWords), [], `at ${width}`);
  }
});

test("on a phone, the tip's hash stays out of the column of labels", async () => {
  const url = pathToFileURL(join(QUIPU_REPORTS, "passed.html")).href;
  const page = await openPage(browser, url);
  await page.goto(url);
  await page.setViewportSize({ width: 390, height: 900 });
  const overhang = ({ firstChild: text }) => {
    const range = new Range();
    range.setStart(text, "tip".padEnd(14).length);
    range.setEnd(text, text.data.trimEnd().length);
    const lefts = [...range.getClientRects()].map(({ left }) => left);
    return lefts[0] - Math.min(...lefts);
  };
  assert.ok((await page.locator("pre span", { hasText: /^tip / }).first().evaluate(overhang)) < 2);
});
