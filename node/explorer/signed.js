/**
 * Reads signed transactions and headers, by sections 1, 4 and 5 of `ledger/FORMAT.md`, and gives what is in them as the
 * node's JSON has it. So the two can be compared.
 */

import { toHex } from "./proof.js";

/** Bytes that are read from the front. */
export class Source {
  #at = 0;
  #data;
  constructor(data) {
    this.#data = data;
  }

  take(count) {
    if (count > this.#data.length - this.#at) throw new Error("The data is truncated.");
    this.#at += count;
    return this.#data.subarray(this.#at - count, this.#at);
  }

  hex(count) {
    return toHex(this.take(count));
  }

  /** Whole numbers are strings in JSON. */
  number(bits = 70n) {
    let value = 0n;
    for (let shift = 0n; shift < bits; shift += 7n) {
      const [byte] = this.take(1);
      value |= BigInt(byte & 0x7f) << shift;
      if (byte < 0x80) return String(value);
    }
    throw new Error("A varint is too long.");
  }

  /** Text where it is UTF-8. */
  data() {
    const bytes = this.take(Number(this.number()));
    try {
      return new TextDecoder("utf-8", { fatal: true, ignoreBOM: true }).decode(bytes);
    } catch {
      return { hex: toHex(bytes) };
    }
  }

  end() {
    if (this.#at !== this.#data.length) throw new Error("The data has trailing bytes.");
  }
}

const CONDITIONS = [
  () => "absent",
  () => "present",
  (source) => ({ version: { height: source.number(), position: source.number() } }),
  (source) => ({ value: source.data() }),
];
const OPERATIONS = [
  (source) => ({ kind: "put", ...place(source), value: source.data() }),
  (source) => ({ kind: "delete", ...place(source) }),
  (source) => ({ kind: "require", ...place(source), condition: variant(source, CONDITIONS) }),
];
const place = (source) => ({ namespace: source.data(), key: source.data() });

function variant(source, kinds) {
  const read = kinds[source.number()];
  if (read === undefined) throw new Error("The data has an unknown enum variant.");
  return read(source);
}

/** What its sender has signed, and the signature. */
export function readSigned(signed) {
  const source = new Source(signed.subarray(0, -64));
  source.take(1 + 32); // version and network
  const [sender, nonce, expires_at] = [source.hex(32), source.hex(16), source.number()];
  const operations = Array.from({ length: Number(source.number()) }, () => variant(source, OPERATIONS));
  const memo = source.data();
  source.end();
  return { sender, nonce, expires_at, operations, memo, signature: toHex(signed.subarray(-64)) };
}

/** The first fields of a header. */
export function readHeader(header) {
  const source = new Source(header);
  source.take(1 + 32); // version and network
  const height = source.number();
  source.number(); // term
  source.take(32); // previous
  source.number(); // kind
  const bodyRoot = source.hex(32);
  source.number(); // item count
  source.number(); // membership
  return { height, bodyRoot, time: source.number() };
}

/** Whether two values of JSON are the same; in what order fields stand does not matter. */
export function same(a, b) {
  if (typeof a !== "object" || typeof b !== "object" || a === null || b === null) return a === b;
  const names = Object.keys(a);
  return (
    Array.isArray(a) === Array.isArray(b) &&
    names.length === Object.keys(b).length &&
    names.every((name) => Object.hasOwn(b, name) && same(a[name], b[name]))
  );
}
