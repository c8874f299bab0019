/** The receipt page, with the receipts that `evidence.rs` has saved after the edit that gave ann's key was pruned. */

import assert from "node:assert/strict";
import { execFileSync } from "node:child_process";
import { join } from "node:path";
import test from "node:test";
import { pathToFileURL } from "node:url";

import { PATIENCE, browse } from "./browser.js";

const { QUIPU_CHROMIUM, QUIPU_CLI, QUIPU_DIR } = process.env;

test("the record of a key names its own member, and no other", async (context) => {
  execFileSync(QUIPU_CLI, "receipt page --genesis genesis.toml --out page.html".split(" "), { cwd: QUIPU_DIR });
  const browser = await browse(QUIPU_CHROMIUM);
  context.after(() => browser.close());
  const page = await browser.newPage({ offline: true });
  page.setDefaultTimeout(PATIENCE);
  await page.goto(pathToFileURL(join(QUIPU_DIR, "page.html")).href);
  const shown = async (receipt) => {
    await page.setInputFiles("#receipt input", join(QUIPU_DIR, receipt));
    await page.setInputFiles("#sender input", join(QUIPU_DIR, "ann.sender"));
    return page.locator("main:not([aria-busy])").innerText();
  };
  assert.match(await shown("ann"), /belonged to “ann” of the organisation “development”/);
  assert.match(await shown("client"), /The file with the sender’s name does not fit/);
});
