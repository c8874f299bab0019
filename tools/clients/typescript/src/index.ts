/** A client of Quipu networks: keys, signed transactions, reads, events, and proofs that are verified offline. */

export { type Amount, formatAmount, parseAmount } from "./amounts.js";
export { type ProvenAnswer, verifyAnyProof } from "./any-proof.js";
export {
  type AllowOptions,
  type AssetOperations,
  type DefineOptions,
  type DrawOptions,
  type FreezeOptions,
  type HoldOptions,
  type PaymentOptions,
  type RefundOptions,
  type SettleOptions,
  type TransferOptions,
  UnknownRecord,
} from "./asset-operations.js";
export { Asset, type ProvenBalance, type StatementOptions, listAssets } from "./assets.js";
export { Client, Failed, type Options, PrecheckFailed, Refused, Unsettled, put, remove, require } from "./client.js";
export { Wrong, fromHex, toHex } from "./encoding.js";
export { type Genesis, readGenesis } from "./genesis.js";
export { type ProvenPayments, combine, instructionsIn, verifyPayments } from "./instructions.js";
export { Aborted, InDoubt } from "./intents.js";
export * from "./keys.js";
export {
  type MembershipBlock,
  type Operation,
  type Transaction,
  type TransactionBody,
  readTransaction,
  signTransaction,
} from "./ledger.js";
export { NotSent } from "./pipeline.js";
export { type Governance, OwnedKeys, type OwnedOperations, readGovernance } from "./policies.js";
export {
  type ProofOptions,
  type ProvenScan,
  type ProvenState,
  type ProvenValue,
  verifyProof,
  verifyScanProof,
} from "./proof.js";
export { type Proven, type SenderName, type Trusted, verifyReceipt } from "./receipt.js";
export type * from "./responses.js";
export { type Ring, bucketOf, ringOwners, storedKey } from "./ring.js";
export { type Link, NoRoute, type Shard } from "./routes.js";
export { verifySender } from "./sender.js";
export { BadResponse } from "./shapes.js";
export { verifyShardProof, verifyShardScanProof } from "./shard-proofs.js";
export {
  type ShardChange,
  type ShardEntry,
  type ShardOptions,
  type ShardProof,
  Shards,
  type Written,
} from "./shards.js";
export { type Signer, SigningFailed } from "./signer.js";
export { type SubmitOptions, submitInstructions } from "./submit.js";
export type { WatchOptions } from "./watch.js";
export { type Cosigner, type WitnessPolicy, readWitnessPolicy, verifyCosignatures } from "./witnesses.js";
export type { Period, When } from "./time.js";
export { type ProvenPeriod, verifyTime } from "./time-proof.js";
