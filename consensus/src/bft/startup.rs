//! Restoring an engine from its durable state, and recovering from lost writes.
//!
//! A node asks no peer what it has signed, because peers may lie. It notices a loss by its watermark file alone.

use std::collections::{BTreeMap, VecDeque};

use quipu_crypto::id::{BlockId, Slot};

use super::chain::uncertified;
use super::{Bft, BftBlock, BftRules, Signer, rank};
use crate::bft_message::QuorumCertificate;
use crate::engine::{BftStatus, EngineSettings, RestoredState, Role};
use crate::input::{PersistSeq, Tick};
use crate::message::ExecutionReport;
use crate::output::{LogOperation, Output};
use crate::shared::{MembershipTracker, MemoryLog, RepairState, WriteTracker};
use crate::step_down::StepDownRecord;

/// The persistent state from which a BFT engine starts.
#[derive(Clone, Debug)]
pub struct RestoredBft<B> {
    /// What every engine stores. Its `base` must be committed.
    pub state: RestoredState<B>,
    /// The stored lock ([`crate::output::BftOutput::Lock`]).
    pub lock: Option<QuorumCertificate>,
    /// The newest stored commit certificate for a block of the log.
    pub certificate: Option<QuorumCertificate>,
    /// [`BftBlock::leader`] of the last block of the log.
    pub leader: Option<Slot>,
}

impl<B: BftBlock, R: BftRules> Bft<B, R> {
    /// Creates an engine from the state that the host loaded from disk.
    pub fn new(
        settings: EngineSettings,
        restored: RestoredBft<B>,
        rules: R,
        signer: Box<dyn Signer<B> + Send>,
        now: Tick,
    ) -> Self {
        let state = restored.state;
        let watermark = state.watermark.unwrap_or_default();
        let mut log = MemoryLog::new(state.base, &state.terms);
        let mut membership = MembershipTracker::new(state.configuration, state.retired);
        let carried = state.blocks.iter().filter_map(B::certificate);
        let newest = carried.chain(restored.certificate).max_by_key(|newest| newest.block.height);
        for block in state.blocks {
            membership.on_append(&block);
            log.append(block);
        }
        let tip = log.tip();
        // If the store has lost writes, the watermark may show a later term, in which this node may have signed.
        let term = state.vote.term.max(watermark.vote).max(tip.term);
        let mut engine = Self {
            settings,
            rules,
            signer,
            slot: state.slot,
            incarnation: state.incarnation,
            now,
            vote: state.vote,
            signed: state.signed.map(|(term, block)| BlockId { term, ..block }).unwrap_or_default(),
            lock: uncertified(state.base),
            lost_in: None,
            first_term: term,
            log,
            membership,
            commit: state.base,
            certified: uncertified(BlockId::default()),
            membership_certified: uncertified(BlockId::default()),
            leader: None,
            executed: ExecutionReport::default(),
            may_campaign: true,
            may_append: true,
            writes: WriteTracker::new(tip),
            synced_writes: state.starts.max(watermark.start),
            last_synced_write: PersistSeq(0),
            is_lock_staged: false,
            lock_writes: VecDeque::new(),
            durable_lock: state.base.height,
            fetches: 0,
            peers: BTreeMap::new(),
            timers: Default::default(),
            work: Default::default(),
            pending: Default::default(),
            signatures: Default::default(),
            leadership: None,
            inflow: Default::default(),
            reads: Default::default(),
            repairs: RepairState::default(),
            reported: (Role::Follower, term, None),
            counters: BftStatus::default(),
            effects: Vec::new(),
            outputs: Vec::new(),
            step_downs: StepDownRecord::default(),
            halt: None,
        };
        engine.enter_term(term);
        // This must follow `enter_term`, which clears the leader.
        engine.leader = restored.leader.filter(|_| tip.term == term);
        let is_lock_lost = !engine.restore_lock(restored.lock, newest);
        // If the log lacks the last block that this node prepared in this term, treat that as a truncation (S2).
        if engine.signed.term == term && engine.signed.height > state.base.height && !engine.has(engine.signed) {
            engine.stop_signing();
        }
        // By removing the watermark file, the operator accepts a loss.
        let is_rolled_back = watermark.start > state.starts || watermark.vote > state.vote.term;
        if state.watermark.is_some() && (is_rolled_back || is_lock_lost || state.recovering.is_some()) {
            engine.lost_in = Some(term);
        }
        // The first write makes the store agree with the watermark again, so a loss must be recorded in that write.
        // Without a loss, this clears any earlier record.
        engine.store_recovery();
        engine.reported = engine.standing();
        engine
    }

    /// Sets the certificate with which an earlier process committed the last membership block, so that a removed peer can
    /// still get the proof of its removal. It is ignored if the engine has a later one, or has not committed its block.
    #[must_use]
    pub fn with_membership_certificate(mut self, certificate: QuorumCertificate) -> Self {
        let height = certificate.block.height;
        if self.membership_certified.block.height < height && height <= self.commit.height {
            self.membership_certified = certificate;
        }
        self
    }

    /// Locks the higher of the two certificates. Returns `false` if the log lacks a stored lock that is higher still.
    fn restore_lock(&mut self, stored: Option<QuorumCertificate>, newest: Option<QuorumCertificate>) -> bool {
        let stored_rank = stored.as_ref().map(|lock| rank(lock.block));
        if let Some(lock) = stored.filter(|lock| self.has(lock.block)) {
            self.lock = lock;
        }
        if let Some(newest) = newest {
            self.take_certificate(&newest, &mut Vec::new());
            // `take_certificate` ignores a certificate below the commit point, but it is still the newest one.
            self.certified = newest;
        }
        // The lock may be a commit certificate whose own record, which is not synced, was lost in a crash.
        self.take_certificate(&self.lock.clone(), &mut Vec::new());
        // Write the lock again: `durable_lock` starts at the base, and only a completed write of the lock raises it.
        self.is_lock_staged = true;
        // The host reads the commit point at once, so the first step must not report an earlier one.
        self.effects.retain(|effect| matches!(effect, Output::Commit { upto } if *upto == self.commit));
        // `None` is less than any `Some`, so a node that has never stored a lock has lost none.
        stored_rank <= Some(rank(self.lock.block))
    }

    /// Ends the recovery once the commit point extends every block that a forgotten signature can have committed.
    pub(super) fn try_finish_recovery(&mut self) {
        if self.lost_in.take_if(|term| self.rules.has_recovered(self.commit.term, *term)).is_some() {
            self.store_recovery();
        }
    }

    fn store_recovery(&mut self) {
        let target = self.lost_in.map(|term| BlockId { term, ..self.commit });
        self.writes.stage(LogOperation::Recover(target));
    }
}
