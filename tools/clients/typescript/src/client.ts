/**
 * Speaks to the HTTP interface of nodes: submits, reads, watches. Leaves what signatures prove to `ledger` and
 * `receipt`.
 */

import { ed25519 } from "@noble/curves/ed25519.js";

import { SUBMIT_OPTIONS, checkMethods, checkOptions, checkedOptions, typeOf } from "./arguments.js";
import { Backoff } from "./backoff.js";
import { Wrong, fromHex, joined, networkId, toHex } from "./encoding.js";
import { readFolder } from "./folder.js";
import { LatestProof } from "./latest-proof.js";
import { type MembershipBlock, type Operation, encodeBody, hash, readGenesis } from "./ledger.js";
import {
  bodyOf,
  checkedNamespace,
  checkedOperations,
  copyBatch,
  deepCopy,
  describe,
  toBytes,
} from "./operations.js";
import { segment } from "./owners.js";
import { checkedWindow, pipeline } from "./pipeline.js";
import { checkedFlag, reverseQuery } from "./parameters.js";
import { precheck } from "./precheck.js";
import { expectWholeProof } from "./proof.js";
import { expectWholeReceipt } from "./receipt.js";
import type {
  ChainEvent,
  Change,
  Data,
  Entry,
  RefusingRule,
  Result,
  TransactionRecord,
  WatchEvent,
} from "./responses.js";
import {
  MOST_DECLARATIONS,
  ReadingNamespaces,
  TRY_RULES,
  contentOf,
  describeRule,
  dryRunRequest,
  needsOtherReads,
  requiresOf,
  withError,
} from "./rules.js";
import { BadResponse, OtherNetwork, checkEventStream, checkShape, describeForeign, problemOf } from "./shapes.js";
import { type Signer, SigningFailed, publicKeyOf, signWith } from "./signer.js";
import { type Period, type When, atParameter, periodQuery } from "./time.js";
import {
  baseUrl,
  isTlsAlert,
  isUntrusted,
  neverConnected,
  readEvents,
  readWhole,
  request,
  unrepeatable,
} from "./transport.js";
import { NETWORK_SUMMARY, Verifier, networkOf } from "./verifier.js";
import { WATCH_OPTIONS, Watch, type WatchOptions } from "./watch.js";

export { put, remove, require } from "./operations.js";
export type * from "./responses.js";

/** For each refusal of an unknown parameter, its name. A node of release 0.5 or older gives it only in words. */
const unknownParameters = new WeakMap<Refused, string>();

/** A node has refused a request. `code` is stable; the message says what to do. */
export class Refused extends Error {
  override name = "Refused";
  readonly code: string;
  constructor(
    readonly status: number,
    { code, detail, title, hint, unknown_parameter }: Record<string, string | undefined>,
  ) {
    const text = detail ?? title ?? `the node answered with status ${status}`;
    super(hint ? `${text} (${hint})` : text);
    this.code = code ?? "unknown";
    if (unknown_parameter !== undefined) unknownParameters.set(this, unknown_parameter);
  }
}

/**
 * With `precheck`, the transaction was not sent, because it would fail or its outcome cannot be foreseen. `code` is
 * `rule_failed`, `undeclared_read`, `condition_failed`, `policy_failed`, `id_used` or `unforeseeable`.
 * `rule` is as in `Failed`.
 */
export class PrecheckFailed extends Refused {
  override name = "PrecheckFailed";
  constructor(
    code: string,
    detail: string,
    readonly rule: RefusingRule | null = null,
  ) {
    super(422, { code, detail });
  }
}

/** A transaction stands in the chain and had no effect. */
export class Failed extends Error {
  override name = "Failed";
  /** The index of the operation that failed. Null if the transaction failed as a whole, or the node is too old. */
  readonly failedOperation: number | null;
  readonly operation: Operation | null;
  /** If a policy refused the transaction, the stable code of the cause and its explanation. Otherwise null. */
  readonly detail: string | null;
  readonly detailMessage: string | null;
  /** The rule that refused the transaction, if one did. */
  readonly rule: RefusingRule | null;
  constructor(
    readonly result: Result,
    operations: Operation[] = [],
  ) {
    const index = /^\d{1,4}$/.test(String(result.failed_operation)) ? Number(result.failed_operation) : null;
    const operation = operations[index ?? -1] ?? null;
    const where = operation === null ? "" : ` at operation ${index} (${describe(operation)})`;
    const instruction = result.instructions?.find((found) => found.operation === String(index));
    const what = instruction ? ` at operation ${index}, ${instruction.text}` : where;
    const outcome = `transaction ${result.id} had no effect: ${result.reason}${what}`;
    const why = result.detail_message ? `: ${result.detail_message}` : "";
    super(result.rule ? describeRule(result.rule, outcome) : outcome + why);
    [this.detail, this.detailMessage] = [result.detail ?? null, result.detail_message ?? null];
    [this.failedOperation, this.operation, this.rule] = [index, operation, result.rule ?? null];
  }
}

/** What becomes of a transaction is not known yet. To send the same bytes, `signed`, again is safe. */
export class Unsettled extends Error {
  override name = "Unsettled";
  constructor(
    readonly signed: Uint8Array,
    options?: ErrorOptions,
  ) {
    const cause = options?.cause instanceof Error ? ` (cause: ${options.cause.message})` : "";
    super(`the fate of the transaction is not known yet; send the same signed bytes again${cause}`, options);
  }
}

export interface Options {
  /** The secret key that transactions are signed with: 32 bytes, from `readKey` or `generateKey`. */
  key?: Uint8Array;
  /** Signs in place of `key`, if the secret key is outside this process. The client verifies each signature. */
  signer?: Signer;
  /** The id that the network must have. Without it, the word of the first node is taken. */
  network?: string;
  /**
   * The text of the network's `genesis.toml`, or its hash, which is the network id. With it, the client verifies a
   * receipt before it reports a write as certified or signs it again. Without it, the client trusts its node.
   */
  genesis?: string;
  /** For nodes that demand one. */
  token?: string;
  /** How long a node may send nothing before the next one is tried; 20 seconds by default. */
  timeoutMs?: number;
  /** Whether a read of an unknown namespace throws `Refused`. By default it logs a warning. */
  strictNamespaces?: boolean;
}

export const CLIENT_OPTIONS = ["key", "signer", "network", "genesis", "token", "timeoutMs", "strictNamespaces"];

interface Signing {
  memo?: Data;
  /** For how long the transaction can be sent. The default is a minute, or half the network's limit if less. */
  lifetimeMs?: number;
}
interface Submitting extends Signing {
  wait?: Wait;
  /** For how long a transaction is signed again while an intent has locked one of its keys; 30 seconds by default. */
  lockTimeoutMs?: number;
  /**
   * A transaction that fails stays in the chain, with its values. With this, a node first evaluates the rules and the
   * conditions. If one would fail, the call throws `PrecheckFailed` and does not send the transaction.
   */
  precheck?: boolean;
}
type Reading = { namespace?: string; at?: When };
type Wait = "committed" | "certified" | "none";
type Query = Record<string, string | undefined>;
/** Decodes a response body. Throws if it is incomplete. */
type Decode<T> = (body: Uint8Array, response: Response) => T;

type Description = { network: string; name: string } & Record<string, unknown>;

interface Page<T> {
  entries: T[];
  next: string | null;
  height: string;
  namespace_exists?: boolean;
}

const PATIENCE = 30_000; // ms that a client goes on trying
const PAUSE = 500;
/** The time that must remain to pause, send a refused transaction again, and get the response. */
const RESEND_RESERVE_MS = 1_500;
const LIFETIME_MS = 60_000;
/** A quiet event stream sends something this often. */
const KEEP_ALIVE_MS = 15_000;
/** How long `sign` waits for a node to report the network's lifetime limit. */
const PROBE_MS = 2_000;
/** How long `fromFolder` waits for a node's status. */
const STATUS_MS = 5_000;
const BYTES = "application/octet-stream";
const NO_KEY = "to sign, a client needs a key: new Client(url, { key })";

const pause = () => new Promise((done) => setTimeout(done, PAUSE));

/** A cursor without the height that it may carry, which older nodes would refuse. */
const position = (cursor: string): string => cursor.replace(/-.*/, "");

/** Percent-encoded, any byte. */
const inUrl = (data: Data): string => toHex(toBytes(data)).replace(/../g, "%$&");
const inSeconds = (ms?: number) => (ms === undefined ? undefined : String(Math.floor(ms / 1000)));
const namespaceInUrl = (namespace: string): string => encodeURIComponent(checkedNamespace(namespace));
/** The namespace in a path of the form `/v1/ROUTE/NAMESPACE/...`. */
const namespaceIn = (path: string): string => decodeURIComponent(path.split(/[/?]/)[3]!);
/** `fetch` drops a part of a path that is `.` or `..`, also where it is percent-encoded. */
const DROPPED = /^(%2e){1,2}$/;
const isDropped = (key: Data): boolean => DROPPED.test(inUrl(key));

/**
 * The key in a path, as `inUrl` writes it, if a proxy that merges slashes or resolves dots would change it, or if it
 * has a zero byte, which nginx refuses.
 */
function fragileKey(path: string): string | undefined {
  const key = /^\/v1\/(?:state|history|proof|owners)\/[^/?]+\/((?:%[0-9a-f]{2})+)$/.exec(path)?.[1];
  return key !== undefined && /%00|%2f%2f|%2f(%2e){1,2}(%2f|$)/.test(`%2f${key}`) ? key : undefined;
}

/** Opens `path`, with a fragile key in the query unless the node is too old for that. */
async function withExactKey<T>(path: string, open: (target: string) => Promise<T>): Promise<T> {
  const key = fragileKey(path);
  if (key === undefined) return open(path);
  try {
    return await open(`${path.slice(0, -key.length)}-?exact_key=${key}`);
  } catch (error) {
    if (!(error instanceof Refused)) throw error;
    const unknown = unknownParameters.get(error) ?? /no parameter '(.*?)'/.exec(error.message)?.[1];
    if (unknown !== "exact_key") throw error;
    if (!DROPPED.test(key)) return open(path);
    throw new Error("`fetch` cannot ask a node of this release for this key; use the quipu command", { cause: error });
  }
}

/** Throws if a response is about another key than `key`, which is from `fragileKey`. */
function checkKey(answer: { key?: Data; entries?: { key?: Data }[] }, key: string): void {
  const other = (answer.entries ?? [answer]).find((entry) => entry.key !== undefined && inUrl(entry.key) !== key);
  if (other === undefined) return;
  const advice = "a proxy has changed the path; upgrade the node, or see docs/proxies.md";
  throw new BadResponse(`the response is for another key, '${other.key}': ${advice}`);
}

/** Keys and values that are not UTF-8 stand as {"hex": ...} in JSON. */
function readJson(json: string): any {
  return JSON.parse(json, (_, value) => {
    const isHex = typeof value?.hex === "string" && Object.keys(value).length === 1;
    return isHex ? fromHex(value.hex) : value;
  });
}

function decodeObject(body: Uint8Array): any {
  const answer = readJson(new TextDecoder().decode(body));
  if (typeof answer !== "object" || answer === null) throw new Error("it is not a JSON object");
  return answer;
}

function decodeEvent(node: string, kind: string | undefined, json: string): ChainEvent {
  try {
    const data = readJson(json);
    if (!kind || typeof data !== "object" || data === null) throw new Error("it lacks a kind or a JSON object");
    return { kind: kind as ChainEvent["kind"], data };
  } catch (cause) {
    throw new SyntaxError(`an event from ${node} is malformed; check that the URL is that of a node`, { cause });
  }
}

/** The key of a client's `Verifier`. Only the modules of this package have it. */
export const VERIFIER = Symbol("verifier");
/** Likewise, the key of the method that declares reads only if the client knows of rules that need them. */
export const WITH_READS = Symbol("with reads");
/** Likewise, the key of the method that declares reads, and throws if the transaction would fail. */
export const PRECHECK = Symbol("precheck");
/** Likewise, the key of the method that finds out whether a rule has refused because it could not be evaluated. */
export const WITH_ERROR = Symbol("with error");

/** Speaks to nodes of one network, by their URLs. Reads are linearizable, whichever node answers. */
export class Client {
  readonly [VERIFIER]: Verifier;
  readonly #nodes: string[];
  readonly #key: Uint8Array | undefined;
  readonly #signer: Signer | undefined;
  readonly #headers: Record<string, string>;
  readonly #timeoutMs: number;
  #network: string | undefined;
  /** The network of each node whose answers do not name it. */
  #olderNodes = new Map<string, unknown>();
  #sender: Uint8Array | undefined;
  /** The default lifetime of a transaction, once the network's limit has been requested. */
  #lifetimeMs: number | undefined;
  /** Lifetimes count from here while the chain's time is ahead of the clock. */
  #chainTime = 0;
  /** The read of the two fields above, which concurrent writes share, and when it is due again (`performance.now`). */
  #expiryBasis: Promise<void> | undefined;
  #expiryBasisUntil = 0;
  /** The pending request for the network's description, which concurrent writes share. */
  #summary: Promise<Description> | undefined;
  #isImpatient = false;
  #reading = new ReadingNamespaces();
  readonly #isStrict: boolean;
  /** The unknown namespaces that the client has warned of. */
  readonly #reported = new Set<string>();

  static {
    checkMethods("Client", this.prototype, {
      forNetwork: [2, [], "throws"],
      signIntent: [1, [], "throws"],
      signIntentAsync: [1, []],
      ask: [1, "any"],
      find: [1, "any"],
      network: [0, ["members"]],
      sign: [1, ["memo", "lifetimeMs"]],
      submit: [1, SUBMIT_OPTIONS],
      declareReads: [1, ["memo"]],
      submitMany: [1, ["window", ...SUBMIT_OPTIONS]],
      send: [2, []],
      transaction: [1, []],
      receipt: [1, ["maxAgeMs"]],
      proof: [1, ["namespace", "at", "maxAgeMs"]],
      get: [1, ["namespace", "at"]],
      scan: [1, ["namespace", "at", "end", "reverse"], "throws"],
      history: [2, ["reverse", "since", "until"], "throws"],
      watch: [0, WATCH_OPTIONS, "throws"],
    });
  }

  /** Where one of several nodes does not answer, the next is asked. */
  constructor(nodes: string | string[], options: Options = {}, ...surplus: never[]) {
    checkOptions("new Client", CLIENT_OPTIONS, options, ...surplus);
    const { key, signer, network, genesis, token, timeoutMs = 20_000 } = options;
    this.#isStrict = checkedFlag(options.strictNamespaces, "strictNamespaces");
    this.#nodes = [nodes].flat().map(baseUrl);
    if (this.#nodes.length === 0) throw new TypeError("a client needs the URL of a node, like http://127.0.0.1:27500");
    if (!(timeoutMs > 0 && timeoutMs <= 2 ** 30)) throw new RangeError("timeoutMs must be between 1 and 2 ** 30");
    // `fetch` would report such a token as a broken connection, and quote it.
    if (/[\0\r\n\u0100-\uffff]/.test(String(token).trimEnd())) {
      throw new TypeError("a token must be one line of Latin-1 text");
    }
    this.#timeoutMs = timeoutMs;
    if ("sign" in Object(key)) throw new TypeError("pass a signer as { signer }, not as { key }");
    this.#key = key;
    if (signer !== undefined) {
      if (key !== undefined) throw new TypeError("a client takes a key or a signer, not both");
      [this.#signer, this.#sender] = [signer, publicKeyOf(signer)];
    }
    const pinned = genesis === undefined ? undefined : networkOf(genesis);
    if (pinned && (network ?? pinned) !== pinned) {
      throw new RangeError(`the genesis is of network ${pinned}, not ${network}`);
    }
    this.#network = pinned ?? network;
    this[VERIFIER] = new Verifier(pinned, {
      urls: this.#nodes,
      get: async (node, path, accept, silenceMs) => {
        const limitMs = Math.min(silenceMs, timeoutMs);
        return readWhole(await this.#open(node, path, {}, undefined, { Accept: accept }, limitMs), limitMs);
      },
      leave: (node) => this.#leave(node),
    });
    this.#headers = token === undefined ? {} : { Authorization: `Bearer ${token}` };
  }

  /**
   * In Node.js, opens the running network that `quipu network up` has created in `folder`, or its first shard. `key`
   * defaults to the folder's `client.key`, and `strictNamespaces` to true. Throws at once if no node is running.
   */
  static async fromFolder(folder: string, options: Options = {}, ...surplus: never[]): Promise<Client> {
    options = checkedOptions("Client.fromFolder", CLIENT_OPTIONS, options, ...surplus);
    const client = new this(...readFolder(folder, options));
    const [running, stopped, failures]: [string[], string[], string[]] = [[], [], []];
    for (const node of client.#nodes.splice(0)) {
      try {
        const { network } = await client.#readAt(node, "/v1/status", {}, undefined, STATUS_MS);
        if (network === client.#network) running.push(node);
        else failures.push(`${node} belongs to another network`);
      } catch (error) {
        stopped.push(node);
        failures.push((error as Error).message);
      }
    }
    client.#nodes.push(...running, ...stopped);
    if (running.length > 0) return client;
    const advice = `if it is stopped, run: quipu network up --dir ${folder} --detach`;
    throw new Error(`cannot open the network in ${folder} (${failures.join("; ")}); ${advice}`);
  }

  /** The public key that transactions are signed with, in hex. */
  get publicKey(): string | undefined {
    this.#sender ??= this.#key && ed25519.getPublicKey(this.#key);
    return this.#sender && toHex(this.#sender);
  }

  /** The options with which another client signs as this one does. */
  #credentials(): Options {
    return { ...(this.#key && { key: this.#key }), ...(this.#signer && { signer: this.#signer }) };
  }

  /** A client for another network, with this one's key and timeout but not its token. It verifies if this one does. */
  forNetwork(nodes: string | string[], network: string): Client {
    const identity = this[VERIFIER].network ? { genesis: network } : { network };
    return new Client(nodes, { ...this.#credentials(), ...identity, timeoutMs: this.#timeoutMs });
  }

  /** A copy that gives each node only one attempt, unless a transaction may have arrived. */
  impatient(): Client {
    const [genesis, timeoutMs] = [this[VERIFIER].network, this.#timeoutMs];
    const copy = new Client(this.#nodes, { ...this.#credentials(), ...(genesis && { genesis }), timeoutMs });
    Object.assign(copy.#headers, this.#headers);
    copy.#olderNodes = this.#olderNodes;
    [copy.#network, copy.#isImpatient, copy.#reading] = [this.#network, true, this.#reading];
    return copy;
  }

  /** The signature with which this client's member agrees to the intent that has this id. */
  signIntent(id: Uint8Array): Uint8Array {
    if (this.#signer) throw new Error("a signer is asynchronous; use: await client.signIntentAsync(id)");
    if (this.#key === undefined) throw new Error(NO_KEY);
    return ed25519.sign(hash("intent signature", id), this.#key);
  }

  /** Like `signIntent`, and also works with a `signer`. */
  async signIntentAsync(id: Uint8Array): Promise<Uint8Array> {
    return this.#signer ? signWith(this.#signer, this.#sender!, hash("intent signature", id)) : this.signIntent(id);
  }

  /** Reads any route of the HTTP API, with the client's retries. */
  ask<T>(path: string, query: Query = {}): Promise<T> {
    return this.#json(path, query);
  }

  /** Like `ask`, but resolves to null for `not_found`. */
  find<T>(path: string, query: Query = {}): Promise<T | null> {
    return this.#find(path, query);
  }

  /**
   * Who takes part: organisations, nodes, members, namespaces. With `members: false`, the list of members is empty,
   * unless the node is too old to leave them out.
   */
  async network({ members = true }: { members?: boolean } = {}): Promise<Description> {
    return this.#adopt(await this.#json(members ? "/v1/network" : NETWORK_SUMMARY));
  }

  /** Takes the default lifetime and the rules from a description of the network, and returns it. */
  #adopt(network: Description): Description {
    this.#lifetimeMs = defaultLifetime(this.#reading.note(network));
    return network;
  }

  #sharedSummary(): Promise<Description> {
    return (this.#summary ??= this.#json(NETWORK_SUMMARY).finally(() => (this.#summary = undefined)));
  }

  async #readNetworkId(): Promise<string> {
    return this.#adopt(await this.#sharedSummary()).network;
  }

  /** Block 0, to verify receipts with. It is as good as the `network` that this client was given. */
  async genesis(): Promise<MembershipBlock> {
    const { network, name } = await this.network({ members: false });
    return this.#bytes("/v1/blocks/0", {}, (block) => readGenesis(this.#network ?? network, name, block));
  }

  /** The bytes of a signed transaction. This works offline if the client was given the network's id. */
  async sign(operations: Operation[], options: Signing = {}): Promise<Uint8Array> {
    operations = checkedOperations(operations);
    if (options.lifetimeMs === undefined && this.#network !== undefined) {
      if (this[VERIFIER].isEnabled) await this.#readExpiryBasis();
      else this.#lifetimeMs ??= (await this.#probe()) ?? LIFETIME_MS;
    }
    this.#network ??= this.publicKey === undefined ? undefined : await this.#readNetworkId();
    await this.#refusePlainValues(operations, true);
    return this.#sign(operations, options);
  }

  /**
   * Throws `Refused` for a plain value in a private namespace, because a transaction that its rules refuse stays in the
   * chain. If `isOffline`, no node needs to respond.
   */
  async #refusePlainValues(operations: Operation[], isOffline = false): Promise<void> {
    const isPending = !isOffline && this.#summary !== undefined;
    let name = await this.#exposedNamespace(operations, isOffline);
    // A request that was already pending may have been answered before the namespace was created.
    if (isPending) name ??= await this.#exposedNamespace(operations, isOffline);
    if (name === undefined) return;
    throw new Refused(422, {
      code: "plain_value",
      detail: `namespace ${name} is private, and every member could read a plain value in the chain`,
      hint: "nothing was sent; store it with `quipu private put`, or under /v1/private of the gateway",
    });
  }

  /** The private namespace for which the operations have a plain value, if there is one. */
  #exposedNamespace(operations: Operation[], isOffline: boolean): Promise<string | undefined> {
    return this.#reading.exposed(
      operations,
      async () => {
        if (isOffline) return true;
        // A proxy may pass on nothing but transactions.
        const isBlocked = (error: unknown) =>
          error instanceof BadResponse ||
          (error instanceof Refused && !isPassing(error)) ||
          (error instanceof TypeError && mayHaveArrived(error));
        return this.#sharedSummary().then(
          (network) => Boolean(this.#reading.note(network)),
          (error) => (isBlocked(error) ? false : Promise.reject(error)),
        );
      },
      (namespace) => {
        const path = `/v1/rules/${segment(namespace)}`;
        return isOffline ? this.impatient().#json(path).catch(() => null) : this.#json(path);
      },
    );
  }

  /** Reads the lifetime limit and the chain's verified time, if they are due. */
  async #readExpiryBasis(): Promise<void> {
    if (performance.now() >= this.#expiryBasisUntil) {
      this.#expiryBasisUntil = Infinity;
      this.#expiryBasis = Promise.all([this.#probe(), this[VERIFIER].chainTime()]).then(([lifetimeMs, chainTime]) => {
        // The limit is the node's word, but it cannot raise the lifetime above `LIFETIME_MS`.
        [this.#lifetimeMs, this.#chainTime] = [lifetimeMs ?? this.#lifetimeMs, chainTime ?? this.#chainTime];
        if (lifetimeMs === null || chainTime === null) this.#expiryBasisUntil = 0;
        // The time of a chain that is ahead may be advancing.
        else if (this.#chainTime > Date.now()) this.#expiryBasisUntil = performance.now() + lifetimeMs / 4;
      });
    }
    await this.#expiryBasis;
  }

  /** Asks each node once for the default lifetime, without insisting on an answer. */
  async #probe(): Promise<number | null> {
    for (const node of [...this.#nodes]) {
      try {
        const response = await this.#open(node, NETWORK_SUMMARY, {}, undefined, {}, PROBE_MS);
        return defaultLifetime(this.#reading.note(decodeObject(await readWhole(response, PROBE_MS))));
      } catch {
        continue;
      }
    }
    return null;
  }

  async #sign(operations: Operation[], options: Signing): Promise<Uint8Array> {
    const body = await this.#unsigned(operations, options);
    const id = hash("transaction", body);
    return joined(body, this.#signer ? await signWith(this.#signer, this.#sender!, id) : ed25519.sign(id, this.#key!));
  }

  async #unsigned(operations: Operation[], { memo = "", lifetimeMs }: Signing): Promise<Uint8Array> {
    checkLifetime(lifetimeMs);
    if (this.publicKey === undefined) throw new Error(NO_KEY);
    this.#network ??= await this.#readNetworkId();
    const body = {
      version: 1,
      network: networkId(this.#network),
      sender: this.#sender!,
      nonce: crypto.getRandomValues(new Uint8Array(16)),
      expires_at: BigInt(this.#now() + Math.floor(lifetimeMs ?? this.#lifetimeMs ?? LIFETIME_MS)),
      operations,
      memo: toBytes(memo, "a memo"),
    };
    return encodeBody(body);
  }

  /**
   * Signs and sends. The keys that rules read are declared, and the transaction is signed again if one of them appears
   * or disappears meanwhile.
   */
  async submit(operations: Operation | Operation[], options: Submitting = {}): Promise<Result> {
    // Copied, because the caller may reuse its buffers while the reads are being declared.
    const several = deepCopy(checkedOperations(operations));
    checkLifetime(options.lifetimeMs);
    const isPrechecked = checkedFlag(options.precheck, "precheck");
    let earlier: string | undefined;
    let undeclared: { error: Failed; content: string } | undefined;
    for (let backoff = new Backoff(options.lockTimeoutMs ?? PATIENCE), declarations = 1; ;) {
      if (this[VERIFIER].isEnabled) await this.#readExpiryBasis();
      if (this.#key ?? this.#signer) this.#network ??= await this.#readNetworkId();
      // A caller that does not wait would never learn of new rules from a failure.
      const declared = await (isPrechecked
        ? this[PRECHECK](several, options.memo, earlier)
        : this[WITH_READS](several, options.wait === "none", options.memo));
      // Some keys cannot be declared, such as an empty one.
      if (undeclared && undeclared.content === contentOf(declared)) throw undeclared.error;
      try {
        return await this.#submitOnce(declared, options);
      } catch (error) {
        if (!(error instanceof Failed)) throw error;
        const { detail, operation } = error;
        earlier = error.result.id;
        undeclared = detail === "undeclared_read" ? { error, content: contentOf(declared) } : undefined;
        const isOutdated = operation !== null && needsOtherReads(error.result, operation, several.length);
        if (isOutdated && declarations < MOST_DECLARATIONS) {
          declarations += 1;
          if (detail) this.#reading.add(operation[1].namespace);
        } else if (!(detail === "locked" && (await backoff.wait()))) throw error;
        // Another transaction cannot write twice only if this one has really failed.
        const result = await this[VERIFIER].confirm(error.result, isOutdated ? PATIENCE : backoff.remainingMs);
        if (result === null) throw error;
        if (result.status === "applied") return result;
      }
    }
  }

  /**
   * The operations, followed by a `require` for each other key that rules read on the current state. Pass them to
   * `sign`, with the same `memo`; `submit` does this by itself.
   */
  async declareReads(operations: Operation | Operation[], { memo = "" }: { memo?: Data } = {}): Promise<Operation[]> {
    const [given, sender] = [checkedOperations(operations), this.publicKey];
    if (sender === undefined) throw new Error("to declare reads, a client needs a key: new Client(url, { key })");
    await this.#refusePlainValues(given);
    try {
      return [...given, ...requiresOf(await this.#json(TRY_RULES, {}, dryRunRequest(sender, given, memo)))];
    } catch (error) {
      // A node without level 6 refuses the field `memo`.
      if (error instanceof Refused && error.code === "invalid_request" && memo.length) return this.declareReads(given);
      // An older node has no rules. The other causes are better explained by the refusal of the transaction.
      const ignored = ["no_route", "unknown_member", "invalid_request", "too_large"];
      if (error instanceof Refused && ignored.includes(error.code)) return given;
      throw error;
    }
  }

  async [WITH_READS](operations: Operation[], isBlind = false, memo: Data = ""): Promise<Operation[]> {
    if (this.publicKey !== undefined) await this.#refusePlainValues(operations, !this.#reading.isKnown);
    const mayRead = await this.#reading.cover(operations, isBlind, () => this.#probe());
    return mayRead ? this.declareReads(operations, { memo }) : operations;
  }

  async [PRECHECK](operations: Operation[], memo: Data = "", earlier?: string): Promise<Operation[]> {
    if (this.publicKey === undefined) throw new Error(NO_KEY);
    await this.#refusePlainValues(operations);
    const request = dryRunRequest(this.publicKey, operations, memo);
    return precheck(this, operations, () => this.#json(TRY_RULES, {}, request), earlier);
  }

  /** The chain does not record a rule's error. This asks one node once, because the outcome is known already. */
  async [WITH_ERROR](rule: RefusingRule, sender: string, operations: Operation[], memo: Data): Promise<RefusingRule> {
    try {
      const request = dryRunRequest(sender, operations, memo);
      const response = await this.#open(this.#nodes[0]!, TRY_RULES, {}, request, {}, STATUS_MS);
      return withError(rule, await readAnswer(response, STATUS_MS, decodeObject));
    } catch {
      return rule;
    }
  }

  async #submitOnce(several: Operation[], options: Submitting): Promise<Result> {
    const signed = await this.#sign(several, options);
    await this.#refusePlainValues(several); // a client that was given the network's id has asked nothing so far
    const lifetimeMs = this.#lifetimeMs ?? LIFETIME_MS;
    try {
      return await this.send(signed, options.wait);
    } catch (error) {
      if (!(error instanceof Refused)) throw error;
      if (this[VERIFIER].isEnabled) {
        // No proof shows that a transaction is absent from the chain, so only the next write can be corrected.
        if (["expired", "expiry_too_far"].includes(error.code)) {
          await this[VERIFIER].requestFreshBlock(); // the chain may have been idle while the local clock is behind
          this.#expiryBasisUntil = 0;
        }
        throw error;
      }
      const isTooLong = error.code === "expiry_too_far" && options.lifetimeMs === undefined;
      const isFixed =
        error.code === "expired"
          ? await this.#followChainTime(options.lifetimeMs ?? lifetimeMs)
          : isTooLong && defaultLifetime(await this.network({ members: false })) < lifetimeMs;
      if (!isFixed) throw error;
    }
    // If the node is honest, no node has accepted the first transaction, so a second one cannot write twice.
    this[VERIFIER].trustNode();
    return this.send(await this.#sign(several, options), options.wait);
  }

  /**
   * Submits independent transactions, up to `window` at a time (32 by default). Resolves to an array in the order of
   * `transactions`, with the result of each or the error that `submit` threw for it. The chain may order them
   * differently. If this method itself throws, it has sent nothing.
   */
  async submitMany(
    transactions: Iterable<Operation | Operation[]>,
    { window = 32, ...options }: Submitting & { window?: number } = {},
  ): Promise<(Result | Error)[]> {
    const batch = copyBatch(transactions);
    checkedWindow(window);
    // Checks the key and the options, and fetches the network's id, once for all transactions.
    if (batch.length > 0) await this.#unsigned([["delete", { namespace: "default", key: toBytes("-") }]], options);
    const isTimeout = (error: unknown) =>
      error instanceof Unsettled || error instanceof SigningFailed || isPassing(error);
    return pipeline(batch, window, (operations) => this.submit(operations, options), isTimeout);
  }

  #now(): number {
    return Math.max(Date.now(), this.#chainTime);
  }

  /** Returns whether the chain's time is more than `lifetimeMs` ahead, and then counts lifetimes from it. */
  async #followChainTime(lifetimeMs: number): Promise<boolean> {
    const chainTime = Number((await this.#json("/v1/blocks", { limit: "1" })).blocks[0].time);
    const isAhead = lifetimeMs > 0 && chainTime >= Date.now() + lifetimeMs;
    if (isAhead) this.#chainTime = chainTime;
    return isAhead;
  }

  /**
   * Brings a signed transaction to the network and answers where it stands. With "certified", a client that has the
   * genesis verifies its receipt. To send one again is safe: it has an effect at most once.
   */
  async send(signed: Uint8Array, wait: Wait = "committed"): Promise<Result> {
    if (typeOf(signed) !== "Uint8Array") throw new TypeError(`send takes the bytes from sign, not ${typeOf(signed)}`);
    if (typeof wait !== "string") throw new TypeError(`wait must be a string such as "certified", not ${typeOf(wait)}`);
    const id = toHex(hash("transaction", signed.subarray(0, -64)));
    let hasArrived = false;
    for (const deadline = Date.now() + PATIENCE; ;) {
      const result: Result = await this.#json("/v1/transactions", { wait, timeout: "10" }, signed, hasArrived);
      if (result.id !== id) throw new Unsettled(signed, { cause: new Error("the answer has another id") });
      hasArrived = true;
      const isSettled = result.status === "applied" && (wait !== "certified" || result.certified);
      if (isSettled || result.status === "failed" || wait === "none") {
        return this.#report(result, signed, wait, deadline - Date.now());
      }
      if (Date.now() > deadline) throw new Unsettled(signed);
    }
  }

  /** Turns a node's last answer into the result or the error of `send`. */
  async #report(answer: Result, signed: Uint8Array, wait: Wait, timeoutMs: number): Promise<Result> {
    const node = this.#nodes[0]!;
    if (this[VERIFIER].isEnabled) answer.certified &&= false; // until a receipt proves it
    const result = wait === "certified" ? await this[VERIFIER].confirm(answer, timeoutMs) : answer;
    if (result === null) {
      this.#leave(node); // it may have dropped the transaction
      throw new Unsettled(signed, { cause: new Error("no node has sent a valid receipt") });
    }
    if (result.status !== "failed") return result;
    try {
      const body = bodyOf(signed);
      if (result.detail === "rule_failed" && result.rule && body) {
        result.rule = await this[WITH_ERROR](result.rule, toHex(body.sender), body.operations, body.memo);
      }
      throw new Failed(result, body?.operations);
    } catch (cause) {
      // A `TypeError` from a malformed result would count as a transaction that was never delivered.
      throw cause instanceof Failed ? cause : new Unsettled(signed, { cause });
    }
  }

  /** Null if the chain has none of that id. */
  async transaction(id: string): Promise<TransactionRecord | null> {
    return this.#find(`/v1/transactions/${encodeURIComponent(id)}`);
  }

  /**
   * For `verifyReceipt`, to keep or to hand to others. Waits until a majority has signed what came of it. With
   * `maxAgeMs`, its certified block is at most that old by the node's clock; a quiet network adds a block for it.
   */
  async receipt(id: string, { maxAgeMs }: { maxAgeMs?: number } = {}): Promise<Uint8Array> {
    const query = { max_age: inSeconds(maxAgeMs) };
    return this.#bytes(`/v1/transactions/${encodeURIComponent(id)}/receipt`, query, (receipt, { headers }) => {
      if (!headers.has("Content-Length")) expectWholeReceipt(receipt);
      return receipt;
    });
  }

  /**
   * Fetches the proof of a key's value or of its absence, for `verifyProof`. `maxAgeMs` is as in `receipt`. If `at` is
   * a time, the node chooses the height, and the proof does not show that it chose right.
   *
   * The proof also shows the next key, and unsalted hashes of other records. For an outsider, prefer the
   * receipt of a transaction that only requires the value.
   */
  async proof(key: Data, options: Reading & { maxAgeMs?: number } = {}): Promise<Uint8Array> {
    const namespace = namespaceInUrl(options.namespace ?? "default");
    const path = `/v1/proof/${namespace}/${inUrl(key)}`;
    const query = { at: atParameter(options.at), max_age: inSeconds(options.maxAgeMs) };
    const decode = refusingWebPages((proof, { headers }) => {
      if (!headers.has("Content-Length")) expectWholeProof(proof);
      return proof;
    });
    const prove = (node: string, query: Query) => this.#attempt(node, path, query, undefined, BYTES, decode);
    if (query.at !== undefined) return this.#ask((node) => prove(node, query));
    const scan = (node: string) => this.#readAt(node, `/v1/state/${namespace}`, { limit: "1" });
    const latest = new LatestProof(query.max_age, prove, async (node) => (await scan(node)).height);
    return this.#ask((node) => latest.fetch(node), { isPending: (error) => latest.isPending(error) });
  }

  /** The value of a key, now or at a height or a time; null if it has none. */
  async get(key: Data, { namespace = "default", at: when }: Reading = {}): Promise<Entry | null> {
    const at = atParameter(when);
    if (!isDropped(key)) return this.#find(`/v1/state/${namespaceInUrl(namespace)}/${inUrl(key)}`, { at });
    // Of all keys that begin so, it is the first.
    const page = await this.#find(`/v1/state/${namespaceInUrl(namespace)}?prefix=${inUrl(key)}&limit=1`, { at });
    if (page) this.#checkPage(page, namespace);
    return page?.entries.find((entry: Entry) => inUrl(entry.key) === inUrl(key)) ?? null;
  }

  /**
   * All keys that begin with `prefix`, in order, with their values, from the state at one height: `at`, or now. `end`
   * is an exclusive upper bound, also with `reverse`, which starts at the greatest key.
   */
  scan(prefix: Data = "", options: Reading & { end?: Data; reverse?: boolean } = {}) {
    const { namespace = "default", at, end, reverse = false } = options;
    if (typeof reverse !== "boolean") throw new TypeError(`reverse must be a boolean, not ${typeof reverse}`);
    // Older nodes refuse these two parameters, so they are sent only if they are used.
    const order = (end === undefined ? "" : `&end=${inUrl(end)}`) + (reverse ? "&reverse=true" : "");
    return this.#scanPages(`/v1/state/${namespaceInUrl(namespace)}?prefix=${inUrl(prefix)}${order}`, atParameter(at));
  }

  /** Each value that the key has had, the oldest first unless `reverse` is set. */
  history(key: Data, namespace = "default", options: Period & { reverse?: boolean } = {}): AsyncGenerator<Change> {
    const query = { ...reverseQuery(options.reverse), ...periodQuery(options) };
    return this.#historyPages(`/v1/history/${namespaceInUrl(namespace)}/${inUrl(key)}`, query);
  }

  /**
   * What happens, without end: transactions of the namespace or member, and every block. Begins with the block of
   * height `from`, or with the next one. Where the connection ends, it goes on with another, without loss or duplicate.
   * In an assets namespace, `asset` and `account` select the transactions with an instruction on them.
   */
  async *watch(options: WatchOptions = {}): AsyncGenerator<WatchEvent> {
    const { signal } = options;
    const watch = new Watch(options, (node, path, query) => this.#readAt(node, path, query, signal));
    const untrusted = new Set<string>();
    const lacking = new Set<string>();
    const timeoutMs = this.#timeoutMs + KEEP_ALIVE_MS;
    const failures = new Map<string, string>(); // since the last event or keep-alive
    for (const node of this.#rotation()) {
      const last = watch.cursor;
      const headers = { Accept: "text/event-stream", ...(last && { "Last-Event-ID": last }) };
      const query = last ? { ...watch.query, from: undefined } : watch.query;
      try {
        // `fetch` drops unread events if a connection breaks, so a check after connecting could prevent all progress.
        if (watch.hasWorked) await this.#beginWatch(node, watch, signal);
        const response = await this.#open(node, "/v1/events", query, undefined, headers, timeoutMs, signal);
        await checkEventStream(response);
        if (!watch.hasWorked) {
          await this.#beginWatch(node, watch, signal).catch(async (error) => {
            await response.body?.cancel();
            throw error;
          });
        }
        for await (const fields of readEvents(response, timeoutMs)) {
          failures.clear();
          untrusted.delete(node);
          const decoded = fields.data ? decodeEvent(node, fields.event, fields.data) : undefined;
          const event = await watch.advance(node, fields.id ?? watch.cursor, decoded);
          if (watch.cursor !== last) lacking.clear();
          signal?.throwIfAborted();
          if (event) yield event;
        }
      } catch (error) {
        signal?.throwIfAborted();
        if (error instanceof Refused && error.code === "not_known_here") {
          lacking.add(node);
          if (this.#nodes.every((node) => lacking.has(node) || untrusted.has(node))) throw error;
        } else {
          // Once a watch has worked, a foreign page is probably a proxy's notice of maintenance.
          const isForeign = error instanceof BadResponse;
          if (isForeign && !watch.hasWorked) untrusted.add(node);
          if (!(isForeign || isPassing(error)) || this.#trustsNone(untrusted, node, error)) throw error;
        }
        const isNew = !failures.has(node);
        failures.set(node, (error as Error).message);
        if (isNew && this.#nodes.every((node) => failures.has(node))) {
          console.warn(`watch keeps trying: ${[...failures.values()].join("; ")}`);
        }
      }
      this.#leave(node);
      await pause();
    }
  }

  /** Checks a new connection. An older node would wait for a cursor beyond its chain, and skip events. */
  async #beginWatch(node: string, watch: Watch, signal?: AbortSignal): Promise<void> {
    const { namespace } = watch.query;
    if (namespace !== undefined && !watch.hasWorked) {
      if ("sharded" in (await this.#checkNamespace(node, namespace, signal)) && watch.hasOptions) {
        console.warn(`namespace '${namespace}' is sharded, and this watch covers only one shard`);
      }
    }
    const cause = await watch.mismatch(node);
    if (cause === undefined) return;
    throw new Refused(404, {
      code: "unknown_cursor",
      detail: `the cursor ${watch.cursor} is not of this chain: ${cause}`,
      hint: "it is another network, or was restored from a backup; rebuild what you derived from its events",
    });
  }

  /** Asks one node once. */
  async #readAt(
    node: string,
    path: string,
    query: Query,
    signal?: AbortSignal,
    timeoutMs = this.#timeoutMs,
  ): Promise<any> {
    const response = await this.#open(node, path, query, undefined, { Accept: "application/json" }, timeoutMs, signal);
    return readAnswer(response, timeoutMs, (body) => checkShape(decodeObject(body), `GET ${path}`, response.url));
  }

  /** Reports the namespace if it is unknown. Resolves to a page of its keys, or to `{}` if the node sends none. */
  async #checkNamespace(node: string, namespace: string, signal?: AbortSignal): Promise<object> {
    const path = `/v1/state/${encodeURIComponent(namespace)}`;
    // A local read needs no leader, but the node may not have heard of a new namespace yet.
    const page = await this.#readAt(node, path, { limit: "1", consistency: "local" }, signal)
      .then((page) => (page.namespace_exists === false ? this.#readAt(node, path, { limit: "1" }, signal) : page))
      .catch(() => ({}));
    this.#checkPage(page, namespace);
    return page;
  }

  #checkPage(page: Page<Entry>, namespace: string): void {
    if (page.namespace_exists === false && page.entries.length === 0) this.#reportUnknown(namespace);
  }

  #reportUnknown(namespace: string): void {
    if (namespace === "quipu.system") return; // it appears with the first upgrade
    const [detail, hint] = [`there is no namespace '${namespace}' in this network`, "see `quipu namespace list`"];
    if (this.#isStrict) throw new Refused(404, { code: "unknown_namespace", detail, hint });
    if (this.#reported.has(namespace)) return;
    this.#reported.add(namespace);
    console.warn(`${detail}, so it reads as empty (${hint}; strictNamespaces: true makes this an error)`);
  }

  async #find(path: string, query: Query = {}): Promise<any> {
    try {
      return await this.#json(path, query);
    } catch (error) {
      if (!(error instanceof Refused && error.code === "not_found")) throw error;
      const isUnknown = path.startsWith("/v1/state/") && error.message.startsWith("there is no namespace ");
      if (isUnknown) this.#reportUnknown(namespaceIn(path));
      return null;
    }
  }

  async *#scanPages(path: string, at: string | undefined): AsyncGenerator<Entry> {
    let page: Page<Entry> = await this.#json(path, { at });
    this.#checkPage(page, namespaceIn(path));
    if ("sharded" in page) console.warn("the namespace is sharded, and this scan covers only one shard; use Shards");
    for (;;) {
      yield* page.entries;
      if (page.next === null) return;
      const { next, height } = page;
      page = await this.#json(path, { after: position(next), at: height });
      if (page.height !== height) throw new Error(`a scan at height ${height} got a page of height ${page.height}`);
    }
  }

  async *#historyPages(path: string, query: Query): AsyncGenerator<Change> {
    let page: Page<Change> = await this.#json(path, query);
    const height = BigInt(page.height);
    if (page.entries.length === 0) await this.#checkNamespace(this.#nodes[0]!, namespaceIn(path));
    for (;;) {
      // Older nodes add the versions that were written since the first page.
      const entries = page.entries.filter(({ version }) => BigInt(version.height) <= height);
      yield* entries;
      if (page.next === null || entries.length < page.entries.length) return;
      page = await this.#json(path, { ...query, after: position(page.next) });
      if (BigInt(page.height) < height) throw new Error(`a history at height ${height} got a page of ${page.height}`);
    }
  }

  async #json(path: string, query: Query = {}, body?: Uint8Array, hasArrived = false): Promise<any> {
    const route = `${body ? "POST" : "GET"} ${path.split("?")[0]}`;
    const decode: Decode<unknown> = (answer, { url }) => checkShape(decodeObject(answer), route, url);
    const attempt = (node: string) => this.#attempt(node, path, query, body, "application/json", decode);
    const answer: any = await this.#ask(attempt, { body: path === TRY_RULES ? undefined : body, hasArrived });
    const key = fragileKey(path);
    if (key !== undefined) checkKey(answer, key);
    if (typeof answer.warning === "string" && query.after == null) console.warn(JSON.stringify(answer.warning));
    return answer;
  }

  #bytes<T>(path: string, query: Query, decode: Decode<T>): Promise<T> {
    return this.#ask((node) => this.#attempt(node, path, query, undefined, BYTES, refusingWebPages(decode)));
  }

  async #attempt<T>(
    node: string,
    path: string,
    query: Query,
    body: Uint8Array | undefined,
    accept: string,
    decode: Decode<T>,
  ): Promise<T> {
    const response = await withExactKey(path, (target) =>
      this.#open(node, target, query, body, { Accept: accept }, this.#timeoutMs),
    );
    return readAnswer(response, this.#timeoutMs, decode);
  }

  /**
   * Every request may be made again, so each is, where a node does not answer or has too much to do. Where one does not
   * have that part of the chain, or its answer is malformed, each of the others is asked.
   *
   * Once a transaction, `body`, may have arrived, no error says that it did not: it ends as `Unsettled`.
   */
  async #ask<T>(
    attempt: (node: string) => Promise<T>,
    { body, hasArrived = false, isPending }: Repeating = {},
  ): Promise<T> {
    let lacking = 0;
    const isTransaction = body !== undefined;
    const untrusted = new Set<string>();
    const [rotation, failures] = [this.#rotation(), new Map<string, string>()];
    for (let attempts = 1, deadline = Date.now() + PATIENCE; ; attempts += 1) {
      let isLacking = false;
      const node = rotation.next().value;
      try {
        return await attempt(node);
      } catch (error) {
        hasArrived ||= mayHaveArrived(error) || (this[VERIFIER].isEnabled && isTlsAlert(error));
        failures.set(node, (error as Error).message);
        const isMalformed = error instanceof BadResponse;
        if (isMalformed) untrusted.add(node);
        isLacking = error instanceof Refused && error.code === "not_known_here";
        if (isLacking) lacking += 1;
        if (isTransaction && this.#isImpatient && error instanceof Refused) {
          // `Shards` would sign again after these refusals, although the node has the transaction.
          if (isPassing(error) || isLacking || ["locked", "wrong_shard"].includes(error.code)) {
            hasArrived ||= this[VERIFIER].isEnabled;
            this[VERIFIER].trustNode();
          }
        }
        // Silent nodes can use up the time. Every node still gets one attempt.
        const isHurried = this.#isImpatient && !(isTransaction && hasArrived) && !isPending?.(error);
        // An attempt that is still pending at the deadline would turn a refusal into an unknown outcome.
        const reserveMs = isTransaction && !hasArrived ? RESEND_RESERVE_MS : 0;
        const isOver = (isHurried || Date.now() + reserveMs > deadline) && attempts >= this.#nodes.length;
        const isFinal = this.#trustsNone(untrusted, node, error) || !(isMalformed || isPassing(error)) || isOver;
        if (isLacking ? lacking === this.#nodes.length : isFinal) {
          if (error instanceof TypeError || error instanceof DOMException) {
            // The last node's failure must not hide those of the others. A `DOMException` has no setter for this.
            Object.defineProperty(error, "message", { value: [...failures.values()].join("; ") });
          }
          throw isTransaction && hasArrived ? new Unsettled(body, { cause: error }) : error;
        }
      }
      this.#leave(node);
      if (!isLacking) await pause();
    }
  }

  /** The nodes for the attempts of one request. Each round has all of them, whatever concurrent requests do. */
  *#rotation(): Generator<string, never> {
    for (;;) yield* [...this.#nodes];
  }

  /** Moves on to the next node, unless a concurrent request has done so already. */
  #leave(node: string): void {
    if (this.#nodes[0] === node) this.#nodes.push(this.#nodes.shift()!);
  }

  /** Takes note of a node whose certificate is not trusted: trying again mends none. Whether there is no other. */
  #trustsNone(untrusted: Set<string>, node: string, error: unknown): boolean {
    if (isUntrusted(error)) untrusted.add(node);
    return this.#nodes.every((node) => untrusted.has(node));
  }

  /** Throws if the answer of `node` with these headers is from another network. */
  async #checkNetwork(node: string, headers: Headers, timeoutMs: number): Promise<void> {
    if (this.#network === undefined) return;
    let found: unknown = headers.get("Quipu-Network");
    // Every node sends this header. A proxy's error or a program's stand-in for a node has no status to ask for.
    if (found === null && headers.has("Cross-Origin-Resource-Policy")) found = await this.#networkOfOlder(node, timeoutMs);
    if (typeof found === "string" && found !== this.#network.toLowerCase()) {
      throw new OtherNetwork(node, found.slice(0, 64));
    }
  }

  /** The network in the status of a node of release 0.5 or earlier, or `undefined` if a proxy refuses that route. */
  async #networkOfOlder(node: string, timeoutMs: number): Promise<unknown> {
    if (!this.#olderNodes.has(node)) {
      const status = await this.#readAt(node, "/v1/status", {}, undefined, timeoutMs).catch((error: unknown) => {
        if (error instanceof Refused && error.status < 500 && error.status !== 429) return {};
        throw error;
      });
      this.#olderNodes.set(node, status.network);
    }
    return this.#olderNodes.get(node);
  }

  async #open(
    node: string,
    path: string,
    query: Query,
    body: Uint8Array | undefined,
    headers: Record<string, string>,
    timeoutMs: number,
    signal?: AbortSignal,
  ): Promise<Response> {
    // Not by `URLSearchParams`: it makes other bytes of those in `path` that are no text.
    const given = Object.entries(query).flatMap(([name, value]) => {
      return value === undefined ? [] : [`${name}=${encodeURIComponent(value)}`];
    });
    const sign = given.length === 0 ? "" : path.includes("?") ? "&" : "?";
    const contentType = path === TRY_RULES ? "application/json" : "application/octet-stream";
    const init = {
      headers: { ...this.#headers, ...headers, ...(body && { "Content-Type": contentType }) },
      ...(signal && { signal }),
      ...(body && { method: "POST", body: body as Uint8Array<ArrayBuffer> }),
      // After a redirect to a closed port, a transaction would seem never to have left this process.
      ...(body && this[VERIFIER].isEnabled && { redirect: "manual" as const }),
      ...(body && this[VERIFIER].isEnabled && this.#isImpatient && unrepeatable(body)),
    };
    const response = await request(node, path + sign + given.join("&"), init, timeoutMs);
    // A transaction names its network, so a node of another one refuses it. A status says which one the node has.
    const isExempt = path === "/v1/status" || (body !== undefined && path !== TRY_RULES);
    try {
      if (!isExempt) await this.#checkNetwork(node, response.headers, timeoutMs);
    } catch (error) {
      await response.body?.cancel();
      throw error;
    }
    if (response.ok) return response;
    // A node describes its errors in JSON. A proxy may send anything.
    const isJson = response.headers.get("Content-Type")?.includes("json");
    const problem = await readAnswer(response, timeoutMs, (body) => {
      try {
        return decodeObject(body);
      } catch (error) {
        if (isJson) throw error;
        return {};
      }
    });
    // An older node refuses the parameter, and so may a proxy that passes on only the URLs that it knows.
    if (path === NETWORK_SUMMARY && [400, 403, 404].includes(response.status)) {
      return this.#open(node, "/v1/network", query, body, headers, timeoutMs, signal);
    }
    throw new Refused(response.status, problemOf(problem, node, response));
  }
}

interface Repeating {
  /** The signed transaction, if the request sends one. */
  body?: Uint8Array | undefined;
  hasArrived?: boolean;
  /** Whether even an impatient client goes on after this error, because a new call would lose the progress. */
  isPending?: (error: unknown) => boolean;
}

function refusingWebPages<T>(decode: Decode<T>): Decode<T> {
  return (body, response) => {
    if (response.headers.get("Content-Type")?.startsWith("text/html")) throw new Error("it is a web page");
    return decode(body, response);
  };
}

function checkLifetime(lifetimeMs: number | undefined): void {
  if (lifetimeMs !== undefined && !Number.isFinite(lifetimeMs)) throw new TypeError("lifetimeMs must be a number");
}

/** A minute, or half the network's limit if that is less. Older nodes do not report the limit. */
function defaultLifetime(network: Record<string, unknown>): number {
  return Math.min(LIFETIME_MS, Number(network.max_lifetime_ms) / 2 || LIFETIME_MS);
}

/** Reads and decodes a body. An undecodable body counts as a broken connection, so the request is repeated. */
async function readAnswer<T>(response: Response, timeoutMs: number, decode: Decode<T>): Promise<T> {
  const body = await readWhole(response, timeoutMs);
  try {
    return decode(body, response);
  } catch (cause) {
    if (cause instanceof Wrong && response.headers.has("Content-Length")) throw cause;
    if (cause instanceof BadResponse) throw cause;
    const start = JSON.stringify(new TextDecoder().decode(body.subarray(0, 80)));
    const found = `it begins with ${start}, ${describeForeign(response)}`;
    throw new TypeError(`the answer from ${response.url} is cut off, or is not from a Quipu node: ${found}`, { cause });
  }
}

/** `fetch` raises a `TypeError` where there is no connection, and a `DOMException` where it takes too long. */
export function isPassing(error: unknown): boolean {
  if (error instanceof Refused && error.code === "wrong_shard") return false;
  // 409: it cannot be proven yet.
  if (error instanceof Refused) return [409, 429, 502, 503, 504].includes(error.status);
  return error instanceof TypeError || error instanceof DOMException;
}

/** Whether a node may have taken what was sent, though this came of it. */
function mayHaveArrived(error: unknown): boolean {
  if (error instanceof Refused) return error.status >= 500 && !["busy", "disk_full"].includes(error.code);
  return !neverConnected(error) && !isUntrusted(error);
}
