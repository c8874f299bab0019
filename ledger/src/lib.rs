//! Quipu's data: transactions, blocks, their validity rules, execution, storage and offline verification.
//!
//! Blocks of signed transactions form a hash chain. Executing the chain in order yields the transaction results, the
//! key-value state, the history of each key and the indexes. All of these are derived data: replaying the chain from
//! the genesis always reproduces them. There is therefore only one log, and the rest is rebuilt from it after a crash.
//!
//! Three concerns are kept separate:
//!
//! - [`rules`] decides whether a block may extend the chain. This depends only on the chain.
//! - [`execute`] computes the effects of a block. They depend only on the chain and the preceding state.
//! - `store` keeps both in RocksDB.
//!
//! The rules and execution use no network, clock or randomness, so all replicas and auditors reach the same result.
//!
//! # Example
//!
//! A transaction's type shows how far it has been checked:
//!
//! ```
//! use quipu_crypto::hash::Hash;
//! use quipu_crypto::id::{NetworkId, TimeMs};
//! use quipu_crypto::key::SecretKey;
//! use quipu_ledger::operation::{Namespace, Operation};
//! use quipu_ledger::transaction::{SignedTransaction, TRANSACTION_VERSION, TransactionBody};
//!
//! let key = SecretKey::generate()?;
//! let put = Operation::Put { namespace: Namespace::new("default")?, key: "owner".into(), value: "alice".into() };
//! let body = TransactionBody {
//!     version: TRANSACTION_VERSION,
//!     network: NetworkId(Hash::from_bytes([7; 32])), // normally the hash of the genesis
//!     sender: key.public(),
//!     nonce: quipu_crypto::random::bytes()?,
//!     expires_at: TimeMs(1_700_000_060_000),
//!     operations: vec![put],
//!     memo: Vec::new(),
//! };
//! let mut bytes = SignedTransaction::sign(body, &key)?.bytes().to_vec();
//!
//! // Decoding checks the encoding and the limits. Verifying the signature yields a `VerifiedTransaction`.
//! assert!(SignedTransaction::decode(bytes.clone())?.verify().is_ok());
//!
//! // With another value, the bytes still decode, but the signature no longer matches.
//! let at = bytes.windows(5).position(|window| window == b"alice").ok_or("no value")?;
//! bytes[at..at + 5].copy_from_slice(b"carol");
//! assert!(SignedTransaction::decode(bytes)?.verify().is_err());
//! # Ok::<(), Box<dyn std::error::Error>>(())
//! ```
//!
//! # Modules
//!
//! The source has seven folders, and each imports only from those above it in this table. The folders are private:
//! other crates name a module directly, as in `quipu_ledger::block`.
//!
//! | Folder | Module | Contents |
//! | --- | --- | --- |
//! | `encoding` | [`codec`], [`limits`] | The canonical encoding, and the size and count limits |
//! | | [`display`] | Safe display of keys and values |
//! | `chain` | [`transaction`], [`operation`] | What a member signs: puts, deletes and conditions |
//! | | [`state`], [`result`], [`range`] | Values and the state digest, the results chain, and the key range of a scan |
//! | | [`block`] | The kinds of block, their headers and their hashes |
//! | | [`membership`] | Nodes, organisations, members, namespaces and parameters |
//! | | [`vote`], [`certificate`] | Signed election votes and commit certificates |
//! | | [`voter_set`], [`quorum`] | The voters of a membership, and quorum checks over their signatures |
//! | | [`recovery`] | Forced recovery after a permanent loss of quorum |
//! | | [`rules`] | Whether a block may extend a [`rules::ChainTip`], and batch verification of its transactions |
//! | | [`system`] | The namespace that holds the records of governance, links and intents |
//! | `proofs` | [`receipt`] | Proof of a transaction and its outcome, verified with only the genesis |
//! | | [`journal`], [`proof`] | The authenticated log of state changes, and the state proofs that are built on it |
//! | | [`evidence`] | Proof that a node misbehaved, also verified with only the genesis |
//! | | [`witness`] | Cosignatures of outside witnesses, and the policy that a verifier checks them against |
//! | `applications` | [`policy`], [`asset`] | Namespace policies and assets |
//! | | [`link`], [`intent`], [`step`] | Light clients of other ledgers, atomic transactions across them, and their transactions |
//! | | [`shard`] | Namespaces that are spread over linked ledgers, and the moves of their buckets |
//! | | [`rule_list`], [`cel`] | The application rules of a namespace, and their language |
//! | | [`members`] | The members in force, and an organisation's edits of its own members' keys |
//! | | [`sender`] | The name of a receipt's sender, and the file that proves it |
//! | `execution` | [`governance`] | Protocol levels, and the requests that change them |
//! | | [`recorded`] | Blocks with their recorded outcomes, and following a chain of them without executing it |
//! | | [`execute`] | The effects of a block |
//! | `storage` | [`atomic_file`] | Crash-safe file writes, for this crate and those above it |
//! | | [`sync`] | The data that nodes exchange during state sync |
//! | | `store` | The chain, the derived data and Raft's durable state, in one RocksDB database |
//! | | `prover` | Building receipts, state proofs and evidence from a store |
//! | `copies` | [`export`] | The file format for a whole chain |
//! | | `snapshot` | State sync: filling a store with headers, a state snapshot and old blocks from peers |
//! | | `backup` | The manifest of a backup, and the check of its files |
//! | | `verify` | Offline verification of a store or any `BlockSource`: the rules, a replay and every stored record |
//! | | `transfer` | Export and import between a store and a file |
//!
//! The modules without a link need the feature `store`, which is on by default. Without it, RocksDB is not built.
//!
//! # The path of a transaction
//!
//! 1. A client creates it with [`transaction::SignedTransaction::sign`]. A node decodes it and verifies its signature
//!    with [`transaction::VerifiedTransaction::verify_all`]. [`execute::check_admission`] rejects it early if the sender
//!    lacks permission, but execution has the final say.
//! 2. The leader puts it in a block body, builds the header with [`rules::ChainTip::next`] and signs the block with
//!    [`rules::seal`].
//! 3. A follower decodes the block with [`block::Block::decode`], which checks that the body is well-formed and matches
//!    the header. It then calls [`rules::ChainTip::check`] and [`rules::signatures::check`], and appends the block with
//!    `store::Store::write_log`.
//! 4. Once the block is committed, `store::Executor::execute` computes its effects with [`execute::execute_governed`].
//!    It writes the state, results, history, index and replay-protection set in one batch, with the executed height.
//! 5. A later header includes the [`block::ExecutionCommitment`], so the chain also commits to the result.
//! 6. Once a majority has signed such a header, `store::Store::receipt` collects the hashes that link the transaction
//!    to those signatures. [`receipt::Receipt::verify`] checks them without a store.
//! 7. At any later time, `verify::run` repeats steps 3 to 5 on an untrusted copy and compares every record.
//!
//! Step 4 runs in parallel if there is a `store::ExecutionPool` and the block uses many keys. The threads load the keys
//! in batches, and each transaction runs under key locks that were queued in block order. The last holder of a key's
//! lock adds the key's change to the state digest. A transaction waits only for earlier ones, so there is no deadlock
//! or rollback, and the result equals that of serial execution.
//!
//! `FORMAT.md` specifies every byte, in enough detail to implement steps 6 and 7 in another language, and
//! `vectors.json` has test vectors. `tools/verifiers/verify.py` is such an implementation, and `tests/independent`
//! runs it on those vectors.
//!
//! # Design decisions
//!
//! `docs/architecture.md` explains the overall design. These smaller decisions belong to this crate:
//!
//! - A signature list with one invalid entry is rejected as a whole, so each set of signers has only one valid list.
//! - The certificate in a block body may certify any earlier block.
//! - The id of a failed transaction is remembered until it expires, so it cannot be retried under the same id.
//! - Reads need no permission, so the `require` operation needs none either.
//! - A receipt proves a transaction through its result alone. The results chain already binds the id, height and
//!   position, and the block's own header and Merkle path would double the size of the receipt.
//! - One step of a receipt may skip several membership changes if a majority of the already trusted voters signed
//!   after them. This adds no trust, because that majority could sign any history.
#![cfg_attr(test, allow(deprecated, reason = "tests build and inspect membership blocks"))]
#![forbid(unsafe_code)]
// No clocks, randomness, threads or hash maps: see `clippy.toml`.
#![warn(clippy::disallowed_methods, clippy::disallowed_types)]
#![warn(clippy::as_conversions)]

mod applications;
mod chain;
mod compat;
mod copies;
mod encoding;
mod execution;
mod proofs;
mod storage;

pub use crate::applications::{asset, cel, intent, link, members, policy, rule_list, sender, shard, step};
pub use crate::chain::{
    block, certificate, id_prefix, membership, operation, quorum, range, recovery, result, rules, state, system,
    transaction, vote, voter_set,
};
#[doc(hidden)]
pub use crate::compat::in_root::*;
#[cfg(feature = "store")]
pub use crate::copies::{backup, snapshot, transfer};
pub use crate::copies::{export, verify};
pub use crate::encoding::{codec, display, limits};
pub use crate::execution::{execute, governance, recorded};
pub use crate::proofs::{evidence, journal, proof, receipt, time_proof, witness};
pub use crate::storage::{atomic_file, sync};
#[cfg(feature = "store")]
pub use crate::storage::{prover, store};
