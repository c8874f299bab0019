//! # quipu-ledger: what was decided, and what is true because of it
//!
//! Remembers what was decided, and what is true because of it. Blocks of signed transactions form a chain; executing
//! the chain in order yields results, a world state, histories and indexes. A world state is not stored truth but a
//! consequence: replaying the chain from genesis always yields it again. So there is one log, and after a crash the
//! rest is made anew from it.
//!
//! Three questions are kept apart, and each has one module that answers it: may this block follow (`rules`: the chain
//! alone decides), what does it do (`execute`: the chain and the state before it), and where is it kept (`store`: the
//! only one that knows RocksDB). Nobody here knows a network, a clock or chance, so replicas and auditors agree.
//!
//! | module | keeps |
//! | --- | --- |
//! | [`transaction`], [`operation`] | what a member signs: bytes -> `SignedTransaction` -> `VerifiedTransaction` |
//! | [`block`], [`vote`], [`certificate`], [`membership`] | what a block holds, by kind, and how it is hashed |
//! | [`electorate`] | who votes by a membership: what it takes to count signatures |
//! | [`recovery`] | how a network goes on that has lost its quorum: what its organisations sign |
//! | [`codec`], [`limits`] | the one strict encoding, and every limit of the data |
//! | [`receipt`] | what proves one transaction to who has the genesis and nothing else |
//! | [`evidence`] | what proves to the same reader that a node has lied |
//! | [`export`] | the whole chain as one file, for whoever keeps, sends or verifies it |
//! | [`rules`] | whether a block may follow on a [`rules::ChainTip`]; senders' signatures in batch |
//! | [`execute`], [`state`], [`result`] | what a block does: effects, state digest, results chain, as pure functions |
//! | [`range`] | the keys that a scan lists, and their order |
//! | [`journal`], [`proof`] | the tree from which single values can be proven, and those proofs |
//! | `store` | the chain, its consequences and a node's promises in one RocksDB; feature `store`, on by default |
//! | `backup` | what makes a copy of a store a backup: its manifest, the check of every file; feature `store` |
//! | `snapshot` | how a store is filled from others: headers, a state image, the past; feature `store` |
//! | `verify` | offline verification of a copy, or of blocks from any `Source`: every rule, a replay, every record |
//!
//! The way of a transaction through this crate:
//!
//! 1. a client makes it with [`transaction::SignedTransaction::sign`]; a node reads it with `decode` and proves its
//!    signature with [`transaction::VerifiedTransaction::verify_all`]; [`execute::check_rights`] is early advice;
//! 2. the leader puts it into a body, [`rules::ChainTip::next`] makes the header, [`rules::seal`] signs the block;
//! 3. a follower reads the block ([`block::Block::decode`]: well-formed, and bound to its header), asks
//!    [`rules::ChainTip::check`] and [`rules::signatures::check`], and appends it with `store::Store::write_log`;
//! 4. when the block is committed, `store::Executor::execute` asks [`execute::execute_by`] for its effects and writes
//!    them in one batch: state, result, history, index and replay memory, with the height that they belong to. Where
//!    it has threads (`store::Workers`) and the block names many keys, they share it: keys are loaded in pieces, each
//!    transaction runs under locks that were queued in block order, and the last one to hold a key's lock puts what
//!    became of the key into the state digest. A transaction waits only for earlier ones, and what conflicts runs in
//!    block order: there is no deadlock, nothing is undone, and the outcome is that of running one after the other;
//! 5. the quadruple [`block::Executed`] goes into a later header, so the chain also says what came of it;
//! 6. once a majority has signed such a header, `store::Store::receipt` puts together what leads from the transaction
//!    to their signatures, and [`receipt::Receipt::verify`] judges that without a store;
//! 7. years later, `verify::run` does 3 to 5 again for a copy that it does not trust, and compares record for record.
//!
//! `FORMAT.md` describes every byte, well enough to write steps 6 and 7 in another language; `vectors.json` has an
//! example of each, and `tools/verifiers/verify.py` is such a verifier: `tests/independent` lets it check them.
//!
//! `docs/architecture.md`, "Design decisions", explains the overall design. Smaller decisions made in this crate:
//!
//! - A signature list with one invalid entry is rejected as a whole, so each set of signers has only one valid list.
//! - The certificate in a block body may certify any earlier block.
//! - The id of a failed transaction is remembered until it expires, so it cannot be retried under the same id.
//! - Reads need no permission, so the `require` operation needs none either.
//! - A receipt proves a transaction through its result alone. The results chain already binds the id, height and
//!   position, and the block's own header and Merkle path would double the size of the receipt.
//! - One step of a receipt may skip several membership changes if a majority of the already trusted voters signed
//!   after them. This adds no trust, because that majority could sign any history.
#![forbid(unsafe_code)]
// No clocks, randomness, threads or hash maps: see `clippy.toml`.
#![warn(clippy::disallowed_methods, clippy::disallowed_types)]
#![warn(clippy::as_conversions)]

pub mod atomic_file;
#[cfg(feature = "store")]
pub mod backup;
pub mod block;
pub mod certificate;
pub mod codec;
mod compat;
pub mod display;
pub mod evidence;
pub mod execute;
pub mod export;
pub mod journal;
pub mod limits;
pub mod membership;
pub mod operation;
pub mod proof;
#[cfg(feature = "store")]
pub mod prover;
pub mod quorum;
pub mod range;
pub mod receipt;
pub mod recovery;
pub mod result;
pub mod rules;
#[cfg(feature = "store")]
pub mod snapshot;
pub mod state;
#[cfg(feature = "store")]
#[expect(
    clippy::disallowed_methods,
    clippy::disallowed_types,
    reason = "the store does I/O, and decides no result"
)]
pub mod store;
pub mod sync;
pub mod transaction;
#[cfg(feature = "store")]
pub mod transfer;
#[cfg(feature = "store")]
pub mod verify;
pub mod vote;
pub mod voter_set;

#[doc(hidden)]
pub use crate::compat::in_root::*;
