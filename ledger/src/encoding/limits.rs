//! Size and count limits of ledger data. The relations between them are checked at compile time.
//!
//! Decoders check these limits before they allocate, so untrusted input cannot cause unbounded allocation.

#[doc(hidden)]
pub use crate::compat::in_limits::*;

/// The maximum size of an encoded signed transaction in bytes.
pub const MAX_TRANSACTION_BYTES: usize = 256 * 1024;
/// The maximum number of operations in a transaction.
pub const MAX_OPERATIONS: usize = 1024;
/// The maximum length of a key in bytes. Keys cannot be empty.
pub const MAX_KEY_BYTES: usize = 1024;
/// The maximum length of a namespace's name in bytes.
pub const MAX_NAMESPACE_BYTES: usize = 64;
/// The maximum length of a transaction's memo in bytes.
pub const MAX_MEMO_BYTES: usize = 1024;

/// The leader stops adding transactions to a block once they total this many bytes.
pub const BLOCK_CUT_BYTES: usize = 256 * 1024;
/// The maximum size of an encoded block in bytes.
pub const MAX_BLOCK_BYTES: usize = 1024 * 1024;
/// The maximum number of transactions in a block.
pub const MAX_BLOCK_TRANSACTIONS: usize = 8192;
/// The maximum size of an encoded header in bytes.
pub const MAX_HEADER_BYTES: usize = 512;

/// The maximum number of nodes in a membership. The list of outgoing voters has the same limit.
pub const MAX_NODES: usize = 64;
/// The maximum number of members, of organisations, and of namespaces in a membership.
pub const MAX_MEMBERS: usize = 4096;
/// The maximum size of the encoded list of delegations in bytes.
pub const MAX_DELEGATIONS_BYTES: usize = 32 * 1024;
/// The maximum size of encoded [`MemberRecords`](crate::members::MemberRecords) in bytes: over 170,000 replaced keys.
pub const MAX_MEMBER_RECORDS_BYTES: usize = 32 * MAX_BLOCK_BYTES;
/// The maximum number of signatures in a certificate or an opening block. During joint consensus a node can sign once
/// for each voter set.
pub const MAX_SIGNATURE_ENTRIES: usize = 2 * MAX_NODES;
/// The maximum size of an encoded certificate in bytes.
pub const MAX_CERTIFICATE_BYTES: usize = 128 + 72 * MAX_SIGNATURE_ENTRIES;

/// The maximum size of an encoded state journal entry in bytes: two keys with their namespaces, plus the other fields.
pub const MAX_ENTRY_BYTES: usize = 2 * (MAX_NAMESPACE_BYTES + MAX_KEY_BYTES) + 128;

/// The maximum size of an encoded state proof in bytes. A proof contains voter set transitions and one page of values.
pub const MAX_PROOF_BYTES: usize = 3 * 1024 * 1024;
/// The maximum number of state journal entries in a state proof.
pub const MAX_PROOF_ENTRIES: usize = 1024;

/// The maximum size of an encoded receipt in bytes. Receipts are large only if they span a forced recovery of a network
/// with many members.
pub const MAX_RECEIPT_BYTES: usize = 3 * 1024 * 1024;
/// Maximum size of a sender proof, which wraps a receipt or a block.
pub const MAX_SENDER_PROOF_BYTES: usize = MAX_RECEIPT_BYTES + 16;
/// The maximum size of encoded evidence in bytes. Evidence starts at the genesis, so it has up to two membership blocks
/// for every forced recovery of the chain.
pub const MAX_EVIDENCE_BYTES: usize = 64 * MAX_BLOCK_BYTES;
/// The maximum number of later blocks whose results a receipt includes to link its transaction to an execution
/// commitment.
pub const MAX_RECEIPT_RESULTS: usize = 16 * 1024;
/// The maximum number of voter set transitions in a receipt.
pub const MAX_RECEIPT_STEPS: usize = 4096;

/// The maximum size of an export record in bytes: a block plus its framing.
pub const MAX_EXPORT_RECORD_BYTES: usize = MAX_BLOCK_BYTES + 64;

/// The allowed range of a network's maximum transaction lifetime, in milliseconds.
pub const MAX_LIFETIME_RANGE_MS: std::ops::RangeInclusive<u64> = 10_000..=86_400_000;
/// Expired ids are pruned from the replay-protection set whenever block time passes a multiple of this many
/// milliseconds.
pub const REPLAY_PURGE_STEP_MS: u64 = 10_000;

/// How far a block's time may be ahead of a follower's clock, in milliseconds.
pub const MAX_TIME_AHEAD_MS: u64 = 5_000;

/// A node stops appending blocks if fewer than this many bytes of disk are free, so that no write fails on a full disk.
pub const MIN_FREE_BYTES: u64 = 256 * 1024 * 1024;

/// The average size of a snapshot chunk in bytes.
pub const CHUNK_BYTES: usize = 1024 * 1024;
/// A snapshot chunk ends, at the latest, with the record that brings it to this many bytes.
pub const FULL_CHUNK_BYTES: usize = 3 * CHUNK_BYTES;
/// The maximum size of a snapshot chunk in bytes: a full chunk plus one record.
pub const MAX_CHUNK_BYTES: usize = FULL_CHUNK_BYTES + MAX_TRANSACTION_BYTES + 4096;
/// The maximum number of chunks in a snapshot.
pub const MAX_CHUNKS: usize = 100_000;
/// The maximum size of an encoded, signed snapshot manifest in bytes.
pub const MAX_SNAPSHOT_MANIFEST_BYTES: usize = MAX_CHUNKS * 32 + 256;
/// The maximum number of headers in one state sync batch.
pub const MAX_HEADER_BATCH: usize = 4096;
/// The target size of a batch of headers or blocks in bytes. A batch always contains at least one.
pub const BLOCK_BATCH_BYTES: usize = 2 * 1024 * 1024;

/// The maximum length of a namespace that has a policy. It leaves room for the longest suffix of a companion.
pub const MAX_POLICY_NAMESPACE_BYTES: usize = MAX_NAMESPACE_BYTES - ".balance".len();
/// The maximum length of an owner's or an asset's name, an account's label, an instruction's id, or a rule's name.
pub const MAX_NAME_BYTES: usize = 64;
/// The maximum length of an encoded key or value in an assets namespace or its companion.
pub const MAX_ASSET_RECORD_BYTES: usize = 512;

/// The maximum number of legs in an intent.
pub const MAX_LEGS: usize = 8;
/// The maximum number of operations in all legs of an intent together.
pub const MAX_INTENT_OPERATIONS: usize = 128;
/// The maximum size of an encoded intent in bytes, without its signatures.
pub const MAX_INTENT_BYTES: usize = 32 * 1024;
/// How far an intent's deadline may be ahead when a ledger prepares it, in milliseconds.
pub const MAX_INTENT_LIFETIME_MS: u64 = 86_400_000;
/// The maximum size of another ledger's state proof within a transaction, in bytes.
pub const MAX_LINK_PROOF_BYTES: usize = 24 * 1024;
/// The maximum number of ledgers in the ring of a sharded namespace, and of its former ledgers.
pub const MAX_SHARDS: usize = 64;
/// The maximum number of ledgers from which one ledger can ever receive buckets of a namespace.
pub const MAX_SHARD_SOURCES: usize = 256;
/// The maximum number of buckets that one move freezes.
pub const MAX_MOVE_BUCKETS: usize = 128;
/// The maximum length of a key in a sharded namespace, without its bucket.
pub const MAX_SHARDED_KEY_BYTES: usize = MAX_KEY_BYTES - 2;
/// The maximum length of a value in a sharded namespace. A transaction must be able to move it, with a proof.
pub const MAX_SHARDED_VALUE_BYTES: usize = 128 * 1024;
/// The maximum size of the encoded operations that carry a batch of a move. It leaves the target room for any proof.
pub const MAX_BATCH_BYTES: usize = 200 * 1024;

/// The maximum number of application rules of a namespace.
pub const MAX_RULES: usize = 64;
/// The maximum size of an encoded rule list in bytes.
pub const MAX_RULE_LIST_BYTES: usize = 32 * 1024;
/// The maximum length of a rule's message in bytes.
pub const MAX_RULE_MESSAGE_BYTES: usize = 256;
/// The evaluation steps that the rules of any transaction may take.
pub const RULE_BASE_STEPS: u64 = 1_000;
/// What replaces [`RULE_BASE_STEPS`] from protocol level 6 on.
pub const LEVEL_6_RULE_BASE_STEPS: u64 = 4_000;
/// The further steps for each byte of the transaction's keys and put values.
pub const RULE_STEPS_PER_BYTE: u64 = 4;

/// The most buckets that one discard step declares empty. Each costs two seeks, even if the step fails.
pub const MAX_DISCARD_BUCKETS: usize = 64;

/// The maximum number of witnesses in a policy, and of entries in a file of cosignatures.
pub const MAX_WITNESSES: usize = 32;
/// The maximum size of a file of cosignatures in bytes.
pub const MAX_COSIGNATURES_BYTES: usize = 4096;

// Cosignatures take up to 76 bytes before the entries, and up to 106 for each entry.
const _: () = assert!(76 + 106 * MAX_WITNESSES <= MAX_COSIGNATURES_BYTES);
// A request has its rule list twice, and needs room for its approvals.
const _: () = assert!(4 * MAX_RULE_LIST_BYTES <= MAX_TRANSACTION_BYTES);
// A move also has a proof and its shard record twice. The two records together are smaller than the largest proof.
const _: () = assert!(MAX_BATCH_BYTES + 2 * MAX_LINK_PROOF_BYTES + 4096 < MAX_TRANSACTION_BYTES);
const _: () = assert!(MAX_SHARDED_VALUE_BYTES + 4 * MAX_KEY_BYTES < MAX_BATCH_BYTES);
// The decision on an intent has a proof from each ledger. Its commit has the intent twice, a proof, and up to four
// locks of 170 bytes for each operation.
const _: () = assert!(MAX_INTENT_BYTES + MAX_LEGS * (MAX_LINK_PROOF_BYTES + 64) + 2048 < MAX_TRANSACTION_BYTES);
const _: () = assert!(
    2 * MAX_INTENT_BYTES + MAX_LINK_PROOF_BYTES + 4 * 170 * MAX_INTENT_OPERATIONS + 2048 < MAX_TRANSACTION_BYTES
);
const _: () = assert!(5 * MAX_INTENT_OPERATIONS + 4 <= MAX_OPERATIONS);
// A leader may add one more transaction and a certificate to a block that is almost full.
const _: () = assert!(
    BLOCK_CUT_BYTES + MAX_TRANSACTION_BYTES + MAX_HEADER_BYTES + MAX_CERTIFICATE_BYTES + 1024 < MAX_BLOCK_BYTES
);
const _: () = assert!(MAX_KEY_BYTES + MAX_NAMESPACE_BYTES < MAX_TRANSACTION_BYTES);
// The longest derived key is that of an account: three names, each with a tag and a length.
const _: () = assert!(3 * (MAX_NAME_BYTES + 2) < MAX_KEY_BYTES);
