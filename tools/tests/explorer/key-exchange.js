/** Checks the key exchange of a browser with HTTPS servers: `node key-exchange.js CHROMIUM GROUP URL...`. */

import assert from "node:assert/strict";

import { PATIENCE, browse } from "./browser.js";

const [program, group, ...urls] = process.argv.slice(2);
assert.ok(urls.length > 0);
const browser = await browse(program);
try {
  for (const url of urls) {
    // The servers' certificate is self-signed.
    const page = await browser.newPage({ ignoreHTTPSErrors: true });
    const devtools = await page.context().newCDPSession(page);
    await devtools.send("Network.enable");
    const received = new Promise((resolve) => devtools.once("Network.responseReceived", resolve));
    await page.goto(url, { timeout: PATIENCE, waitUntil: "commit" });
    const { status, securityDetails: tls } = (await received).response;
    assert.deepEqual([status, tls.protocol, tls.keyExchangeGroup], [200, "TLS 1.3", group], url);
  }
} finally {
  await browser.close();
}
