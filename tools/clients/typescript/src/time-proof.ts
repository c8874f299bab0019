/** Time proofs, which say when a proven state was the latest one. See section 20 of `ledger/FORMAT.md`. */

import { about, blob, decode, expect, only, same, structure, u8 } from "./encoding.js";
import { readHeader } from "./ledger.js";
import { checkedBytes } from "./operations.js";
import type { ProvenState } from "./proof.js";
import { expectBelow, path } from "./receipt.js";

export const TIME_PROOF_VERSION = 161;
export const LONGEST_TIME_PROOF = 4096;

const TimeProof = structure({
  version: only(u8, (version) => version === TIME_PROOF_VERSION, "a version"),
  header: blob,
  next: structure({ header: blob, path }),
});

/** In ms since the epoch, by the network's clock. `until` is exclusive. */
export interface ProvenPeriod {
  from: bigint;
  until: bigint;
}

/**
 * Dates a verified state by the file `PROOF.time` that `quipu` saves beside a proof at a time. Throws `Wrong` if the
 * file is false, or belongs to another proof.
 */
export function verifyTime(data: Uint8Array, state: Pick<ProvenState, "height" | "certified">): ProvenPeriod {
  return about("the time proof", () => {
    const proof = decode(TimeProof, checkedBytes(data, "a time proof"), LONGEST_TIME_PROOF);
    const block = readHeader(proof.header);
    const next = readHeader(proof.next.header);
    expectBelow(next, proof.next.path, state.certified);
    const isPair = block.header.height === state.height && same(next.header.previous, block.hash);
    expect(isPair, `it does not have block ${state.height} and the next one`);
    return { from: block.header.time, until: next.header.time };
  });
}
