/** The encodings of links, intents and their steps, as specified in section 23 of `ledger/FORMAT.md`. */

import { type Of, blob, choice, fixed, listing, nothing, structure, text, u64, variants } from "./encoding.js";
import { BlockId, Electorate, Operation } from "./ledger.js";
import { Attested } from "./receipt.js";

const hash32 = fixed(32);

export const LinkRecord = structure({ network: hash32, membership: BlockId, voters: Electorate });

const Leg = structure({ network: hash32, signer: hash32, operations: listing(Operation) });
export const Intent = structure({ nonce: fixed(16), deadline: u64, home: hash32, legs: listing(Leg) });
export const SignedIntent = structure({
  intent: Intent,
  signatures: listing(structure({ key: hash32, signature: fixed(64) })),
});
export type SignedIntent = Of<typeof SignedIntent>;

const Status = variants({ prepared: nothing, refused: text, committed: nothing, rolled_back: nothing });
export type Status = Of<typeof Status>;
export const StatusRecord = structure({ status: Status, home: hash32 });

const Decision = choice("commit", "abort");
export type Decision = Of<typeof Decision>;
export const DecisionRecord = structure({ decision: Decision, ledgers: listing(hash32) });

/** The steps of an intent. The client does not move buckets. */
export const Step = variants({
  advance: structure({ link: LinkRecord, header: Attested }),
  execute: SignedIntent,
  prepare: SignedIntent,
  refuse: structure({ signed: SignedIntent, code: text }),
  decide: structure({
    intent: Intent,
    decision: Decision,
    proofs: listing(structure({ network: hash32, proof: blob })),
  }),
  finish: structure({
    intent: Intent,
    decision: Decision,
    authority: variants({ home: nothing, proof: blob, request: u64 }),
  }),
});
export type Step = Of<typeof Step>;
