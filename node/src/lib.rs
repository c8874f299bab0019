//! # quipu-node: a member of the network
//!
//! Orders, executes and keeps the chain together with its peers, and serves clients. Read [`replica`] first: it decides
//! everything and performs nothing. [`run`] performs everything and decides nothing: it owns the clock, the threads'
//! queues and the [`gate`] that holds a message until the write that it speaks of is durable.
//!
//! ## The way of a transaction
//!
//! One direction, each step one module, each queue bounded.
//!
//! | step | who | thread |
//! | --- | --- | --- |
//! | a call comes in on a client's stream | [`network`] (`service`), [`client_service`] | tokio |
//! | waits in a lane of whoever brings it ([`fair`]), with the way back to it ([`reply`]) | [`mempool::ingress::Door`] | |
//! | size, network, known id, expiry, rights, signatures in a batch | [`mempool::admission::Admitter`] | admit |
//! | waits here until its fate is known; forwarded to the leader | [`replica`] (`answer`) | replica |
//! | waits in its sender's lane; cut when there is room; sealed | [`mempool::pool::Pool`], [`replica`] (`lead`) | replica |
//! | appended, replicated, committed | `quipu_consensus::raft` | replica |
//! | at a follower: chain rules, proposer, votes, senders | [`validation::Inspector`] | inspect |
//! | held until this node has executed what the block names | [`replica`] (`follow`) | replica |
//! | signed by the voters for a certificate, while the disk syncs | [`replica`] (`certify`) | replica |
//! | a change of membership, as its administrators ask | [`replica`] (`change`), told by [`members`] | replica |
//! | one synced batch for all writes that wait | [`log_writer`] | log-writer |
//! | executed: state, results, history, index, replay memory | [`executor`] | executor |
//! | answered to whoever waits | [`replica`] (`answer`), [`run`] | replica |
//!
//! Admission and inspection share out large batches of signatures among the [`checkers`].
//!
//! A linearizable read goes to the leader for a height ([`replica`], `read`) and is served by [`client_service`] from
//! the store once this node has executed it. A peer that is behind gets old blocks through [`storage::executor::fetch`].
//!
//! How long each step takes, and how long transactions wait before it, is counted in [`stages`] as it happens (blocks
//! on their way through the loop in [`passage`]); [`usage`] has what the process takes of its machine. A client reads
//! both with `Call::Measures`; operators read them, and whether the node is ready, from [`operations`], and choose its
//! [`logs`]. [`backup`] copies the store while all this goes on, and makes a new node of a copy.
//!
//! Whoever does not speak QUIC is served over HTTP, by [`http`], through the same [`client_service`].
//!
//! ## A node that did not see the whole chain
//!
//! One that is new or far behind is brought up before it takes part (`start`, `bring_up`): it asks its peers
//! ([`suppliers`]) for an image of the state ([`images`]), for headers and for the latest blocks. What happened before,
//! it fetches while it works already ([`history`]). [`behind`] notices who cannot catch up by blocks any more, and
//! [`prune`] removes old transactions where the configuration says so. Nobody who sends something is believed:
//! `quipu_ledger::snapshot` judges all of it.
//!
//! ## What holds
//!
//! - executed <= min(committed, own durable); own durable <= appended.
//! - No message leaves before the write that it depends on is durable.
//! - Only a `VerifiedTransaction` enters the pool, only a committed block is executed, only the executor writes state.
//! - A block enters the engine only when every signature in it was verified and this node has itself found the
//!   `executed` quadruple that it names, or the block repeats its parent's.
//! - A signature for a certificate leaves after its block and the record of it are durable, so that no node ever signs
//!   two blocks of one place. What others sign is verified by the [`validation::Inspector`]; what a certificate proves is
//!   said by `quipu_ledger::certificate::judge` alone.
//! - A node goes on through every lie but one: where a majority has signed another block than the one that is committed
//!   here, it keeps the evidence and stops ([`contradiction`]). So does a node that is wrong itself: a majority has
//!   certified another result of execution ([`divergence`]). Of every other lie that its sender has signed, it keeps
//!   evidence that convinces others, and names the liar ([`witness`], [`evidence`]).
//! - A failed write ends the process: no retry, for nobody knows what a failed sync has left.
//! - A damaged block is asked for by its hash and written back ([`damage`], [`scrub`]); whoever needs it waits. A
//!   damaged end of the chain, above what is executed, is cut at start; the [`watermark`] then keeps the node from
//!   voting until it has caught up. A derived record that cannot be read is never guessed: a client is told so, and
//!   where the executor needs it the process ends with the name of its family.
//! - Below a floor of free space a node takes no blocks and does not lead ([`space`]).
//!
//! ## What is absent on purpose
//!
//! No async in anything that decides; no lock held across a decision; no retry of a sync; no certificate authority; no
//! 0-RTT and no session tickets. No block is cut for a certificate. The engine knows nothing of snapshots: they are
//! over before it begins.
#![forbid(unsafe_code)]

pub mod api;
pub mod backup;
pub mod clock;
mod compat;
pub mod config;
pub mod event_loop;
pub mod evidence;
pub mod inbox;
pub mod limits;
pub mod membership;
pub mod mempool;
pub mod network;
pub mod priority;
pub mod protocol;
pub mod queue;
pub mod replica;
pub mod start;
pub mod storage;
pub mod sync;
pub mod telemetry;
pub mod validation;

#[doc(hidden)]
pub use crate::compat::in_root::*;
