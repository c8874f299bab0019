/** Builds the operations of an asset's instructions. */

import { blake3 } from "@noble/hashes/blake3.js";

import { type Amount, parseAmount } from "./amounts.js";
import type { Client } from "./client.js";
import { decode, fromHex, toHex } from "./encoding.js";
import { guards } from "./instructions.js";
import type { Operation } from "./ledger.js";
import { put } from "./operations.js";
import { type Directory, accountText, checkedName, ownerText, segment } from "./owners.js";
import { type Account, type Action, Definition, Instruction, InstructionId, type Owner } from "./records.js";
import { readInstruction } from "./submit.js";

/** An instruction cannot be built, and nothing was sent. */
export class UnknownRecord extends Error {
  override name = "UnknownRecord";
  constructor(
    readonly detail: "unknown_asset" | "unknown_hold",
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

export interface HoldOptions extends PaymentOptions {
  /** A date, or milliseconds since 1970. A retry must have the same deadline. */
  deadline: Date | number;
}

/** A hold is named by its id and its payer's account. `id` is that of the new instruction. */
export interface SettleOptions {
  payer: string;
  id?: string;
}

/**
 * Each method returns an instruction with its guards, for `submitInstructions` or `combine`, and sends nothing. The
 * arguments are those of the same method of `Asset`.
 */
export class AssetOperations {
  readonly #client: Client;
  readonly #directory: Directory;
  readonly #namespace: string;
  readonly #name: string;
  /** The definition in the chain, which never changes. */
  #stored: Definition | undefined;
  /** The last one given to `define`, for instructions in the same transaction. */
  #proposed: Definition | undefined;

  constructor(client: Client, directory: Directory, namespace: string, name: string) {
    [this.#client, this.#directory, this.#namespace, this.#name] = [client, directory, namespace, name];
  }

  async define({ decimals, issuer, cap, id }: DefineOptions): Promise<Operation[]> {
    if (!Number.isInteger(decimals) || decimals < 0 || decimals > 18) {
      throw new RangeError("decimals must be a whole number from 0 to 18");
    }
    const units = cap === undefined ? null : parseAmount(cap, decimals);
    const definition = { issuer: await this.#account(issuer), decimals, cap: units };
    // This names a namespace without the policy, which the guard would refuse without a detail.
    await this.#readDefinition();
    this.#proposed = definition;
    return this.#instruct(definition.issuer.owner, id, ["define", definition], definition);
  }

  async open(account?: string, { id }: { id?: string } = {}): Promise<Operation[]> {
    const opened = await this.#account(account);
    return this.#instruct(opened.owner, id, ["open", opened], await this.#definition());
  }

  async issue(amount: Amount, { payee, id }: Omit<PaymentOptions, "payer">): Promise<Operation[]> {
    const { issuer } = await this.#definition();
    const { payment, definition } = await this.#payment(amount, issuer, payee);
    return this.#instruct(issuer.owner, checkedName(id, "an id"), ["transfer", payment], definition);
  }

  async transfer(amount: Amount, { payer, payee, id }: PaymentOptions): Promise<Operation[]> {
    const { payment, definition } = await this.#payment(amount, await this.#account(payer), payee);
    return this.#instruct(payment.payer.owner, checkedName(id, "an id"), ["transfer", payment], definition);
  }

  async hold(amount: Amount, { payer, payee, id, deadline }: HoldOptions): Promise<Operation[]> {
    const time = deadline?.valueOf();
    if (!Number.isSafeInteger(time) || time < 0) {
      throw new RangeError("a deadline must be a Date, or whole milliseconds since 1970");
    }
    const { payment, definition } = await this.#payment(amount, await this.#account(payer), payee);
    const action: Action = ["hold", { payment, deadline: BigInt(time) }];
    return this.#instruct(payment.payer.owner, checkedName(id, "an id"), action, definition);
  }

  async post(hold: string, { payer, amount, id }: SettleOptions & { amount?: Amount }): Promise<Operation[]> {
    const [definition, payment] = [await this.#definition(), await this.#held(hold, payer)];
    if (amount !== undefined) payment.amount = parseAmount(amount, definition.decimals);
    return this.#instruct(payment.payee.owner, id, ["post", { hold, payment }], definition);
  }

  async void(hold: string, { payer, id }: SettleOptions): Promise<Operation[]> {
    const [definition, held] = [await this.#definition(), await this.#held(hold, payer)];
    // Before the deadline, only the payee's owner may void a hold. Afterwards any writer may, under its own ids.
    const { member, organisation } = await this.#directory.signer();
    const owner = ownerText(held.payee.owner) === ownerText(organisation) ? organisation : member;
    return this.#instruct(owner, id, ["void", { hold, ...held }], definition);
  }

  #instruct(owner: Owner, given: string | undefined, action: Action, definition: Definition): Operation[] {
    const value = Instruction.write({ asset: this.#name, action });
    // The actions without a required id can succeed only once, so their content identifies them.
    const id =
      given === undefined ? `${action[0]}-${toHex(blake3(value, { dkLen: 16 }))}` : checkedName(given, "an id");
    const key = InstructionId.write({ owner, id });
    return [put(key, value, this.#namespace), ...guards(this.#namespace, this.#name, definition)];
  }

  async #account(text: string | undefined): Promise<Account> {
    if (text !== undefined) return this.#directory.account(text);
    return { owner: (await this.#directory.signer()).member, label: null };
  }

  async #payment(written: Amount, payer: Account, payee: string) {
    const definition = await this.#definition();
    const amount = parseAmount(written, definition.decimals);
    return { payment: { payer, payee: await this.#directory.account(payee), amount }, definition };
  }

  async #readDefinition(): Promise<void> {
    if (this.#stored) return;
    const path = `/v1/assets/${segment(this.#namespace)}/${segment(this.#name)}`;
    const found = await this.#client.find<{ definition: string }>(path);
    // Only these bytes are guarded, so the decimal places must come from them.
    if (found) this.#stored = decode(Definition, fromHex(found.definition));
  }

  async #definition(): Promise<Definition> {
    await this.#readDefinition();
    const definition = this.#stored ?? this.#proposed;
    if (definition) return definition;
    const message = `no asset ${JSON.stringify(this.#name)} is defined in the namespace ${this.#namespace}`;
    throw new UnknownRecord("unknown_asset", message);
  }

  /** The payment of a hold. The instruction outlives the open hold, so a post or a void can be repeated. */
  async #held(hold: string, payer: string) {
    const account = await this.#directory.account(payer);
    const stored = await readInstruction(this.#client, this.#namespace, {
      owner: account.owner,
      id: checkedName(hold, "a hold's id"),
    });
    const instruction = stored && decode(Instruction, fromHex(stored.value));
    if (instruction?.asset === this.#name && instruction.action[0] === "hold") {
      const { payment } = instruction.action[1];
      if (accountText(payment.payer) === accountText(account)) return payment;
    }
    const [who, id, asset] = [accountText(account), hold, this.#name].map((name) => JSON.stringify(name));
    throw new UnknownRecord("unknown_hold", `${who} has no hold ${id} in ${asset}`);
  }
}
