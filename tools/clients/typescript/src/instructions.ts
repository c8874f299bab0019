/**
 * Asset instructions as operations, their guards, and what a receipt proves about them. Nothing here needs a node.
 *
 * An instruction has its amount in the smallest unit, and the same bytes could be put into an ordinary namespace. Two
 * `require` operations, the guards, therefore state the namespace's policy and the asset's definition. If the asset
 * has been taken over, a third guard states its current issuer.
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

/** The key of the current issuer. It is absent until the asset is taken over. */
export const issuerKey = (asset: string): Uint8Array => records.RecordKey.write(["issuer", asset]);

export const allowanceKey = (asset: string, parties: { account: records.Account; spender: records.Owner }) =>
  records.RecordKey.write(["allowance", { ...parties, asset }]);

/** A string that is equal for equal operations. */
export const identity = (operation: Operation): string => toHex(Operation.write(operation));

const policyGuard = (namespace: string) => require(`policy/${namespace}`, { value: ASSETS_POLICY }, SYSTEM_NAMESPACE);

/** What the guards state about an asset. */
export interface Guarded {
  definition: records.Definition;
  /** The account that has taken the asset over. */
  laterIssuer: records.Account | null;
}

export const issuerOf = ({ definition, laterIssuer }: Guarded): records.Account => laterIssuer ?? definition.issuer;

export function issuerGuard(namespace: string, asset: string, issuer: records.Account): Operation {
  return require(issuerKey(asset), { value: records.Account.write(issuer) }, `${namespace}.balance`);
}

export function guards(namespace: string, asset: string, { definition, laterIssuer }: Guarded): Operation[] {
  const value = records.Definition.write(definition);
  const issuer = laterIssuer ? [issuerGuard(namespace, asset, laterIssuer)] : [];
  return [policyGuard(namespace), require(assetKey(asset), { value }, `${namespace}.balance`), ...issuer];
}

/** The account that `operation` states, if it is an issuer guard for the asset of `put`. */
export function guardedIssuer([kind, operation]: Operation, put: InstructionPut): records.Account | null {
  if (kind !== "require" || operation.condition[0] !== "value") return null;
  const isGuard = operation.namespace === `${put.namespace}.balance` && same(operation.key, issuerKey(put.asset));
  return isGuard ? decoded(records.Account, operation.condition[1]) : null;
}

/**
 * Joins operations, and arrays of them, into one transaction. Each guard comes once, at the end, so that a refusal
 * names the instruction that caused it. A take-over changes the issuer, so its asset gets no issuer guard.
 */
export function combine(...parts: (Operation | Operation[])[]): Operation[] {
  const given = parts.flatMap((part, index) => checkedOperations(part, `part ${index}`));
  const puts = decodePuts(given);
  const takeovers = puts.filter(({ action }) => action[0] === "takeover");
  const operations = given.filter((operation) => !takeovers.some((put) => guardedIssuer(operation, put)));
  const guardedOf = guardedAssets(operations);
  const found = puts.flatMap((put) => {
    const guarded = guardedOf(put);
    return guarded ? guards(put.namespace, put.asset, guarded) : [];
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
  if (kind === "transfer" || kind === "void" || kind === "order" || kind === "draw") return content;
  if (kind === "allow" && content.grant) return { amount: content.grant.limit };
  if (kind === "hold" || kind === "post" || kind === "refund") return content.payment;
  if (kind !== "takeover") return {};
  return { payer: content.to, payee: content.from, ...(content.issued !== null && { amount: content.issued }) };
}

/** The one account of an action that moves no money. */
export function subjectOf([kind, content]: records.Action): records.Account | null {
  if (kind === "open" || kind === "close" || kind === "nominate") return content;
  return kind === "define" ? content.issuer : kind === "freeze" || kind === "allow" ? content.account : null;
}

/** The HTTP API's name for an action. */
function kindOf([kind, content]: records.Action): Instruction["kind"] {
  if (kind === "freeze" && content.status === null) return "unfreeze";
  if (kind === "allow" && content.grant === null) return "revoke";
  return kind === "draw" ? "transfer" : kind;
}

/** The protocol level that the action needs. Only those of level 1 can be part of an intent. */
export function levelOf({ action: [kind] }: InstructionPut): number {
  if (kind === "allow" || kind === "draw") return 6;
  return ["freeze", "order", "close", "refund", "nominate", "takeover"].includes(kind) ? 4 : 1;
}

/** Whether the operation is a condition on the allowance that `put` writes. */
export function isReplacedBy([kind, { namespace, key }]: Operation, put: InstructionPut): boolean {
  if (kind !== "require" || put.action[0] !== "allow") return false;
  return namespace === `${put.namespace}.balance` && same(key, allowanceKey(put.asset, put.action[1]));
}

export function decoded<T>(kind: Kind<T>, data: Uint8Array): T | null {
  try {
    return decode(kind, data);
  } catch (error) {
    if (error instanceof Wrong) return null;
    throw error;
  }
}

/** Returns a function that gives what the guards state about a put's asset, if the first two are present. */
export function guardedAssets(
  operations: Operation[],
): (put: Pick<InstructionPut, "namespace" | "asset">) => Guarded | null {
  const required = operations.flatMap(([kind, operation]) =>
    kind === "require" && operation.condition[0] === "value" ? [{ ...operation, value: operation.condition[1] }] : [],
  );
  const valuesOf = (namespace: string, key: Uint8Array) =>
    required.filter((found) => found.namespace === namespace && same(found.key, key)).map(({ value }) => value);
  return ({ namespace, asset }) => {
    const policies = valuesOf(SYSTEM_NAMESPACE, policyGuard(namespace)[1].key);
    if (!policies.some((policy) => same(policy, ASSETS_POLICY))) return null;
    const first = <T>(kind: Kind<T>, key: Uint8Array) =>
      valuesOf(`${namespace}.balance`, key).reduce<T | null>((found, value) => found ?? decoded(kind, value), null);
    const definition = first(records.Definition, assetKey(asset));
    return definition && { definition, laterIssuer: first(records.Account, issuerKey(asset)) };
  };
}

/**
 * The puts that decode as instructions. This says what they ask for, not that they took effect. Without both guards,
 * `amount`, `decimals` and `issuer` are null: the put may be ordinary data.
 */
export function instructionsIn(operations: Operation[]): Instruction[] {
  const guardedOf = guardedAssets(operations);
  return decodePuts(operations).map((put) => describe(put, guardedOf(put)));
}

function describe(put: InstructionPut, guarded: Guarded | null): Instruction {
  const [kind, content] = put.action;
  const { payer, payee, amount } = paymentOf(put.action);
  const [account, definition] = [subjectOf(put.action), guarded && guarded.definition];
  const fields: Omit<Instruction, "text"> = {
    operation: String(put.operation),
    namespace: put.namespace,
    owner: ownerText(put.id.owner),
    id: put.id.id,
    kind: kindOf(put.action),
    asset: put.asset,
    account: account && accountText(account),
    from: payer ? accountText(payer) : null,
    to: payee ? accountText(payee) : null,
    amount: amount && definition ? formatAmount(amount, definition.decimals) : null,
    units: amount ? String(amount) : null,
    deadline: kind === "hold" ? String(content.deadline) : null,
    hold: kind === "post" || kind === "void" ? content.hold : null,
    decimals: definition && String(definition.decimals),
    issuer: guarded && accountText(kind === "takeover" ? content.from : issuerOf(guarded)),
    cap: kind === "define" && content.cap ? formatAmount(content.cap, content.decimals) : null,
    ...(kind === "freeze" && { status: content.status ?? "active" }),
    ...(kind === "close" && { status: "closed" }),
    ...(kind === "refund" && { original: content.original.id, original_owner: ownerText(content.original.owner) }),
    ...(kind === "allow" && { spender: ownerText(content.spender) }),
    ...(kind === "allow" && content.grant && { deadline: String(content.grant.deadline) }),
    ...(kind === "draw" && { spender: ownerText(put.id.owner) }),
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
  const units = BigInt(fields.units ?? 0);
  const amount = fields.decimals ? formatAmount(units, Number(fields.decimals)) : `${units} of the smallest unit of`;
  const names = [fields.asset, fields.account, fields.from, fields.to, fields.hold, fields.spender];
  const [asset, account, from, to, hold, spender] = names.map((name) => quoted(name ?? ""));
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
    case "freeze": {
      const changes = { frozen: "freezing of", debits_frozen: "freezing of debits from", active: "unfreezing of" };
      return `${changes[content.status ?? "active"]} the account ${account} in ${asset}`;
    }
    case "order":
      return `payment of ${amount} ${route}, ordered by the issuer`;
    case "close":
      return `closing of the account ${account} in ${asset}`;
    case "refund":
      return `refund of ${amount} ${route} for the payment ${quoted(content.original.id)}`;
    case "nominate":
      if (content === null) return `withdrawal of the nomination of an issuer of ${asset}`;
      return `nomination of ${account} as the issuer of ${asset}`;
    case "takeover":
      return `change of the issuer from ${to} to ${from}, with ${amount} ${asset} issued`;
    case "allow": {
      const change = content.grant ? `allowance of ${amount}` : "revocation of the allowance in";
      return `${change} ${asset} for ${spender} on the account ${account}`;
    }
    case "draw":
      return `payment of ${amount} ${route}, drawn by ${spender}`;
  }
}

export const isPayment = ({ kind, units }: Instruction): boolean =>
  ["transfer", "post", "order", "refund", "takeover"].includes(kind) && units !== null;

/** What a receipt proves about assets. */
export interface ProvenPayments {
  id: string;
  height: bigint;
  applied: boolean;
  /** The transfers, posts, orders, refunds and take-overs that are proven to have paid. */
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
