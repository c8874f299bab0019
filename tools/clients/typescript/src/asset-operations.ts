/** Builds the operations of an asset's instructions. */

import { blake3 } from "@noble/hashes/blake3.js";

import { type Amount, MAX_UNITS, parseAmount, parseTotal } from "./amounts.js";
import { checkMethods, resemblesAccount } from "./arguments.js";
import { AssetReader, type AssetState, mayHaveTakenOver, unlessForbidden } from "./asset-state.js";
import type { Client } from "./client.js";
import { decode, fromHex, toHex } from "./encoding.js";
import { type Guarded, allowanceKey, decodePuts, guards, issuerOf, paymentOf, subjectOf } from "./instructions.js";
import type { Operation } from "./ledger.js";
import { put, require, toBytes } from "./operations.js";
import { type Directory, accountText, checkedName, isSameAccount, ownerText } from "./owners.js";
import { checkedDeadline, checkedFlag } from "./parameters.js";
import type { Account, Action, Owner, Payment } from "./records.js";
import { AllowanceRecord, Instruction, InstructionId } from "./records.js";
import type { Allowance } from "./responses.js";
import { replacingFreezes } from "./review.js";
import { readInstruction } from "./submit.js";

const LONGEST_ID_BYTES = 64;

/** An instruction cannot be built, and nothing was sent. */
export class UnknownRecord extends Error {
  override name = "UnknownRecord";
  constructor(
    readonly detail: "unknown_asset" | "unknown_hold" | "unknown_payment" | "no_allowance",
    readonly detailMessage: string,
  ) {
    super(detailMessage);
  }
}

export interface DefineOptions {
  decimals: number;
  issuer?: string;
  /** The most that can be issued. */
  cap?: Amount;
  id?: string;
}

export interface PaymentOptions {
  payer?: string;
  payee: string;
  /** The payer's owner can use an id, such as an invoice's number, once in the namespace. */
  id: string;
}

export interface TransferOptions extends PaymentOptions {
  /** With "account", each account of the owner can use `id` once, and the ledger stores `LABEL:ID`. */
  idScope?: "owner" | "account";
}

export interface HoldOptions extends TransferOptions {
  /** A date, or milliseconds since 1970. A retry must have the same deadline. */
  deadline: Date | number;
}

export interface AllowOptions {
  spender: string;
  /** A date, or milliseconds since 1970. A retry must have the same deadline. */
  deadline: Date | number;
  /** It keeps a repetition from restoring what has been drawn since. */
  id: string;
  account?: string;
  /** The item of `allowances` on which the new limit depends. By default, the call reads the allowance itself. */
  replaces?: Allowance;
}

export interface DrawOptions {
  payer: string;
  payee: string;
  /** It belongs to the spender. */
  id: string;
  /** By default, the signing member, or its organisation if only that has an allowance. */
  spender?: string;
}

/** A hold is named by its id and its payer's account. `id` is that of the new instruction. */
export interface SettleOptions {
  payer: string;
  id?: string;
}

export interface FreezeOptions {
  /** Lets the account still receive payments. */
  debitsOnly?: boolean;
  /** Confirms that `debitsOnly` may replace a full freeze, which otherwise causes a warning. */
  replace?: boolean;
  id?: string;
}

export interface RefundOptions {
  /** The owner of the payment's id, as in a statement: a transfer's payer, a draw's spender, or a post's payee. */
  owner: string;
  /** By default, all that has not been refunded yet. */
  amount?: Amount;
  /** The id of the refund. */
  id: string;
}

/** For each instruction: the index of its options, and their names. */
export const INSTRUCTIONS = {
  define: [0, ["decimals", "issuer", "cap", "id"]],
  open: [1, ["id"]],
  issue: [1, ["payee", "id"]],
  transfer: [1, ["payer", "payee", "id", "idScope"]],
  allow: [1, ["spender", "deadline", "id", "account", "replaces"]],
  revoke: [1, ["account", "id"]],
  draw: [1, ["payer", "payee", "id", "spender"]],
  hold: [1, ["payer", "payee", "id", "deadline", "idScope"]],
  post: [1, ["payer", "amount", "id"]],
  void: [1, ["payer", "id"]],
  refund: [1, ["owner", "amount", "id"]],
  close: [1, ["id"]],
  freeze: [1, ["debitsOnly", "replace", "id"]],
  unfreeze: [1, ["id"]],
  forceTransfer: [1, ["payer", "payee", "id"]],
  setIssuer: [1, ["id"]],
  acceptIssuer: [1, ["id"]],
} satisfies Record<string, [number, string[]]>;

/**
 * Each method returns an instruction with its guards, for `submitInstructions` or `combine`, and sends nothing. The
 * arguments are those of the same method of `Asset`.
 */
export class AssetOperations {
  readonly #client: Client;
  readonly #directory: Directory;
  readonly #namespace: string;
  readonly #name: string;
  readonly #reader: AssetReader;
  /** The last asset given to `define`, for instructions in the same transaction. */
  #proposed: AssetState | undefined;

  static {
    const methods = this.prototype as unknown as Record<string, (...given: unknown[]) => Promise<Operation[]>>;
    for (const [name, [index, names]] of Object.entries(INSTRUCTIONS)) {
      const build = methods[name]!;
      const checked = async function (this: AssetOperations, ...given: unknown[]) {
        const operations = await build.apply(this, given);
        await this.#refuseOtherAccounts(name, names, given[index] ?? {}, operations);
        return operations;
      };
      methods[name] = Object.defineProperty(checked, "length", { value: build.length });
    }
    checkMethods("AssetOperations", this.prototype, INSTRUCTIONS);
  }

  constructor(client: Client, directory: Directory, namespace: string, name: string) {
    [this.#client, this.#directory, this.#namespace, this.#name] = [client, directory, namespace, name];
    this.#reader = new AssetReader(client, namespace, name);
  }

  async define({ decimals, issuer, cap, id }: DefineOptions): Promise<Operation[]> {
    if (!Number.isInteger(decimals) || decimals < 0 || decimals > 18) {
      throw new RangeError("decimals must be a whole number from 0 to 18");
    }
    const units = cap === undefined ? null : parseAmount(cap, decimals);
    const definition = { issuer: await this.#account(issuer), decimals, cap: units };
    // This names a namespace without the policy, which the guard would refuse without a detail.
    await this.#reader.cached();
    this.#proposed = { definition, laterIssuer: null, issued: "0" };
    return this.#instruct(definition.issuer.owner, id, ["define", definition], this.#proposed);
  }

  async open(account?: string, { id }: { id?: string } = {}): Promise<Operation[]> {
    const opened = await this.#account(account);
    return this.#instruct(opened.owner, id, ["open", opened], await this.#asset("cached"));
  }

  async issue(amount: Amount, { payee, id }: Omit<PaymentOptions, "payer">): Promise<Operation[]> {
    const asset = await this.#asset("current");
    const payment = await this.#payment(amount, issuerOf(asset), payee, asset);
    const earlier = await this.#earlierPayment(checkedName(id, "an id"), "transfer", payment, asset);
    if (earlier) return this.#repeatIssue(earlier.owner, id, earlier.payment, asset);
    return this.#instruct(payment.payer.owner, await this.#scopedId(id, payment.payer), ["transfer", payment], asset);
  }

  async transfer(amount: Amount, { payer, payee, id, idScope }: TransferOptions): Promise<Operation[]> {
    const account = await this.#account(payer);
    const storedId = await this.#scopedId(id, account, idScope);
    // The payer may have just become the issuer, and this may repeat its predecessor's issue.
    const asset = await this.#asset("current");
    const payment = await this.#payment(amount, account, payee, asset);
    if (isSameAccount(account, issuerOf(asset))) {
      const earlier = await this.#earlierPayment(storedId, "transfer", payment, asset);
      if (earlier) return this.#repeatIssue(earlier.owner, storedId, earlier.payment, asset);
    }
    await this.#checkNamesake(payer, account, id, storedId);
    return this.#instruct(account.owner, storedId, ["transfer", payment], asset);
  }

  async allow(limit: Amount, { spender, deadline, id, account, replaces }: AllowOptions): Promise<Operation[]> {
    const asset = await this.#asset("cached");
    const { decimals } = asset.definition;
    const parties = { account: await this.#account(account), spender: await this.#directory.listedOwner(spender) };
    const grant = { limit: parseAmount(limit, decimals), deadline: checkedDeadline(deadline) };
    const [key, namespace] = [allowanceKey(this.#name, parties), `${this.#namespace}.balance`];
    const value =
      replaces === undefined ? (await this.#client.get(key, { namespace }))?.value : recordOf(replaces, decimals);
    return [
      // The condition comes first, because the instruction changes the record.
      require(key, value === undefined ? "absent" : { value }, namespace),
      ...this.#instruct(parties.account.owner, checkedName(id, "an id"), ["allow", { ...parties, grant }], asset),
    ];
  }

  async revoke(spender: string, { account, id }: { account?: string; id?: string } = {}): Promise<Operation[]> {
    const asset = await this.#asset("cached");
    const parties = { account: await this.#account(account), spender: await this.#directory.owner(spender) };
    const { owner } = parties.account;
    // The ledger would apply a revocation with a mistyped name, and leave the real allowance in force.
    if (!(await this.#client.get(allowanceKey(this.#name, parties), { namespace: `${this.#namespace}.balance` }))) {
      const earlier = id === undefined ? null : await this.#stored({ owner, id: checkedName(id, "an id") });
      if (earlier?.action[0] !== "allow") {
        const [who, payer, name] = [spender, accountText(parties.account), this.#name].map((t) => JSON.stringify(t));
        throw new UnknownRecord("no_allowance", `${who} has no allowance on ${payer} in ${name}`);
      }
    }
    // There is no condition on the record, or the spender could fend off the revocation by drawing.
    return this.#instruct(owner, id, ["allow", { ...parties, grant: null }], asset);
  }

  async draw(amount: Amount, { payer, payee, id, spender }: DrawOptions): Promise<Operation[]> {
    const account = await this.#directory.account(payer);
    const owner = await (spender === undefined ? this.#defaultSpender(id, account) : this.#directory.owner(spender));
    const asset = await this.#assetFor(account);
    const payment = await this.#payment(amount, account, payee, asset);
    return this.#instruct(owner, checkedName(id, "an id"), ["draw", payment], asset);
  }

  async hold(amount: Amount, { payer, payee, id, deadline, idScope }: HoldOptions): Promise<Operation[]> {
    const [time, asset] = [checkedDeadline(deadline), await this.#asset("cached")];
    const payment = await this.#payment(amount, await this.#account(payer), payee, asset);
    const action: Action = ["hold", { payment, deadline: time }];
    const storedId = await this.#scopedId(id, payment.payer, idScope);
    await this.#checkNamesake(payer, payment.payer, id, storedId);
    return this.#instruct(payment.payer.owner, storedId, action, asset);
  }

  async post(hold: string, { payer, amount, id }: SettleOptions & { amount?: Amount }): Promise<Operation[]> {
    const [asset, payment] = [await this.#asset("cached"), await this.#held(hold, payer)];
    if (amount !== undefined) payment.amount = parseAmount(amount, asset.definition.decimals);
    return this.#instruct(payment.payee.owner, id, ["post", { hold, payment }], asset);
  }

  async void(hold: string, { payer, id }: SettleOptions): Promise<Operation[]> {
    const [asset, held] = [await this.#asset("current"), await this.#held(hold, payer)];
    // Before the deadline, only the payee's owner may void a hold, or the issuer if the payer is frozen. Afterwards any
    // writer may, under its own ids. The payer's status is not read, so that a repetition has the same owner.
    const { member, organisation } = await this.#directory.signer();
    const entitled = [held.payee.owner, ...(asset.controls ? [issuerOf(asset).owner] : [])];
    const owner = entitled.find((owner) => [member, organisation].map(ownerText).includes(ownerText(owner)));
    return this.#instructOnce(owner ?? member, id, ["void", { hold, ...held }], asset);
  }

  async refund(payment: string, { owner, amount, id }: RefundOptions): Promise<Operation[]> {
    checkedName(id, "an id");
    const original = { owner: await this.#directory.owner(owner), id: checkedName(payment, "a payment's id") };
    const [asset, { paid, refunded }] = [await this.#asset("cached"), await this.#paid(original)];
    const { decimals } = asset.definition;
    let units = amount === undefined ? paid.amount - parseTotal(refunded, decimals) : parseAmount(amount, decimals);
    if (units <= 0n) {
      // Either this call is a repetition, or the ledger refuses it with `exceeds_payment`.
      const earlier = await this.#stored({ owner: paid.payee.owner, id });
      units = earlier?.action[0] === "refund" ? earlier.action[1].payment.amount : paid.amount;
    }
    const action: Action = ["refund", { original, payment: { payer: paid.payee, payee: paid.payer, amount: units } }];
    return this.#instruct(paid.payee.owner, id, action, asset);
  }

  async close(account?: string, { id }: { id?: string } = {}): Promise<Operation[]> {
    const closed = await this.#account(account);
    return this.#instruct(closed.owner, id, ["close", closed], await this.#asset("cached"));
  }

  async freeze(account: string, { debitsOnly, replace, id }: FreezeOptions = {}): Promise<Operation[]> {
    const status = checkedFlag(debitsOnly, "debitsOnly") ? "debits_frozen" : "frozen";
    const action: Action = ["freeze", { account: await this.#directory.account(account), status }];
    const operations = await this.#asIssuer(id, action);
    if (checkedFlag(replace, "replace")) replacingFreezes.add(operations[0]!);
    return operations;
  }

  async unfreeze(account: string, { id }: { id?: string } = {}): Promise<Operation[]> {
    return this.#asIssuer(id, ["freeze", { account: await this.#directory.account(account), status: null }]);
  }

  async forceTransfer(amount: Amount, { payer, payee, id }: Required<PaymentOptions>): Promise<Operation[]> {
    const asset = await this.#asset("current");
    const payment = await this.#payment(amount, await this.#directory.account(payer), payee, asset);
    const earlier = await this.#earlierPayment(checkedName(id, "an id"), "order", payment, asset);
    return this.#instruct(earlier?.owner ?? issuerOf(asset).owner, id, ["order", payment], asset);
  }

  async setIssuer(account: string | null, { id }: { id?: string } = {}): Promise<Operation[]> {
    return this.#asIssuer(id, ["nominate", account === null ? null : await this.#directory.account(account)]);
  }

  async acceptIssuer(account?: string, { id }: { id?: string } = {}): Promise<Operation[]> {
    const [to, asset] = [await this.#account(account), await this.#asset("current")];
    const earlier = id === undefined ? null : await this.#stored({ owner: to.owner, id: checkedName(id, "an id") });
    const { decimals, cap } = asset.definition;
    const now = { from: issuerOf(asset), issued: parseTotal(asset.issued, decimals) || null, limit: cap ?? MAX_UNITS };
    // A repetition must state the same issuer and amount as the first call.
    const action: Action = ["takeover", { ...(earlier?.action[0] === "takeover" ? earlier.action[1] : now), to }];
    return this.#instruct(to.owner, id, action, { ...asset, laterIssuer: null });
  }

  /** Throws if an unknown option, such as `from`, names another account than the one that `operations` use. */
  async #refuseOtherAccounts(call: string, names: string[], options: object, operations: Operation[]): Promise<void> {
    for (const [name, value] of Object.entries(options)) {
      if (value === undefined || value === null || names.includes(name)) continue;
      if (name !== "from" && !resemblesAccount(name)) continue;
      const { action } = decodePuts(operations)[0]!;
      const { payer, payee } = paymentOf(action);
      const used = [payer ?? subjectOf(action), name === "from" ? null : payee];
      const named = typeof value === "string" ? await this.#directory.account(value) : null;
      if (named && used.some((account) => account && isSameAccount(account, named))) continue;
      const fault = `${call} has no option '${name}', and would not use the account that it names`;
      throw new TypeError(`${fault}; its options include ${names.join(", ")}`);
    }
  }

  /** The state for a draw. It must be current for an issue, whose guard `submitInstructions` does not renew. */
  async #assetFor(payer: Account): Promise<AssetState> {
    const asset = await this.#asset("cached");
    return mayHaveTakenOver(asset, payer) ? this.#asset("current") : asset;
  }

  #repeatIssue(owner: Owner, id: string, payment: Payment, asset: Guarded): Operation[] {
    // The guard also names the former issuer, so a node cannot invent one and have it debited.
    return this.#instruct(owner, id, ["transfer", payment], { ...asset, laterIssuer: payment.payer });
  }

  #instruct(owner: Owner, id: string | undefined, action: Action, asset: Guarded): Operation[] {
    const key = InstructionId.write({ owner, id: this.#id(id, action) });
    const value = Instruction.write({ asset: this.#name, action });
    return [put(key, value, this.#namespace), ...guards(this.#namespace, this.#name, asset)];
  }

  /** For an `owner` that depends on the issuer. A repetition keeps the owner of the first call. */
  async #instructOnce(owner: Owner, given: string | undefined, action: Action, asset: Guarded): Promise<Operation[]> {
    const id = this.#id(given, action);
    const earlier = (await this.#earlierUses(id, asset)).find((use) => use.action[0] === action[0]);
    return this.#instruct(earlier?.owner ?? owner, id, action, asset);
  }

  async #asIssuer(id: string | undefined, action: Action): Promise<Operation[]> {
    const asset = await this.#asset("current");
    return this.#instructOnce(issuerOf(asset).owner, id, action, asset);
  }

  /**
   * By default, an action that can succeed only once is identified by its content. The others get a random id, or
   * freezing an account for the second time would pass for a repetition.
   */
  #id(given: string | undefined, action: Action): string {
    if (given !== undefined) return checkedName(given, "an id");
    const suffix = ["freeze", "nominate", "takeover", "allow"].includes(action[0])
      ? crypto.getRandomValues(new Uint8Array(16))
      : blake3(Instruction.write({ asset: this.#name, action }), { dkLen: 16 });
    return `${action[0]}-${toHex(suffix)}`;
  }

  /**
   * The instructions of the signer and its organisation with this id, if the asset has been taken over. The id may be
   * unused for the new issuer, so the ledger alone would let a repetition pay twice.
   */
  async #earlierUses(id: string, { laterIssuer }: Guarded) {
    const owners = laterIssuer && this.#client.publicKey ? Object.values(await this.#directory.signer()) : [];
    return (await Promise.all(owners.map((owner) => this.#stored({ owner, id })))).flatMap((use) => use ?? []);
  }

  /**
   * The same issue or forced transfer under this id, if the asset has been taken over. The caller sends that
   * instruction unchanged: the ledger refuses it, and `submitInstructions` then finds the transaction that made it.
   */
  async #earlierPayment(id: string, kind: "transfer" | "order", wanted: Payment, asset: Guarded) {
    const current = asset.laterIssuer;
    if (current === null) return null;
    const isSame = async ({ payer, payee, amount }: Payment, height: string) => {
      if (amount !== wanted.amount || !isSameAccount(payee, wanted.payee)) return false;
      if (isSameAccount(payer, wanted.payer)) return true;
      return kind === "transfer" && this.#reader.wasIssuer(payer, height);
    };
    for (const { owner, action, height } of await this.#earlierUses(id, asset)) {
      if (action[0] === kind && (await isSame(action[1], height))) return { owner, payment: action[1] };
    }
    // The ledger refuses any other signer, and that is the error to show.
    if (this.#client.publicKey && !(await this.#directory.actsFor(current.owner))) return null;
    if (await readInstruction(this.#client, this.#namespace, { owner: current.owner, id })) return null;
    for (const owner of await this.#reader.formerOwners(asset)) {
      const stored = await this.#stored({ owner, id });
      if (stored?.action[0] !== kind) continue;
      const payment = stored.action[1] as Payment;
      if (await isSame(payment, stored.height)) return { owner, payment };
    }
    return null;
  }

  /**
   * The id that the ledger stores. An account with a label has two forms of each id, `ID` and `LABEL:ID`. If it has
   * used only the form of the other scope, that one is taken, so that a repetition does not pay twice.
   */
  async #scopedId(written: string, payer: Account, scope: TransferOptions["idScope"] = "owner"): Promise<string> {
    if (scope !== "owner" && scope !== "account") {
      throw new RangeError(`idScope must be "owner" or "account", not '${scope}'`);
    }
    checkedName(written, "an id");
    if (payer.label === null) return written;
    const labelled = `${payer.label}:${written}`;
    if (scope === "owner" && toBytes(labelled).length > LONGEST_ID_BYTES) return written;
    checkedName(labelled, "with the account's label, an id");
    const [own, other] = scope === "account" ? [labelled, written] : [written, labelled];
    return (await this.#hasPaid(payer, other)) && !(await this.#hasPaid(payer, own)) ? other : own;
  }

  /** Whether `id` is that of a transfer or a hold from this account, in any asset of the namespace. */
  async #hasPaid(payer: Account, id: string): Promise<boolean> {
    const record = await readInstruction(this.#client, this.#namespace, { owner: payer.owner, id });
    if (record === null) return false;
    const { action } = decode(Instruction, fromHex(record.value));
    return ["transfer", "hold"].includes(action[0]) && isSameAccount(paymentOf(action).payer!, payer);
  }

  /**
   * Throws if `payer` is a bare name, and only the other owner of that name has used the id. A member and an
   * organisation have separate ids, so the ledger would pay again after the name has passed from one to the other. The
   * current membership cannot rule that out, because it may no longer list the namesake.
   */
  async #checkNamesake(payer: string | undefined, account: Account, writtenId: string, storedId: string) {
    if (payer === undefined || payer.split("/")[0]!.includes(":")) return;
    const { owner, label } = account;
    const [kind, name] = owner;
    const namesake: Owner = kind === "member" ? ["organisation", name] : ["member", name];
    const forms = label === null ? [writtenId] : [writtenId, `${label}:${writtenId}`];
    for (const id of forms.filter((form) => toBytes(form).length <= LONGEST_ID_BYTES)) {
      // A caller that has only its own part cannot pay as the namesake.
      const theirs = readInstruction(this.#client, this.#namespace, { owner: namesake, id });
      if (!(await unlessForbidden(theirs, null))) continue;
      if (await readInstruction(this.#client, this.#namespace, { owner, id: storedId })) return;
      const cause = `the payer ${name} is ambiguous: ${namesake.join(":")} has already used the id ${id}`;
      throw new RangeError(`${cause}; write member:${name} or organisation:${name}`);
    }
  }

  /**
   * The spender of an earlier draw with this id and payer, so that the id pays once. Otherwise the signer, or its
   * organisation if only that has an allowance.
   */
  async #defaultSpender(id: string, payer: Account): Promise<Owner> {
    const { member, organisation } = await this.#directory.signer();
    for (const owner of [member, organisation]) {
      const action = (await this.#stored({ owner, id: checkedName(id, "an id") }))?.action;
      if (action?.[0] === "draw" && isSameAccount(action[1].payer, payer)) return owner;
    }
    for (const spender of [member, organisation]) {
      const key = allowanceKey(this.#name, { account: payer, spender });
      if (await this.#client.get(key, { namespace: `${this.#namespace}.balance` })) return spender;
    }
    return member;
  }

  async #account(text: string | undefined): Promise<Account> {
    if (text !== undefined) return this.#directory.account(text);
    return { owner: (await this.#directory.signer()).member, label: null };
  }

  async #payment(written: Amount, payer: Account, payee: string, { definition }: Guarded): Promise<Payment> {
    return { payer, amount: parseAmount(written, definition.decimals), payee: await this.#directory.account(payee) };
  }

  async #asset(age: "cached" | "current"): Promise<AssetState> {
    const asset = (await this.#reader[age]()) ?? this.#proposed;
    if (asset) return asset;
    const message = `no asset ${JSON.stringify(this.#name)} is defined in the namespace ${this.#namespace}`;
    throw new UnknownRecord("unknown_asset", message);
  }

  /** The applied instruction with this id, if it is in this asset. */
  async #stored(id: InstructionId) {
    const record = await readInstruction(this.#client, this.#namespace, id);
    if (record === null) return null;
    const { asset, action } = decode(Instruction, fromHex(record.value));
    return asset === this.#name ? { owner: id.owner, action, refunded: record.refunded, ...record.version } : null;
  }

  /** The payment of a hold. The instruction outlives the open hold, so a post or a void can be repeated. */
  async #held(hold: string, payer: string): Promise<Payment> {
    const account = await this.#directory.account(payer);
    const { action } = (await this.#stored({ owner: account.owner, id: checkedName(hold, "a hold's id") })) ?? {};
    if (action?.[0] === "hold" && isSameAccount(action[1].payment.payer, account)) return action[1].payment;
    const [who, id, asset] = [accountText(account), hold, this.#name].map((name) => JSON.stringify(name));
    const labelled = JSON.stringify(`${account.label}:${hold}`);
    const advice = account.label === null ? "" : `; if its id has the scope of the account, write ${labelled}`;
    throw new UnknownRecord("unknown_hold", `${who} has no hold ${id} in ${asset}${advice}`);
  }

  /** The payment of a transfer, a draw or a post, and the sum of its refunds. */
  async #paid(original: InstructionId): Promise<{ paid: Payment; refunded: string }> {
    const { action, refunded } = (await this.#stored(original)) ?? {};
    const isDirect = action?.[0] === "transfer" || action?.[0] === "draw";
    const paid = isDirect ? action[1] : action?.[0] === "post" ? action[1].payment : null;
    if (paid) return { paid, refunded: refunded ?? "0" };
    const [who, id, asset] = [ownerText(original.owner), original.id, this.#name].map((name) => JSON.stringify(name));
    const advice = "use the owner and the id that the statement shows";
    throw new UnknownRecord("unknown_payment", `${who} has no transfer or post ${id} in ${asset}; ${advice}`);
  }
}

function recordOf(allowance: Allowance, decimals: number): Uint8Array {
  if (typeof allowance?.left !== "string" || !/^\d+$/.test(allowance.deadline)) {
    throw new TypeError("replaces must be an item of Asset.allowances()");
  }
  return AllowanceRecord.write({ left: parseTotal(allowance.left, decimals), deadline: BigInt(allowance.deadline) });
}
