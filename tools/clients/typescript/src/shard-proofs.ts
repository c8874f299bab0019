/**
 * Proofs of keys in a sharded namespace, as specified in section 24 of `ledger/FORMAT.md`.
 *
 * Every shard but one lacks a given key, so a state proof counts only with a proof that its ledger served the bucket.
 */

import { checkOptions } from "./arguments.js";
import { type Client, Refused } from "./client.js";
import {
  blob,
  decode,
  expect,
  fixed,
  joined,
  listing,
  nothing,
  option,
  structure,
  toHex,
  u32,
  u64,
  u8,
  variants,
} from "./encoding.js";
import type { MembershipBlock } from "./ledger.js";
import { checkedBytes, toBytes, toData } from "./operations.js";
import {
  LONGEST_PROOF,
  PROOF_OPTIONS,
  type ProofOptions,
  type ProvenScan,
  type ProvenValue,
  SHARD_PROOF_VERSION,
  StateProof,
  checkScan,
  checkValue,
} from "./proof.js";
import type { Data } from "./responses.js";
import { bucketOf, decodeBuckets, storedKey, tagOf } from "./ring.js";
import { NoRoute, type Shard } from "./routes.js";
import type { When } from "./time.js";

const SYSTEM = "quipu.system";
export const ShardProof = structure({ version: u8, ownership: StateProof, keys: StateProof });
const Stage = variants({ frozen: nothing, shipped: fixed(32), emptied: nothing });
const ShardRecord = structure({
  serving: blob,
  sent: u64,
  outgoing: option(structure({ target: fixed(32), buckets: listing(u32), stage: Stage })),
  received: listing(structure({ network: fixed(32), number: u64 })),
});

/**
 * Like `verifyProof`, for a proof from `Shards.proof` or `quipu get --proof --out`. `zero` is block 0 of the key's
 * shard. It also throws `Wrong` unless that shard served the key's bucket at the height of the proof.
 */
export function verifyShardProof(
  data: Uint8Array,
  zero: MembershipBlock,
  key: Data,
  options: ProofOptions = {},
  ...surplus: never[]
): ProvenValue {
  checkOptions("verifyShardProof", PROOF_OPTIONS, options, ...surplus);
  return checkValue(checkOwnership(data, zero, key, options), zero, storedKey(key), options);
}

/** Like `verifyShardProof`, for a file from `quipu scan --proof --out`. The prefix must have a `{tag}`. */
export function verifyShardScanProof(
  data: Uint8Array,
  zero: MembershipBlock,
  prefix: Data,
  options: ProofOptions & { after?: Data } = {},
  ...surplus: never[]
): ProvenScan {
  checkOptions("verifyShardScanProof", [...PROOF_OPTIONS, "after"], options, ...surplus);
  expect(tagOf(toBytes(prefix, "a prefix")) !== null, "a prefix without a {tag} has keys on every shard");
  const stored = storedKey(prefix);
  const after = options.after === undefined ? {} : { after: joined(stored.subarray(0, 2), toBytes(options.after)) };
  const scan = checkScan(checkOwnership(data, zero, prefix, options), zero, stored, { ...options, ...after });
  return { ...scan, entries: scan.entries.map((entry) => ({ ...entry, key: toData(toBytes(entry.key).subarray(2)) })) };
}

/** Verifies that the ledger served the bucket of `key`, and returns the proof of the keys, which is not verified. */
function checkOwnership(data: Uint8Array, zero: MembershipBlock, key: Data, { namespace, trust }: ProofOptions) {
  expect(checkedBytes(data, "a proof")[0] === SHARD_PROOF_VERSION, "it is not a shard proof; use Shards.proof");
  const { ownership, keys } = decode(ShardProof, data, 2 * LONGEST_PROOF);
  expect(ownership.height === keys.height, "its two parts are of different heights");
  const where = { namespace: SYSTEM, ...(trust && { trust }) };
  const { value } = checkValue(ownership, zero, `shard/${namespace ?? "default"}`, where);
  expect(serves(value, key), `this ledger did not serve bucket ${bucketOf(key)}`);
  return keys;
}

export function serves(record: Data | null, key: Data): boolean {
  return record !== null && decodeBuckets(toHex(decode(ShardRecord, toBytes(record)).serving)).includes(bucketOf(key));
}

/**
 * Fetches both state proofs from `shard`, the first through `client`, which may be impatient. Throws `wrong_shard` if
 * the caller should ask another.
 */
export async function fetchShardProof(
  shard: Shard,
  client: Client,
  key: Data,
  namespace: string,
  options: { at?: When; maxAgeMs?: number },
): Promise<Uint8Array> {
  const read = (data: Uint8Array) => decode(StateProof, data, LONGEST_PROOF);
  // The key comes first, because only a proof of the latest state has a time.
  const keys = read(await client.proof(storedKey(key), { ...options, namespace }));
  // Another node may lack that certificate yet. Wait for it, because a new attempt would begin at a later height.
  const at = String(keys.height);
  const ownership = read(await shard.client.proof(`shard/${namespace}`, { namespace: SYSTEM, at }));
  if (serves(ownership.shown.at(-1)!.value, key)) {
    return ShardProof.write({ version: SHARD_PROOF_VERSION, ownership, keys });
  }
  const detail = `the key's shard did not serve bucket ${bucketOf(key)} at height ${keys.height}`;
  if (options.at !== undefined) throw new NoRoute(`${detail}; each shard has its own heights`);
  throw new Refused(409, { code: "wrong_shard", detail });
}
