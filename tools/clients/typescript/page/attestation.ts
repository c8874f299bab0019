/** Words for the receipt of a transaction that only requires values, as `quipu get --receipt` saves it. */

import { formatAmount } from "../src/amounts.js";
import { SYSTEM_NAMESPACE, decoded, guardedAssets, guards, identity } from "../src/instructions.js";
import type { Operation } from "../src/ledger.js";
import { toBytes, toData } from "../src/operations.js";
import { accountText } from "../src/owners.js";
import type { Proven } from "../src/receipt.js";
import { Balance, RecordKey } from "../src/records.js";
import { type Answer, type Fact, entryName, quoted, timeText, verdict } from "./answer.js";
import { contentFact, judgeDocument } from "./document.js";
import { records } from "./spelling.js";

type Requirement = Extract<Operation, ["require", unknown]>[1];

const BALANCE_SUFFIX = ".balance";

/** `proven` is applied, and writes nothing. `facts` are those about its sender. */
export function describeAttestation(proven: Proven, document: string | null, facts: Fact[]): Answer {
  const { operations, expires_at: expiry } = proven.transaction.body;
  const required = operations.flatMap(([kind, operation]) => (kind === "require" ? [operation] : []));
  const balances = required.map((requirement) => balanceOf(requirement, operations));
  const shardGuards = required.map(({ namespace }) => shardGuard(namespace));
  const given = new Set(operations.map(identity));
  const explained = new Set([...balances.flatMap((balance) => balance?.guards.map(identity) ?? []), ...shardGuards]);
  const groups = required.flatMap((requirement, index) => {
    if (explained.has(identity(["require", requirement]))) return [];
    return [balances[index]?.facts ?? entryFacts(requirement, given.has(shardGuards[index]!))];
  });
  // A receipt can be fetched again with a much later certificate, but its transaction cannot run after its expiry.
  const { time } = proven.certified.header;
  const when: Fact = ["As of", `One moment, no later than ${timeText(expiry < time ? expiry : time)}`];
  const advice = "It is genuine. Check below what it is about. Things may have changed since.";
  const headline = groups.length > 1 ? "what several entries held" : subject(required, balances.some(Boolean));
  const alone = verdict("open", `This receipt shows ${headline}`, advice);
  const answer = document === null ? alone : judge(required, document);
  answer.sections.push({ heading: "What the receipt shows", groups: [[when], ...groups, facts] });
  return answer;
}

/** Like `quipu receipt verify --file`, the page confirms only a document that the transaction itself has stored. */
function judge(required: Requirement[], document: string): Answer {
  const values = required.flatMap(({ condition }) => (condition[0] === "value" ? [condition[1]] : []));
  if (!values.some((value) => records(value, document))) return judgeDocument("receipt", values.map(toData), document)!;
  const advice = "The receipt is genuine, and the document is unchanged. It does not show who recorded it, or when.";
  return verdict("open", "An entry held this exact document", advice);
}

/** The identity of the condition that a namespace is sharded. */
function shardGuard(namespace: string): string {
  const key = toBytes(`shard/${namespace}`);
  return identity(["require", { namespace: SYSTEM_NAMESPACE, key, condition: ["present", null] }]);
}

function subject([first]: Requirement[], isAccount: boolean): string {
  const isAbsent = first?.condition[0] === "absent";
  if (isAccount) return isAbsent ? "that an account was not open" : "the balance of an account";
  return isAbsent ? "that an entry did not exist" : "what an entry held";
}

/** A shard stores a key after the two bytes of its bucket. Anywhere else, those would be a part of the key. */
function entryFacts({ namespace, key, condition }: Requirement, isSharded: boolean): Fact[] {
  const name = entryName(namespace, isSharded ? key.subarray(2) : key);
  if (condition[0] === "absent") return [["Missing entry", name]];
  if (condition[0] === "value") return [["Entry", name], contentFact(toData(condition[1]))];
  return [["Existing entry", name]];
}

/** The facts of a required balance, and the guards that make it one. Null for any other requirement. */
function balanceOf({ namespace: companion, key, condition }: Requirement, operations: Operation[]) {
  const record = companion.endsWith(BALANCE_SUFFIX) ? decoded(RecordKey, key) : null;
  if (record?.[0] !== "account") return null;
  const namespace = companion.slice(0, -BALANCE_SUFFIX.length);
  const { account, asset } = record[1];
  const guarded = guardedAssets(operations)({ namespace, asset });
  const balance = condition[0] === "value" ? decoded(Balance, condition[1]) : null;
  if (!guarded || !(balance || condition[0] === "absent")) return null;
  const { issuer, decimals } = guarded.definition;
  const amount = (units: bigint): string => `${formatAmount(units, decimals)} ${quoted(asset)}`;
  const facts: Fact[] = [
    [balance ? "Account" : "Missing account", `${quoted(accountText(account))}, for ${quoted(asset)}`],
    ["First issuer", `${quoted(accountText(issuer))}, in ${quoted(namespace)}`],
  ];
  if (balance) facts.push(["Available", amount(balance.available)], ["On hold", amount(balance.held)]);
  return { facts, guards: guards(namespace, asset, guarded) };
}
