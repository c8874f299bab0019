/** The position of one `Client.watch`, and the filters that the client applies, so that any node supports them. */

import { warnOnce } from "./arguments.js";
import { toBytes } from "./operations.js";
import { checkedFlag } from "./parameters.js";
import type { BlockSummary, ChainEvent, Data, OperationRecord, WatchEvent } from "./responses.js";
import { BadResponse } from "./shapes.js";

export interface WatchOptions {
  /** The height of the first block. The default is the next one. */
  from?: string;
  /** The `cursor` or the `checkpoint` of an earlier event. It overrides `from`. */
  after?: string | null | undefined;
  namespace?: string;
  member?: string;
  asset?: string;
  account?: string;
  status?: "applied" | "failed";
  /** Selects the transactions that put or delete a key with this prefix. */
  prefix?: Data;
  /** Also yields some blocks without a selected transaction, so that a stored cursor keeps up with the chain. */
  progress?: boolean;
  /** Ends the watch, also while it waits. The watch then throws the signal's reason. */
  signal?: AbortSignal;
}

/** The node applies `owner` and `only`, as in the HTTP API. */
export const WATCH_OPTIONS = [
  ...["from", "after", "namespace", "member", "asset", "account", "status", "prefix", "progress", "signal"],
  ...["owner", "only"],
];

type Answer = Record<string, unknown>;
/** Asks one node once. */
type Read = (node: string, path: string, query: Record<string, string>) => Promise<Answer>;

/** An event's id: a height, and the position of a transaction. */
const CURSOR = /^(\d{1,19})(?:\.(\d{1,9}))?$/;

export class Watch {
  /** The options that the node applies. It refuses those that it does not know. */
  readonly query: Record<string, string | undefined>;
  /** Whether it has an option that this class applies. */
  readonly hasOptions: boolean;
  /** The id of the last event. */
  cursor = "";
  hasWorked = false;
  readonly #read: Read;
  readonly #status: string | undefined;
  readonly #prefix: Uint8Array | undefined;
  readonly #hasFilter: boolean;
  readonly #progress: boolean;
  readonly #sharded = new Map<string, boolean>();
  /** The last block that the watch has seen. */
  #anchor: { height: bigint; hash: string } | undefined;
  /** Whether a transaction of the cursor's block was selected. */
  #hasMatch = false;

  constructor({ status, prefix, after = null, progress, ...query }: WatchOptions, read: Read) {
    if (![undefined, "applied", "failed"].includes(status)) {
      throw new RangeError(`status must be "applied" or "failed", not '${status}'`);
    }
    [this.query, this.#read, this.#status] = [{ ...query, signal: undefined }, read, status];
    this.#prefix = prefix === undefined ? undefined : toBytes(prefix, "a prefix");
    this.#progress = checkedFlag(progress, "progress");
    this.#hasFilter = status !== undefined || prefix !== undefined;
    this.hasOptions = this.#hasFilter || this.#progress || after !== null;
    if (after === null) return;
    const expected = 'after must be the "cursor" or "checkpoint" of an event, such as "17.0"';
    // As a number, 17.10 would be 17.1.
    if (typeof after !== "string") throw new TypeError(`${expected}, not ${typeof after}`);
    const [cursor = "", hash] = after.trim().split(/@(?=[0-9a-f]{64}$)/);
    const [, height, position] = CURSOR.exec(cursor) ?? [];
    if (!height) throw new RangeError(`${expected}, not '${after.slice(0, 100)}'`);
    [this.cursor, this.#hasMatch] = [cursor, position !== undefined];
    if (hash) this.#anchor = { height: BigInt(height), hash };
  }

  /** Moves past an event, and resolves to what to yield for it. After an error, the cursor has not moved. */
  async advance(node: string, cursor: string, event: ChainEvent | undefined): Promise<WatchEvent | undefined> {
    const [, height, position] = CURSOR.exec(cursor) ?? [];
    if ((cursor || event) && this.hasOptions && !height) throw malformed(node, "its id is no cursor");
    if (!event && height === cursor && cursor !== this.cursor) {
      // The hash of an earlier block would not reveal a restore to a height between the two.
      const pending = this.#block(node, BigInt(height));
      const data = await (this.#progress ? pending : pending.catch(() => undefined));
      if (data?.height === cursor) {
        this.#anchor = { height: BigInt(height), hash: data.hash };
        if (this.#progress) event = { kind: "block", data };
      }
    }
    const isSelected = event !== undefined && (await this.#selects(node, event));
    const hash = event?.kind === "block" ? event.data.hash : event?.data.block;
    if (event && height && hash) {
      this.#anchor = { height: BigInt(height), hash };
      Object.assign(event.data, { cursor, checkpoint: `${cursor}@${hash}` });
    }
    if (cursor) [this.cursor, this.hasWorked] = [cursor, true];
    this.#hasMatch = position !== undefined && (this.#hasMatch || isSelected);
    return isSelected ? (event as WatchEvent) : undefined;
  }

  /** Why the cursor cannot be of the node's chain, as far as its blocks show. */
  async mismatch(node: string): Promise<string | undefined> {
    if (!CURSOR.test(this.cursor)) return undefined;
    return this.#compare(node).catch((error) => {
      // A proxy may pass on only the stream.
      if (this.hasOptions || ![403, 404].includes(error?.status)) throw error;
      warnOnce(`this watch would not notice a restored chain, because it cannot read blocks: ${error.message}`);
      return undefined;
    });
  }

  async #compare(node: string): Promise<string | undefined> {
    const [height = 0n, position = -1n] = this.cursor.split(".").map(BigInt);
    let block = await this.#block(node, height);
    if (block && BigInt(block.height) < height) {
      // An older node catches up only for a linearizable read. A gateway's token may not allow that one.
      await this.#find(node, "/v1/state/default", ["forbidden"], { limit: "1" });
      block = await this.#block(node, height);
    }
    if (block && BigInt(block.height) < height) return `the chain ends at block ${block.height}`;
    if (block && position >= BigInt(block.count)) return `block ${height} has no such transaction`;
    if (!this.#anchor) return undefined;
    if (this.#anchor.height !== height) block = await this.#block(node, this.#anchor.height);
    return block && block.hash !== this.#anchor.hash ? `block ${this.#anchor.height} has another hash` : undefined;
  }

  async #selects(node: string, { kind, data }: ChainEvent): Promise<boolean> {
    if (!this.#hasFilter) return true;
    if (kind !== "transaction") return this.#hasMatch || this.#progress;
    const hasKey = (one?: OperationRecord) => typeof one?.key === "string" || one?.key instanceof Uint8Array;
    if (!data.status || !Array.isArray(data.operations) || !data.operations.every(hasKey)) {
      throw malformed(node, "it lacks a status or valid operations");
    }
    if (this.#status !== undefined && this.#status !== data.status) return false;
    if (this.#prefix === undefined) return true;
    for (const operation of data.operations) if (await this.#writes(node, operation, this.#prefix)) return true;
    return false;
  }

  async #writes(node: string, { kind, namespace, key }: OperationRecord, prefix: Uint8Array): Promise<boolean> {
    if (kind === "require" || (this.query.namespace ?? namespace) !== namespace) return false;
    const stored = toBytes(key);
    // In a sharded namespace, a key begins with the two bytes of its bucket, which is below 0x1000.
    if (stored[0]! < 0x10 && !this.#sharded.has(namespace)) {
      const shards = await this.#find(node, `/v1/shards/${encodeURIComponent(namespace)}`, ["not_sharded", "no_route"]);
      this.#sharded.set(namespace, shards !== undefined);
    }
    const start = this.#sharded.get(namespace) ? 2 : 0;
    return prefix.every((byte, index) => stored[start + index] === byte);
  }

  /** The summary of a block, or of the last one if the chain is shorter. Undefined if the node has pruned it. */
  async #block(node: string, height: bigint): Promise<BlockSummary | undefined> {
    const page = await this.#find(node, "/v1/blocks", ["not_known_here"], { before: String(height + 1n), limit: "1" });
    if (!page) return undefined;
    const [block] = page.blocks as BlockSummary[];
    if (block?.hash && /^\d+$/.test(block.height) && /^\d+$/.test(block.count)) return block;
    throw new BadResponse(`the answer from ${node} has no valid summary of block ${height}`);
  }

  /** Undefined if the node refuses with one of the `codes`. */
  #find(node: string, path: string, codes: string[], query: Record<string, string> = {}): Promise<Answer | undefined> {
    return this.#read(node, path, query).catch((error) => {
      if (codes.includes(error?.code)) return undefined;
      throw error;
    });
  }
}

function malformed(node: string, cause: string): SyntaxError {
  return new SyntaxError(`an event from ${node} is malformed: ${cause}; check that the URL is that of a node`);
}
