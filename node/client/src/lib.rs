//! The Rust client of Quipu, a permissioned ledger.
//!
//! A [`Client`] connects to the nodes of a network over QUIC, authenticates them by their public keys, and fails over
//! between them. It runs on Tokio. Transactions are signed locally, so a member's secret key never reaches a node.
//!
//! The crate re-exports the crates whose types an application needs, as [`crypto`], [`ledger`] and [`genesis`]. The
//! ledger's default feature `store` is off, so RocksDB is not built. `docs/rust.md` describes the installation.
//!
//! | Task | Use |
//! | --- | --- |
//! | Connect | [`Client::for_network`], with a [`KnownNetwork`] and [`ClientSettings`] |
//! | Connect where UDP is blocked | [`TcpRoutes`], and the feature `proxy` |
//! | Sign and submit in one call | [`Client::writer`], [`Writer::apply`] |
//! | Keep the key in an ssh-agent or a KMS | [`crypto::signer`], [`Client::writer_with`], the feature `ssh-agent` |
//! | Sign now, submit later | [`ledger::transaction::SignedTransaction::sign`], [`Client::submit`] |
//! | Write exactly once across a crash | [`Writer::with_journal`], [`Client::settle`] |
//! | Wait until an outcome is certified, and verify it | [`Client::receipt`] |
//! | Read a key, a block, a transaction's outcome or a node's status | [`Client::reader`] |
//! | Read many blocks | [`Reader::blocks`] |
//! | Request a state proof | [`Client::call`], with a [`protocol::RequestBody`] |
//! | List keys, or the versions of a key | [`Client::scan`], [`Client::history`] |
//! | Pay | [`Assets::asset`], [`Writer::instruct`] |
//! | Plan payments from text or JSON, as `quipu tx apply` does | The module `plan`, with the feature of that name |
//! | Read assets, balances and statements | [`Client::assets`] |
//! | Claim an owned key, hand it over, read its owner | [`ledger::policy::Owner`], [`Client::owner`] |
//! | Learn why a policy refused a transaction | [`Client::detail`] |
//! | Read, try or explain application [`rules`] | [`Client::rules`], [`Client::try_rules`], [`Client::explain_rules`] |
//! | Send nothing that the ledger would refuse | [`Writer::with_precheck`], [`Client::precheck`] |
//! | Store a value for chosen readers, or erase it | The module `private`, with the feature of that name |
//! | Record a file by its hash | [`file_hash()`] |
//! | Collect signatures for a membership change | [`change_request`] |
//!
//! # Outcomes
//!
//! Every request is safe to send twice, and the client retries it until its deadline. A [`ClientError`] means that no
//! node gave a usable response. A rejected or failed transaction is a response, so check that too:
//!
//! | Result of [`Client::submit`] | Meaning |
//! | --- | --- |
//! | `Ok(Executed(status))` | The transaction is in the chain. `status.outcome` is either applied or failed. |
//! | `Ok(Pending)`, `Err(Unresolved)` | The outcome is unknown. Submit the same transaction again, or look it up. |
//! | `Ok(Rejected)`, `Ok(Unavailable)`, other errors | No node has accepted the transaction through this call. |
//!
//! Do not sign again after an unknown outcome. The copy would be a different transaction, and both could be applied.
//! After a failure, call [`Client::check_failure`] first, as a [`Writer`] does.
//!
//! Values and outcomes are as the responding node reports them. To avoid trusting that node, request and verify a
//! [receipt](ledger::receipt) or a [state proof](ledger::proof).
//!
//! # Example: sign now, submit later
//!
//! Signing needs no node. A program that stores the signed bytes before it submits them can safely submit them again
//! after a crash, because the ledger executes each transaction id at most once.
//!
//! ```
//! use quipu_client::crypto::id::{NetworkId, TimeMs};
//! use quipu_client::crypto::{hash::Hash, key::SecretKey, random};
//! use quipu_client::ledger::operation::{Namespace, Operation};
//! use quipu_client::ledger::transaction::{SignedTransaction, TRANSACTION_VERSION, TransactionBody};
//!
//! let secret = SecretKey::generate()?;
//! let hash = quipu_client::file_hash(&b"The text of a contract"[..])?;
//! let put = Operation::Put { namespace: Namespace::new("default")?, key: "contract/1".into(), value: hash.into() };
//! let body = TransactionBody {
//!     version: TRANSACTION_VERSION,
//!     network: NetworkId(Hash::from_bytes([7; 32])), // normally `Genesis::network_id`
//!     sender: secret.public(),
//!     nonce: random::bytes()?,
//!     expires_at: TimeMs(1_700_000_060_000),
//!     operations: vec![put],
//!     memo: Vec::new(),
//! };
//! let transaction = SignedTransaction::sign(body.clone(), &secret)?;
//!
//! // The stored bytes are the same transaction. The same operations with a new nonce are another one.
//! let stored = transaction.bytes().to_vec();
//! assert_eq!(SignedTransaction::decode(stored)?.id(), transaction.id());
//! let copy = SignedTransaction::sign(TransactionBody { nonce: random::bytes()?, ..body }, &secret)?;
//! assert_ne!(copy.id(), transaction.id());
//! # Ok::<(), Box<dyn std::error::Error>>(())
//! ```
//!
//! # Example: write a key and read it back
//!
//! This is `examples/hello.rs`. It needs a running network, such as one from `quipu network up`.
//!
#![cfg_attr(test, allow(deprecated, reason = "tests build and inspect membership blocks"))]
#![doc = concat!("```no_run\n", include_str!("../examples/hello.rs"), "```")]
#![forbid(unsafe_code)]

mod at;
mod backoff;
pub mod change_request;
mod client;
mod file_hash;
pub mod linked;
pub mod plan;
#[cfg(feature = "private")]
pub mod private;
#[cfg(feature = "process-usage")]
mod process_usage;
pub mod protocol;
#[cfg(feature = "ssh-agent")]
mod ssh_agent;
#[doc(hidden)]
pub mod transport;
pub mod witness;

pub use quipu_crypto as crypto;
pub use quipu_genesis as genesis;
pub use quipu_ledger as ledger;

pub use self::at::At;
pub use self::client::{
    Applied, Asset, Assets, BlockReader, ClaimError, Claimed, Claims, Client, ClientError, ClientSettings, Delivery,
    Draft, Ending, Endpoint, FailureCheck, Found, Journal, KnownNetwork, Listing, Lookup, Note, ProofError, ReadBudget,
    ReadError, ReadOptions, Reader, SeedNode, SendError, SignedWrite, WriteError, Writer, rules,
};
pub use self::file_hash::file_hash;
#[cfg(feature = "ssh-agent")]
pub use self::ssh_agent::{AgentIdentity, AgentKey, SshAgent};
pub use self::transport::tunnel::{TcpRouteError, TcpRoutes};
