//! A Quipu node: it orders, executes and stores the chain together with its peers, and serves clients.
//!
//! This is the library behind the `quipu-node` daemon. Applications use the `quipu-client` crate instead.
//!
//! Start reading at [`replica`], a state machine that makes the ordering decisions and performs no I/O. The
//! [`event_loop`] gives it its inputs and carries out its outputs, and decides nothing. The simulator in `src/tests` runs
//! the same replica and the same loop as production. `docs/architecture.md` has a diagram and the list of threads.
//!
//! # Layers
//!
//! A module may import only from the rows below its own.
//!
//! | Modules | Responsibility |
//! | --- | --- |
//! | `cli` (in the binary) | The daemon's command line |
//! | [`start`] | Startup: checks the node directory, runs state sync if needed, and spawns the threads |
//! | `witness` | A separate server that follows the certified headers and cosigns them |
//! | [`api`] | The QUIC client service, the HTTP API, and the admin server for health checks and metrics |
//! | `server` | What every daemon needs to serve HTTP: listener, TLS, quotas, metrics and shutdown |
//! | [`event_loop`], [`sync`], [`backup`] | Running the replica; state sync and backfill; online backups and restore |
//! | [`storage`] | The disk threads: log writer, executor, scrubber, pruner and free-space monitor |
//! | `archive` | Copying blocks to the archive, checking them before pruning, and reading them back |
//! | [`inbox`] | The input channels of the event loop |
//! | [`replica`] | The consensus engine, block building, certificates, reads and pending requests |
//! | [`mempool`] | The ingress queue with its backpressure, admission checks, and the leader's pool |
//! | [`validation`] | Validation of peers' blocks, votes and certificates |
//! | [`membership`], [`evidence`] | The current membership for other threads; detection and proof of misbehaviour |
//! | [`network`] | QUIC connections to peers and clients |
//! | `threads` | Sizes of the pools, thread priorities, and ending the process if a long-lived thread or task panics |
//! | [`telemetry`] | Status, latency histograms, the log, the access log and the version |
//! | [`config`] | `node.toml` and the node directory |
//! | [`limits`] | The limits on queues, memory and time |
//! | [`protocol`], [`clock`], `command_line` | Peer messages; clocks; what both programs' command lines share |
//! | `diagnostics`, `collections` | Request ids and slow writes; bounded queues, maps of ids and request rates |
//!
//! # The path of a transaction
//!
//! Every queue between two steps is bounded.
//!
//! | Step | Module | Thread |
//! | --- | --- | --- |
//! | Received over QUIC or HTTP | [`network`] or [`api::http`], then [`api::service`] | Tokio |
//! | Queued fairly by sender, or refused under overload | [`mempool::ingress`] | Tokio |
//! | Checked: size, network, known id, expiry, permissions, signature | [`mempool::admission`] | `admit` |
//! | Tracked until it has a result, and forwarded to the leader | `replica::forwarding` | `replica` |
//! | Queued at the leader, and put in a block | [`mempool::pool`], `replica::proposer` | `replica` |
//! | Appended, replicated and committed | `quipu_consensus::raft` | `replica` |
//! | Validated at each follower: chain rules, votes and signatures | [`validation`] | `inspect` |
//! | Deferred until the follower can check the block's execution commitment | `replica::follower` | `replica` |
//! | Written with one fsync for all queued writes | [`storage::log_writer`] | `log-writer` |
//! | Executed: state, results, history, index and replay protection | [`storage::executor`] | `executor` |
//! | Reported to the waiting client | `replica::forwarding`, [`event_loop`] | `replica` |
//! | Certified by the voters' signatures | `replica::certificates` | `replica` |
//!
//! Admission and validation share a thread pool for large batches of signatures. [`telemetry::latency`] records the
//! queueing and processing time of each stage.
//!
//! For a linearizable read, the node gets a height from the leader (`replica::read_index`), and [`api::service`] reads
//! the store once this node has executed that height. Membership changes are in `replica::reconfiguration`.
//!
//! # Catching up
//!
//! A peer that lags receives old blocks from the fetcher thread in [`storage::executor`]. A node that is new, or that
//! [`sync::lag_monitor`] finds too far behind for that, runs state sync before it becomes active (`start::state_sync`).
//! It downloads headers, a state snapshot and the latest blocks from its peers ([`sync::peer_set`],
//! [`sync::snapshot_server`]). [`sync::backfill`] then fetches the older blocks while the node is running. No peer is
//! trusted: `quipu_ledger::snapshot` verifies all of this data. If configured, [`storage::pruner`] removes old
//! transactions.
//!
//! # Invariants
//!
//! - executed height <= min(committed height, durable height), and durable height <= appended height.
//! - No message is sent before the write that it depends on is durable ([`event_loop::durability_barrier`]).
//! - Only a `VerifiedTransaction` enters the mempool, only committed blocks are executed, and only the executor writes
//!   the state.
//! - A block reaches the engine only after every signature in it is verified. Its execution commitment must also equal
//!   either one that this node has computed or that of the block's parent.
//! - A commit signature is sent only after the block and the record of signing it are durable, so a node never signs
//!   two blocks for one height and term. [`validation::MessageValidator`] verifies the signatures of other nodes, and
//!   `quipu_ledger::certificate::verify` alone defines what a certificate proves.
//!
//! # Failures
//!
//! - If a quorum has certified a block that conflicts with one committed here, the node saves the evidence and stops
//!   ([`evidence::fork`]). It does the same if a quorum has certified a different execution result
//!   ([`evidence::divergence`]). For other signed misbehaviour, it saves evidence that third parties can verify,
//!   reports the offender and keeps running ([`evidence::equivocation`]).
//! - A failed write ends the process. It is not retried, because the state of a file after a failed fsync is unknown.
//! - A corrupt block is fetched from a peer by its hash and rewritten, and its readers wait until then
//!   ([`storage::corruption`], [`storage::scrubber`]). A corrupt tail above the executed height is truncated at
//!   startup, and the [`storage::watermark`] then keeps the node from voting until it has caught up.
//! - An unreadable derived record is never guessed. A client gets an error. If the executor needs the record, the
//!   process exits and names its column family.
//! - Below a minimum of free space, the node accepts no blocks and does not lead ([`storage::disk_monitor`]).
//!
//! # Example
//!
//! The components that perform no I/O can be driven directly. This is how the event loop keeps a vote from being sent
//! before it is on disk, so that a crash cannot make the node vote twice:
//!
//! ```
//! use quipu_consensus::input::PersistSeq;
//! use quipu_node::event_loop::durability_barrier::DurabilityBarrier;
//!
//! let mut barrier = DurabilityBarrier::default();
//!
//! // The vote is recorded in write 2. The heartbeat depends on no write.
//! assert_eq!(barrier.pass_or_hold(Some(PersistSeq(2)), "vote"), None);
//! assert_eq!(barrier.pass_or_hold(None, "heartbeat"), Some("heartbeat"));
//!
//! // The log writer reports each fsync.
//! assert_eq!(barrier.release(PersistSeq(1)).count(), 0);
//! assert_eq!(barrier.release(PersistSeq(2)).collect::<Vec<_>>(), ["vote"]);
//! ```
//!
//! # Left out by design
//!
//! - Async code in the decision logic, and locks that are held across a decision.
//! - A certificate authority, 0-RTT and session tickets on QUIC connections.
//! - Blocks that are built only to carry a certificate.
//! - Snapshots in the consensus engine. State sync finishes before the engine starts.
#![cfg_attr(test, allow(deprecated, reason = "tests build and inspect membership blocks"))]
#![forbid(unsafe_code)]

pub mod api;
mod archive;
pub mod backup;
pub mod clock;
mod collections;
mod command_line;
mod compat;
pub mod config;
mod diagnostics;
pub mod event_loop;
pub mod evidence;
pub mod inbox;
pub mod limits;
pub mod membership;
pub mod mempool;
pub mod network;
pub mod protocol;
pub mod replica;
#[doc(hidden)]
pub mod server;
pub mod start;
pub mod storage;
pub mod sync;
pub mod telemetry;
#[cfg(test)]
mod tests;
mod threads;
pub mod validation;
#[doc(hidden)]
pub mod witness;

#[doc(hidden)]
pub use crate::command_line::{help_examples, passphrase};
#[doc(hidden)]
pub use crate::compat::in_root::*;
#[doc(hidden)]
pub use crate::telemetry::version::{VERSION, is_unoptimised};
