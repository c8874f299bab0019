/** Offline verification of state proofs, as specified in section 20 of `ledger/FORMAT.md`. */

import { checkOptions } from "./arguments.js";
import {
  type Of,
  blob,
  compare,
  decode,
  expect,
  fixed,
  joined,
  listing,
  only,
  option,
  same,
  structure,
  u64,
  u8,
  variants,
} from "./encoding.js";
import { type MembershipBlock, type Named, Version, climb, hash, le64, namespace } from "./ledger.js";
import { checkedBytes, checkedNamespace, toBytes, toData } from "./operations.js";
import { type Trusted, certification, checkCertified, path } from "./receipt.js";
import type { Data, Entry } from "./responses.js";
import { isTime } from "./time.js";

export const LONGEST_PROOF = 3 * 2 ** 20;
export const SHARD_PROOF_VERSION = 131;
const LONGEST_ENTRY = 2304;
/** Entries in one leaf of the tree of activity bits. */
const BITS_PER_LEAF = 256n;

const JournalEntry = structure({
  key: option(blob),
  link: structure({ version: Version, value: option(fixed(32)), next: option(blob), since: u64 }),
  height: u64,
  supersedes: option(u64),
});
type JournalEntry = Of<typeof JournalEntry>;
const Place = structure({ entry: blob, index: u64, path });
const Shown = structure({
  entry: Place,
  held: variants({ still: structure({ bits: fixed(32), path }), until: Place }),
  value: option(blob),
});
const Question = variants({
  key: only(blob, isStateKey, "a state key"),
  prefix: structure({ namespace, prefix: blob, after: option(blob) }),
});
type Question = Of<typeof Question>;
export const StateProof = structure({
  version: only(u8, (version) => version === 129, "a version"),
  question: Question,
  height: u64,
  size: u64,
  bits: fixed(32),
  shown: only(listing(Shown), ({ length }) => length >= 1 && length <= 1024, "the number of entries"),
  ...certification,
});
type StateProof = Of<typeof StateProof>;

export interface ProofOptions {
  namespace?: string;
  /** Demands the state at this height. */
  at?: string | bigint;
  /** Demands the latest state of at most this long ago, by this machine's clock. Otherwise a true proof may be old. */
  maxAgeMs?: number;
  /** A later block that the caller knows to be in the chain. */
  trust?: Trusted;
}

export const PROOF_OPTIONS = ["namespace", "at", "maxAgeMs", "trust"];

/** The state that a proof is about, and who vouches for it. */
export interface ProvenState {
  /** The proof shows the state after the block at this height. */
  height: bigint;
  /** When this was still the latest state, in ms since the epoch; null for an earlier state. */
  time: bigint | null;
  certified: Named;
  /** Names of the nodes that signed the certified block. */
  signers: string[];
  /** Heights of the forced recoveries between the genesis and the certified block. */
  recoveries: bigint[];
}

/** What a key held. `value` and `version` are null if the key did not exist. */
export interface ProvenValue extends ProvenState {
  value: Data | null;
  version: Entry["version"] | null;
}

export interface ProvenScan extends ProvenState {
  entries: Entry[];
  /** Whether further keys follow, which the proof does not cover. */
  more: boolean;
}

/** Verifies a proof for `key` against block 0. Throws `Wrong` if it is false, or if it is about another key. */
export function verifyProof(
  data: Uint8Array,
  zero: MembershipBlock,
  key: Data,
  options: ProofOptions = {},
  ...surplus: never[]
): ProvenValue {
  checkOptions("verifyProof", PROOF_OPTIONS, options, ...surplus);
  return checkValue(readProof(data), zero, key, options);
}

/** Like `verifyProof`, for a file from `quipu scan --proof --out`. It also proves that no key is left out. */
export function verifyScanProof(
  data: Uint8Array,
  zero: MembershipBlock,
  prefix: Data,
  options: ProofOptions & { after?: Data } = {},
  ...surplus: never[]
): ProvenScan {
  checkOptions("verifyScanProof", [...PROOF_OPTIONS, "after"], options, ...surplus);
  return checkScan(readProof(data), zero, prefix, options);
}

function readProof(data: Uint8Array): StateProof {
  expect(checkedBytes(data, "a proof")[0] !== SHARD_PROOF_VERSION, "it is a shard proof; use verifyShardProof");
  return decode(StateProof, data, LONGEST_PROOF);
}

/** `verifyProof` for a decoded proof. */
export function checkValue(proof: StateProof, zero: MembershipBlock, key: Data, options: ProofOptions): ProvenValue {
  const question: Question = ["key", stateKey(checkedNamespace(options.namespace ?? "default"), toBytes(key))];
  const { state, entries } = verifyState(proof, zero, question, options);
  return { ...state, value: entries[0]?.value ?? null, version: entries[0]?.version ?? null };
}

/** `verifyScanProof` for a decoded proof. */
export function checkScan(
  proof: StateProof,
  zero: MembershipBlock,
  prefix: Data,
  options: ProofOptions & { after?: Data },
): ProvenScan {
  const range = {
    namespace: checkedNamespace(options.namespace ?? "default"),
    prefix: toBytes(prefix, "a prefix"),
    after: options.after === undefined ? null : toBytes(options.after, "after"),
  };
  const { state, entries, more } = verifyState(proof, zero, ["prefix", range], options);
  return { ...state, entries, more };
}

/** Throws `Wrong` unless `data` is a complete state proof. Does not verify it. */
export function expectWholeProof(data: Uint8Array): void {
  decode(StateProof, data, LONGEST_PROOF);
}

function verifyState(proof: StateProof, zero: MembershipBlock, question: Question, options: ProofOptions) {
  const isAsked = same(Question.write(proof.question), Question.write(question));
  expect(isAsked, "it is a proof for another key, prefix or namespace");
  const { naming, certified, signers, recoveries } = checkCertified(proof, zero, options.trust);
  const { executed, time } = naming.header;
  const newest = newestHeight(naming);
  expect(proof.height <= newest, "it shows a later state than the certified one");
  const root = journalRoot(proof.shown[0]!.entry, proof);
  const stateRoot = hash("state root", le64(proof.size), root, proof.bits);
  expect(same(stateRoot, executed.state_root), "its state journal is not the certified one");
  const answer = readAnswer(proof, root);
  const signed = { certified, signers, recoveries };
  const state: ProvenState = { height: proof.height, time: proof.height === newest ? time : null, ...signed };
  checkDemands(state, options);
  return { state, ...answer };
}

/** The greatest height whose state is the one that a header commits to. */
export function newestHeight({ header: { executed, height, kind, item_count: count } }: Named): bigint {
  // A block without transactions leaves the state as it was.
  const isUnchanged = height === executed.height + 1n && (kind !== "transactions" || count === 0);
  return isUnchanged ? height : executed.height;
}

function checkDemands({ height, time }: ProvenState, { at, maxAgeMs }: ProofOptions): void {
  if (isTime(at)) {
    throw new TypeError("a proof shows a height, and not that it was the last before a time; give at as a height");
  }
  expect(at === undefined || BigInt(at) === height, `it shows the state at height ${height}, not at ${at}`);
  if (maxAgeMs === undefined) return;
  if (!Number.isFinite(maxAgeMs)) throw new TypeError("maxAgeMs must be a number");
  expect(time !== null, "it shows an earlier state, which may have changed since");
  const age = Date.now() - Number(time);
  expect(age <= maxAgeMs, `it is ${age} ms old; fetch it with a smaller maxAgeMs`);
}

function stateKey(name: string, key: Uint8Array): Uint8Array {
  const bytes = toBytes(name);
  return joined(Uint8Array.of(Math.min(bytes.length, 255)), bytes, key);
}

export function splitStateKey(key: Uint8Array): [string, Uint8Array] {
  const end = 1 + (key[0] ?? 0);
  return [String.fromCharCode(...key.subarray(1, end)), key.subarray(end)];
}

function isStateKey(stateKey: Uint8Array): boolean {
  const [name, key] = splitStateKey(stateKey);
  return /^[a-z0-9_.-]{1,64}$/.test(name) && key.length >= 1 && key.length <= 1024;
}

function journalRoot(place: Of<typeof Place>, proof: StateProof): Uint8Array {
  return climb(hash("journal leaf", place.entry), place.index, proof.size, place.path);
}

function readEntry(place: Of<typeof Place>, proof: StateProof, root: Uint8Array): JournalEntry {
  expect(same(journalRoot(place, proof), root), "one of its entries is not in the certified state journal");
  return decode(JournalEntry, place.entry, LONGEST_ENTRY);
}

/** Reads an entry, and checks that it had not been superseded at the height of the proof. */
function readActiveEntry(shown: Of<typeof Shown>, proof: StateProof, root: Uint8Array): JournalEntry {
  const entry = readEntry(shown.entry, proof, root);
  const { index } = shown.entry;
  let isActive;
  if (shown.held[0] === "still") {
    const { bits, path } = shown.held[1];
    const leaves = (proof.size + BITS_PER_LEAF - 1n) / BITS_PER_LEAF;
    const bit = Number(index % BITS_PER_LEAF);
    const isSet = ((bits[bit >> 3]! >> (bit & 7)) & 1) === 1;
    isActive = isSet && same(climb(hash("journal bits", bits), index / BITS_PER_LEAF, leaves, path), proof.bits);
  } else {
    const later = readEntry(shown.held[1], proof, root);
    isActive = later.supersedes === index && later.height > proof.height;
  }
  expect(isActive && (entry.key === null || entry.link.value !== null), "one of its entries had been superseded");
  return entry;
}

/** The first state key that a question covers, and a test for whether it covers a key from there on. */
function rangeOf([kind, asked]: Question): { begin: Uint8Array; covers: (key: Uint8Array | null) => boolean } {
  if (kind === "key") return { begin: asked, covers: (key) => key !== null && same(key, asked) };
  const first = stateKey(asked.namespace, asked.prefix);
  const after = asked.after && stateKey(asked.namespace, joined(asked.after, Uint8Array.of(0)));
  return {
    begin: after !== null && compare(after, first) > 0 ? after : first,
    covers: (key) => key !== null && same(key.subarray(0, first.length), first),
  };
}

/** Follows the entries' links to their next keys, which show that no key of the question is left out. */
function readAnswer(proof: StateProof, root: Uint8Array): { entries: Entry[]; more: boolean } {
  const { begin, covers } = rangeOf(proof.question);
  const entries: Entry[] = [];
  let next: Uint8Array | null = null;
  for (const [index, shown] of proof.shown.entries()) {
    const { key: entryKey, link } = readActiveEntry(shown, proof, root);
    // The entry without a key sorts before all others.
    const key = entryKey ?? new Uint8Array();
    expect(index === 0 || (covers(next) && same(key, next!)), "its entries are not consecutive");
    if (index === 0 && !same(key, begin)) {
      expect(compare(key, begin) < 0 && shown.value === null, "it begins with another key");
    } else {
      entries.push(readValue(key, link, shown.value, proof.height));
    }
    if (proof.question[0] === "key" && entries.length > 0) {
      expect(index + 1 === proof.shown.length, "it shows more than was asked for");
      return { entries, more: false };
    }
    expect(link.since <= proof.height, "one of its entries names a next key of a later state");
    expect(index > 0 || link.next === null || compare(link.next, begin) >= 0, "it ends before what was asked for");
    next = link.next;
  }
  expect(entries.length > 0 || !covers(next), "it leaves out what was asked for");
  return { entries, more: covers(next) };
}

function readValue(stateKey: Uint8Array, link: JournalEntry["link"], value: Uint8Array | null, at: bigint): Entry {
  const isCertified = value !== null && link.value !== null && same(hash("state value", value), link.value);
  expect(isCertified && link.version.height <= at, "it shows another value than the certified one");
  const [namespace, key] = splitStateKey(stateKey);
  const version = { height: String(link.version.height), position: String(link.version.position) };
  return { namespace, key: toData(key), value: toData(value), version };
}
