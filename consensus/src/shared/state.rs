//! The state that both engines have, and the basic operations that all handlers share.
//!
//! Invariants:
//! - `log.base <= commit <= tip`.
//! - The commit height and the term never decrease.
//! - Once `halted` is set, the engine outputs nothing more.
//!
//! Rule numbers such as P-6 refer to `docs/consensus.md`.

use std::collections::{BTreeMap, BTreeSet};

use quipu_crypto::id::{BlockId, Height, Incarnation, Slot, Term};

use super::equivocation::Suspects;
use super::log::{self, MemoryLog};
use super::membership::MembershipTracker;
use super::peer_watermarks::PeerWatermarks;
use super::persistence::WriteTracker;
use super::progress::PeerProgress;
use super::read_index::PendingReads;
use super::removal::RemovalState;
use super::repair::RepairState;
use super::safety::Rules;
use super::signing::{SignatureRequest, SigningState};
use super::stall_detector::StallDetector;
use super::startup::StartupPhase;
use super::term_limit::TermLimiter;
use crate::block::Block;
use crate::engine::{EngineSettings, RestoredState};
use crate::input::{Entropy, FetchId, PersistSeq, SessionId, Tick};
use crate::message::{ExecutionReport, Message, VoteSignature, Watermark};
use crate::output::{Halt, LogOperation, Output, RoleChange, StreamClass, VoteRecord};
use crate::step_down::{StepDown, StepDownReason, StepDownRecord};

/// The part of an engine that is the same for Raft and Paxos.
#[derive(Clone, Debug)]
pub(crate) struct SharedCore<B, R> {
    pub(crate) rules: R,
    pub(crate) settings: EngineSettings,
    pub(crate) slot: Slot,
    pub(super) incarnation: Incarnation,
    /// The start number of this process. It is recorded on disk and announced to peers when the node becomes active.
    pub(super) start: u64,
    /// A random number that distinguishes this process from other processes of the same node.
    pub(super) nonce: u64,
    /// The time of the current step. It never decreases.
    pub(crate) now: Tick,
    /// The current term and vote. They are on disk once `writes.is_vote_durable()`.
    pub(crate) vote: VoteRecord,
    /// The in-memory log, including blocks that are not durable yet.
    pub(crate) log: MemoryLog<B>,
    pub(super) writes: WriteTracker<B>,
    /// The last block known to be committed. Invariant: commit <= tip.
    pub(crate) commit: BlockId,
    /// The term in which this node accepted its current tip. After a start without a matching watermark, it is the
    /// tip's own term. It must never be too high, because lost-write detection relies on it (see
    /// `missing_vote_and_block`).
    pub(crate) accepted_in: Term,
    /// The `accepted_in` term of the watermark loaded at startup, if its block was exactly the tip. Zero otherwise.
    pub(super) watermark_term: Term,
    pub(crate) membership: MembershipTracker,
    pub(super) role_state: RoleState,
    pub(crate) step_downs: StepDownRecord,
    pub(super) startup: StartupPhase,
    pub(super) peer_watermarks: PeerWatermarks,
    pub(super) signatures: SigningState,
    /// The current session of each connected peer.
    pub(crate) sessions: BTreeMap<Slot, SessionId>,
    /// The leader of the current term, if known.
    pub(super) leader: Option<Slot>,
    /// When the last `Append` from that leader arrived.
    pub(crate) last_leader_append: Tick,
    /// A leader that is treated as failed for a term.
    pub(super) distrusted: Option<(Term, Slot)>,
    pub(super) suspects: Suspects,
    pub(super) term_limiter: TermLimiter,
    pub(super) may_campaign: bool,
    /// Whether the disk has space for more blocks.
    pub(crate) may_append: bool,
    pub(super) repairs: RepairState,
    /// The number of the latest `Output::Fetch`.
    pub(super) fetches: u64,
    /// When the election timeout expires.
    pub(super) election_deadline: Tick,
    /// How to reset `election_deadline` at the end of this step.
    pub(crate) timer_reset: TimerReset,
    /// The number of the latest campaign or pre-vote of this process.
    pub(super) round: u64,
    pub(super) executed: ExecutionReport,
    /// The outputs of the current step, except the write, which is output before them.
    pub(crate) effects: Vec<Output<B>>,
    pub(super) pending_halt: Option<Halt>,
    pub(super) halted: bool,
}

/// The role, with the state that only this role needs.
#[derive(Clone, Debug)]
pub(super) enum RoleState {
    Follower,
    PreCandidate(VoteTally),
    Candidate(VoteTally),
    Leader(LeaderState),
}

/// How to reset the election timer at the end of a step.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) enum TimerReset {
    /// Keep the current deadline.
    #[default]
    Keep,
    /// Use a random timeout between the minimum and the maximum election timeout.
    Normal,
    /// Use a short timeout, after startup. A live leader sends a heartbeat before it expires, and a pre-vote is
    /// harmless.
    Short,
    /// Use a long timeout, after stepping down because replication stalled, so that other nodes campaign first (P-6).
    Long,
}

/// The votes received in one campaign or pre-vote.
#[derive(Clone, Debug)]
pub(super) struct VoteTally {
    pub(super) round: u64,
    pub(super) term: Term,
    pub(super) last: BlockId,
    pub(super) granted: BTreeSet<Slot>,
    pub(super) votes: BTreeMap<Slot, VoteSignature>,
}

/// The state that only a leader has.
#[derive(Clone, Debug)]
pub(super) struct LeaderState {
    pub(super) progress: BTreeMap<Slot, PeerProgress>,
    /// Whether the term's opening block has been appended.
    pub(super) opened: bool,
    /// The read token: the number of the latest confirmation round. Every `Append` carries it.
    pub(super) read_token: u64,
    pub(super) reads: PendingReads,
    pub(super) transfer: Option<LeadershipTransfer>,
    /// The targets of failed transfers. Cleared once every responsive voter is among them.
    pub(super) failed_transfers: BTreeSet<Slot>,
    pub(super) heartbeat_due: Tick,
    pub(super) removal: RemovalState,
    pub(super) signature_request: SignatureRequest,
    pub(super) stall_detector: StallDetector,
}

/// A leadership transfer in progress.
#[derive(Clone, Copy, Debug)]
pub(super) struct LeadershipTransfer {
    pub(super) target: Slot,
    pub(super) until: Tick,
    pub(super) timeout_now_sent: bool,
}

/// Loads the restored blocks into the in-memory log and applies their configurations.
fn restore_blocks<B: Block>(
    log: &mut MemoryLog<B>,
    membership: &mut MembershipTracker,
    blocks: Vec<B>,
) -> Result<(), Halt> {
    if !log::is_chain(log.base(), &blocks) {
        return Err(Halt::Invariant("the restored blocks must form a chain on the restored base"));
    }
    for block in blocks {
        membership.on_append(&block);
        log.append(block);
    }
    Ok(())
}

impl<B: Block, R: Rules> SharedCore<B, R> {
    /// Creates the core from the state that the host loaded from disk.
    pub(crate) fn new(
        settings: EngineSettings,
        restored: RestoredState<B>,
        rules: R,
        now: Tick,
        entropy: &mut dyn Entropy,
    ) -> Self {
        let RestoredState {
            slot,
            incarnation,
            starts,
            vote,
            terms,
            base,
            blocks,
            commit_hint,
            configuration,
            promises: peer_watermarks,
            watermark,
            recovering,
            signed,
            retired,
        } = restored;
        let mut log = MemoryLog::new(base, &terms);
        let mut membership = MembershipTracker::new(configuration, retired);
        // A constructor has no outputs, so the first step reports the halt.
        let mut pending_halt = restore_blocks(&mut log, &mut membership, blocks).err();
        let committed = rules.restored_commit(commit_hint, log.tip().height);
        let commit = log.id(committed).unwrap_or_else(|| {
            pending_halt.get_or_insert(Halt::Invariant("the commit hint must lie within the restored blocks"));
            base
        });
        membership.on_commit(commit.height, slot);
        let tip_watermark = watermark.filter(|stored| stored.accepted == log.tip());
        let watermark_term = tip_watermark.map_or(Term::ZERO, |stored| stored.accepted_in);
        let mut core = Self {
            rules,
            settings,
            slot,
            incarnation,
            start: starts.saturating_add(1),
            nonce: entropy.below(u64::MAX),
            now,
            vote,
            writes: WriteTracker::new(log.tip()),
            accepted_in: log.tip().term.max(watermark_term),
            watermark_term,
            log,
            commit,
            membership,
            role_state: RoleState::Follower,
            step_downs: StepDownRecord::default(),
            // A placeholder: `begin_startup` sets the real phase below.
            startup: StartupPhase::Active,
            peer_watermarks: PeerWatermarks::new(peer_watermarks),
            signatures: SigningState::new(signed),
            sessions: BTreeMap::new(),
            leader: None,
            last_leader_append: Tick(0),
            distrusted: None,
            suspects: Suspects::default(),
            term_limiter: TermLimiter::default(),
            may_campaign: true,
            may_append: true,
            repairs: RepairState::default(),
            fetches: 0,
            election_deadline: now,
            timer_reset: TimerReset::Keep,
            round: 0,
            executed: ExecutionReport::default(),
            effects: Vec::new(),
            pending_halt,
            halted: false,
        };
        core.begin_startup(watermark, recovering, entropy);
        core
    }

    /// Appends blocks to the in-memory log and stages their write.
    pub(super) fn append(&mut self, blocks: Vec<B>) {
        for block in &blocks {
            if !self.log.can_append(block) {
                return self.halt(Halt::Invariant("an appended block must extend the tip"));
            }
            self.membership.on_append(block);
            self.log.append(block.clone());
        }
        self.accepted_in = self.vote.term;
        self.writes.stage_append(blocks, self.log.tip());
    }

    /// Removes the blocks at `from` and above, in memory and in this step's write (P5).
    pub(crate) fn truncate(&mut self, from: Height) {
        if from <= self.commit.height {
            return self.halt(Halt::Invariant("the log must not be truncated at or below the commit height"));
        }
        self.log.truncate(from);
        self.membership.on_truncate(from);
        self.repairs.on_truncate(from);
        let rules = &self.rules;
        let still_covered = |durable, new_tip| rules.proven_after_cut(durable, new_tip);
        self.writes.stage_truncate(from, self.log.tip(), &still_covered);
        self.effects.push(Output::Truncated { from });
    }

    /// Advances the commit height to `id`, which must be in the log.
    pub(crate) fn commit_to(&mut self, id: BlockId) {
        if !self.rules.raises_commit(id.height, self.commit.height) {
            return;
        }
        if !self.log.contains(id) {
            return self.halt(Halt::Invariant("a committed block must be in the log"));
        }
        self.commit = id;
        if let RoleState::Leader(leader) = &mut self.role_state {
            leader.stall_detector.on_commit();
        }
        self.membership.on_commit(id.height, self.slot);
        self.writes.piggyback_commit_hint(id.height, self.now);
        self.effects.push(Output::Commit { upto: id });
        self.trim_log_cache();
        self.try_finish_recovery();
    }

    pub(super) fn trim_log_cache(&mut self) {
        let evictable = self.commit.height.min(self.writes.durable().height);
        self.log.trim(evictable, self.settings.cache_bytes);
    }

    /// Gives up leadership within the current term.
    pub(super) fn resign(&mut self, reason: StepDownReason) {
        self.step_downs.intended = reason;
        self.become_follower(self.vote.term, None);
    }

    /// If this node leads, records why it is about to follow in `next_term`.
    fn record_step_down(&mut self, next_term: Term) {
        let RoleState::Leader(leader) = &self.role_state else {
            return;
        };
        let term = self.vote.term;
        // After `TimeoutNow`, a higher term is the expected result of the transfer.
        let is_intended = next_term == term || leader.transfer.is_some_and(|transfer| transfer.timeout_now_sent);
        let reason = if is_intended { self.step_downs.intended } else { StepDownReason::HigherTerm };
        let silent = self.peers().into_iter().filter(|(_, peer)| !peer.active);
        let silent = silent.map(|(slot, _)| slot).collect();
        self.step_downs.last = Some(StepDown { term, reason, silent });
    }

    /// Becomes a follower in `term`, which may be the current term. `leader` is `None` if no leader is known.
    pub(crate) fn become_follower(&mut self, term: Term, leader: Option<Slot>) {
        // This comes first, because it reads the old term and the leader's state.
        self.record_step_down(term);
        let record = self.rules.step_down(self.vote, term);
        if record != self.vote {
            self.set_vote(record);
        }
        if let RoleState::Leader(leadership) = std::mem::replace(&mut self.role_state, RoleState::Follower) {
            let tickets = leadership.reads.into_tickets().filter(|_| self.rules.tells_lost_reads());
            let lost = tickets.map(|ticket| Output::ReadLost { ticket });
            self.effects.extend(lost);
        }
        self.leader = leader;
        self.timer_reset = TimerReset::Normal;
        self.effects.push(Output::Role(RoleChange::Follower { term, leader }));
    }

    /// Replaces the vote record. Every later message waits until it is durable (P1).
    pub(crate) fn set_vote(&mut self, record: VoteRecord) {
        if record.term < self.vote.term {
            return self.halt(Halt::Invariant("the term must never decrease"));
        }
        self.vote = record;
        self.writes.stage_vote(LogOperation::SetVote(record));
    }

    /// Outputs `message`, to be sent once the vote record is durable (P1). Drops it if the peer is not connected.
    pub(super) fn send(&mut self, to: Slot, class: StreamClass, message: Message<B>) {
        self.send_after(to, class, message, None);
    }

    /// Like [`Self::send`], but waits for the block at `height` as well (P2).
    pub(super) fn send_after(&mut self, to: Slot, class: StreamClass, message: Message<B>, height: Option<Height>) {
        let Some(session) = self.sessions.get(&to).copied() else {
            return;
        };
        let block = height.and_then(|height| self.writes.pending_block_write(height));
        let after = self.rules.gate(self.writes.pending_vote_write(), block);
        self.effects.push(Output::Send { to, session, class, message, after });
    }

    /// The write that every message must wait for, if the vote record is not durable yet (P1).
    pub(crate) fn vote_barrier(&self) -> Option<PersistSeq> {
        self.rules.gate(self.writes.pending_vote_write(), None)
    }

    pub(super) fn is_distrusted(&self, slot: Slot, term: Term) -> bool {
        self.distrusted == Some((term, slot))
    }

    /// This node's watermark once the current write is durable. Returns `None` while it is waiting or recovering, when
    /// it may have voted for or acknowledged more than its disk has. The write of the start number already carries the
    /// watermark, because a recovered node acknowledges its existing blocks without another write.
    pub(super) fn watermark(&self) -> Option<Watermark> {
        let disk_is_complete = matches!(self.startup, StartupPhase::RecordingStart { .. } | StartupPhase::Active);
        disk_is_complete.then(|| Watermark {
            start: self.start,
            vote: self.vote.term,
            accepted: self.log.tip(),
            accepted_in: self.accepted_in,
        })
    }

    /// Allocates the id for an `Output::Fetch`.
    pub(crate) fn next_fetch(&mut self) -> FetchId {
        self.fetches = self.fetches.saturating_add(1);
        FetchId(self.fetches)
    }

    /// Halts the engine permanently at the end of this step, after a violated invariant or a failed write (P9).
    pub(super) fn halt(&mut self, halt: Halt) {
        self.pending_halt.get_or_insert(halt);
    }
}
