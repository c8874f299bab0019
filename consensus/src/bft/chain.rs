//! The log, the lock and the commit point, and how certificates move them (S3 to S5).
//!
//! A *branch* is a list of valid blocks that are not in the log, whose first block has its parent there, at or above
//! the commit point. So adopting a branch never replaces a committed block.

use quipu_crypto::id::{BlockId, Height, Slot};

use super::{Bft, BftBlock, BftRules, rank};
use crate::bft_message::{Phase, QuorumCertificate};
use crate::block::Configuration;
use crate::output::{BftOutput, Output};
use crate::shared::is_chain;

/// The lock on a block that needs no certificate.
pub(super) const fn uncertified(block: BlockId) -> QuorumCertificate {
    QuorumCertificate { phase: Phase::Commit, block, signatures: Vec::new() }
}

impl<B: BftBlock, R: BftRules> Bft<B, R> {
    /// Whether `block` is in the part of the log that is in memory, which includes the commit point.
    pub(super) fn has(&self, block: BlockId) -> bool {
        self.log.id(block.height) == Some(block)
    }

    /// Whether the log has a block of the current term.
    pub(super) fn is_term_opened(&self) -> bool {
        self.log.tip().term == self.vote.term
    }

    /// The membership in force at a block of the log, from the commit point on.
    pub(super) fn members_at(&self, block: BlockId) -> &Configuration {
        let found = self.membership.at(block.height);
        found.map_or(self.membership.configuration(), |(_, members)| members)
    }

    /// Whether `peer` may have new blocks. A removed node's link stays open for a while.
    pub(super) fn is_member(&self, peer: Slot) -> bool {
        self.members_at(self.commit).contains(peer) || self.membership.configuration().contains(peer)
    }

    /// The last block that is durable and covered by a durable lock.
    pub(super) fn durable(&self) -> BlockId {
        let height = self.writes.durable().height.min(self.durable_lock);
        self.log.id(height).unwrap_or(self.log.base())
    }

    /// Whether the disk has space and keeps up. Other voters can commit without this node, so nothing else bounds the
    /// blocks that wait for its disk.
    pub(super) fn has_room(&self) -> bool {
        self.may_append && self.log.bytes_above(self.writes.durable().height) <= self.settings.uncommitted_bytes
    }

    /// The branch that `blocks` form, with as much of `prefix` as precedes them. Empty if they form none.
    pub(super) fn branch_of(&self, prefix: &[B], blocks: &[B]) -> Vec<B> {
        // If `blocks` is empty, the whole prefix is kept. Callers use that to recheck a branch after the log changed.
        let first = blocks.first().map_or(Height::MAX, |first| first.id().height);
        let all = prefix.iter().take_while(|block| block.id().height < first).chain(blocks);
        // Blocks up to the commit point are dropped without a comparison. If they are on a fork, the rest fails the
        // parent check below.
        let is_settled = |block: &&B| block.id().height <= self.commit.height || self.has(block.id());
        let mut branch: Vec<B> = all.skip_while(is_settled).cloned().collect();
        let parent = branch.first().and_then(|first| self.log.id(first.id().height.previous()?));
        if !parent.is_some_and(|parent| is_chain(parent, &branch)) {
            branch.clear();
        }
        branch
    }

    /// Applies the certificates that `from` has sent and those in `branch`, and moves what they cover into the log.
    pub(super) fn take_certificates(&mut self, from: Slot, certificates: &[QuorumCertificate], branch: &mut Vec<B>) {
        let carried = branch.iter().filter_map(B::certificate);
        // A commit certificate covers its block's ancestors, so the highest one is enough.
        let carried = carried.max_by_key(|carried| carried.block.height);
        for certificate in carried.iter().chain(certificates) {
            let block = certificate.block;
            if certificate.phase == Phase::Commit {
                self.take_certificate(certificate, branch);
            } else if self.would_lock(from, block) && self.take_certificate(certificate, branch) {
                self.on_lock_from(from);
            }
        }
    }

    /// Whether a prepare certificate for `block` from this peer would move the lock (S4 b).
    pub(super) fn would_lock(&self, from: Slot, block: BlockId) -> bool {
        let takes_earlier = || self.rules.takes_earlier_lock(self.is_term_opened(), self.is_from_election(from, block));
        self.rules.moves_lock(block, self.lock.block) && (block.term >= self.vote.term || takes_earlier())
    }

    /// Applies a certificate that counts. Returns `false` if its block is neither in the log nor in `branch`.
    pub(super) fn take_certificate(&mut self, certificate: &QuorumCertificate, branch: &mut Vec<B>) -> bool {
        let block = certificate.block;
        let position = branch.iter().position(|each| each.id() == block);
        let is_known = position.is_some() || (self.has(block) && block.height >= self.commit.height);
        // A certificate without signatures is a placeholder (see `uncertified`), and proves nothing.
        if !is_known || certificate.signatures.is_empty() {
            return false;
        }
        self.enter_term(block.term);
        if let Some(position) = position {
            self.switch_to(branch.drain(..=position).collect());
        }
        // Even a certificate that is no higher replaces a lock that was just truncated, or that is only a placeholder.
        if self.rules.moves_lock(block, self.lock.block)
            || !self.has(self.lock.block)
            || self.lock.signatures.is_empty()
        {
            self.set_lock(certificate.clone());
        }
        // Compare with `certified`, not `commit`: after a crash, this node may lack the commit point's certificate.
        if self.rules.commits(certificate.phase) && block.height > self.certified.block.height {
            self.commit_with(certificate);
            // What is left of the branch may fork below the new commit point.
            *branch = self.branch_of(branch, &[]);
        }
        true
    }

    pub(super) fn set_lock(&mut self, lock: QuorumCertificate) {
        self.lock = lock;
        self.is_lock_staged = true;
        if !self.is_term_opened() {
            // In an election, the candidate and the voters must agree on a lock, so send the new one in a status at
            // once.
            self.announce();
        }
    }

    fn commit_with(&mut self, certificate: &QuorumCertificate) {
        self.certified = certificate.clone();
        self.outputs.push(BftOutput::Certified(certificate.clone()));
        if rank(certificate.block) > rank(self.commit) {
            let earlier = std::mem::replace(&mut self.commit, certificate.block);
            self.membership.on_commit(self.commit.height, self.slot);
            // `on_commit` forgets superseded memberships, so `None` means that a membership block has just committed.
            if self.membership.at(earlier.height).is_none() {
                self.membership_certified = certificate.clone();
            }
            self.effects.push(Output::Commit { upto: self.commit });
            self.timers.on_progress();
        }
    }

    /// Makes the log end with `branch`. The caller must move the lock if that truncates it.
    pub(super) fn switch_to(&mut self, branch: Vec<B>) {
        let Some(first) = branch.first() else { return };
        self.truncate(first.id().height);
        for block in &branch {
            self.membership.on_append(block);
            self.log.append(block.clone());
        }
        self.leader = branch.last().and_then(B::leader).filter(|_| self.is_term_opened());
        self.writes.stage_append(branch, self.log.tip());
    }

    /// Removes the blocks at `from` and above, if there are any.
    pub(super) fn truncate(&mut self, from: Height) {
        let tip = self.log.tip();
        if from > tip.height {
            return;
        }
        // Terms never decrease along the log, so the tip has the latest term of all the removed blocks.
        if self.rules.stops_signing(tip.term, self.vote.term) {
            self.stop_signing();
        }
        self.log.truncate(from);
        self.membership.on_truncate(from);
        self.repairs.on_truncate(from);
        let lower = |covered: BlockId, tip: BlockId| if covered.height > tip.height { tip } else { covered };
        self.writes.stage_truncate(from, self.log.tip(), &lower);
        self.effects.push(Output::Truncated { from });
    }
}
