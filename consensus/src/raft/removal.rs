//! The end of a membership for those whom it leaves out: they hear of it, and a leader among them goes last.
//!
//! Invariants: who left is sent blocks until it knows that it left, or does not answer any more; nobody waits for it.
//! A leader that has left itself out counts nowhere and proposes nothing. It goes when a quorum of those who stay knows
//! that the change is committed (M-7, CCF#5919), with an order to the best of them; should that be lost, or the last
//! word about the commit, they hold all that it takes to elect one (M-8).
//! Leaves to tell clients and to stop the process to the host.

use std::collections::BTreeSet;

use quipu_crypto::id::Slot;

use super::safety::Rules;
use super::state::{Raft, Stage};
use crate::block::Block;
use crate::message::{Accepted, Message, TimeoutNow, VoteRequest};
use crate::output::Class;

/// What a leader keeps of a change that has left somebody out.
#[derive(Clone, Debug, Default)]
pub(super) struct Departure {
    /// Those who are no members any more and may not know it.
    leaving: BTreeSet<Slot>,
    /// The first contact that told of the commit: who answers it, or one after it, with the block, knows.
    told_from: Option<u64>,
    /// Who knows.
    informed: BTreeSet<Slot>,
}

impl Departure {
    /// Who still gets blocks, though no member.
    pub(super) fn leaving(&self) -> impl Iterator<Item = Slot> {
        self.leaving.iter().copied()
    }
}

impl<B: Block, R: Rules> Raft<B, R> {
    /// The leader has appended a membership block.
    pub(super) fn change_peers(&mut self) {
        let members = self.membership.peers(self.slot);
        let Stage::Leader(lead) = &mut self.stage else { return };
        let known = lead.progress.keys().copied();
        lead.departure = Departure {
            leaving: known.filter(|slot| !members.contains(slot)).collect(),
            ..Departure::default()
        };
        self.refresh_peers();
    }

    /// Somebody asks for votes who does not know that it is no member any more: so it hears of it.
    pub(super) fn see_off(&mut self, from: Slot, request: &VoteRequest) {
        let gone = request.membership <= self.membership.height() && !self.membership.configuration().names(from);
        let Stage::Leader(lead) = &mut self.stage else { return };
        if gone && lead.departure.leaving.insert(from) {
            self.refresh_peers();
            self.tell_who_leaves();
            self.replicate(from);
        }
    }

    /// The commit of the membership in force is news for those who leave: from now on every contact tells it.
    pub(super) fn tell_who_leaves(&mut self) {
        let settled = self.membership.is_settled();
        let leaves = !self.membership.votes(self.slot);
        let Stage::Leader(lead) = &mut self.stage else { return };
        let departure = &mut lead.departure;
        if settled && departure.told_from.is_none() && (leaves || !departure.leaving.is_empty()) {
            lead.token = lead.token.saturating_add(1);
            departure.told_from = Some(lead.token);
            self.contact_all();
        }
    }

    /// An acknowledgement: does its sender know that the membership is committed? Then nothing keeps it here.
    pub(super) fn knows_who_leaves(&mut self, from: Slot, accepted: &Accepted) {
        let block = self.membership.height();
        let Stage::Leader(lead) = &mut self.stage else { return };
        let departure = &mut lead.departure;
        let told = departure.told_from.is_some_and(|first| accepted.read_token >= first);
        if told && accepted.upto.height >= block {
            departure.informed.insert(from);
            if departure.leaving.remove(&from) {
                lead.progress.remove(&from);
            }
        }
    }

    /// Whoever leaves and does not answer is not waited for.
    pub(super) fn forget_the_silent(&mut self) {
        let (now, patience) = (self.now, self.settings.stall_ms);
        let Stage::Leader(lead) = &mut self.stage else { return };
        let progress = &mut lead.progress;
        lead.departure.leaving.retain(|slot| {
            let answers = progress.get(slot).is_some_and(|peer| now.since(peer.heard) < patience);
            if !answers {
                progress.remove(slot);
            }
            answers
        });
    }

    /// A leader that counts nowhere any more goes, once that does no harm.
    pub(super) fn try_leave(&mut self) {
        let (tip, term) = (self.log.tip(), self.vote.term);
        let Stage::Leader(lead) = &self.stage else { return };
        if self.rules.proposes(self.membership.votes(self.slot)) {
            return;
        }
        let informed = &lead.departure.informed;
        let members = self.membership.configuration();
        let known = self.rules.quorum(members, &|slot| informed.contains(&slot));
        // Elected for the chain that only it held, it commits nothing of an earlier term: whoever has it all may.
        let inherited = tip.term < term;
        let holds_all = lead.progress.iter().filter(|(_, peer)| peer.matched == Some(tip));
        let best = holds_all
            .filter(|(slot, _)| members.votes(**slot))
            .max_by_key(|(_, peer)| peer.heard);
        let target = best.map(|(slot, _)| *slot);
        if let Some(target) = target.filter(|_| inherited || self.rules.leaves(known)) {
            self.send(target, Class::Control, Message::TimeoutNow(TimeoutNow { term, target }));
            self.follow(term, None);
        }
    }
}
