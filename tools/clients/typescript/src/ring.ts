/** Buckets, and the ring that plans a ledger for each, as specified in section 24 of `ledger/FORMAT.md`. */

import { expect, fromHex, joined, toHex } from "./encoding.js";
import { hash } from "./ledger.js";
import { toBytes } from "./operations.js";
import type { Data } from "./responses.js";

export const ALL_BUCKETS: readonly number[] = Array.from({ length: 4096 }, (_, bucket) => bucket);
const LONGEST_KEY = 1022;
const [OPEN, CLOSE] = [0x7b, 0x7d];

/** The plan for a sharded namespace. Ledgers are given by their network ids. */
export interface Ring {
  /** Rises with every change. */
  epoch: bigint;
  ledgers: string[];
  /** They may still have buckets, and they keep the history of their keys. */
  former: string[];
}

/** The ledger that is planned for each bucket. */
export function ringOwners({ ledgers }: Pick<Ring, "ledgers">): string[] {
  // In hex, a position followed by its ledger sorts in the order of the ring.
  const point = (network: string, index: number) =>
    toHex(hash("shard point", fromHex(network), Uint8Array.of(index)).subarray(0, 8)) + network;
  const points = ledgers.flatMap((network) => Array.from({ length: 256 }, (_, index) => point(network, index))).sort();
  let next = 0;
  return ALL_BUCKETS.map((bucket) => {
    while (next < points.length && parseInt(points[next]!.slice(0, 3), 16) < bucket) next += 1;
    return points[next % points.length]!.slice(16);
  });
}

/** What lies between the first `{` and the next `}`, unless that is nothing. */
export function tagOf(key: Uint8Array): Uint8Array | null {
  const start = key.indexOf(OPEN) + 1;
  const end = key.indexOf(CLOSE, start);
  return start > 0 && end > start ? key.subarray(start, end) : null;
}

/** The bucket of a key. If the key has a `{tag}`, only the tag counts. */
export function bucketOf(key: Data): number {
  const bytes = toBytes(key);
  const digest = hash("bucket", tagOf(bytes) ?? bytes);
  return (digest[0]! << 4) | (digest[1]! >> 4);
}

/** The key as its shard stores it, and as receipts and events show it: after its bucket, in two bytes. */
export function storedKey(key: Data): Uint8Array {
  const bytes = toBytes(key);
  if (bytes.length < 1 || bytes.length > LONGEST_KEY) {
    throw new RangeError(`a key in a sharded namespace must have 1 to ${LONGEST_KEY} bytes, not ${bytes.length}`);
  }
  const bucket = bucketOf(bytes);
  return joined(Uint8Array.of(bucket >> 8, bucket & 0xff), bytes);
}

/** A bucket set in the hex form of the HTTP API. */
export function encodeBuckets(buckets: number[]): string {
  const bits = new Uint8Array(ALL_BUCKETS.length / 8);
  for (const bucket of buckets) bits[bucket >> 3]! |= 1 << (bucket & 7);
  return toHex(bits);
}

export function decodeBuckets(digits: string): number[] {
  expect(digits.length === 1024, "a bucket set must have 1024 hex digits; check that the URL is that of a node");
  const bits = fromHex(digits);
  return ALL_BUCKETS.filter((bucket) => (bits[bucket >> 3]! >> (bucket & 7)) & 1);
}
