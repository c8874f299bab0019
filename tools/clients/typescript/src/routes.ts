/** Which ledger serves which bucket as far as the client knows, and how to reach that ledger. */

import { Backoff } from "./backoff.js";
import { type Client, Failed, Refused, isPassing } from "./client.js";
import { expect } from "./encoding.js";
import { ALL_BUCKETS, type Ring, decodeBuckets, ringOwners } from "./ring.js";
import { OtherNetwork } from "./shapes.js";
import { baseUrl } from "./transport.js";

const MOST_SHARDS = 64;
/** The age at which a survey is repeated, and how long it waits for a shard. */
const [SURVEY_INTERVAL_MS, SURVEY_WAIT_MS] = [30_000, 2_000];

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
  /** The numbers of the last messages of moves. Older nodes do not report them. */
  sent?: string;
  received?: Record<string, string>;
}

export interface Table {
  /** The newest ring that the client has seen. */
  ring: Ring;
  /** The ledger that is believed to serve each bucket. */
  owners: string[];
  /** The ledger of the first client. */
  first: string;
}

/** What a shard has said about itself. */
interface Claim extends Pick<State, "sent" | "received"> {
  ring: Ring;
  serving: Set<number>;
  frozen: number[];
}

/**
 * The shard with the best claim to each bucket: one that remembers all its moves, then the newest ring, then serving
 * rather than frozen, then as planned.
 *
 * A shard with an old ring may have been restored from a backup, and still claim what it has handed over since. So it
 * gets a bucket only if the planned shard has responded and does not claim it.
 */
function assign(newest: Ring, claims: [string, Claim][], responding: Set<string>): string[] {
  const best = ringOwners(newest).map((planned) => ({ planned, network: planned, rank: -1n }));
  for (const [network, { ring, serving, frozen, sent }] of claims) {
    const hasForgotten = claims.some(([, other]) => Number(other.received?.[network]) > Number(sent));
    const epoch = hasForgotten ? 0n : ring.epoch;
    for (const bucket of [...serving, ...frozen]) {
      const owner = best[bucket];
      if (!owner || (ring.epoch < newest.epoch && !responding.has(owner.planned))) continue;
      const rank = epoch * 4n + BigInt(serving.has(bucket)) * 2n + BigInt(network === owner.planned);
      if (rank > owner.rank) Object.assign(owner, { network, rank });
    }
  }
  return best.map(({ network }) => network);
}

/** Routes by what the shards serve. A survey reads that at the start, after a refusal, and from time to time. */
export class Routes {
  readonly path: string;
  readonly timeoutMs: number;
  readonly #client: Client;
  readonly #urls: Map<string, string[]>;
  readonly #connect: RouteOptions["connect"];
  readonly #links = new Map<string, Link>();
  readonly #shards = new Map<string, { shard: Shard; impatient: Client }>();
  #table: Table | undefined;
  #survey: Promise<Table> | undefined;
  #surveyedAt = 0;
  readonly #claims = new Map<string, Claim>();

  constructor(client: Client, namespace: string, { urls = {}, connect, timeoutMs = 30_000 }: RouteOptions) {
    [this.#client, this.#connect, this.timeoutMs] = [client, connect, timeoutMs];
    this.#urls = new Map(Object.entries(urls).map(([shard, given]) => [shard, [given].flat().map(baseUrl)]));
    this.path = `/v1/shards/${encodeURIComponent(namespace)}`;
  }

  async table(): Promise<Table> {
    return this.#table ?? this.survey();
  }

  async #readFirst(): Promise<Omit<Table, "owners">> {
    const state = await this.#client.ask<State>(this.path).catch((cause: unknown) => {
      if (!(cause instanceof Refused && ["not_sharded", "no_route"].includes(cause.code))) throw cause;
      throw new NoRoute("the namespace is not sharded on this network; use the Client itself", { cause });
    });
    const [ring, client] = [this.#learn(state), this.#client];
    const { name } = await client.network({ members: false });
    this.#shards.set(state.network, { shard: { network: state.network, name, client }, impatient: client.impatient() });
    return { ring, first: state.network };
  }

  async shard(network: string): Promise<Shard> {
    return (await this.#open(network)).shard;
  }

  /** An impatient client, because a shard that does not respond may have been removed. The caller retries. */
  async client(network: string): Promise<Client> {
    // Before it has sharded the namespace, it would accept any key, and could then no longer become a shard.
    if (!this.#claims.has(network)) await this.#readClaim(network);
    return (await this.#open(network)).impatient;
  }

  /** Repeats `attempt` while it has no effect because of a wrong shard, a silent one, or a lock. */
  async retry<T>(attempt: (table: Table) => Promise<T>, lockTimeoutMs = this.timeoutMs): Promise<T> {
    await (performance.now() - this.#surveyedAt > SURVEY_INTERVAL_MS ? this.survey() : this.table());
    for (const [backoff, locks] = [new Backoff(this.timeoutMs), new Backoff(lockTimeoutMs)]; ; ) {
      try {
        return await attempt(await this.table());
      } catch (cause) {
        const code = cause instanceof Failed ? cause.detail : cause instanceof Refused ? cause.code : null;
        if (code === "locked" && (await locks.wait())) continue;
        if (code !== "wrong_shard" && !isPassing(cause)) throw cause;
        if (!(await backoff.wait())) {
          if (code !== "wrong_shard") throw cause;
          const reason = "it is being moved, or its shard is not ready; see `quipu shard list`";
          throw new NoRoute(`no shard serves the bucket: ${reason}`, { cause });
        }
      }
      await this.survey();
    }
  }

  /** Updates the table. Concurrent calls share one update. */
  survey(): Promise<Table> {
    return (this.#survey ??= this.#readShards().finally(() => (this.#survey = undefined)));
  }

  /** Reads what each ledger of the newest ring serves. Former ledgers are read only while buckets are missing. */
  async #readShards(): Promise<Table> {
    this.#surveyedAt = performance.now();
    const table = { ...(this.#table ?? (await this.#readFirst())) };
    const [asked, responding, held] = [new Set<string>(), new Set<string>(), new Set<number>()];
    const read = async (network: string) => {
      asked.add(network);
      const { ring, serving, frozen } = await this.#readClaim(network);
      if (ring.epoch > table.ring.epoch) table.ring = ring;
      for (const bucket of [...serving, ...frozen]) held.add(bucket);
      responding.add(network);
    };
    // A timer cannot be longer than 2^31 ms.
    const waitMs = Math.min(Math.max(SURVEY_WAIT_MS, this.timeoutMs / 15), 2 ** 30);
    for (;;) {
      const unasked = (networks: string[]) => networks.filter((network) => !asked.has(network));
      let next = unasked(table.ring.ledgers);
      // The latest former ledger comes first, because earlier ones may have been shut down.
      if (next.length === 0 && held.size < ALL_BUCKETS.length) next = unasked(table.ring.former).slice(-1);
      if (next.length === 0) break;
      // The request that needs a ledger reports its error.
      let timer: ReturnType<typeof setTimeout> | undefined;
      await Promise.race([Promise.allSettled(next.map(read)), new Promise((end) => (timer = setTimeout(end, waitMs)))]);
      clearTimeout(timer);
    }
    const claims = [...this.#claims].filter(([network]) => asked.has(network));
    return (this.#table = { ...table, owners: assign(table.ring, claims, responding) });
  }

  async #readClaim(network: string): Promise<Claim> {
    const { shard, impatient } = await this.#open(network);
    const state = await impatient.ask<State>(this.path).catch((cause: unknown) => {
      if (!(cause instanceof Refused && cause.code === "not_sharded")) throw cause;
      this.#claims.delete(network);
      throw new Refused(409, { code: "wrong_shard", detail: `${shard.name} is not a shard yet` });
    });
    const [serving, frozen] = [new Set(decodeBuckets(state.serving)), state.outgoing?.buckets.map(Number) ?? []];
    const claim = { ...state, ring: this.#learn(state), serving, frozen };
    this.#claims.set(network, claim);
    return claim;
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
    const { network: found } = await opened.impatient.network({ members: false }).catch((error: unknown) => {
      if (error instanceof OtherNetwork) return { network: error.found };
      throw error;
    });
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
