/** Reads and caches what instructions must know about their asset. */

import { type Client, Refused } from "./client.js";
import { decode, fromHex } from "./encoding.js";
import { type Guarded, issuerKey, issuerOf } from "./instructions.js";
import { toBytes } from "./operations.js";
import { explicitText, isSameAccount, segment } from "./owners.js";
import { Account, Definition, type Owner } from "./records.js";
import type { AssetRecord } from "./responses.js";

/** The first take-over makes no guard fail, so only another read reveals it. */
const MAX_AGE_MS = 5_000;

export type AssetState = Guarded & Pick<AssetRecord, "issued" | "controls" | "nominee">;
type Query = Record<string, string | undefined>;

export const assetPath = (namespace: string, name: string) => `/v1/assets/${segment(namespace)}/${segment(name)}`;

/** Whether `account` has taken the asset over, or may have done so since this state was read. */
export function mayHaveTakenOver({ laterIssuer, nominee }: AssetState, account: Account): boolean {
  if (laterIssuer && isSameAccount(laterIssuer, account)) return true;
  const text = explicitText(account);
  return nominee === text || nominee === text.slice(text.indexOf(":") + 1);
}

export class AssetReader {
  readonly #client: Client;
  readonly #namespace: string;
  readonly #name: string;
  #state: AssetState | null = null;
  #readAt = 0;
  #stateFrom = 0;
  #nextRead: Promise<AssetState | null> | undefined;

  constructor(client: Client, namespace: string, name: string) {
    this.#client = client;
    this.#namespace = namespace;
    this.#name = name;
  }

  /** Null if the asset is not defined. Calls that are made together, as for a batch of payments, share one read. */
  current(): Promise<AssetState | null> {
    this.#readAt = performance.now(); // set first, so that concurrent calls of `cached` do not all read
    return (this.#nextRead ??= Promise.resolve().then(() => this.#readNow()));
  }

  async #readNow(): Promise<AssetState | null> {
    this.#nextRead = undefined;
    const began = performance.now();
    const state = await this.#read();
    // A slow read must not replace the result of a later one.
    if (began >= this.#stateFrom) {
      this.#state = state;
      this.#stateFrom = began;
    }
    return state;
  }

  /** The owners of the former issuers that a node knows, except the current issuer's. The first is always known. */
  async formerOwners(asset: Guarded): Promise<Owner[]> {
    const issuers = [asset.definition.issuer, ...(await this.laterIssuers()).accounts];
    const owners = new Map(issuers.map(({ owner }) => [owner.join(":"), owner]));
    owners.delete(issuerOf(asset).owner.join(":"));
    return [...owners.keys()].sort().map((name) => owners.get(name)!);
  }

  /**
   * The accounts that have taken the asset over, and whether a node has the state to know them all. Unlike a history,
   * these reads need no pruned block.
   */
  async laterIssuers(): Promise<{ accounts: Account[]; isComplete: boolean }> {
    const accounts: Account[] = [];
    const namespace = `${this.#namespace}.balance`;
    try {
      for (let at: bigint | undefined; ;) {
        const options = at === undefined ? { namespace } : { namespace, at: String(at) };
        const record = await this.#client.get(issuerKey(this.#name), options);
        if (record === null) break;
        const height = BigInt(record.version.height);
        // Heights must decrease, so that a faulty node cannot cause an endless loop.
        if (height < 1n || (at !== undefined && height > at)) break;
        accounts.push(decode(Account, toBytes(record.value)));
        at = height - 1n;
      }
    } catch (error) {
      if (!(error instanceof Refused)) throw error;
      // A proxy may pass on only the routes of assets.
      if (error.code !== "not_known_here" && ![403, 404].includes(error.status)) throw error;
      return { accounts, isComplete: error.code !== "not_known_here" };
    }
    return { accounts, isComplete: true };
  }

  /**
   * Whether `account` was the issuer before or after this block. If that state is pruned, the answer is yes, because a
   * second payment cannot be taken back.
   */
  async wasIssuer(account: Account, height: string): Promise<boolean> {
    try {
      for (const at of [height, String(BigInt(height) - 1n)]) {
        const state = await this.#read(at);
        if (state && isSameAccount(issuerOf(state), account)) return true;
      }
      return false;
    } catch (error) {
      if (error instanceof Refused && error.code === "not_known_here") return true;
      throw error;
    }
  }

  /** Like `current`, but it may be a few seconds old. */
  async cached(): Promise<AssetState | null> {
    return this.#state && performance.now() - this.#readAt <= MAX_AGE_MS ? this.#state : this.current();
  }

  async #read(at?: string): Promise<AssetState | null> {
    type Found = Partial<AssetRecord> & { definition: string; issuer_record?: string | null };
    const found = await this.#client.find<Found>(assetPath(this.#namespace, this.#name), { at });
    if (!found) return null;
    // Only these bytes are guarded, so the decimal places and the issuer must come from them.
    return {
      definition: decode(Definition, fromHex(found.definition)),
      laterIssuer: found.issuer_record ? decode(Account, fromHex(found.issuer_record)) : null,
      issued: found.issued ?? "0",
      controls: found.controls ?? false,
      nominee: found.nominee ?? null,
    };
  }
}

/** The items of a list in the HTTP API, all at one height. */
export async function* pages<T>(client: Client, path: string, field: string, query: Query): AsyncGenerator<T> {
  type Page = Record<string, T[]> & { next: string | null; height: string };
  for (let page = await client.ask<Page>(path, query); ;) {
    yield* page[field]!;
    const { next, height } = page;
    if (next === null) return;
    page = await client.ask<Page>(path, { ...query, after: next });
    if (page.height !== height) throw new Error(`a list at height ${height} got a page of height ${page.height}`);
  }
}

/** The result of `read`, or `fallback` if a gateway keeps it from a caller that has only its own part. */
export async function unlessForbidden<T>(read: Promise<T>, fallback: T): Promise<T> {
  try {
    return await read;
  } catch (error) {
    if (error instanceof Refused && error.code === "forbidden") return fallback;
    throw error;
  }
}
