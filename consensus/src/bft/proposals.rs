//! Blocks of the current term that no certificate covers. They wait here until the host has checked them (S2, S4 c).
//!
//! A signature vouches for a block's ancestors too, so an unchecked block never enters the log. The window bounds how
//! many can wait, because the certificates in them commit the earlier ones.

use quipu_crypto::id::{BlockId, Height, Slot};

use super::chain::uncertified;
use super::safety::tolerated;
use super::{Bft, BftBlock, BftRules, WINDOW, rank};
use crate::bft_message::{Branch, Complaint, QuorumCertificate};
use crate::engine::UncheckedBlock;

/// The first proposal for each height above the log.
#[derive(Debug)]
pub(super) struct PendingBlocks<B> {
    /// A branch that ends in the current term. Before an opening block, it has the ancestors that the log lacks.
    pub(super) blocks: Vec<B>,
    /// The certificate of the opening block's parent.
    parent: Option<QuorumCertificate>,
    /// A block that has failed a check. It stays, in case this node is wrong and a quorum certifies it.
    refused: Option<BlockId>,
}

impl<B> Default for PendingBlocks<B> {
    fn default() -> Self {
        Self { blocks: Vec::new(), parent: None, refused: None }
    }
}

/// Whether `block` is near enough to the certificate that it carries. The first block of a term is exempt, or failed
/// terms would fill the window.
pub(super) fn is_in_window<B: BftBlock>(block: &B) -> bool {
    let certified = block.certificate().map_or(Height::ZERO, |carried| carried.block.height);
    block.is_opening() || block.leader().is_none() || block.id().height.since(certified) <= WINDOW
}

impl<B: BftBlock, R: BftRules> Bft<B, R> {
    /// Takes what a peer has sent. `earlier` is what the previous call for the same download returned. Returns the
    /// blocks that need their successors or a certificate to be of use.
    pub(super) fn on_branch(&mut self, from: Slot, earlier: &[B], received: &Branch<B>) -> Vec<B> {
        // The blocks may continue the download's buffer, the queued proposals or the log itself. If the disk has no
        // room they are dropped, but the certificates still apply to the blocks in the log.
        let mut branch = [earlier, &self.pending.blocks, &[]]
            .into_iter()
            .map(|prefix| self.branch_of(prefix, &received.blocks))
            .find(|branch| !branch.is_empty() && self.has_room())
            .unwrap_or_default();
        self.measure_inflow(&branch);
        self.take_certificates(from, &received.certificates, &mut branch);
        self.drop_outdated_pending();
        // Certificates go first, because the window limits only the blocks that they have not moved into the log.
        branch.truncate(branch.iter().take_while(|block| is_in_window(*block)).count());
        match branch.last().filter(|last| last.leader().is_some()).map(B::id) {
            Some(last) if last.term >= self.vote.term => {
                // A valid block is or extends its term's opening block, whose votes prove that a quorum is in the term.
                self.enter_term(last.term);
                self.queue_proposals(branch, &received.certificates)
            }
            _ => branch,
        }
    }

    /// Queues a branch that ends in the current term. Returns it if only a certificate can bring it into the log.
    fn queue_proposals(&mut self, branch: Vec<B>, certificates: &[QuorumCertificate]) -> Vec<B> {
        let mut pairs = branch.iter().zip(&self.pending.blocks);
        if pairs.any(|(new, queued)| new.id() != queued.id()) || !self.may_follow(&branch) {
            // The leader has signed two conflicting blocks, whichever peer passed them on.
            self.complain(Complaint::NoLeader);
            return branch;
        }
        if let Some(parent) = self.opening_parent(&branch) {
            // The parent will become the lock (S4 c), so the opening block is useless without its certificate.
            let genesis = (parent.height == Height::ZERO).then(|| uncertified(parent));
            let own = [&self.lock, &self.certified].into_iter().chain(&self.pending.parent);
            let found = own.chain(certificates).find(|known| known.block == parent).cloned();
            let Some(found) = found.or(genesis) else { return branch };
            self.pending.parent = Some(found);
        }
        // The two do not conflict, so one is a prefix of the other. A late duplicate must not shorten the queue.
        if branch.len() > self.pending.blocks.len() {
            self.pending.blocks = branch;
        }
        Vec::new()
    }

    /// The first block of the current term in `branch`, and its parent if that is in `branch` too.
    fn first_of_term<'a>(&self, branch: &'a [B]) -> Option<(&'a B, Option<&'a B>)> {
        let (earlier, current) = branch.split_at(branch.partition_point(|block| block.id().term < self.vote.term));
        Some((current.first()?, earlier.last()))
    }

    /// The parent of the current term's opening block, if `branch` has that block.
    fn opening_parent(&self, branch: &[B]) -> Option<BlockId> {
        let (opening, parent) = self.first_of_term(branch).filter(|(first, _)| first.is_opening())?;
        parent.map(B::id).or_else(|| self.log.id(opening.id().height.previous()?))
    }

    /// Whether `branch` extends the log, or opens the term.
    fn may_follow(&self, branch: &[B]) -> bool {
        match self.opening_parent(branch) {
            Some(parent) => {
                // The log alone does not tell: this node may have prepared blocks of the term and truncated them since.
                let was_opened = self.is_term_opened() || self.signed.term == self.vote.term;
                self.rules.takes_opening(was_opened, rank(parent) < rank(self.lock.block))
            }
            None => branch.first().is_some_and(|first| self.log.can_append(first)),
        }
    }

    /// Drops the blocks that have entered the log, or no longer can.
    pub(super) fn drop_outdated_pending(&mut self) {
        self.pending.blocks = self.branch_of(&self.pending.blocks, &[]);
        if !self.may_follow(&self.pending.blocks) {
            self.pending = PendingBlocks::default();
        }
    }

    pub(super) fn next_unchecked(&self) -> Option<UncheckedBlock<'_, B>> {
        let (block, parent) = self.first_of_term(&self.pending.blocks)?;
        let voters = &self.members_at(self.commit).voters;
        let has_appended = |voter: &&Slot| {
            let tip = self.status_of(**voter).map(|status| status.tip);
            // `block` is the first queued block of the term, so any queued tip of the term is or extends it.
            tip.is_some_and(|tip| tip.term == self.vote.term && self.is_pending(tip))
        };
        (self.pending.refused != Some(block.id()) && self.has_room()).then(|| UncheckedBlock {
            block,
            parent,
            is_vouched_for: voters.iter().filter(has_appended).count() > tolerated(voters.len()),
        })
    }

    pub(super) fn is_pending(&self, block: BlockId) -> bool {
        self.pending.blocks.iter().any(|each| each.id() == block)
    }

    /// Takes the host's verdict on [`Self::next_unchecked`].
    pub(super) fn on_checked(&mut self, block: BlockId, has_passed: bool) {
        if self.next_unchecked().is_none_or(|next| next.block.id() != block) {
            return;
        }
        if !self.rules.appends(has_passed) {
            self.pending.refused = Some(block);
            return self.complain(Complaint::NoLeader);
        }
        let is_opening = self.opening_parent(&self.pending.blocks).is_some();
        // An opening block brings its queued ancestors along. They need no check, because a certificate covers them.
        let count = self.pending.blocks.partition_point(|each| each.id().height <= block.height);
        let checked = self.pending.blocks.drain(..count).collect();
        self.switch_to(checked);
        if let Some(parent) = self.pending.parent.take().filter(|_| is_opening) {
            // This may lower the lock (S4 c). That is safe: a quorum has voted for the parent, so it is or extends
            // every block that an earlier term has committed.
            self.set_lock(parent);
        }
    }
}
