/**
 * Uses the explorer through a reverse proxy. `node/tests/cluster/http/proxy.rs` runs it with the path of Chromium,
 * followed by pairs of the explorer's URL and a signed transaction in hex that sets the key `account/1`.
 */

import assert from "node:assert/strict";

import { browse } from "./browser.js";

/** In milliseconds. */
const TIMEOUT = 60_000;

/**
 * @param {import("playwright-core").Browser} browser
 * @param {string} url
 * @param {string} transaction
 */
async function check(browser, url, transaction) {
  const page = await browser.newPage({ ignoreHTTPSErrors: true });
  page.setDefaultTimeout(TIMEOUT);
  await page.goto(url);
  await page.getByLabel("Token").fill("secret");
  await page.getByRole("button", { name: "Log in" }).click();
  // A list under the pointer would hold back the new transaction.
  await page.mouse.move(0, 0);
  await page.getByText("Live").first().waitFor();

  const [cookie] = await page.context().cookies();
  assert.deepEqual([cookie.path, cookie.secure], [new URL(url).pathname, true]);

  const bytes = [...Buffer.from(transaction, "hex")];
  const { id } = await page.evaluate(async (bytes) => {
    const headers = { "Content-Type": "application/octet-stream" };
    const response = await fetch("v1/transactions", { method: "POST", headers, body: Uint8Array.from(bytes) });
    return response.json();
  }, bytes);
  await page.locator(`a[href="#/transaction/${id}"]`).first().click();
  const receipt = await page.getByRole("link", { name: "receipt" }).evaluate((link) => link.href);
  assert(receipt.startsWith(url), receipt);

  await page.evaluate(() => (location.hash = "#/key/default/account%2F1"));
  await page.locator('main[data-shown^="#/key/"]').getByText("seen through the proxy").first().waitFor();
  await page.getByRole("button", { name: "Log out" }).click();
  await page.getByLabel("Token").waitFor();
  await page.close();
}

const [chromium, ...cases] = process.argv.slice(2);
const browser = await browse(chromium);
try {
  for (let index = 0; index < cases.length; index += 2) {
    console.log(cases[index]);
    await check(browser, cases[index], cases[index + 1]);
  }
} finally {
  await browser.close();
}
