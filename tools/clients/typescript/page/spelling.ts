/** Whether a stored value records a given file. See "Recording a file" in section 18 of `ledger/FORMAT.md`. */

import { sha256 } from "@noble/hashes/sha2.js";

import { fromHex, same, toHex } from "../src/encoding.js";

const LABELLED = /^sha(?:-|2-)?256 ?(?:\([^]*\) *)?[:=-] *([^) ]*)$/i;
const WHITE_SPACE = " \t\n\f\r";

/** One character for each byte, so that positions are those of the other verifiers. */
const toText = (bytes: Uint8Array): string => Array.from(bytes, (byte) => String.fromCharCode(byte)).join("");

const digestOf = (fingerprint: string): Uint8Array => fromHex(fingerprint.slice("sha256:".length));

function inBase64(digest: Uint8Array): string[] {
  const standard = btoa(toText(digest)).slice(0, -1);
  return [standard, standard.replaceAll("+", "-").replaceAll("/", "_")];
}

/** The parts of a value that may be the digits of a digest. */
function spellings(value: Uint8Array): string[] {
  const isText = (byte: number): boolean => !WHITE_SPACE.includes(String.fromCharCode(byte));
  let end = value.length;
  while (end > 0 && !isText(value[end - 1]!)) end--;
  const line = toText(value.subarray(Math.max(value.findIndex(isText), 0), end));
  if (line.includes("\n")) return [];
  const named = ["  ", " *"].includes(line.slice(64, 66)) ? line.slice(0, 64) : "";
  return [line, line.replace(/^0x/, ""), LABELLED.exec(line)?.[1] ?? "", named];
}

/** Whether a value is the SHA-256 digest of some file, in hex. */
export const isAnyDigest = (value: Uint8Array): boolean =>
  spellings(value).some((part) => /^[0-9a-f]{64}$/i.test(part));

/** Whether a value is the file with this fingerprint, or its digest and nothing else. */
export function records(value: Uint8Array, fingerprint: string): boolean {
  const digest = digestOf(fingerprint);
  const isSpelled = (part: string): boolean =>
    part.toLowerCase() === toHex(digest) || inBase64(digest).includes(part.replace(/=$/, ""));
  return same(value, digest) || same(sha256(value), digest) || spellings(value).some(isSpelled);
}

/** Whether a value has the file's digest somewhere, such as in a field of a record. */
export function mentions(value: Uint8Array, fingerprint: string): boolean {
  const digest = digestOf(fingerprint);
  const text = toText(value);
  return text.toLowerCase().includes(toHex(digest)) || inBase64(digest).some((part) => text.includes(part));
}
