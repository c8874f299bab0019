/** Reads and navigates the explorer at a phone's width. Each test file runs in its own process, and has one page. */

import assert from "node:assert/strict";

import { PATIENCE } from "./browser.js";

let page;
let node;
const errors = [];

/** Opens the page that the other functions use, for the node with this URL. */
export async function openPage(browser, url, options = {}) {
  [page, node] = [await browser.newPage({ viewport: { width: 390, height: 900 }, ...options }), url];
  page.setDefaultTimeout(PATIENCE);
  page.on("pageerror", (error) => errors.push(error.message));
  page.on("console", (message) => message.text().includes("Content Security Policy") && errors.push(message.text()));
  return page;
}

export const texts = (selector) => page.locator(selector).allTextContents();
export const main = () => page.locator("main").textContent();
export const path = (...parts) => `/${parts.map(encodeURIComponent).join("/")}`;

/** The cells of the table in the section with this heading. */
export const rows = (heading) =>
  page
    .locator(heading ? `section:has(h2:text("${heading}")) tbody tr` : "tbody tr")
    .evaluateAll((rows) => rows.map((row) => [...row.cells].map((cell) => cell.textContent)));

/** Waits for the page that the address names, and checks that it fits the screen and has taken no text for markup. */
async function shown() {
  await page.waitForFunction(() => document.querySelector("main:not([aria-busy])")?.dataset.shown === location.hash);
  const excess = () => document.documentElement.scrollWidth - innerWidth + document.querySelectorAll("main img").length;
  assert.equal(await page.evaluate(excess), 0, page.url());
  assert.deepEqual(errors, []);
}

export async function visit(address) {
  await page.goto(`${node}/#${address}`);
  await shown();
}

/** Does something that leads to another page, and returns that page's address. */
export async function follow(action) {
  const previous = page.url();
  await action();
  await page.waitForFunction((previous) => location.href !== previous, previous);
  await shown();
  return new URL(page.url()).hash.slice(1);
}

export const click = (name) => follow(() => page.getByRole("link", { name, exact: true }).first().click());

export async function search(text) {
  await page.fill("#query", text);
  return follow(() => page.keyboard.press("Enter"));
}
