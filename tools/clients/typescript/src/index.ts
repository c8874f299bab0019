/** A client of Quipu networks: keys, signed transactions, reads, events, and proofs that are verified offline. */

export * from "./client.js";
export { Wrong, fromHex, toHex } from "./encoding.js";
export * from "./keys.js";
export {
  type MembershipBlock,
  type Operation,
  type Transaction,
  type TransactionBody,
  readGenesis,
  readTransaction,
  signTransaction,
} from "./ledger.js";
export { NotSent } from "./pipeline.js";
export {
  type ProofOptions,
  type ProvenScan,
  type ProvenState,
  type ProvenValue,
  verifyProof,
  verifyScanProof,
} from "./proof.js";
export { type Proven, type Trusted, verifyReceipt } from "./receipt.js";
