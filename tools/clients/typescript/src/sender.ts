/** Sender proofs, which name a key that block 0 does not list. See section 18 of `ledger/FORMAT.md`. */

import {
  about,
  blob,
  decode,
  expect,
  fixed,
  only,
  option,
  same,
  structure,
  toHex,
  u64,
  u8,
  variants,
} from "./encoding.js";
import { SYSTEM_NAMESPACE } from "./instructions.js";
import { type MembershipBlock, readMembershipBlock } from "./ledger.js";
import { checkedBytes, toBytes } from "./operations.js";
import { verifyProof } from "./proof.js";
import { type Proven, type SenderName, type Trusted, listedName, verifyReceipt } from "./receipt.js";
import { Name } from "./records.js";

const SENDER_PROOF_VERSION = 160;
const LONGEST_SENDER_PROOF = 3 * 2 ** 20 + 16;
const STEP_PREFIX = toBytes("step/");
const EDIT_STEP = 8;

const SenderProof = structure({
  version: only(u8, (version) => version === SENDER_PROOF_VERSION, "a version"),
  content: variants({ listed: blob, edit: blob, record: blob }),
});
/** Section 33. */
const EditStep = structure({
  variant: u8,
  organisation: Name,
  before: u64,
  name: Name,
  listed: fixed(32),
  new: option(structure({ key: fixed(32), consent: fixed(64) })),
});
const SignerRecord = structure({ name: Name, organisation: Name, consent: fixed(64) });

/**
 * Names the sender of a verified receipt by the file `RECEIPT.sender` that `quipu receipt get` writes. Pass the `zero`
 * and `trust` with which the receipt was verified. Throws `Wrong` if the file does not prove a name for this sender.
 */
export function verifySender(data: Uint8Array, receipt: Proven, zero: MembershipBlock, trust?: Trusted): SenderName {
  return about("the sender proof", () => {
    const [kind, content] = decode(SenderProof, checkedBytes(data, "a sender proof"), LONGEST_SENDER_PROOF).content;
    if (kind === "edit") return editedName(verifyReceipt(content, zero, trust), receipt);
    if (kind === "record") return recordedName(content, receipt, zero, trust);
    const block = readMembershipBlock(content);
    expect(same(block.hash, receipt.membership.hash), "it shows another membership than that of the receipt");
    expect(block.signature === null, "it shows a signature that nobody needs");
    const name = listedName(block, receipt);
    expect(name !== null, "its membership does not list the sender's key");
    return name;
  });
}

/** The name that the verified receipt `edit` gives to the sender of `receipt`. */
export function editedName(edit: Proven, receipt: Proven): SenderName {
  const isCovered = edit.recoveries.every((height) => receipt.recoveries.includes(height));
  expect(isCovered, "it rests on a forced recovery that the receipt does not show");
  expect(edit.outcome[0] === "applied", "its edit was not applied");
  expect(edit.height < receipt.height, "its edit is not before the transaction");
  const [kind, put] = edit.transaction.body.operations[0]!;
  const isStep = put.namespace === SYSTEM_NAMESPACE && same(put.key.subarray(0, STEP_PREFIX.length), STEP_PREFIX);
  expect(kind === "put" && isStep && put.value[0] === EDIT_STEP, "it shows no edit of a member");
  const { name, organisation, new: given } = decode(EditStep, put.value);
  expect(given !== null && same(given.key, receipt.transaction.body.sender), "its edit does not give the sender's key");
  return { name, organisation, source: "edit", height: edit.height, atTransaction: false };
}

/** The name in the record that an edit has left of the sender's key. `proof` is the state proof of that record. */
function recordedName(proof: Uint8Array, receipt: Proven, zero: MembershipBlock, trust?: Trusted): SenderName {
  const key = `signer/${toHex(receipt.transaction.body.sender)}`;
  const options = { namespace: SYSTEM_NAMESPACE, ...(trust && { trust }) };
  const { value, version, recoveries } = verifyProof(proof, zero, key, options);
  const isCovered = recoveries.every((height) => receipt.recoveries.includes(height));
  expect(isCovered, "it rests on a forced recovery that the receipt does not show");
  expect(value !== null && version !== null, "it shows no record of the sender's key");
  const height = BigInt(version.height);
  expect(height < receipt.height, "its edit is not before the transaction");
  const { name, organisation } = decode(SignerRecord, toBytes(value));
  return { name, organisation, source: "edit", height, atTransaction: false };
}
