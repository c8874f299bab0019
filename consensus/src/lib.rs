//! # quipu-consensus: who decides what comes next
//!
//! The ordering engine of Quipu: an own Raft core without I/O, and the simulator that tries to break it. An engine is
//! told what happened ([`input::Input`]) and answers with what to do ([`output::Output`]). It never waits, reads a
//! clock, draws a number or touches a disk: time and chance are arguments of [`engine::Engine::step`], so one seed is
//! one run, to the last bit. The log of the engine *is* the chain: Raft's index is the height of a block, and the
//! consistency check compares the hash of the block before.
//!
//! ## The caller's duties, in this order
//!
//! 1. **Begin the write** of [`output::Output::Persist`]: as one batch, in the order of the numbers, and with a sync if
//!    asked. It comes first among the outputs of a step. Report it with [`input::Input::Persisted`] once it is durable,
//!    never before, in order; one report may cover several.
//! 2. **Hold every message** until the write that it names in `after` is durable; then sign what must be signed (a
//!    granted vote) and send. Doing this before the first can make an honest member vote twice.
//! 3. **Execute** up to the committed block, but no further than what is durable here, and report it.
//! 4. **Tell the truth about the disk**: what it cannot read ([`input::Input::Damaged`]), whether it has room
//!    ([`input::Input::MayAppend`]), and at the start what was noted of the node's promises beside the log
//!    ([`output::LogOperation::Watermark`]). A block that cannot be read is waited for, not answered as absent.
//! 5. **Propose** where [`engine::Engine::proposal`] says, in the same turn: the opening block at once after a win,
//!    then whatever clients want. A block that does not stand exactly there is a mistake, and the engine halts.
//! 6. **Change the members** by a membership block, where [`engine::Proposal::change`] admits one: a joint one, and
//!    once that is certified the final one. Who may come (a learner that has been near for a while), and whether
//!    enough of those who answer would be left, is judged before.
//! 7. **Sign** what [`output::Output::Sign`] names, once its write is durable, and give the signature to the leader.
//!    The leader's host asks for signatures ([`input::Input::Certify`]), gathers them, and says when they suffice.
//!
//! What arrives from a peer goes in only when the host has verified every signature in it and has itself executed what
//! its blocks call executed. The loop, as [`simulator::engine_host`] has it in full:
//!
//! ```text
//! loop {
//!     let input = wait_for(tick | message | session | write done | client);
//!     engine.step(now, entropy, input, &mut outputs);
//!     for output in outputs.drain(..) {
//!         match output {
//!             Persist { seq, operations, sync } => disk.begin(seq, operations, sync),  // later: Input::Persisted
//!             Send { after: Some(seq), .. } if !disk.has(seq) => gate.hold(seq, output),
//!             Send { to, session, message, .. } => peers.send(to, session, message),
//!             Sign { after, .. } => gate.hold_to_sign(after, output),
//!             Commit { upto } => executor.allow(upto),                                 // later: Input::Executed
//!             Fetch { .. } => store.read(..),                                          // later: Input::Loaded
//!             ReadReady { .. } | ReadLost { .. } | Truncated { .. } => clients.tell(..),
//!             Role(_) | Evidence(_) => log(..),
//!             Halt(_) => exit(1),
//!         }
//!     }
//!     while let Some(place) = engine.proposal() { /* opening, change of members, transactions, or break */ }
//! }
//! ```
//!
//! ## The way of a block
//!
//! | step | where |
//! | --- | --- |
//! | the leader appends it, stages the write, sends before the sync | `raft/replication.rs`: `propose`, `replicate` |
//! | a follower compares the hash before it, cuts what differs, stages it | `raft/follower.rs`: `receive_append` |
//! | the write is durable; the acknowledgement leaves | `raft/persistence.rs`: `complete`, `after_block` |
//! | the leader counts durable copies, its own among them | `raft/replication.rs`: `try_commit`; `quorum.rs` |
//! | a block of the own term is on a quorum: committed; who waits hears it at once | `raft/state.rs`: `commit_to` |
//!
//! ## The way of a change of members
//!
//! | step | where |
//! | --- | --- |
//! | a block of the leader's term is committed, no change goes on: a joint block may come | `raft/membership.rs` |
//! | it is in force from its append on: former and coming voters decide, each majority by itself | `quorum.rs` |
//! | all are asked to sign it, or a block on it; the host makes the certificate | `raft/signing.rs` |
//! | the joint block is committed and certified: the final block ends it | `raft/membership.rs` |
//! | who is left out hears that this is committed; a leader that is left out goes last | `raft/departure.rs` |
//!
//! ## The map
//!
//! * [`engine`], [`input`], [`output`], [`message`], [`block`]: the interface, and nothing else.
//! * [`raft`]: `step` dispatches; `election`, `vote`, `replication`, `follower`, `read`, `transfer`, `repair`,
//!   `signing`, `departure` handle one thing each; `hello`, `participation`, `recovery` say whether a node takes part
//!   after a start, and `memory` what it knows of the others' promises; `log`, `progress`, `pace`, `membership`,
//!   `persistence`, `evidence`, `horizon` keep one thing each;
//!   [`raft::Rules`] has every decision on which safety rests, so that a test can plant a bug by changing one.
//! * [`quorum`]: the arithmetic, a leaf.
//! * [`simulator`]: a network in one thread under every fault; after every step [`simulator::checkers`] hold the
//!   invariants against it, and `simulator/duties` hold against each engine what it owes whatever the others do.
//!   `cargo xtask simulate` runs as many seeds as one likes, and shows the trace of one.
//! * `tests/scenarios/*.txt`: what must hold in each known bug of others, as transcripts; `tests/it/planted`: bugs that
//!   the simulator must find by a seed and that a scenario must show (`cargo xtask mutants` searches both anew);
//!   `tests/it/simulation.rs`: seeds that must find none.
//!
//! ## What is absent on purpose
//!
//! * No leases: a read is confirmed by a round of contacts, whatever clocks do.
//! * No forwarding: who does not lead says so, and the host knows where to.
//! * No second log, no snapshot of its own: the store of the host is the log.
//! * No signatures: the engine says what is to be signed and when, and never sees a certificate. That a joint
//!   membership is certified before it ends is the host's to see to, at the leader and at those who follow.
//! * No judgement of who may be a member: the engine says how near a learner is, and takes whom the host names.
//! * No snapshots yet.
//! * No wait for everybody at a start: a quorum that answers is enough, or no node could start while another is down.
//!   So an old copy of a disk votes where the only peer that remembers more is down just then, and what is final can be
//!   lost (`d10_an_old_copy_votes_while_the_only_witness_is_down`).
//! * No agreement against liars. Ordering tolerates crashes; lies are made visible ([`output::Evidence`]), and the word
//!   of one peer cannot take a term to the end of numbers (`raft/horizon.rs`). What a liar can still do, by messages
//!   that any member may send:
//!   - Force an election with each of them, for as long as it goes on.
//!   - Move the others on by two leaps (2^32 terms each) while a node is away: that node hears them again when more
//!     than half of the other voters answer it; in a network of three that takes the liar's answer too.
//!   - Have a node that starts wait for fewer answers, by a false membership: that does harm where its disk is an old
//!     copy as well.
//!   - Hold a node that starts in recovery, by a false memory of it. An impossible memory is void. A false block at a
//!     height that the chain has holds the node until it has that height committed; one beyond, or in a network of
//!     three a false tip of the liar's own, until a block of a later term than that is committed, so a transfer of
//!     leadership frees it, where there is a quorum without it. The memory of an honest peer must hold it just as
//!     fast, or an old copy of a disk could vote (D-10). Held like this, several that start at once are no quorum for
//!     that block, and the network stands still (`d10_a_liar_can_hold_all_who_start_at_once`).
//!   - Make a follower commit what is not final, by one empty contact in a later term, though it has won no election;
//!     and keep it from the others for as long as it sends contacts (`h01_a_member_that_won_no_election_is_followed`).
//!     The engine sees no votes; the opening block that bears them comes after such a contact, if it comes.
//!   - Stop the others, by giving out two blocks of one height and term as their leader, and dying
//!     (`h01_two_blocks_from_one_leader_stop_the_others`). Where each half of them is a quorum with the dead leader,
//!     either block may have been called final, and whoever went on could take that back.
#![forbid(unsafe_code)]
#![warn(clippy::as_conversions)]

pub mod block;
pub mod engine;
pub mod input;
pub mod message;
pub mod output;
pub mod quorum;
pub mod raft;
pub mod simulator;
