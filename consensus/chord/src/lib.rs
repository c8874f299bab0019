//! Chord, the ring that archive peers form, as a pure state machine: no I/O, no clock and no randomness.
//!
//! - [`Chord`] is one peer's part of the ring. It follows Pamela Zave's corrected protocol
//!   (<https://arxiv.org/abs/1610.01140>), and also starts from a single peer and merges rings after a partition.
//! - [`Walk`] is an iterative lookup, which then lists the peers in ring order. Clients use it too.
//! - [`holders`], [`is_enough`] and [`next_repair`] decide which of those peers hold a segment.
//!
//! `docs/chord.md` describes the protocol, its invariants and its limits.
//!
//! # The host's duties
//!
//! 1. Authenticate peers. A peer must not be able to send or answer under another peer's [`Position`].
//! 2. Pass each incoming request to [`Chord::answer`], and configured or remembered peers to [`Chord::introduce`].
//! 3. Call [`Chord::poll`] after every input and at least once an interval, and run the queries concurrently.
//! 4. Call [`Chord::on_response`] exactly once for each query, with `None` after a timeout.
//!
//! ```
//! use quipu_chord::{Chord, Contact, Position};
//!
//! #[derive(Clone, Debug, PartialEq)]
//! struct Peer(usize);
//!
//! impl Contact for Peer {
//!     fn position(&self) -> Position {
//!         Position(self.0 as u64)
//!     }
//! }
//!
//! let mut ring = [0, 1, 2].map(|index| Chord::new(Peer(index), 1000));
//! ring[1].introduce(Peer(0));
//! ring[2].introduce(Peer(0));
//! for now_ms in (0..5000).step_by(100) {
//!     for index in 0..ring.len() {
//!         for query in ring[index].poll(now_ms) {
//!             let response = ring[query.to.0].answer(Some(&Peer(index)), query.request);
//!             ring[index].on_response(now_ms, query.id, Some(response));
//!         }
//!     }
//! }
//! assert_eq!(ring[1].successors(), [Peer(2), Peer(0)]);
//! ```
#![forbid(unsafe_code)]
// No clocks, randomness, threads or hash maps: see `clippy.toml`.
#![warn(clippy::disallowed_methods, clippy::disallowed_types)]
#![warn(clippy::as_conversions)]

mod chord;
mod hints;
mod message;
mod placement;
mod position;
mod rules;
mod walk;

pub use chord::Chord;
pub use hints::{MAX_BACKOFF_INTERVALS, MAX_HINTS};
pub use message::{MAX_CONTACTS, Query, Request, Response};
pub use placement::{COPIES, Candidate, CopyState, MAX_CANDIDATES, Repair, holders, is_enough, next_repair};
pub use position::{Contact, Position};
pub use rules::{ChordRules, Rules};
pub use walk::{MAX_ASKS, MAX_PEERS, Step, Walk};
