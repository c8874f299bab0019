//! Membership changes. The leader turns a valid request into a joint membership block, and proposes the final
//! membership once that block is certified. Every node publishes the resulting memberships.
//!
//! Invariants: repeating a request does not start a second change. A leader starts a change only if the currently
//! responsive nodes form a quorum in both the old and the new membership.
//!
//! The engine decides when a membership block may be proposed, and the ledger decides who may request one.

use std::collections::BTreeMap;
use std::sync::Arc;

use quipu_client::protocol::ChangeRejection;
use quipu_consensus::engine::{AllowedChange, PeerStatus, Role};
use quipu_consensus::input::Tick;
use quipu_crypto::id::{Height, Slot};
use quipu_ledger::block::{Block, Body, Items};
use quipu_ledger::membership::{Membership, Node, NodeRole, SignedRequest};
use quipu_ledger::quorum::QuorumRule;
use quipu_ledger::rules::{ChainTip, NoAncestors};

use super::{Output, Replica, StepContext, Ticket};
use crate::limits::{CHANGE_WAIT_MS, MAX_HELD_CHANGES, PROMOTION_LAG_MS, PROMOTION_MS};
use crate::membership::{MembershipAt, addresses};
use crate::protocol::block::ChainBlock;

/// A request that the leader has not answered, because the engine had no room for another block.
#[derive(Debug)]
pub(super) struct HeldChange {
    ticket: Ticket,
    request: SignedRequest,
    since: Tick,
}

impl Replica {
    /// Starts or refuses the change. If the leader has no room for another uncommitted block, it holds a valid request.
    /// Steady writes fill that room as soon as a block commits, so a client that retries would never find any.
    pub(super) fn on_change_request(
        &mut self,
        context: &mut StepContext<'_>,
        ticket: Ticket,
        request: SignedRequest,
        out: &mut Vec<Output>,
    ) {
        self.answer_held_changes(context, out);
        let tip = self.chain.tip();
        // A leader without a block of its own term may lack the membership that the request replaces.
        let can_hold = tip.id().term == self.engine.status().term && self.held_changes.len() < MAX_HELD_CHANGES;
        let outcome = if can_hold && self.lacks_room_for_change() {
            match self.check_request(context, tip, request.clone()) {
                Ok(()) => return self.held_changes.push_back(HeldChange { ticket, request, since: context.now }),
                Err(invalid) => Err(invalid),
            }
        } else {
            self.begin_change(context, request, out)
        };
        out.push(Output::Changed { ticket, outcome });
    }

    #[cfg(test)]
    pub(crate) fn holds_change(&self) -> bool {
        !self.held_changes.is_empty()
    }

    /// Answers the held requests that can now be decided, or have waited too long.
    pub(super) fn answer_held_changes(&mut self, context: &mut StepContext<'_>, out: &mut Vec<Output>) {
        while let Some(oldest) = self.held_changes.front()
            && (!self.lacks_room_for_change() || context.now.since(oldest.since) >= CHANGE_WAIT_MS)
            && let Some(HeldChange { ticket, request, .. }) = self.held_changes.pop_front()
        {
            let outcome = self.begin_change(context, request, out);
            out.push(Output::Changed { ticket, outcome });
        }
    }

    fn lacks_room_for_change(&self) -> bool {
        self.role == Role::Leader
            && !self.stopping
            && self.chain.tip().pending_change().is_none()
            && self.engine.proposal().is_none()
    }

    /// Starts the requested membership change. Returns the height of its joint membership block.
    fn begin_change(
        &mut self,
        context: &mut StepContext<'_>,
        request: SignedRequest,
        out: &mut Vec<Output>,
    ) -> Result<Height, ChangeRejection> {
        if self.role != Role::Leader || self.stopping {
            if self.is_bft() {
                self.expect_change(context, request)?;
            }
            return Err(ChangeRejection::NotLeader);
        }
        let tip = Arc::clone(self.chain.tip());
        if tip.pending_change() == Some(request.request.hash()) {
            return Ok(tip.membership_height());
        }
        if tip.pending_change().is_some() {
            let begun = tip.membership_height();
            return Err(ChangeRejection::UnderWay { begun });
        }
        let proposal = self.engine.proposal().ok_or(ChangeRejection::NotYet)?;
        let requested = request.request.membership.clone();
        let items = Items::Membership(Box::new(tip.begin_change(request)));
        let block = self.build_block(context, proposal.term, items);
        let block = block.map_err(|error| ChangeRejection::Invalid(error.to_string()))?;
        // `build_block` does not apply the chain's validity rules. The request comes from a client, so check them here.
        tip.check_stored(block.block()).map_err(|invalid| ChangeRejection::Invalid(invalid.to_string()))?;
        addresses::check_distinct(tip.membership(), &requested)
            .map_err(|duplicate| ChangeRejection::Invalid(duplicate.to_string()))?;
        self.check_liveness(context.now, tip.membership(), &requested)?;
        // The engine allows a change only once a block of this term and the previous change are committed.
        if proposal.change != AllowedChange::Joint {
            return Err(ChangeRejection::NotYet);
        }
        let height = block.block().header().height;
        self.queue_proposal(context, block);
        self.drain_engine_inputs(context, out);
        Ok(height)
    }

    /// On another node of a BFT chain: counts a valid request as waiting work, so that the leader cannot prevent its
    /// own removal.
    fn expect_change(&mut self, context: &StepContext<'_>, request: SignedRequest) -> Result<(), ChangeRejection> {
        let tip = self.chain.committed_tip();
        let is_behind =
            request.request.expected_height > tip.membership_height() || tip.id().term < self.engine.status().term;
        // In these cases this node cannot tell whether the leader should accept the request now. It neither counts the
        // request as work nor calls it invalid.
        if is_behind || self.leader.is_none() || tip.pending_change().is_some() {
            return Ok(());
        }
        let requested = request.request.membership.clone();
        self.check_request(context, tip, request)?;
        // An honest leader waits for a learner to catch up, or for voters to respond. It then says so itself.
        if self.check_liveness(context.now, tip.membership(), &requested).is_ok() {
            self.await_change(context.now);
        }
        Ok(())
    }

    /// Checks that a joint membership block with `request` would be valid after `tip`.
    fn check_request(
        &self,
        context: &StepContext<'_>,
        tip: &ChainTip,
        request: SignedRequest,
    ) -> Result<(), ChangeRejection> {
        let invalid = |error: &dyn std::error::Error| ChangeRejection::Invalid(error.to_string());
        addresses::check_distinct(tip.membership(), &request.request.membership).map_err(|error| invalid(&error))?;
        // The validity rules apply to blocks, so build an unsigned block just to check the request.
        let body = Body { items: Items::Membership(Box::new(tip.begin_change(request))), certificate: None };
        let parent = tip.header();
        let header = tip.next(parent.term, self.block_time(context), parent.proposer, parent.executed, &body);
        let block = Block::new(header, None, body).map_err(|error| invalid(&error))?;
        tip.check_except_signature(&block, &NoAncestors).map(drop).map_err(|error| invalid(&error))
    }

    /// Checks that, as this node sees its peers, the chain would go on during and after the change.
    fn check_liveness(&self, now: Tick, current: &Membership, requested: &Membership) -> Result<(), ChangeRejection> {
        let peers = self.engine.peers();
        let is_voter = |slot: Slot| current.voters().any(|voter| voter.slot == slot);
        let is_caught_up = |slot: Slot| {
            let near_since = peers.get(&slot).and_then(|peer| peer.near_since);
            near_since.iter().chain(self.keeping_up_since.get(&slot)).any(|since| now.since(*since) >= PROMOTION_MS)
        };
        if let Some(lagging) = requested.voters().find(|node| !is_voter(node.slot) && !is_caught_up(node.slot)) {
            let node = lagging.name.clone();
            return Err(ChangeRejection::Behind { node });
        }
        let liveness = PeerLiveness { own: self.slot, peers: &peers, rule: self.quorum_rule() };
        liveness.check_quorum(current)?;
        liveness.check_quorum(requested)
    }

    /// Notes since when each learner has kept up. On a busy chain, a distant one always lacks more blocks than the engine
    /// allows, so the age of the first block that it lacks counts too.
    pub(super) fn track_learners(&mut self, context: &StepContext<'_>) {
        let nodes = &self.chain.tip().membership().nodes;
        let learners = nodes.iter().filter(|node| node.role == NodeRole::Learner).map(|node| node.slot);
        let mut learners = learners.peekable();
        if learners.peek().is_none() {
            return self.keeping_up_since.clear();
        }
        let peers = self.engine.peers();
        let is_new =
            |block: &ChainBlock| self.block_time(context) <= block.block().header().time.plus(PROMOTION_LAG_MS);
        let keeps_up = |peer: &PeerStatus| {
            peer.active && (peer.near_since.is_some() || self.engine.block(peer.matched.next()).is_some_and(is_new))
        };
        let since = |slot| (slot, self.keeping_up_since.get(&slot).copied().unwrap_or(context.now));
        self.keeping_up_since = learners.filter(|slot| peers.get(slot).is_some_and(keeps_up)).map(since).collect();
    }

    /// On the leader: completes the change in progress as soon as its joint block is certified, even if another leader
    /// started it.
    pub(super) fn finish_change(&mut self, context: &mut StepContext<'_>, out: &mut Vec<Output>) {
        let allows_final_block = |engine: &super::BoxedEngine| {
            let proposal = engine.proposal();
            proposal.is_some_and(|proposal| proposal.change == AllowedChange::Final && !proposal.opening)
        };
        if self.role != Role::Leader
            || self.stopping
            || self.chain.tip().pending_change().is_none()
            || !allows_final_block(&self.engine)
        {
            return;
        }
        // There is no record until the joint block or a later one is certified, and so signed by both voter sets.
        let record = self.newest_certificate().and_then(|newest| self.chain.tip().end_change(newest));
        if let Some(record) = record {
            self.propose(context, Items::Membership(Box::new(record)), out);
            self.drain_engine_inputs(context, out);
        }
    }

    /// Publishes the committed and the uncommitted membership, if either has changed.
    pub(super) fn publish_membership(&mut self, out: &mut Vec<Output>) {
        let committed = self.chain.committed_tip();
        let tip = self.chain.tip();
        // A truncation can replace a membership block with another at the same height.
        let hashes = (committed.membership_hash(), tip.membership_hash());
        if self.published_membership.replace(hashes) == Some(hashes) {
            return;
        }
        out.push(Output::Members {
            committed: MembershipAt {
                height: committed.membership_height(),
                membership: Arc::clone(committed.membership()),
            },
            next: (hashes.0 != hashes.1).then(|| Arc::clone(tip.membership())),
        });
    }
}

/// A node's view of which nodes are responsive.
struct PeerLiveness<'a> {
    own: Slot,
    peers: &'a BTreeMap<Slot, PeerStatus>,
    rule: QuorumRule,
}

impl PeerLiveness<'_> {
    /// Checks that the responsive voters of `membership` form a quorum.
    fn check_quorum(&self, membership: &Membership) -> Result<(), ChangeRejection> {
        let is_responsive =
            |node: &&Node| node.slot == self.own || self.peers.get(&node.slot).is_some_and(|peer| peer.active);
        let (responsive, unresponsive): (Vec<&Node>, Vec<&Node>) = membership.voters().partition(is_responsive);
        let all = responsive.len().saturating_add(unresponsive.len());
        let need = self.rule.size(all);
        if responsive.len() >= need {
            return Ok(());
        }
        let count = |count: usize| u32::try_from(count).unwrap_or(u32::MAX);
        Err(ChangeRejection::NoQuorum {
            voters: count(all),
            need: count(need),
            answering: count(responsive.len()),
            silent: unresponsive.into_iter().map(|node| node.name.clone()).collect(),
        })
    }
}
