/**
 * Assets: accounts and payments in a namespace with the policy `assets`.
 *
 * An account is `OWNER` or `OWNER/LABEL`, and an owner is `NAME`, `member:NAME` or `organisation:NAME`. Amounts are
 * given in whole units of the asset, as strings or bigints, and are returned as decimal strings.
 */

import { type Amount, formatAmount } from "./amounts.js";
import { SUBMIT_OPTIONS, checkMethods, checkOptions } from "./arguments.js";
import {
  type AllowOptions,
  AssetOperations,
  type DefineOptions,
  type DrawOptions,
  type FreezeOptions,
  type HoldOptions,
  INSTRUCTIONS,
  type PaymentOptions,
  type RefundOptions,
  type SettleOptions,
  type TransferOptions,
} from "./asset-operations.js";
import { assetPath, pages } from "./asset-state.js";
import { type Client, Failed } from "./client.js";
import { decode, expect, same } from "./encoding.js";
import { submitGrant } from "./grants.js";
import {
  ASSETS_POLICY,
  type InstructionPut,
  SYSTEM_NAMESPACE,
  assetKey,
  decodePuts,
  isPayment,
  issuerKey,
  paymentOf,
} from "./instructions.js";
import type { MembershipBlock, Operation } from "./ledger.js";
import { checkedNamespace, put, toBytes } from "./operations.js";
import { Directory, accountText, checkedName, explicitText, segment } from "./owners.js";
import { reverseQuery } from "./parameters.js";
import { type ProofOptions, verifyProof } from "./proof.js";
import { Account, Balance, Definition, RecordKey } from "./records.js";
import type {
  AccountRecord,
  Allowance,
  Applied,
  AssetRecord,
  Data,
  EventPosition,
  Hold,
  Instruction,
  Posting,
  StoredInstruction,
  TransactionRecord,
} from "./responses.js";
import { type SubmitOptions, readInstruction, submitInstructions } from "./submit.js";
import { type Period, type When, atParameter, isTime, periodQuery } from "./time.js";
import { WATCH_OPTIONS, type WatchOptions } from "./watch.js";

const LAST_POSITION = 2 ** 32 - 1;
const TAKEOVER_ATTEMPTS = 5;

/** Reads the state at this height or time, instead of the latest. */
type At = { at?: When };

export interface StatementOptions extends At, Period {
  /** Lists only the blocks after this height. */
  after?: string;
  /** Lists the newest posting first. */
  reverse?: boolean;
}

/** An account after the block at `height`. `available` and `held` are null if it was not open. */
export interface ProvenBalance {
  /** The one that was proven: a member as `NAME`, and an organisation as `organisation:NAME`. */
  account: string;
  available: string | null;
  held: string | null;
  /** The issuer at that height. */
  issuer: string;
  height: bigint;
  /** As in `ProvenValue`. */
  time: bigint | null;
  /** Of the policy, the definition, the account and any later issuer, for `quipu proof verify`. */
  proofs: Uint8Array[];
}

/** The assets of a namespace. */
export function listAssets(
  client: Client,
  namespace: string,
  options: At = {},
  ...surplus: never[]
): AsyncGenerator<AssetRecord> {
  checkOptions("listAssets", ["at"], options, ...surplus);
  const at = atParameter(options.at);
  return pages(client, `/v1/assets/${segment(checkedNamespace(namespace))}`, "assets", { at });
}

/**
 * One asset, which need not be defined yet.
 *
 * A method that writes submits one instruction through `submitInstructions`, so it is safe to repeat with the same
 * arguments. An account that is left out is the signing member's.
 */
export class Asset {
  /** Builds the same instructions without sending them. */
  readonly operations: AssetOperations;
  readonly #directory: Directory;
  readonly #path: string;

  static {
    const instructions = Object.entries(INSTRUCTIONS);
    const writes = instructions.map(([name, [index, names]]) => [name, [index, [...names, ...SUBMIT_OPTIONS]]]);
    checkMethods("Asset", this.prototype, {
      ...(Object.fromEntries(writes) as typeof INSTRUCTIONS),
      definition: [0, ["at"]],
      balance: [1, ["at"]],
      statement: [1, ["at", "after", "since", "until", "reverse"], "throws"],
      statementBalances: [1, ["at", "since", "until"]],
      accounts: [0, ["owner", "at"], "throws"],
      holds: [0, ["account", "at"], "throws"],
      allowances: [0, ["account", "at"], "throws"],
      instruction: [2, []],
      payments: [0, ["payee", ...WATCH_OPTIONS.filter((name) => !["namespace", "asset"].includes(name))], "throws"],
      provenBalance: [2, ["at", "maxAgeMs", "trust"]],
    });
  }

  constructor(
    readonly client: Client,
    readonly namespace: string,
    readonly name: string,
    ...surplus: never[]
  ) {
    checkOptions("new Asset", [], undefined, ...surplus);
    this.#path = assetPath(checkedNamespace(namespace), checkedName(name, "an asset's name"));
    this.#directory = new Directory(client);
    this.operations = new AssetOperations(client, this.#directory, namespace, name);
  }

  /** Creates the asset and the issuer's account. */
  define(options: DefineOptions & SubmitOptions): Promise<Applied> {
    return this.#submit(this.operations.define(options), options);
  }

  /** Opens an account. Only its owner can. */
  open(account?: string, options: { id?: string } & SubmitOptions = {}): Promise<Applied> {
    return this.#submit(this.operations.open(account, options), options);
  }

  /** Pays from the current issuer's account, which may be negative. */
  issue(amount: Amount, options: Omit<PaymentOptions, "payer"> & SubmitOptions): Promise<Applied> {
    return this.#submit(this.operations.issue(amount, options), options);
  }

  /** Pays at once. */
  transfer(amount: Amount, options: TransferOptions & SubmitOptions): Promise<Applied> {
    return this.#submit(this.operations.transfer(amount, options), options);
  }

  /**
   * Lets the spender draw up to `limit` from an account until the deadline. Only the account's owner can. It replaces
   * the spender's allowance. What the spender draws during the call counts against `limit`; the call then revokes the
   * allowance and grants the rest. With `replaces`, any change since that item was read throws `Failed` instead.
   */
  async allow(limit: Amount, options: AllowOptions & SubmitOptions): Promise<Applied> {
    const operations = await this.operations.allow(limit, options);
    if (options.replaces === undefined) return submitGrant(this.client, operations, options);
    return submitInstructions(this.client, operations, options);
  }

  /** Ends an allowance. Throws `UnknownRecord` if there is none, unless `id` shows that this is a repetition. */
  revoke(spender: string, options: { account?: string; id?: string } & SubmitOptions = {}): Promise<Applied> {
    return this.#submit(this.operations.revoke(spender, options), options);
  }

  /** Pays out of an allowance on the account `payer`. */
  draw(amount: Amount, options: DrawOptions & SubmitOptions): Promise<Applied> {
    return this.#submit(this.operations.draw(amount, options), options);
  }

  /** Reserves an amount until the deadline. `id` names the hold. */
  hold(amount: Amount, options: HoldOptions & SubmitOptions): Promise<Applied> {
    return this.#submit(this.operations.hold(amount, options), options);
  }

  /** Pays out a hold, or `amount` of it, and releases the rest. Only the payee's owner can. */
  post(hold: string, options: SettleOptions & { amount?: Amount } & SubmitOptions): Promise<Applied> {
    return this.#submit(this.operations.post(hold, options), options);
  }

  /** Releases a hold. Before its deadline, only the payee's owner can, or the issuer if the payer is frozen. */
  void(hold: string, options: SettleOptions & SubmitOptions): Promise<Applied> {
    return this.#submit(this.operations.void(hold, options), options);
  }

  /** Pays back the transfer, draw or post with the id `payment`, or a part of it. Only its payee's owner can. */
  refund(payment: string, options: RefundOptions & SubmitOptions): Promise<Applied> {
    return this.#submit(this.operations.refund(payment, options), options);
  }

  /** Closes an empty account permanently. Only its owner can. */
  close(account?: string, options: { id?: string } & SubmitOptions = {}): Promise<Applied> {
    return this.#submit(this.operations.close(account, options), options);
  }

  /** Stops payments from and to an account. Only the issuer can, and only in a namespace with controls. */
  freeze(account: string, options: FreezeOptions & SubmitOptions = {}): Promise<Applied> {
    return this.#submit(this.operations.freeze(account, options), options);
  }

  /** Makes a frozen account active again. */
  unfreeze(account: string, options: { id?: string } & SubmitOptions = {}): Promise<Applied> {
    return this.#submit(this.operations.unfreeze(account, options), options);
  }

  /** Pays from a frozen account. Only the issuer can, and `id` is among its ids. `memo` must state the reason. */
  async forceTransfer(
    amount: Amount,
    options: Required<PaymentOptions> & SubmitOptions & { memo: Data },
  ): Promise<Applied> {
    const reason = new TextDecoder().decode(toBytes(options.memo ?? "", "a memo"));
    if (!reason.trim()) throw new RangeError("a forced transfer needs a reason; pass it as memo");
    return this.#submit(this.operations.forceTransfer(amount, options), options);
  }

  /** Nominates the next issuer, or withdraws the nomination if `account` is null. Only the issuer can. */
  setIssuer(account: string | null, options: { id?: string } & SubmitOptions = {}): Promise<Applied> {
    return this.#submit(this.operations.setIssuer(account, options), options);
  }

  /** Makes the nominated account the issuer, and debits it by the amount issued. Only its owner can. */
  async acceptIssuer(account?: string, options: { id?: string } & SubmitOptions = {}): Promise<Applied> {
    for (let attempt = 1; ; attempt += 1) {
      try {
        return await this.#submit(this.operations.acceptIssuer(account, options), options);
      } catch (error) {
        // Any payment from or to the issuer outdates the amount that was read.
        const isOutdated = error instanceof Failed && error.detail === "issuer_mismatch";
        if (!isOutdated || attempt === TAKEOVER_ATTEMPTS) throw error;
      }
    }
  }

  /** The current issuer, the decimal places, the cap and the amount issued. Null if the asset is not defined. */
  async definition({ at }: At = {}): Promise<AssetRecord | null> {
    return this.client.find(this.#path, { at: atParameter(at) });
  }

  /** An account's balance and status. Null if it was never opened. */
  async balance(account: string, { at }: At = {}): Promise<AccountRecord | null> {
    const path = `${this.#path}/accounts/${segment(await this.#explicit(account))}`;
    return this.client.find(path, { at: atParameter(at) });
  }

  /** An account's postings up to one height, by default oldest first. Throws `Refused` if it was never opened. */
  async *statement(account: string, options: StatementOptions = {}): AsyncGenerator<Posting> {
    const { at, after, reverse } = options;
    const query = {
      at: atParameter(at),
      ...reverseQuery(reverse),
      ...periodQuery(options),
      // In reverse, the node's `after` would select the older blocks.
      ...(after !== undefined && !reverse && { after: `${after}.${LAST_POSITION}` }),
    };
    if (reverse && !/^\d+$/.test(after ?? "0")) throw new RangeError('after must be a height, such as "7"');
    const path = `${this.#path}/accounts/${segment(await this.#explicit(account))}/statement`;
    for await (const posting of pages<Posting>(this.client, path, "postings", query)) {
      if (reverse && BigInt(posting.version.height) <= BigInt(after ?? 0)) return;
      yield posting;
    }
  }

  /** The opening and the closing balance of a statement. Each is null if the node cannot tell. */
  async statementBalances(
    account: string,
    options: Pick<StatementOptions, "at" | "since" | "until"> = {},
  ): Promise<[opening: string | null, closing: string | null]> {
    const path = `${this.#path}/accounts/${segment(await this.#explicit(account))}/statement`;
    const query = { at: atParameter(options.at), reverse: "true", limit: "1", ...periodQuery(options) };
    const page = await this.client.ask<{ [_ in "opening_balance" | "closing_balance"]?: string | null }>(path, query);
    return [page.opening_balance ?? null, page.closing_balance ?? null];
  }

  /** All accounts, or those of one owner, at one height. */
  async *accounts({ owner, at }: At & { owner?: string } = {}): AsyncGenerator<AccountRecord> {
    const named = owner === undefined ? undefined : (await this.#directory.owner(owner)).join(":");
    const query = { owner: named, at: atParameter(at) };
    yield* pages<AccountRecord>(this.client, `${this.#path}/accounts`, "accounts", query);
  }

  /** All open holds, or those from or to one account. */
  async *holds({ account, at }: At & { account?: string } = {}): AsyncGenerator<Hold> {
    const named = account === undefined ? undefined : await this.#explicit(account);
    const query = { account: named, at: atParameter(at) };
    yield* pages<Hold>(this.client, `${this.#path}/holds`, "holds", query);
  }

  /** All allowances, or those on one account, including those that have expired or are used up. */
  async *allowances({ account, at }: At & { account?: string } = {}): AsyncGenerator<Allowance> {
    const named = account === undefined ? undefined : await this.#explicit(account);
    const query = { account: named, at: atParameter(at) };
    yield* pages<Allowance>(this.client, `${this.#path}/allowances`, "allowances", query);
  }

  /** The instruction for which an owner has used `id`, in any asset of the namespace. Null if the id is unused. */
  async instruction(owner: string, id: string): Promise<StoredInstruction | null> {
    const parsed = { owner: await this.#directory.owner(owner), id: checkedName(id, "an id") };
    return readInstruction(this.client, this.namespace, parsed);
  }

  /**
   * Follows the applied payments of any kind, all or those to one account. Like `Client.watch`, it starts at the block
   * `from`, or at the next block after the first item is requested. `after` resumes after a transaction, and so after
   * all of its payments.
   */
  async *payments(options: { payee?: string } & Pick<WatchOptions, "from" | "after" | "signal"> = {}): AsyncGenerator<{
    payment: Instruction;
    transaction: TransactionRecord & EventPosition;
  }> {
    const { payee, ...start } = options;
    const account = payee === undefined ? undefined : await this.#explicit(payee);
    const filter = { ...start, namespace: this.namespace, asset: this.name, ...(account && { account }) };
    for await (const { kind, data: transaction } of this.client.watch(filter)) {
      if (kind !== "transaction" || transaction.status !== "applied") continue;
      for (const [payment, { action }] of withPuts(transaction, this.namespace)) {
        if (payment.asset !== this.name || !isPayment(payment)) continue;
        // The text of an account depends on the membership at its block, so the bytes are compared.
        if (account === undefined || account === explicitText(paymentOf(action).payee!)) yield { payment, transaction };
      }
    }
  }

  /**
   * Fetches and verifies proofs of a balance, of the asset's definition and issuer, and of the namespace's policy.
   * Throws `Wrong` if they do not prove it. The options are those of `verifyProof`.
   *
   * The node says whether a bare name is a member or an organisation. Give the prefix, or check `account`. If `at` is
   * a time, the node also says which height that was: only the balance at `height` is proven.
   */
  async provenBalance(
    account: string,
    zero: MembershipBlock,
    { trust, ...demands }: Omit<ProofOptions, "namespace" | "at"> & { at?: When | bigint } = {},
  ): Promise<ProvenBalance> {
    const proofs: Uint8Array[] = [];
    const prove = async (namespace: string, key: Data, options: typeof demands = {}) => {
      const when = typeof options.at === "bigint" ? String(options.at) : options.at;
      const at = when === undefined ? {} : { at: when };
      // Half of the age is left for the delay and for the skew of clocks.
      const age = options.maxAgeMs === undefined ? {} : { maxAgeMs: options.maxAgeMs / 2 };
      const proof = await this.client.proof(key, { namespace, ...at, ...age });
      proofs.push(proof);
      const { at: asked, ...others } = options;
      const height = asked === undefined || isTime(asked) ? {} : { at: String(asked) };
      return verifyProof(proof, zero, key, { ...others, ...height, namespace, ...(trust && { trust }) });
    };
    const parsed = await this.#directory.account(account);
    const key = RecordKey.write(["account", { account: parsed, asset: this.name }]);
    const policy = await prove(SYSTEM_NAMESPACE, `policy/${this.namespace}`);
    const asset = await prove(`${this.namespace}.balance`, assetKey(this.name));
    const balance = await prove(`${this.namespace}.balance`, key, demands);
    const hasPolicy = policy.version !== null && same(toBytes(policy.value ?? ""), ASSETS_POLICY);
    expect(hasPolicy, `the namespace ${this.namespace} does not have the policy assets`);
    expect(asset.value !== null, `the asset ${JSON.stringify(this.name)} is not defined`);
    // The definition has only the first issuer.
    const later = await prove(`${this.namespace}.balance`, issuerKey(this.name), { at: balance.height });
    // Before the policy, the companion was an ordinary namespace, whose writers could put anything.
    const since = BigInt(policy.version!.height);
    const isComputed = [asset, balance, later].every(({ version }) => !version || BigInt(version.height) > since);
    expect(isComputed, "it shows a record that was written before the namespace had its policy");
    const { issuer, decimals } = decode(Definition, toBytes(asset.value));
    const record = balance.value === null ? null : decode(Balance, toBytes(balance.value));
    return {
      account: accountText(parsed),
      available: record && formatAmount(record.available, decimals),
      held: record && formatAmount(record.held, decimals),
      issuer: accountText(later.value === null ? issuer : decode(Account, toBytes(later.value))),
      height: balance.height,
      time: balance.time,
      proofs: later.value === null ? proofs.slice(0, -1) : proofs,
    };
  }

  async #explicit(account: string): Promise<string> {
    return explicitText(await this.#directory.account(account));
  }

  async #submit(operations: Promise<Operation[]>, options: SubmitOptions): Promise<Applied> {
    return submitInstructions(this.client, await operations, options);
  }
}

/**
 * The instructions in a namespace, each with its put. They are matched by id and order, because a gateway of release
 * 0.5 removes the operations in other namespaces, and does not correct an instruction's `operation`.
 */
function* withPuts(transaction: TransactionRecord, namespace: string): Generator<[Instruction, InstructionPut]> {
  const records = transaction.operations.filter((record) => record.namespace === namespace);
  const puts = decodePuts(records.flatMap((record) => (record.kind === "put" ? [put(record.key, record.value)] : [])));
  for (const found of transaction.instructions ?? []) {
    const index = found.namespace === namespace ? puts.findIndex(({ id }) => id.id === found.id) : -1;
    if (index >= 0) yield [found, puts.splice(index, 1)[0]!];
  }
}
