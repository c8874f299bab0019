/** Words for what a verified receipt proves. A document matches by the rule of `quipu receipt verify --file`. */

import { Wrong, decode, toHex } from "../src/encoding.js";
import { SYSTEM_NAMESPACE, instructionsIn, isPayment } from "../src/instructions.js";
import type { Operation } from "../src/ledger.js";
import { toData } from "../src/operations.js";
import type { Proven } from "../src/receipt.js";
import type { Instruction } from "../src/responses.js";
import { Step } from "../src/steps.js";
import { type Answer, type Fact, entryName, quoted, timeText, verdict, visible } from "./answer.js";
import { describeAttestation } from "./attestation.js";
import { contentFact, judgeDocument } from "./document.js";
import { records } from "./spelling.js";

/** A put or a delete, and the id of the network on which it takes effect. */
interface Write {
  network: string;
  namespace: string;
  key: Uint8Array;
  /** Null for a delete. */
  value: Uint8Array | null;
  instruction: Instruction | undefined;
}

const FAILURES = {
  expired: "It arrived too late. If it was also sent earlier, that attempt has a receipt of its own.",
  duplicate: "It repeated an earlier request. Ask for the receipt of that one.",
  expiry_too_far: "Its deadline was further ahead than the network allows.",
  unknown_member: "Its sender was not a member of the network.",
  not_permitted: "Its sender was not allowed to make this change.",
  requirement_failed: "One of its conditions, or a rule of the network, was not met.",
};

/** `document` is the fingerprint of the reader's document. `sender` says who sent the transaction. */
export function describeTransaction(proven: Proven, document: string | null, sender: string): Answer {
  const { network, operations, memo } = proven.transaction.body;
  const [, failure] = proven.outcome;
  const step = intentStep(operations);
  const facts: Fact[] = [
    ["When", `No later than ${timeText(proven.certified.header.time)}, by the network’s clock`],
    // Any member can send a step. It is the intent's signers who asked for its writes.
    [step ? "Passed on by" : "Sent by", sender],
  ];
  if (memo.length > 0) facts.push(["Sender’s note", quoted(memo)]);
  if (failure !== null) {
    const refused = "The receipt is genuine, but it does not show that anything was recorded or paid.";
    const answer = verdict("no", "This request was refused, and had no effect", refused, FAILURES[failure[0]]);
    return { ...answer, sections: [{ heading: "The refused request", groups: [facts] }] };
  }
  if (step && !isCommit(step)) {
    const partial = "It is genuine, but it is for a joint request that was called off or had not been completed.";
    const answer = verdict("no", "This receipt shows no completed record or payment", partial);
    return { ...answer, sections: [{ heading: "The step", groups: [facts] }] };
  }
  if (operations.every(([kind]) => kind === "require")) return describeAttestation(proven, document, facts.slice(1));

  const here = toHex(network);
  const legs = step?.[0] === "decide" || step?.[0] === "finish" ? step[1].intent.legs : [];
  const parts = [...legs, { network, operations }];
  const writes = lastWrites(parts).filter(({ namespace }) => !step || namespace !== SYSTEM_NAMESPACE);
  const describe = (write: Write): Fact[] => {
    const facts = write.instruction ? instructionFacts(write.instruction) : writeFacts(write);
    return write.network === here ? facts : [...facts, ["Kept by network", write.network, "code"]];
  };

  const match = writes.find(({ value }) => document !== null && value !== null && records(value, document));
  const values = writes.flatMap(({ value }) => (value === null ? [] : [toData(value)]));
  const answer = judgeDocument("receipt", values, document) ?? judgeEntries(writes);
  if (match && writes.length > 1) {
    answer.paragraphs.push("The receipt also covers other entries. They are listed below, and were not checked.");
  }
  if (match && match.network !== here) {
    answer.paragraphs.push("This network confirmed the entry as part of a joint request. Another network keeps it.");
  }
  // The one entry that the verdict is about comes first, and the others last.
  const subject = match ?? (writes.length === 1 ? writes[0] : undefined);
  const heading = answer.tone === "no" ? "What the receipt is for instead" : "What was recorded";
  answer.sections.push({ heading, groups: [[...(subject ? describe(subject) : []), ...facts]] });
  const others = writes.filter((write) => write !== subject);
  if (others.length > 0) {
    const heading = match ? "Other entries in this receipt" : "The entries in this receipt";
    answer.sections.push({ heading, groups: others.map(describe) });
  }
  return answer;
}

/** The verdict on a receipt that is about no document. */
function judgeEntries(writes: Write[]): Answer {
  const instruction = writes[0]?.instruction;
  if (writes.length > 1) {
    const several = `It covers ${writes.length} entries. Look for yours in the list below.`;
    return verdict("open", "This receipt is for several entries", `The receipt is genuine. ${several}`);
  }
  if (instruction && isPayment(instruction)) {
    const compare = "Check that the amount, the recipient and the issuer below are the ones that you expect.";
    return verdict("yes", "This payment was made", `The receipt is genuine. ${compare}`);
  }
  if (writes[0]?.value === null) {
    return verdict("open", "This receipt is for a removal", "It is genuine, but records no document or payment.");
  }
  return verdict("open", "This receipt is not for a document or a payment", "It is genuine. See its entry below.");
}

/** The step of an intent that the operations carry, by section 23 of `ledger/FORMAT.md`. */
function intentStep([first]: Operation[]): Step | null {
  if (first?.[0] !== "put" || first[1].namespace !== SYSTEM_NAMESPACE) return null;
  if (!new TextDecoder().decode(first[1].key).startsWith("step/")) return null;
  try {
    const step = decode(Step, first[1].value);
    return ["execute", "prepare", "refuse", "decide", "finish"].includes(step[0]) ? step : null;
  } catch (error) {
    if (error instanceof Wrong) return null;
    throw error;
  }
}

/** Whether an applied step proves its intent's commit. Administrators can force a finish on their own ledger alone. */
function isCommit([kind, step]: Step): boolean {
  if (kind === "finish") return step.decision === "commit" && step.authority[0] !== "request";
  return kind === "execute" || (kind === "decide" && step.decision === "commit");
}

/** The last write of each key. A value that the same transaction overwrote or deleted was never in the state. */
function lastWrites(parts: { network: Uint8Array; operations: Operation[] }[]): Write[] {
  const writes = new Map<string, Write>();
  for (const part of parts) {
    const network = toHex(part.network);
    // Without its guards, a put may be ordinary data that only looks like an instruction.
    const instructions = instructionsIn(part.operations).filter(({ issuer }) => issuer !== null);
    for (const [index, [kind, operation]] of part.operations.entries()) {
      if (kind === "require") continue;
      const { namespace, key } = operation;
      const value = kind === "put" ? operation.value : null;
      const instruction = instructions.find(({ operation }) => Number(operation) === index);
      writes.set(`${network} ${namespace} ${toHex(key)}`, { network, namespace, key, value, instruction });
    }
  }
  return [...writes.values()];
}

function writeFacts({ namespace, key, value }: Write): Fact[] {
  const name = entryName(namespace, key);
  return value === null ? [["Removed entry", name]] : [["Entry", name], contentFact(toData(value))];
}

function instructionFacts(instruction: Instruction): Fact[] {
  const { kind, amount, asset, from, to, issuer, namespace, id, text } = instruction;
  if (!isPayment(instruction)) return [["Not a payment", visible(text)]];
  const facts: Fact[] = [
    ["Amount", `${amount} ${quoted(asset)}`],
    ["From", quoted(from!)],
    ["To", quoted(to!)],
    ["Issuer", `${quoted(issuer!)}, in ${quoted(namespace)}`],
    ["Reference", quoted(id)],
  ];
  return kind === "transfer" ? facts : [...facts, ["Kind of payment", visible(text)]];
}
