/** Signing callbacks, without a network. `shards.test.js` uses one against real nodes. */

import assert from "node:assert/strict";
import test, { afterEach, mock } from "node:test";

import { ed25519, ed25519ph } from "@noble/curves/ed25519.js";
import { Client, fromHex, generateKey, put, readTransaction, toHex } from "quipu-client";

const [NODE, network, key, PUT] = ["http://node.invalid", "07".repeat(32), generateKey(), put("k", "v")];
const client = (sign, publicKey = ed25519.getPublicKey(key)) =>
  new Client(NODE, { network, signer: { publicKey, sign } });
const requests = mock.method(globalThis, "fetch", () => assert.fail("a request was made")).mock;
afterEach(() => assert.equal(requests.callCount(), 0));

test("a WebCrypto key that cannot be exported signs transactions", async () => {
  const pair = await crypto.subtle.generateKey("Ed25519", false, ["sign", "verify"]);
  const sender = toHex(new Uint8Array(await crypto.subtle.exportKey("raw", pair.publicKey)));
  const remote = client((message) => crypto.subtle.sign("Ed25519", pair.privateKey, message), sender);
  const signed = await remote.sign([PUT], { lifetimeMs: 1000 });
  assert.equal(toHex(readTransaction(signed, fromHex(network)).body.sender), sender);
});

test("a signer gives the same signature of an intent as its key", async () => {
  const [id, remote] = [fromHex(network), client((message) => ed25519.sign(message, key))];
  assert.deepEqual(await remote.signIntentAsync(id), new Client(NODE, { key }).signIntent(id));
  assert.throws(() => remote.signIntent(id), /signIntentAsync/);
});

test("a bad signature is not sent", async () => {
  for (const [sign, message] of [
    [(id) => ed25519.sign(id, generateKey()), /invalid signature/],
    [(id) => ed25519ph.sign(id, key), /prehashing/],
    [(id) => ed25519.sign(id.fill(0), key), /invalid signature/],
    [() => new Uint8Array(64).fill(255), /invalid signature/],
    [(id) => ed25519.sign(id, key).subarray(1), /64 bytes/],
    [(id) => toHex(ed25519.sign(id, key)), /64 bytes/],
    [() => undefined, /64 bytes/],
  ]) {
    await assert.rejects(client(sign).submit(PUT), { name: "SigningFailed", message });
    await assert.rejects(client(sign).signIntentAsync(fromHex(network)), { name: "SigningFailed", message });
  }
});

test("a batch gives up on a signer that is down", async () => {
  const cause = new TypeError("fetch failed");
  const sign = mock.fn(() => Promise.reject(cause));
  const outcomes = await client(sign).submitMany(Array(10).fill(PUT), { window: 1 });
  const names = outcomes.map(({ name }) => name);
  assert.deepEqual(names, [...Array(8).fill("SigningFailed"), "NotSent", "NotSent"]);
  assert.deepEqual([outcomes[0].cause, sign.mock.callCount()], [cause, 8]);
});

test("bad arguments are refused", () => {
  for (const publicKey of ["abc", null, new Uint8Array(44), new Uint8Array(32)]) {
    assert.throws(() => client(assert.fail, publicKey), /publicKey must be/);
  }
  assert.throws(() => client(undefined), /a signer must be/);
  assert.throws(() => new Client(NODE, { key, signer: {} }), /not both/);
});

test("a signer that is passed as a key is named", () => {
  assert.throws(() => new Client(NODE, { key: { sign() {} } }), /as \{ signer \}/);
});
