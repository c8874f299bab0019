/** Signing with a key that is outside this process. */

import { fromHex, toHex } from "./encoding.js";
import { isSoundKey, verify } from "./ledger.js";

/** An Ed25519 key that something else holds, such as a cloud KMS, an HSM or WebCrypto. */
export interface Signer {
  /** 64 hex digits, or 32 bytes. */
  readonly publicKey: string | Uint8Array;
  /**
   * Returns the plain Ed25519 signature (not Ed25519ph) of a 32-byte message. Calls may overlap. The client sets no
   * time limit, so this function must.
   */
  sign(message: ReturnType<Uint8Array["slice"]>): Uint8Array | ArrayBuffer | PromiseLike<Uint8Array | ArrayBuffer>;
}

/** A `Signer` has thrown an error, which is the `cause`, or has returned an invalid signature. */
export class SigningFailed extends Error {
  override name = "SigningFailed";
}

/** Checks the form of a signer, and returns a copy of its public key. */
export function publicKeyOf(signer: Signer): Uint8Array {
  if (typeof signer?.sign !== "function") throw new TypeError("a signer must be { publicKey, sign(message) }");
  const digits = signer.publicKey instanceof Uint8Array ? toHex(signer.publicKey) : signer.publicKey;
  const key = typeof digits === "string" && /^[0-9a-f]{64}$/i.test(digits) && fromHex(digits.toLowerCase());
  if (key && isSoundKey(key)) return key;
  throw new TypeError(
    "a signer's publicKey must be an Ed25519 key as 64 hex digits or 32 bytes; of a DER key, pass the last 32 bytes",
  );
}

/** Asks `signer` for a signature, and verifies it against `key`. */
export async function signWith(signer: Signer, key: Uint8Array, message: Uint8Array): Promise<Uint8Array> {
  const name = `the signer of key ${toHex(key)}`;
  let answer;
  try {
    answer = await signer.sign(message.slice());
  } catch (cause) {
    // Wrapped, because the client would take a `TypeError` from `fetch` for a node that is down.
    throw new SigningFailed(`${name} failed: ${String(cause)}`, { cause });
  }
  const isBytes = answer instanceof Uint8Array || answer instanceof ArrayBuffer;
  if (!isBytes || answer.byteLength !== 64) {
    throw new SigningFailed(`${name} must return 64 bytes; decode a signature that is in base64 or hex`);
  }
  const signature = new Uint8Array(answer).slice();
  if (verify(key, message, signature)) return signature;
  throw new SigningFailed(
    `${name} returned an invalid signature; check that it uses this key, and plain Ed25519 without prehashing`,
  );
}
