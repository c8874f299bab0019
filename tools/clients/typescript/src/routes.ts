/** Which ledger serves which bucket as far as the client knows, and how to reach that ledger. */

import { Backoff } from "./backoff.js";
import { type Client, Failed, Refused, isPassing } from "./client.js";
import { expect } from "./encoding.js";
import { ALL_BUCKETS, type Ring, decodeBuckets, ringOwners } from "./ring.js";
import { baseUrl } from "./transport.js";

const MOST_SHARDS = 64;

/** What the administrators have recorded about another ledger. */
export interface Link {
  network: string;
  name: string;
  urls: string[];
}

/** One ledger of a sharded namespace. Its `client` has the receipts of its transactions. */
export interface Shard {
  network: string;
  name: string;
  client: Client;
}

/** The client cannot find the shard of a key, or no shard serves its bucket. Nothing was written. */
export class NoRoute extends Error {
  override name = "NoRoute";
}

export interface RouteOptions {
  /** The URLs of shards, by name or network id, instead of those in their links. */
  urls?: Record<string, string | string[]>;
  /** Returns the client for a link, or nothing for the default, which has the first client's key but not its token. */
  connect?: (link: Link) => Client | null | undefined;
  /** How long a call waits for a moving bucket, a lock, or a shard that does not respond; 30 seconds by default. */
  timeoutMs?: number;
}

/** A ledger's description of its shard. */
interface State {
  network: string;
  ring: { epoch: string; ledgers: string[]; former: string[] };
  shards: (Omit<Link, "name"> & { name: string | null })[];
  serving: string;
  outgoing: { buckets: string[] } | null;
}

export interface Table {
  /** The newest ring that the client has seen. */
  ring: Ring;
  /** The ledger that is believed to serve each bucket. */
  owners: string[];
  /** The ledger of the first client. */
  first: string;
}

/** Routes by the first ledger's ring until a shard refuses a bucket, and then by what the shards serve. */
export class Routes {
  readonly path: string;
  readonly timeoutMs: number;
  readonly #client: Client;
  readonly #urls: Map<string, string[]>;
  readonly #connect: RouteOptions["connect"];
  readonly #links = new Map<string, Link>();
  readonly #shards = new Map<string, { shard: Shard; impatient: Client }>();
  #table: Table | undefined;
  #survey: Promise<void> | undefined;

  constructor(client: Client, namespace: string, { urls = {}, connect, timeoutMs = 30_000 }: RouteOptions) {
    [this.#client, this.#connect, this.timeoutMs] = [client, connect, timeoutMs];
    this.#urls = new Map(Object.entries(urls).map(([shard, given]) => [shard, [given].flat().map(baseUrl)]));
    this.path = `/v1/shards/${encodeURIComponent(namespace)}`;
  }

  async table(): Promise<Table> {
    if (this.#table) return this.#table;
    const state = await this.#client.ask<State>(this.path).catch((cause: unknown) => {
      if (!(cause instanceof Refused && ["not_sharded", "no_route"].includes(cause.code))) throw cause;
      throw new NoRoute("the namespace is not sharded on this network; use the Client itself", { cause });
    });
    const [ring, client] = [this.#learn(state), this.#client];
    const { name } = await client.network();
    this.#shards.set(state.network, { shard: { network: state.network, name, client }, impatient: client.impatient() });
    return (this.#table ??= { ring, owners: ringOwners(ring), first: state.network });
  }

  async shard(network: string): Promise<Shard> {
    return (await this.#open(network)).shard;
  }

  /** An impatient client, because a shard that does not respond may have been removed. The caller retries. */
  async client(network: string): Promise<Client> {
    return (await this.#open(network)).impatient;
  }

  /** Repeats `attempt` while it has no effect because of a wrong shard, a silent one, or a lock. */
  async retry<T>(attempt: (table: Table) => Promise<T>, lockTimeoutMs = this.timeoutMs): Promise<T> {
    await this.table();
    for (const [backoff, locks] = [new Backoff(this.timeoutMs), new Backoff(lockTimeoutMs)]; ; ) {
      try {
        return await attempt(await this.table());
      } catch (cause) {
        const code = cause instanceof Failed ? cause.detail : cause instanceof Refused ? cause.code : null;
        if (code === "locked" && (await locks.wait())) continue;
        if (code !== "wrong_shard" && !isPassing(cause)) throw cause;
        if (!(await backoff.wait())) {
          if (code !== "wrong_shard") throw cause;
          throw new NoRoute("no shard serves the bucket: it is being moved; see `quipu shard list`", { cause });
        }
      }
      await this.survey();
    }
  }

  /** Updates the table. Concurrent calls share one update. */
  survey(): Promise<void> {
    return (this.#survey ??= this.#readShards().finally(() => (this.#survey = undefined)));
  }

  /** Reads what each ledger of the newest ring serves. Former ledgers are read only while buckets are missing. */
  async #readShards(): Promise<void> {
    const table = { ...(await this.table()) };
    const asked = new Set<string>();
    const served = new Map<number, string>();
    const read = async (network: string) => {
      asked.add(network);
      const state = await (await this.client(network)).ask<State>(this.path);
      const ring = this.#learn(state);
      if (ring.epoch > table.ring.epoch) table.ring = ring;
      for (const frozen of state.outgoing?.buckets.map(Number) ?? []) served.set(frozen, served.get(frozen) ?? network);
      for (const bucket of decodeBuckets(state.serving)) served.set(bucket, network);
    };
    for (;;) {
      const unasked = (networks: string[]) => networks.filter((network) => !asked.has(network));
      let next = unasked(table.ring.ledgers);
      // The latest former ledger comes first, because earlier ones may have been shut down.
      if (next.length === 0 && served.size < ALL_BUCKETS.length) next = unasked(table.ring.former).slice(-1);
      if (next.length === 0) break;
      // The request that needs a ledger reports its error.
      await Promise.allSettled(next.map(read));
    }
    this.#table = { ...table, owners: ringOwners(table.ring).map((planned, bucket) => served.get(bucket) ?? planned) };
  }

  /** Keeps the links in a ledger's description of its shard, and returns its ring. */
  #learn({ ring: { epoch, ledgers, former }, shards }: State): Ring {
    const areIds = [...ledgers, ...former].every((network) => /^[0-9a-f]{64}$/.test(network));
    const isBounded = ledgers.length >= 1 && ledgers.length <= MOST_SHARDS && former.length <= MOST_SHARDS;
    expect(areIds && isBounded, "the ring is malformed; check that the URL is that of a node");
    for (const { network, name, urls } of shards) {
      if (name === null || (urls.length === 0 && this.#links.has(network))) continue;
      this.#links.set(network, { network, name, urls });
    }
    return { epoch: BigInt(epoch), ledgers, former };
  }

  async #open(network: string): Promise<{ shard: Shard; impatient: Client }> {
    const known = this.#shards.get(network);
    if (known) return known;
    const { name, urls } = this.#links.get(network) ?? { name: network, urls: [] };
    const client = this.#clientFor({ network, name, urls: this.#urls.get(network) ?? this.#urls.get(name) ?? urls });
    const opened = { shard: { network, name, client }, impatient: client.impatient() };
    // Another ledger would report the shard's keys as absent.
    const found = (await opened.impatient.network()).network;
    if (found !== network) throw new NoRoute(`the URL of shard '${name}' is a node of network ${found}; correct it`);
    this.#shards.set(network, opened);
    return opened;
  }

  #clientFor(link: Link): Client {
    try {
      const client = this.#connect?.(link);
      if (!client && link.urls.length === 0) throw new Error("its link has no URL; pass one in the option `urls`");
      return client ?? this.#client.forNetwork(link.urls, link.network);
    } catch (cause) {
      // A `TypeError` would count as a broken connection, and be retried.
      throw new NoRoute(`cannot connect to shard '${link.name}': ${(cause as Error).message}`, { cause });
    }
  }
}
