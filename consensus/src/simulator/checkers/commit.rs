//! Checks of commits.
//!
//! - There is a single committed chain (I4, I5), and it is durable on a quorum (I6).
//! - A leader commits only through a block of its own term (I7).
//! - A node's commit height never decreases (I9).
//! - A request commits at most once, at the position reported to the client (I13, I14).

use quipu_crypto::id::{BlockId, Height, Slot};

use super::{InvariantResult, Oracle, SimNodeView, Violation, contains_block, link_at, new_violation, violation};
use crate::block::Configuration;
use crate::engine::{EngineStatus, Role};
use crate::quorum;

impl Oracle {
    /// Checks a node's report that everything up to `upto` is committed. Returns whether this newly committed any
    /// blocks of earlier terms.
    ///
    /// # Errors
    /// A violation of I4, I6, I7, I14 or I16.
    pub fn committed<'a>(
        &mut self,
        node: SimNodeView<'a>,
        upto: BlockId,
        view_of: &dyn Fn(Slot) -> Option<SimNodeView<'a>>,
    ) -> Result<bool, Violation> {
        if !contains_block(node.chain, upto) {
            return Err(new_violation("I4", format!("{} committed {upto}, which is not in its log", node.slot)));
        }
        let common = self.final_height().min(upto.height);
        // Comparing the highest common height is enough, because equal hashes imply equal prefixes.
        let agreed = self.committed.get(usize::try_from(common.get()).unwrap_or(usize::MAX));
        if let (Some((ours, _)), Some(theirs)) = (agreed, link_at(node.chain, common))
            && ours.id != theirs.id
        {
            return Err(new_violation(
                "I4",
                format!("{} committed {}, but {} is already committed at that height", node.slot, theirs.id, ours.id),
            ));
        }
        if upto.height <= self.final_height() && !self.committed.is_empty() {
            return Ok(false);
        }
        self.check_first_commit(node, upto, view_of)?;
        let mut has_older_terms = false;
        for link in node.chain.iter().skip(self.committed.len()) {
            if link.id.height > upto.height {
                break;
            }
            for request in &link.requests {
                if self.requests.insert(*request, link.id.height).is_some() {
                    return Err(new_violation(
                        "I14",
                        format!("request {request} is committed twice, again in {}", link.id),
                    ));
                }
            }
            has_older_terms |= link.id.term < upto.term && link.id.height.get() > 0;
            self.committed.push((link.clone(), upto.term));
        }
        let first = BlockId { height: common.next(), ..BlockId::default() };
        for block in self.signatures.certified.range(first..) {
            self.check_certified_is_final(*block)?;
        }
        Ok(has_older_terms)
    }

    /// Checks the first commit of a block anywhere: it must be by the leader of the block's term, and durable on a
    /// quorum.
    fn check_first_commit<'a>(
        &self,
        node: SimNodeView<'a>,
        upto: BlockId,
        view_of: &dyn Fn(Slot) -> Option<SimNodeView<'a>>,
    ) -> InvariantResult {
        let leads = node.status.is_some_and(|status| (status.role, status.term) == (Role::Leader, upto.term));
        // A whole node takes several inputs in one step, so it can commit and then learn of a later term.
        let has_led = self.nodes.get(&node.slot).is_some_and(|history| history.leader_term == Some(upto.term));
        let is_deposed = has_led && node.status.is_some_and(|status| status.term > upto.term);
        if !leads && !is_deposed {
            let status = node.status.map(|status| (status.role, status.term));
            return violation(
                "I7",
                format!("{} {status:?} was first to commit {upto}, but does not lead its term", node.slot),
            );
        }
        let durable = |slot| {
            self.has_lost_block(slot, upto) || view_of(slot).is_some_and(|other| contains_block(other.durable, upto))
        };
        let mut members = self.configurations_from(node, upto.height);
        if !members.any(|members| quorum::is_quorum(members, durable)) {
            return violation("I6", format!("{} committed {upto}, which is not durable on a quorum", node.slot));
        }
        Ok(())
    }

    pub(super) fn configuration_at<'a>(&'a self, node: SimNodeView<'a>, height: Height) -> &'a Configuration {
        if !self.membership_changed {
            return &self.genesis_configuration;
        }
        let upto = usize::try_from(height.get()).unwrap_or(usize::MAX).saturating_add(1);
        let latest = node.chain.iter().take(upto).rev().find_map(|link| link.configuration.as_ref());
        latest.unwrap_or(&self.genesis_configuration)
    }

    /// I9: within one process, the commit height never decreases and stays within the log. I5: the committed block is
    /// on the committed chain, even if it was restored after a restart.
    pub(super) fn check_commit_position(&mut self, node: SimNodeView<'_>, status: &EngineStatus) -> InvariantResult {
        let history = self.nodes.entry(node.slot).or_default();
        let before = std::mem::replace(&mut history.commit, status.commit.height);
        let commit = status.commit;
        let tip = status.tip;
        let durable = status.durable;
        if commit.height < before {
            return violation("I9", format!("{}: commit height decreased from {before} to {commit}", node.slot));
        }
        if !contains_block(node.chain, commit)
            || !contains_block(node.chain, tip)
            || !contains_block(node.durable, durable)
        {
            return violation(
                "I9",
                format!("{}: one of commit {commit}, tip {tip} and durable {durable} is not in its log", node.slot),
            );
        }
        // A block first committed in this step is checked later, when the commit effect is processed.
        let index = usize::try_from(commit.height.get()).unwrap_or(usize::MAX);
        if let Some((link, _)) = self.committed.get(index)
            && link.id != commit
        {
            return violation("I5", format!("{}: commit is {commit}, but {} is committed there", node.slot, link.id));
        }
        Ok(())
    }

    /// Checks that a request acknowledged to a client is committed in the reported block.
    ///
    /// # Errors
    /// A violation of I13.
    pub fn acknowledged(&self, slot: Slot, request: u64, id: BlockId) -> InvariantResult {
        let height = usize::try_from(id.height.get()).unwrap_or(usize::MAX);
        let is_committed = self.committed.get(height).is_some_and(|(link, _)| link.id == id);
        if !is_committed || self.requests.get(&request) != Some(&id.height) {
            return violation(
                "I13",
                format!("{slot} acknowledged request {request} in {id}, but it is not committed there"),
            );
        }
        Ok(())
    }
}
