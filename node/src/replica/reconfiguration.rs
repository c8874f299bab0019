//! Keeps a replica's part in changes of membership: as leader, a request becomes the next block where it may, and what
//! was asked for follows once that block is certified; everywhere, who takes part now is told.
//!
//! Invariants: whoever asks twice gets one change; a leader begins none after which those who answer now could not
//! decide. Which membership block may stand where is the engine's to say, and who may ask for it the ledger's.

use std::collections::BTreeMap;
use std::sync::Arc;

use quipu_client::protocol::ChangeRefusal;
use quipu_consensus::engine::{Change, PeerStatus, Role};
use quipu_consensus::input::Tick;
use quipu_crypto::id::{Height, Slot};
use quipu_ledger::block::Items;
use quipu_ledger::membership::{Membership, Node, SignedRequest};
use quipu_ledger::quorum::majority;

use super::{Action, Moment, Replica};
use crate::limits::PROMOTION_MS;
use crate::membership::{Standing, addresses};

impl Replica {
    /// Somebody brings a request. Answers with the block that begins the change.
    pub(super) fn begin_change(
        &mut self,
        moment: &mut Moment<'_>,
        request: SignedRequest,
        out: &mut Vec<Action>,
    ) -> Result<Height, ChangeRefusal> {
        if self.role != Role::Leader || self.stopping {
            return Err(ChangeRefusal::NotLeader);
        }
        let tip = Arc::clone(self.chain.tip());
        if tip.asked() == Some(request.request.hash()) {
            return Ok(tip.membership_height());
        }
        if tip.asked().is_some() {
            let begun = tip.membership_height();
            return Err(ChangeRefusal::UnderWay { begun });
        }
        let proposal = self.engine.proposal().ok_or(ChangeRefusal::NotYet)?;
        let asked = request.request.membership.clone();
        let items = Items::Membership(Box::new(tip.begin_change(request)));
        let block = self.make_block(moment, proposal.term, items);
        let block = block.map_err(ChangeRefusal::Invalid)?;
        tip.check_stored(block.block())
            .map_err(|fault| ChangeRefusal::Invalid(fault.to_string()))?;
        addresses::check_distinct(tip.membership(), &asked)
            .map_err(|shared| ChangeRefusal::Invalid(shared.to_string()))?;
        let peers = self.engine.status().peers;
        let answering = Answering {
            own: self.slot,
            peers: &peers,
            now: moment.now,
        };
        answering.can_decide(tip.membership(), &asked)?;
        if proposal.change != Change::Joint {
            return Err(ChangeRefusal::NotYet);
        }
        let height = block.block().header().height;
        self.give(moment, block);
        self.drain(moment, out);
        Ok(height)
    }

    /// A leader ends the change under way, whoever began it, as soon as that is certified.
    pub(super) fn end_change(&mut self, moment: &mut Moment<'_>, out: &mut Vec<Action>) {
        let may = |engine: &super::BoxedEngine| {
            let proposal = engine.proposal();
            proposal.is_some_and(|proposal| proposal.change == Change::Final && !proposal.opening)
        };
        if self.role != Role::Leader || self.stopping || self.chain.tip().asked().is_none() || !may(&self.engine) {
            return;
        }
        let record = self
            .newest_certificate()
            .and_then(|newest| self.chain.tip().end_change(newest));
        if let Some(record) = record {
            self.propose(moment, Items::Membership(Box::new(record)), out);
            self.drain(moment, out);
        }
    }

    /// Tells who takes part, where that has changed.
    pub(super) fn tell_members(&mut self, out: &mut Vec<Action>) {
        let (committed, tip) = (self.chain.settled_end(), self.chain.tip());
        let standing = (committed.membership_height(), tip.membership_height());
        if self.members_told == Some(standing) {
            return;
        }
        self.members_told = Some(standing);
        out.push(Action::Members {
            committed: Standing {
                height: committed.membership_height(),
                membership: Arc::clone(committed.membership()),
            },
            next: (standing.0 != standing.1).then(|| Arc::clone(tip.membership())),
        });
    }
}

/// Who answers a leader now.
struct Answering<'a> {
    own: Slot,
    peers: &'a BTreeMap<Slot, PeerStatus>,
    now: Tick,
}

impl Answering<'_> {
    /// Whether those who answer could decide by both memberships, and whether who is to vote has kept up.
    fn can_decide(&self, now: &Membership, asked: &Membership) -> Result<(), ChangeRefusal> {
        let votes = |slot: Slot| now.voters().any(|voter| voter.slot == slot);
        if let Some(behind) = asked
            .voters()
            .find(|node| !votes(node.slot) && !self.keeps_up(node.slot))
        {
            let node = behind.name.clone();
            return Err(ChangeRefusal::Behind { node });
        }
        self.reaches(now)?;
        self.reaches(asked)
    }

    fn keeps_up(&self, slot: Slot) -> bool {
        let near = self.peers.get(&slot).and_then(|peer| peer.near_since);
        near.is_some_and(|since| self.now.since(since) >= PROMOTION_MS)
    }

    fn reaches(&self, membership: &Membership) -> Result<(), ChangeRefusal> {
        let answers =
            |node: &&Node| node.slot == self.own || self.peers.get(&node.slot).is_some_and(|peer| peer.active);
        let (answering, silent): (Vec<&Node>, Vec<&Node>) = membership.voters().partition(answers);
        let all = answering.len().saturating_add(silent.len());
        let need = majority(all);
        if answering.len() >= need {
            return Ok(());
        }
        let count = |count: usize| u32::try_from(count).unwrap_or(u32::MAX);
        Err(ChangeRefusal::NoQuorum {
            voters: count(all),
            need: count(need),
            answering: count(answering.len()),
            silent: silent.into_iter().map(|node| node.name.clone()).collect(),
        })
    }
}
