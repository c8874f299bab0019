/** Secret keys and the files that `quipu key generate` writes: PKCS#8 in PEM, without a passphrase. */

import { ed25519 } from "@noble/curves/ed25519.js";

import { compare, joined, toHex } from "./encoding.js";

/** What stands before the 32 secret bytes of an Ed25519 key, by RFC 8410. */
const HEAD = Uint8Array.of(0x30, 0x2e, 2, 1, 0, 0x30, 5, 6, 3, 0x2b, 0x65, 0x70, 4, 0x22, 4, 0x20);
const FRAME = /-----BEGIN PRIVATE KEY-----([\sA-Za-z0-9+/=]*)-----END PRIVATE KEY-----/;

export function generateKey(): Uint8Array {
  return ed25519.utils.randomSecretKey();
}

/** By these 64 hex digits a network knows its members. */
export function publicKey(key: Uint8Array): string {
  return toHex(ed25519.getPublicKey(key));
}

/** The text of a key file. Whoever keeps it lets nobody else read it (mode 0600). */
export function writeKey(key: Uint8Array): string {
  const base64 = btoa(String.fromCharCode(...joined(HEAD, key)));
  return `-----BEGIN PRIVATE KEY-----\n${base64}\n-----END PRIVATE KEY-----\n`;
}

/** The secret key in the text of a key file. */
export function readKey(pem: string): Uint8Array {
  if (pem.includes("BEGIN ENCRYPTED PRIVATE KEY")) {
    throw new Error("the key is under a passphrase; take it away: openssl pkcs8 -topk8 -nocrypt -in FILE -out NEW");
  }
  if (pem.includes("BEGIN OPENSSH PRIVATE KEY")) {
    throw new Error("the key is in OpenSSH format, not PKCS#8; create one with: quipu key generate FILE");
  }
  const found = pem.match(FRAME);
  if (!found) throw new Error("this is no key file; one begins with -----BEGIN PRIVATE KEY-----");
  const data = Uint8Array.from(atob(found[1]!.replace(/\s/g, "")), (letter) => letter.charCodeAt(0));
  const isEd25519 = data.length === 48 && compare(data.subarray(0, HEAD.length), HEAD) === 0;
  if (!isEd25519) throw new Error("the key file has no Ed25519 key of the form that `quipu key generate` writes");
  return data.subarray(HEAD.length);
}
