/** Verifies the reader's files with the client's verifier, and puts the answer together. */

import { verifyAnyProof } from "../src/any-proof.js";
import { Wrong, toHex } from "../src/encoding.js";
import type { Genesis } from "../src/genesis.js";
import { LONGEST_PROOF } from "../src/proof.js";
import { type Proven, type SenderName, expectWholeReceipt, verifyReceipt } from "../src/receipt.js";
import { verifySender } from "../src/sender.js";
import { LONGEST_TIME_PROOF, TIME_PROOF_VERSION, verifyTime } from "../src/time-proof.js";
import { type WitnessPolicy, verifyCosignatures } from "../src/witnesses.js";
import { type Answer, type Fact, quoted, verdict, visible } from "./answer.js";
import { describeState } from "./state.js";
import { describeTransaction } from "./transaction.js";

export const SLOTS = ["receipt", "document", "cosignatures", "sender", "time"] as const;
export type Slot = (typeof SLOTS)[number];
/** A state proof takes the place of the receipt. */
export type Files = Partial<Record<Slot, File | undefined>>;

/** What the publisher has put into the page. */
export interface Trust {
  genesis: Genesis;
  witnesses: WitnessPolicy | null;
}

type Certification = Pick<Proven, "certified" | "signers" | "recoveries">;

/** A verified receipt or proof. */
interface Evidence extends Certification {
  /** Takes the fingerprint of the reader's document. */
  describe(document: string | null): Answer;
  facts: Fact[];
}

/** The first bytes of the proofs of keys, of a balance and of sharded keys. No UTF-8 text begins with one. */
const PROOF_VERSIONS = [129, 130, 131];
const SENDER_PROOF_VERSION = 160;
/** That of a balance proof, which is the longest file that is read whole. */
const LONGEST_EVIDENCE = 3 * LONGEST_PROOF;

const REFUSALS = {
  unknown: verdict(
    "no",
    "This file is not a receipt",
    "The file chosen as the receipt is damaged, or is something else. Check that you have not swapped your files.",
  ),
  invalid: verdict(
    "no",
    "This receipt could not be confirmed",
    "It is damaged, has been altered, or comes from another network than the one on this page.",
    "Do not rely on it. Ask for a new receipt, and for the name of its network.",
  ),
  sender: verdict(
    "no",
    "The file with the sender’s name does not fit",
    "It is damaged, or belongs to another receipt. Choose the right one, or start again without it.",
  ),
  time: verdict(
    "no",
    "The file with the date does not fit",
    "It is damaged, or belongs to another proof. Choose the right one, or start again without it.",
  ),
  witnesses: verdict(
    "no",
    "The witnesses have not confirmed this receipt",
    "Their signatures are too few, are damaged, or belong to another receipt. Ask for both files again.",
  ),
  unreadable: verdict(
    "no",
    "A file could not be read",
    "It may be a folder, or may have been moved or changed since you chose it. Choose it again.",
  ),
};

/** Ends a check with one of the refusals. */
class Refusal extends Error {
  constructor(
    readonly kind: keyof typeof REFUSALS,
    cause: unknown,
  ) {
    super(cause instanceof Error ? cause.message : String(cause));
  }
}

/** Runs a verifier. Whatever it throws is a refusal of this kind. */
function attempt<T>(kind: Refusal["kind"], verify: () => T): T {
  try {
    return verify();
  } catch (error) {
    throw new Refusal(kind, error);
  }
}

const unreadable = (error: unknown): never => {
  throw new Refusal("unreadable", error);
};

/** Reads one byte more than any verifier accepts, so that a longer file is refused. */
async function read(file: File): Promise<Uint8Array> {
  return new Uint8Array(await file.slice(0, LONGEST_EVIDENCE + 1).arrayBuffer().catch(unreadable));
}

/** Guesses what a dropped file is. A wrong guess ends in a refusal, and the reader can choose again. */
export async function slotOf(file: File): Promise<Slot> {
  if (/\.cosignatures$/i.test(file.name)) return "cosignatures";
  if (/\.sender$/i.test(file.name)) return "sender";
  if (/\.time$/i.test(file.name)) return "time";
  if (/\.(receipt|proof)$/i.test(file.name)) return "receipt";
  try {
    const data = await read(file);
    if (file.size <= LONGEST_EVIDENCE && data[0] === SENDER_PROOF_VERSION) return "sender";
    if (file.size <= LONGEST_TIME_PROOF && data[0] === TIME_PROOF_VERSION) return "time";
    if (file.size > LONGEST_EVIDENCE || !PROOF_VERSIONS.includes(data[0] ?? 0)) expectWholeReceipt(data);
    return "receipt";
  } catch (error) {
    if (error instanceof Wrong || error instanceof Refusal) return "document";
    throw error;
  }
}

/** Never rejects. The document is hashed last, so that a bad receipt is refused at once. */
export async function check(trust: Trust, files: Files, hash: (file: File) => Promise<string>): Promise<Answer> {
  if (!files.receipt) {
    const purpose = "This page then tells you whether the document or payment was recorded, when, and by whom.";
    return verdict("open", files.document ? "Now choose the receipt" : "Choose your receipt and document", purpose);
  }
  const checked: Fact[] = [["Receipt file", quoted(files.receipt.name)]];
  let answer: Answer;
  try {
    const evidence = await verifyEvidence(trust.genesis, files.receipt, files);
    checked.push(...evidence.facts, ...certificationFacts(evidence));
    const cosigners = await verifyWitnesses(trust.witnesses, files.cosignatures, evidence);
    if (cosigners) checked.push(["Witnessed by", cosigners]);
    const document = files.document ? await hash(files.document).catch(unreadable) : null;
    if (files.document && document) {
      checked.unshift(["Your document", quoted(files.document.name)], ["Its fingerprint", document, "code"]);
    }
    answer = evidence.describe(document);
    if (evidence.recoveries.length > 0) answer.paragraphs.push(RECOVERED);
    if (trust.witnesses && !cosigners) answer = withoutWitnesses(answer);
    if (!trust.witnesses && files.cosignatures) answer.paragraphs.push(NO_POLICY);
  } catch (error) {
    const refusal = error instanceof Refusal ? error : new Refusal("invalid", error);
    answer = REFUSALS[refusal.kind];
    checked.push(["Reason", visible(refusal.message)]);
  }
  return { ...answer, sections: [...answer.sections, { heading: "Technical details", groups: [checked] }] };
}

const RECOVERED =
  "The network’s operators have restarted it after an emergency. This answer also relies on their approval of that.";
const NO_POLICY = "The witnesses’ signatures were not checked, because this page knows no witnesses.";

/** A page with a witness policy confirms nothing without cosignatures. */
function withoutWitnesses(answer: Answer): Answer {
  const missing = "This page also needs the signatures of the network’s witnesses, who vouch for its history.";
  if (answer.tone === "no") return answer;
  if (answer.tone === "open") return { ...answer, paragraphs: [...answer.paragraphs, missing] };
  const advice = "They are in a file that ends in .cosignatures. If you have none, ask for it.";
  return verdict("open", "Now choose the witnesses’ signatures", missing, advice);
}

async function verifyEvidence(genesis: Genesis, file: File, { sender, time }: Files): Promise<Evidence> {
  const data = await read(file);
  if (PROOF_VERSIONS.includes(data[0] ?? 0)) {
    const state = attempt("invalid", () => verifyAnyProof(data, genesis));
    if (sender) throw new Refusal("sender", "a state proof has no sender");
    const timeProof = time && (await read(time));
    const period = timeProof ? attempt("time", () => verifyTime(timeProof, state)) : null;
    const facts: Fact[] = [["State", `After block ${state.height}`]];
    return { ...state, facts, describe: (document) => describeState(state, document, period) };
  }
  attempt("unknown", () => expectWholeReceipt(data));
  const proven = attempt("invalid", () => verifyReceipt(data, genesis));
  if (time) throw new Refusal("time", "only a state proof has a time proof");
  const senderProof = sender && (await read(sender));
  const name = senderProof ? attempt("sender", () => verifySender(senderProof, proven, genesis)) : proven.senderName;
  const facts: Fact[] = [
    ["Transaction", toHex(proven.transaction.id), "code"],
    ["Place", `Block ${proven.height}, position ${proven.position}`],
    ["Sender’s key", toHex(proven.transaction.body.sender), "code"],
  ];
  if (name) facts.push(["Sender’s name", `As given in block ${name.height}`]);
  return { ...proven, facts, describe: (document) => describeTransaction(proven, document, senderText(name)) };
}

/** Says as much as "Naming the sender" in section 18 of `ledger/FORMAT.md` allows. */
function senderText(proven: SenderName | null): string {
  if (proven === null) return "The receipt does not prove a name. Ask for the file that ends in .sender.";
  const name = `${quoted(proven.name)} of the organisation ${quoted(proven.organisation)}`;
  if (proven.atTransaction) return name;
  const when = proven.source === "genesis" ? "when the network was founded" : "at another time";
  return `Someone whose signing key belonged to ${name} ${when}. The name at the time of sending is not proven.`;
}

/** The names of the witnesses that have cosigned. Null if the policy or the cosignatures are missing. */
async function verifyWitnesses(policy: WitnessPolicy | null, file: File | undefined, { certified }: Certification) {
  if (!policy || !file) return null;
  const data = await read(file);
  const names = attempt("witnesses", () => verifyCosignatures(data, policy, certified)).map(({ name }) => quoted(name));
  return `${names.join(", ")} (${names.length} of ${policy.witnesses.length}; ${policy.threshold} needed)`;
}

function certificationFacts({ certified, signers, recoveries }: Certification): Fact[] {
  const facts: Fact[] = [["Signed by", `${signers.map(quoted).join(", ")}, in block ${certified.header.height}`]];
  return recoveries.length > 0 ? [...facts, ["Forced recovery", `In block ${recoveries.join(", ")}`]] : facts;
}
