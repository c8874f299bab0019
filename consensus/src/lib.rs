//! Quipu's Raft, Paxos and BFT implementations, and their deterministic simulator.
//!
//! Each implementation, called an *engine*, is a state machine without I/O. The code that drives it, called the *host*,
//! passes it events ([`input::Input`]) and carries out the actions that it returns ([`output::Output`]). The engine
//! never blocks, reads a clock or touches a disk. Time and randomness are arguments of [`engine::Engine::step`], so the
//! simulator can reproduce any run exactly from its seed.
//!
//! The Raft log *is* the blockchain. An entry is a block, its index is the block height, and the consistency check also
//! compares the hash of the previous block. `docs/consensus.md` describes the other differences from the Raft paper,
//! and defines the codes such as `I20` or `D-10` that appear in comments and simulator failures. Raft and Paxos differ
//! only in how a leader is chosen: see [`paxos`] and `docs/paxos.md`. The rest of this page describes those two. The
//! engine in [`bft`] also tolerates dishonest nodes: see `docs/bft-protocol.md`.
//!
//! # Example
//!
//! Simulate three voters for 15 seconds, first with faults and then without:
//!
//! ```
//! use quipu_consensus::block::Configuration;
//! use quipu_consensus::engine::EngineSettings;
//! use quipu_consensus::raft::RaftRules;
//! use quipu_consensus::simulator::engine_host::{EngineHost, EngineSetup};
//! use quipu_consensus::simulator::run::{RunOptions, run};
//! use quipu_crypto::id::Slot;
//!
//! let settings = EngineSettings {
//!     election_min_ms: 150,
//!     election_max_ms: 300,
//!     heartbeat_ms: 30,
//!     stall_ms: 1_500,
//!     hello_wait_ms: 400,
//!     append_bytes: 600,
//!     window_bytes: 2_000,
//!     uncommitted_bytes: 6_000,
//!     cache_bytes: 2_000,
//!     near_blocks: 5,
//! };
//! let members = Configuration { voters: (1..=3).map(Slot).collect(), ..Configuration::default() };
//! let options = RunOptions::lasting(15_000, settings.hello_wait_ms, settings.election_max_ms);
//! let simulate = |seed| {
//!     let setup = EngineSetup { settings, rules: RaftRules, configuration: members.clone(), large_one_of: 40 };
//!     run::<EngineHost<RaftRules>>(setup, members.clone(), seed, options)
//! };
//!
//! let report = simulate(1);
//! assert!(report.violation.is_none(), "no invariant was violated");
//! assert!(report.height > 0, "blocks were committed");
//! assert_eq!(simulate(1).hash, report.hash, "the seed determines every event");
//! assert_ne!(simulate(2).hash, report.hash);
//! ```
//!
//! # Driving the engine
//!
//! The host must do the following:
//!
//! 1. **Start each write** ([`output::Output::Persist`]) as one atomic batch, in sequence order, with an fsync if
//!    requested. The write is always the first output of a step. Report it with [`input::Input::Persisted`] only once
//!    it is complete, and in order. One report may cover several writes.
//! 2. **Hold each message** until the write in its `after` field is durable. Then sign it if it is a granted vote, and
//!    send it. Sending earlier can make an honest node vote twice.
//! 3. **Execute** blocks that are both committed and locally durable, and report the result.
//! 4. **Report the state of the disk**: corrupt blocks ([`input::Input::Damaged`]), free space
//!    ([`input::Input::MayAppend`]) and, at startup, the stored watermark ([`output::LogOperation::Watermark`]). If a
//!    block is corrupt, wait for its repair instead of reporting it as missing.
//! 5. **Propose** blocks at the position that [`engine::Engine::proposal`] returns, with no other input in between. A
//!    new leader proposes the opening block immediately. The engine halts on a block at any other position.
//! 6. **Change the membership** when [`engine::Proposal::change`] allows it: first propose a joint block and, once that
//!    is certified, the final block. Check beforehand that new voters have caught up as learners, and that the
//!    responding nodes would still form a quorum.
//! 7. **Sign** the block in [`output::Output::Sign`] once its write is durable, and send the signature to the leader.
//!    The leader's host requests signatures ([`input::Input::Certify`]), collects them and reports when it has a
//!    quorum.
//! 8. **Carry Paxos messages**, if the engine is Paxos. Send those from [`engine::Engine::take_paxos_outputs`] after
//!    every step, held like the others, and deliver them with [`engine::Engine::receive_paxos`].
//!
//! Before it passes a peer's message to the engine, the host must verify every signature in it and check the blocks'
//! execution commitments against its own results. `simulator/host.rs` is a complete host. In outline:
//!
//! ```text
//! loop {
//!     let input = wait_for(tick | message | session | write done | client);
//!     engine.step(now, entropy, input, &mut outputs);
//!     for output in outputs.drain(..) {
//!         match output {
//!             Persist { seq, operations, sync } => disk.begin(seq, operations, sync),  // later: Input::Persisted
//!             Send { after: Some(seq), .. } if !disk.has(seq) => barrier.hold(seq, output),
//!             Send { to, session, message, .. } => peers.send(to, session, message),
//!             Sign { after, .. } => barrier.hold_to_sign(after, output),
//!             Commit { upto } => executor.allow(upto),                                 // later: Input::Executed
//!             Fetch { .. } => store.read(..),                                          // later: Input::Loaded
//!             ReadReady { .. } | ReadLost { .. } | Truncated { .. } => clients.notify(..),
//!             Role(_) | Evidence(_) => log(..),
//!             Halt(_) => exit(1),
//!         }
//!     }
//!     while let Some(proposal) = engine.proposal() { /* opening, membership or transactions block, or break */ }
//! }
//! ```
//!
//! # How a block commits
//!
//! 1. The leader appends the block, stages the write and sends the block without waiting for its own fsync.
//! 2. Each follower checks the previous block's hash, truncates any conflicting suffix and stages the write.
//! 3. The follower's host sends the acknowledgement once that write is durable.
//! 4. The leader counts the durable copies, including its own.
//! 5. A block of the leader's term commits when a quorum has it. Followers with waiting clients are notified at once.
//!
//! # How the membership changes
//!
//! 1. The leader may propose a joint block once it has committed a block of its term and no other change is in
//!    progress.
//! 2. The joint configuration takes effect on append. Decisions then need a majority of both the old and the new
//!    voters.
//! 3. The voters sign the joint block or a descendant, and the host builds the commit certificate.
//! 4. When the joint block is committed and certified, the leader proposes the final block.
//! 5. Removed nodes are told that the final block is committed. A leader that removed itself steps down last.
//!
//! # Modules
//!
//! - [`engine`], [`input`], [`output`], [`message`], [`paxos_message`] and [`block`] define the interface between an
//!   engine and its host.
//! - [`raft`] and [`paxos`] are the engines. What they have in common is in the private module `shared`. Every
//!   safety-critical decision is a method of [`raft::Rules`] or [`paxos::BallotRules`], so that a test can build a
//!   *mutant* that breaks exactly one rule.
//! - [`quorum`] has the majority arithmetic.
//! - [`simulator`] runs a cluster in one thread and injects faults. After every step, [`simulator::checkers`] verify
//!   the cluster-wide invariants, and contract checks verify each engine's outputs. `cargo xtask simulate` runs any
//!   number of seeds, or prints the trace of one.
//!
//! The transcripts in `tests/scenarios/` script specific failures, many of them bugs reported in other Raft
//! implementations. Each mutant must be caught by a simulator seed and by a scenario, and `cargo xtask mutants`
//! searches for both.
//!
//! # Left out by design
//!
//! - Leases. A round of heartbeats confirms every linearizable read, so read safety does not depend on clocks.
//! - Forwarding. A follower only reports that it is not the leader, and the host forwards the request.
//! - A separate log, and snapshots. The host's block store is the log, and the host runs state sync.
//! - Cryptography. The engine says what to sign and when, but never sees a certificate. The hosts of the leader and of
//!   the followers must check that a joint block is certified before the final block.
//! - Membership policy. The engine reports whether a learner has caught up, and the host decides who may join.
//!
//! # Known limits
//!
//! A starting node waits only for a quorum of its peers, because otherwise no node could start while another is down. A
//! node restored from an old copy of its disk therefore votes if every peer that remembers its later watermark is down,
//! and committed blocks can then be lost (`d10_an_old_copy_votes_while_the_only_witness_is_down`).
//!
//! Raft and Paxos tolerate crashes, not Byzantine nodes. Each reports equivocation ([`output::ConflictEvidence`]) and
//! keeps a single peer from exhausting the term numbers, but a malicious node can still do the following:
//!
//! - Force an election with every message, for as long as it keeps sending.
//! - Advance the other nodes' term by two maximal jumps (2^32 each) while one node is away. That node accepts their
//!   term only after a majority of the other voters have reported it. In a cluster of three, this includes the
//!   malicious node.
//! - Send a false membership to a starting node, so that it waits for fewer responses. This is harmful only if that
//!   node's disk is also an old copy.
//! - Keep a starting node in recovery by reporting a watermark that it never reached. Impossible ones are ignored. A
//!   false block at an existing height holds the node until it has committed that height. A false block beyond the tip,
//!   or in a cluster of three a false tip of the malicious node, holds it until a block of a later term commits. A
//!   leadership transfer then frees it, if the other nodes form a quorum. An honest peer's report must hold a node just
//!   as firmly, or an old copy of a disk could vote (D-10). If several nodes start together and are held, no quorum may
//!   remain to commit that block, and the cluster stalls (`d10_a_liar_can_hold_all_who_start_at_once`).
//! - Make a follower commit a block that is not final, with one heartbeat for a later term that it has not won, and
//!   keep that follower from the real leader for as long as it sends heartbeats
//!   (`h01_a_member_that_won_no_election_is_followed`). The votes are in the opening block, which arrives after such a
//!   heartbeat, if at all.
//! - Report a false tip or commit height to a Paxos node that has no leader, with the same effect.
//! - As leader, halt the cluster by sending two different blocks for one height and term and then failing
//!   (`h01_two_blocks_from_one_leader_stop_the_others`). If each half of the followers forms a quorum with the failed
//!   leader, either block may have been committed, so no successor could safely replace either.
#![forbid(unsafe_code)]
// No clocks, randomness, threads or hash maps: see `clippy.toml`.
#![warn(clippy::disallowed_methods, clippy::disallowed_types)]
#![warn(clippy::as_conversions)]

pub mod bft;
pub mod bft_message;
pub mod block;
mod compat;
pub mod engine;
pub mod input;
pub mod message;
pub mod output;
pub mod paxos;
pub mod paxos_message;
pub mod quorum;
pub mod raft;
mod shared;
pub mod simulator;
pub mod step_down;
