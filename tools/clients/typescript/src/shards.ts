/** A client for a sharded namespace, whose keys are spread over linked ledgers. */

import { SUBMIT_OPTIONS, checkMethods, checkOptions } from "./arguments.js";
import { Client, Failed, PRECHECK, Refused, VERIFIER, WITH_READS } from "./client.js";
import { compare, fromHex, joined, toHex } from "./encoding.js";
import { Aborted, InDoubt, IntentRun, type Leg } from "./intents.js";
import type { Operation } from "./ledger.js";
import { checkedNamespace, checkedOperations, put, remove, toBytes, toData } from "./operations.js";
import { checkedFlag } from "./parameters.js";
import { shardAt } from "./past.js";
import type { Change, Data, Entry, Result } from "./responses.js";
import { ALL_BUCKETS, type Ring, bucketOf, decodeBuckets, encodeBuckets, storedKey, tagOf } from "./ring.js";
import { type RouteOptions, Routes, type Shard, type Table } from "./routes.js";
import { MOST_DECLARATIONS, contentOf } from "./rules.js";
import { fetchShardProof } from "./shard-proofs.js";
import type { SubmitOptions } from "./submit.js";
import { type Period, type When, isTime, periodQuery } from "./time.js";

const LONGEST_VALUE = 128 * 1024;
const PAGE_SIZE = 1000;

/** Whether `Routes.retry` has the operations signed again after this failure. */
const isTemporary = ({ detail }: Failed): boolean => detail === "locked" || detail === "wrong_shard";

function withReads(legs: Leg[], precheck = false): Promise<Leg[]> {
  const declare = precheck ? PRECHECK : WITH_READS;
  return Promise.all(legs.map(async (leg) => ({ ...leg, operations: await leg.client[declare](leg.operations) })));
}

const contentOfLegs = (legs: Leg[]): string => contentOf(legs.flatMap(({ operations }) => operations));

function rangeQuery(prefix: Data, end: Data | undefined, reverse: boolean): string {
  const inUrl = (data: Data) => toHex(toBytes(data)).replace(/../g, "%$&");
  return `prefix=${inUrl(prefix)}${end === undefined ? "" : `&end=${inUrl(end)}`}&reverse=${reverse}`;
}

export type ShardOptions = RouteOptions;

export interface ShardEntry extends Entry {
  /** The network id of the ledger to which the version refers. */
  shard: string;
}

export interface ShardChange extends Change {
  shard: string;
  /** Whether it is part of a move (a deletion on one shard and a put on the next), or discards a stale key. */
  moved: boolean;
}

/** An applied write. For an intent, `result` is the transaction that recorded its commit on `shard`. */
export interface Written {
  shard: Shard;
  result: Result;
  /** The id of the intent, if the keys were on several shards. */
  intent: string | null;
}

/** An unverified proof. Pass `data` to `verifyShardProof`, with block 0 of `shard`. */
export interface ShardProof {
  shard: Shard;
  data: Uint8Array;
}

interface Page<E> {
  entries: E[];
  next: string | null;
  buckets: string;
}

/** Routes the keys of one namespace. Its methods take and return keys without their bucket. */
export class Shards {
  readonly namespace: string;
  readonly #routes: Routes;

  static {
    checkMethods("Shards", this.prototype, {
      shard: [1, []],
      shardOf: [1, []],
      get: [1, ["at"]],
      proof: [1, ["at", "maxAgeMs"]],
      put: [2, SUBMIT_OPTIONS],
      delete: [1, SUBMIT_OPTIONS],
      apply: [1, SUBMIT_OPTIONS],
      scan: [1, ["at", "end", "reverse"], "throws"],
      history: [1, ["former", "since", "until"]],
    });
  }

  /** `client` is for any one shard. The others are reached at the URLs in their links, unless `options` has others. */
  constructor(client: Client, namespace = "default", options: ShardOptions = {}, ...surplus: never[]) {
    checkOptions("new Shards", ["urls", "connect", "timeoutMs"], options, ...surplus);
    if (!(client instanceof Client)) throw new TypeError(`client must be new Client(URL), not ${typeof client}`);
    this.namespace = checkedNamespace(namespace);
    this.#routes = new Routes(client, namespace, options);
  }

  /** Reads the newest ring. */
  async ring(): Promise<Ring> {
    await this.#routes.survey();
    return structuredClone((await this.#routes.table()).ring);
  }

  /** The shard with this network id, such as the `shard` of an entry. */
  shard(network: string): Promise<Shard> {
    return this.#routes.retry(() => this.#routes.shard(network));
  }

  /** The shard that serves a key now. */
  async shardOf(key: Data): Promise<Shard> {
    return this.shard((await this.#read(key)).shard);
  }

  /**
   * The value of a key and its version. Null if it has none. `at` is a time, which is read on the shard that served
   * the key then, or a height of the shard that serves it now.
   */
  async get(key: Data, { at }: { at?: When } = {}): Promise<ShardEntry | null> {
    const { shard, entry } = await (at === undefined ? this.#read(key) : this.#readAt(key, at));
    return entry && { ...entry, key: toData(toBytes(key)), shard };
  }

  /**
   * Fetches the proof of a key's value or absence, and that its shard served the key's bucket. `at` is as in `get`,
   * and `maxAgeMs` as in `Client.proof`.
   */
  async proof(key: Data, options: { at?: When; maxAgeMs?: number } = {}): Promise<ShardProof> {
    // Checked here, because a `TypeError` in an attempt would count as a broken connection.
    const bucket = bucketOf(key);
    if (!Number.isFinite(options.maxAgeMs ?? 0)) throw new TypeError("maxAgeMs must be a number");
    if (isTime(options.at)) {
      const { shard, height } = await shardAt(this.#routes, this.namespace, key, options.at!);
      const data = await fetchShardProof(shard, shard.client, key, this.namespace, { ...options, at: height });
      return { shard, data };
    }
    return this.#routes.retry(async ({ owners }) => {
      const network = owners[bucket]!;
      const client = await this.#routes.client(network);
      const shard = await this.#routes.shard(network);
      return { shard, data: await fetchShardProof(shard, client, key, this.namespace, options) };
    });
  }

  async put(key: Data, value: Data, options: SubmitOptions = {}): Promise<Written> {
    return this.apply(put(key, value, this.namespace), options);
  }

  async delete(key: Data, options: SubmitOptions = {}): Promise<Written> {
    return this.apply(remove(key, this.namespace), options);
  }

  /**
   * Applies operations atomically: as one transaction if their keys are on one shard, and otherwise as an intent.
   * Operations in other namespaces go to the ledger of the first client.
   *
   * After `InDoubt` or `Unsettled`, they may still be applied. After any other error they had no effect, as a node
   * reports it.
   */
  async apply(operations: Operation | Operation[], options: SubmitOptions = {}): Promise<Written> {
    if (!["committed", "certified"].includes(options.wait ?? "committed")) {
      throw new RangeError('wait must be "committed" or "certified", because a shard may refuse the keys');
    }
    const several = checkedOperations(operations);
    if (several.length === 0) throw new RangeError("a transaction needs at least one operation");
    // Checked here, because a `TypeError` in an attempt would count as a broken connection.
    const checked = { ...options, memo: toBytes(options.memo ?? "", "a memo") };
    checkedFlag(options.precheck, "precheck");
    if (!Number.isFinite(options.lifetimeMs ?? 0)) throw new TypeError("lifetimeMs must be a number");
    const result = await this.#routes.retry((table) => this.#applyOnce(several, checked, table), options.lockTimeoutMs);
    if (result instanceof Failed) throw result;
    return result;
  }

  /**
   * All keys that begin with `prefix`, in order. It throws rather than leave out a bucket. It is no snapshot: each page
   * of each shard is read at its own height. `end` and `reverse` are as in `Client.scan`. `at` is as in `get`, and
   * needs a prefix with a `{tag}`.
   */
  async *scan(
    prefix: Data = "",
    options: { at?: When; end?: Data; reverse?: boolean } = {},
  ): AsyncGenerator<ShardEntry> {
    const { at, end, reverse = false } = options;
    if (typeof reverse !== "boolean") throw new TypeError(`reverse must be a boolean, not ${typeof reverse}`);
    if (at !== undefined) return yield* this.#scanAt(prefix, at, end, reverse);
    const range = rangeQuery(prefix, end, reverse);
    const buckets = tagOf(toBytes(prefix)) ? [bucketOf(prefix)] : ALL_BUCKETS;
    const order = (a: Data, b: Data) => (reverse ? -1 : 1) * compare(toBytes(a), toBytes(b));
    for (let after: string | undefined; ; ) {
      const pages = await this.#readPages(`${this.#routes.path}/keys?${range}&limit=${PAGE_SIZE}`, after, buckets);
      // Beyond the first key at which a page was cut off, its shard may have keys that were not read.
      const [last] = pages.flatMap(({ next }) => (next === null ? [] : [fromHex(next)])).sort(order);
      const keyed = pages.flatMap(({ entries }) => entries).map((entry) => ({ key: toBytes(entry.key), entry }));
      for (const { key, entry } of keyed.sort((a, b) => order(a.key, b.key))) {
        if (last === undefined || order(key, last) <= 0) yield entry;
      }
      if (last === undefined) return;
      after = toHex(last);
    }
  }

  /**
   * The versions of a key on all shards, by block time. History stays on the ledger where it was made, so this also
   * needs the shards that were removed, unless `former` is false.
   */
  async history(key: Data, options: Period & { former?: boolean } = {}): Promise<ShardChange[]> {
    const { former = true } = options;
    const period = periodQuery(options);
    const [stored, ring] = [storedKey(key), await this.ring()];
    const read = (network: string) => this.#routes.retry(() => this.#historyOn(network, stored, period));
    // No key has moved yet.
    if (ring.epoch === 1n) return read((await this.#routes.table()).owners[bucketOf(key)]!);
    const histories = await Promise.all([...ring.ledgers, ...(former ? ring.former : [])].map(read));
    return histories.flat().sort((a, b) => Number(a.time ?? 0) - Number(b.time ?? 0));
  }

  #read(key: Data): Promise<{ shard: string; entry: Entry | null }> {
    const [stored, bucket] = [storedKey(key), bucketOf(key)];
    return this.#routes.retry(async ({ owners }) => {
      const shard = owners[bucket]!;
      return { shard, entry: await (await this.#routes.client(shard)).get(stored, { namespace: this.namespace }) };
    });
  }

  async #readAt(key: Data, at: When): Promise<{ shard: string; entry: Entry | null }> {
    const stored = storedKey(key);
    const { shard, height } = await shardAt(this.#routes, this.namespace, key, at);
    return { shard: shard.network, entry: await shard.client.get(stored, { namespace: this.namespace, at: height }) };
  }

  async *#scanAt(prefix: Data, at: When, end: Data | undefined, reverse: boolean): AsyncGenerator<ShardEntry> {
    if (tagOf(toBytes(prefix)) === null) {
      // Nodes merge buckets only in their latest state, so each page would cost a request for each bucket.
      throw new RangeError("at needs a prefix with a {tag}; for any other prefix, use `quipu scan --at TIME`");
    }
    const stored = storedKey(prefix);
    const { shard, height } = await shardAt(this.#routes, this.namespace, prefix, at);
    const range = rangeQuery(stored, end === undefined ? end : joined(stored.subarray(0, 2), toBytes(end)), reverse);
    const path = `/v1/state/${encodeURIComponent(this.namespace)}?${range}&limit=${PAGE_SIZE}`;
    // `Client.scan` would warn that it covers only one shard.
    for (let after: string | undefined; ; ) {
      const page: Omit<Page<Entry>, "buckets"> = await shard.client.ask(path, { at: height, after });
      for (const entry of page.entries) {
        yield { ...entry, key: toData(toBytes(entry.key).subarray(2)), shard: shard.network };
      }
      if (page.next === null) return;
      after = page.next;
    }
  }

  /** Groups operations by the shard that is believed to serve them, and adds the bucket to their keys. */
  #split(operations: Operation[], { owners, first }: Table): Map<string, Operation[]> {
    const groups = new Map<string, Operation[]>();
    for (const [kind, fields] of operations) {
      const isSharded = fields.namespace === this.namespace;
      if (isSharded && kind === "put" && fields.value.length > LONGEST_VALUE) {
        const limit = `at most ${LONGEST_VALUE} bytes, not ${fields.value.length}`;
        throw new RangeError(`a value in a sharded namespace must have ${limit}`);
      }
      const [network, key] = isSharded ? [owners[bucketOf(fields.key)]!, storedKey(fields.key)] : [first, fields.key];
      groups.set(network, [...(groups.get(network) ?? []), [kind, { ...fields, key }] as Operation]);
    }
    return groups;
  }

  /** Throws a failure only if it is safe to sign the operations again, and returns any other. */
  async #applyOnce(operations: Operation[], options: SubmitOptions, table: Table): Promise<Written | Failed> {
    const legs = [];
    for (const [network, stored] of this.#split(operations, table)) {
      legs.push({ network, client: await this.#routes.client(network), operations: stored });
    }
    if (legs.length > 1) return this.#applyAsIntent(legs, options);
    const leg = legs[0]!;
    const shard = await this.#routes.shard(leg.network);
    try {
      return { shard, result: await leg.client.submit(leg.operations, { ...options, lockTimeoutMs: 0 }), intent: null };
    } catch (error) {
      if (!(error instanceof Failed)) throw error;
      const failed = new Failed(error.result, operations);
      const result = isTemporary(failed) && (await leg.client[VERIFIER].confirm(failed.result, this.#routes.timeoutMs));
      if (!result) return failed;
      if (result.status === "failed") throw failed;
      return { shard, result, intent: null };
    }
  }

  async #applyAsIntent(legs: Leg[], { memo, wait, precheck }: SubmitOptions): Promise<Written | Aborted> {
    const { timeoutMs } = this.#routes;
    for (let declared = await withReads(legs, precheck), declarations = 1; ; declarations += 1) {
      const run = await IntentRun.sign(declared, memo);
      const shard = await this.#routes.shard(run.home.network);
      try {
        const result = await run.run(timeoutMs);
        if (wait !== "certified" || (await run.confirmDecision(timeoutMs))) return { shard, result, intent: run.id };
        throw new InDoubt(run.id, "no node has proven its commit");
      } catch (error) {
        if (!(error instanceof Aborted) || (isTemporary(error) && (await run.confirmDecision(timeoutMs)))) throw error;
        const [isUndeclared, previous] = [error.detail === "undeclared_read", contentOfLegs(declared)];
        const mayBeOutdated = isUndeclared || (error.detail === "condition_failed" && previous !== contentOfLegs(legs));
        if (!mayBeOutdated || declarations === MOST_DECLARATIONS) return error;
        // The proof comes first, because `Routes.retry` also signs again if the requests below fail.
        if (!(await run.confirmDecision(timeoutMs))) return error;
        // This tells the clients about new rules.
        if (isUndeclared) await Promise.all(legs.map(({ client }) => client.network({ members: false })));
        declared = await withReads(legs, precheck);
        // A refusal does not name its condition. If the reads are the same, it was one of the caller's.
        if (contentOfLegs(declared) === previous) return error;
      }
    }
  }

  /** Pages that cover each of the buckets exactly once. It waits for buckets that are moving. */
  async #readPages(path: string, after: string | undefined, wanted: readonly number[]): Promise<Page<ShardEntry>[]> {
    const missing = new Set(wanted);
    const pages: Page<ShardEntry>[] = [];
    return this.#routes.retry(async ({ owners }) => {
      const read = async (shard: string) => {
        const buckets = encodeBuckets([...missing].filter((bucket) => owners[bucket] === shard));
        const page = await (await this.#routes.client(shard)).ask<Page<Entry>>(path, { after, buckets });
        return { ...page, entries: page.entries.map((entry) => ({ ...entry, shard })) };
      };
      for (const page of await Promise.all([...new Set([...missing].map((bucket) => owners[bucket]!))].map(read))) {
        for (const bucket of decodeBuckets(page.buckets)) missing.delete(bucket);
        pages.push(page);
      }
      if (missing.size === 0) return pages;
      throw new Refused(409, { code: "wrong_shard", detail: `${missing.size} buckets are not served` });
    });
  }

  async #historyOn(shard: string, stored: Uint8Array, period: Period): Promise<ShardChange[]> {
    const changes: ShardChange[] = [];
    for await (const change of (await this.#routes.client(shard)).history(stored, this.namespace, period)) {
      const first = change.operations?.[0];
      const step = first?.namespace === "quipu.system" ? first.key : undefined;
      const isDiscard = step === `step/discard/${this.namespace}`;
      if (isDiscard) {
        console.warn(
          `shard '${(await this.#routes.shard(shard)).name}' was restored, and has discarded its copy of the key; it ` +
            "lacks the writes after its backup, and any between the restore and the discard are lost",
        );
      }
      const moved = isDiscard || step === `step/move/${this.namespace}`;
      changes.push({ ...change, key: toData(stored.subarray(2)), shard, moved });
    }
    return changes;
  }
}
