/**
 * Asset instructions as operations, their guards, and what a receipt proves about them. Nothing here needs a node.
 *
 * An instruction has its amount in the smallest unit, and the same bytes could be put into an ordinary namespace. Two
 * `require` operations, the guards, therefore state the namespace's policy and the asset's definition.
 */

import { formatAmount } from "./amounts.js";
import { type Kind, Wrong, decode, same, toHex } from "./encoding.js";
import { type MembershipBlock, Operation } from "./ledger.js";
import { checkedOperations, require } from "./operations.js";
import { accountText, ownerText } from "./owners.js";
import { type Trusted, verifyReceipt } from "./receipt.js";
import * as records from "./records.js";
import type { Instruction } from "./responses.js";

export const SYSTEM_NAMESPACE = "quipu.system";
export const ASSETS_POLICY = records.Policy.write("assets");
/** Control characters, line separators and bidirectional controls would let a name imitate the text around it. */
const UNSAFE = /[\p{Cc}\u200e\u200f\u2028-\u202e\u2066-\u2069]/gu;

/** The key of an asset's definition in the companion namespace. */
export const assetKey = (asset: string): Uint8Array => records.RecordKey.write(["asset", asset]);

/** A string that is equal for equal operations. */
export const identity = (operation: Operation): string => toHex(Operation.write(operation));

const policyGuard = (namespace: string) => require(`policy/${namespace}`, { value: ASSETS_POLICY }, SYSTEM_NAMESPACE);

export function guards(namespace: string, asset: string, definition: records.Definition): Operation[] {
  const value = records.Definition.write(definition);
  return [policyGuard(namespace), require(assetKey(asset), { value }, `${namespace}.balance`)];
}

/**
 * Joins operations, and arrays of them, into one transaction. Each guard comes once, at the end, so that a refusal
 * names the instruction that caused it.
 */
export function combine(...parts: (Operation | Operation[])[]): Operation[] {
  const operations = parts.flatMap((part, index) => checkedOperations(part, `part ${index}`));
  const definitionOf = guardedDefinitions(operations);
  const found = decodePuts(operations).flatMap((put) => {
    const definition = definitionOf(put);
    return definition ? guards(put.namespace, put.asset, definition) : [];
  });
  const unique = new Map(found.map((guard) => [identity(guard), guard]));
  const isGuard = (operation: Operation) => operation[0] === "require" && unique.has(identity(operation));
  return [...operations.filter((operation) => !isGuard(operation)), ...unique.values()];
}

/** A put that decodes as an instruction. */
export interface InstructionPut {
  operation: number;
  namespace: string;
  id: records.InstructionId;
  asset: string;
  action: records.Action;
  value: Uint8Array;
}

export function decodePuts(operations: Operation[]): InstructionPut[] {
  return operations.flatMap(([kind, put], operation) => {
    if (kind !== "put") return [];
    const id = decoded(records.InstructionId, put.key);
    const instruction = id && decoded(records.Instruction, put.value);
    return id && instruction ? [{ operation, namespace: put.namespace, id, ...instruction, value: put.value }] : [];
  });
}

/** The payer, the payee and the amount, as far as the action has them. */
export function paymentOf([kind, content]: records.Action): Partial<records.Payment> {
  if (kind === "define" || kind === "open") return {};
  return kind === "transfer" || kind === "void" ? content : content.payment;
}

function decoded<T>(kind: Kind<T>, data: Uint8Array): T | null {
  try {
    return decode(kind, data);
  } catch (error) {
    if (error instanceof Wrong) return null;
    throw error;
  }
}

/** Returns a function that gives the definition of a put's asset, if the transaction has both guards. */
function guardedDefinitions(operations: Operation[]): (put: InstructionPut) => records.Definition | null {
  const required = operations.flatMap(([kind, operation]) =>
    kind === "require" && operation.condition[0] === "value" ? [{ ...operation, value: operation.condition[1] }] : [],
  );
  const valuesOf = (namespace: string, key: Uint8Array) =>
    required.filter((found) => found.namespace === namespace && same(found.key, key)).map(({ value }) => value);
  return ({ namespace, asset }) => {
    const policies = valuesOf(SYSTEM_NAMESPACE, policyGuard(namespace)[1].key);
    if (!policies.some((policy) => same(policy, ASSETS_POLICY))) return null;
    const values = valuesOf(`${namespace}.balance`, assetKey(asset));
    return values.map((value) => decoded(records.Definition, value)).find(Boolean) ?? null;
  };
}

/**
 * The puts that decode as instructions. This says what they ask for, not that they took effect. Without both guards,
 * `amount`, `decimals` and `issuer` are null: the put may be ordinary data.
 */
export function instructionsIn(operations: Operation[]): Instruction[] {
  const definitionOf = guardedDefinitions(operations);
  return decodePuts(operations).map((put) => describe(put, definitionOf(put)));
}

function describe(put: InstructionPut, definition: records.Definition | null): Instruction {
  const [kind, content] = put.action;
  const { payer, payee, amount } = paymentOf(put.action);
  const account = kind === "define" ? content.issuer : kind === "open" ? content : null;
  const fields = {
    operation: String(put.operation),
    namespace: put.namespace,
    owner: ownerText(put.id.owner),
    id: put.id.id,
    kind,
    asset: put.asset,
    account: account && accountText(account),
    from: payer ? accountText(payer) : null,
    to: payee ? accountText(payee) : null,
    amount: amount && definition ? formatAmount(amount, definition.decimals) : null,
    units: amount ? String(amount) : null,
    deadline: kind === "hold" ? String(content.deadline) : null,
    hold: kind === "post" || kind === "void" ? content.hold : null,
    decimals: definition && String(definition.decimals),
    issuer: definition && accountText(definition.issuer),
    cap: kind === "define" && content.cap ? formatAmount(content.cap, content.decimals) : null,
  };
  const unguarded = "; the transaction does not show that this namespace enforces assets";
  const basis = fields.issuer ? `, issuer ${quoted(fields.issuer)}` : unguarded;
  const text = `${words(put.action, fields)} (id ${quoted(fields.id)}, namespace ${put.namespace}${basis})`;
  return { ...fields, text };
}

/** Quotes a name unless it is one plain word, so that it cannot imitate the rest of a sentence. */
function quoted(name: string): string {
  if (/^[\w.:/-]*$/.test(name)) return name;
  return `"${name.replace(/["\\]/g, "\\$&").replace(UNSAFE, (found) => `\\u{${found.charCodeAt(0).toString(16)}}`)}"`;
}

function words([kind, content]: records.Action, fields: Omit<Instruction, "text">): string {
  const amount = fields.amount ?? `${fields.units} of the smallest unit of`;
  const names = [fields.asset, fields.account, fields.from, fields.to, fields.hold];
  const [asset, account, from, to, hold] = names.map((name) => quoted(name ?? ""));
  const route = `${asset} from ${from} to ${to}`;
  switch (kind) {
    case "define": {
      const cap = fields.cap ? ` and a cap of ${fields.cap}` : "";
      return `definition of ${asset} with ${content.decimals} decimal places${cap}`;
    }
    case "open":
      return `opening of the account ${account} in ${asset}`;
    case "transfer":
      return `${fields.from === fields.issuer ? "issue" : "payment"} of ${amount} ${route}`;
    case "hold":
      return `hold of ${amount} ${route}, not yet paid`;
    case "post":
      return `payment of ${amount} ${route} out of the hold ${hold}`;
    case "void":
      return `release of the hold ${hold} in ${route}, without payment`;
  }
}

export const isPayment = ({ kind }: Instruction): boolean => kind === "transfer" || kind === "post";

/** What a receipt proves about assets. */
export interface ProvenPayments {
  id: string;
  height: bigint;
  applied: boolean;
  /** The transfers and posts that are proven to have paid. */
  payments: Instruction[];
  /** All that the transaction asked for, proven or not. */
  instructions: Instruction[];
  /** In words, with one line for each instruction. */
  text: string;
}

/**
 * Verifies a receipt like `verifyReceipt`, and says what it proves to have been paid. Any writer can define an asset,
 * so check the `namespace`, `asset` and `issuer` of a payment, besides `to`.
 */
export function verifyPayments(receipt: Uint8Array, zero: MembershipBlock, trust?: Trusted): ProvenPayments {
  const { transaction, outcome, height } = verifyReceipt(receipt, zero, trust);
  const applied = outcome[0] === "applied";
  const instructions = instructionsIn(transaction.body.operations);
  const payments = instructions.filter((found) => applied && found.issuer !== null && isPayment(found));
  const verdict = ({ issuer }: Instruction) =>
    !applied ? "refused, without effect" : issuer ? "proven" : "not proven";
  const lines = instructions.map((instruction) => `${verdict(instruction)}: ${instruction.text}`);
  const text = lines.join("\n") || "the transaction has no asset instruction";
  return { id: toHex(transaction.id), height, applied, payments, instructions, text };
}
