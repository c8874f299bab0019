//! Keeps what this node has signed, and has it sign what its leader names: the material of commit certificates.
//!
//! Invariants: a node signs only blocks that it has accepted in their own term, in ascending (view, height), and never
//! two of one place (P8, H-5). The record of a signature goes with the write of its block, and the signature waits for
//! both. The same statement may be said again, for the first may be lost.
//! Leaves making, gathering and judging signatures to the host.

use quipu_crypto::hash::Hash;
use quipu_crypto::id::{BlockId, Height, Term};

use super::safety::Rules;
use super::state::{Raft, Stage};
use crate::block::Block;
use crate::input::{PersistSeq, Tick};
use crate::output::{LogOperation, Output};

/// The signatures of a node.
#[derive(Clone, Debug)]
pub(super) struct Signatures {
    /// The last statement: its view and its block.
    last: Option<(Term, BlockId)>,
    /// When this process put it out, and the write with its record.
    said: Option<(Tick, PersistSeq)>,
}

/// What a leader asks the others to sign.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct Request {
    /// The height of the block; zero for none.
    pub(super) at: Height,
    /// Another one is wanted: the next, or the tip from this time on.
    next: Option<Tick>,
}

impl Signatures {
    pub(super) fn new(last: Option<(Term, BlockId)>) -> Self {
        Self { last, said: None }
    }
}

impl<B: Block, R: Rules> Raft<B, R> {
    /// The host wants a certificate.
    pub(super) fn certify(&mut self) {
        let due = self.now.plus(self.settings.heartbeat_ms);
        if let Stage::Leader(lead) = &mut self.stage {
            lead.request.next.get_or_insert(due);
        }
    }

    /// The host has the certificate of the block at `height`. Another one may have been asked for since.
    pub(super) fn certified(&mut self, height: Height) {
        if let Stage::Leader(lead) = &mut self.stage
            && lead.request.at <= height
        {
            lead.request.at = Height::ZERO;
        }
    }

    /// The leader has appended a block: where one is wanted, that is the one to sign.
    pub(super) fn ask_for_signatures(&mut self) {
        let tip = self.log.tip().height;
        let Stage::Leader(lead) = &mut self.stage else { return };
        if lead.request.next.take().is_some() {
            lead.request.at = tip;
            self.sign(tip);
        }
    }

    /// Where nothing is proposed, the last block serves; one of an earlier term would prove nothing.
    pub(super) fn ask_for_the_tip(&mut self) {
        let tip = self.log.tip();
        let Stage::Leader(lead) = &self.stage else { return };
        let due = lead.request.next.is_some_and(|due| self.now >= due);
        if due && tip.term == self.vote.term {
            self.ask_for_signatures();
            self.contact_all();
        }
    }

    /// Signs the block at `height`, where it is here and may be signed. The leader repeats what it asks for, so nothing
    /// is noted of a block that has not come yet.
    pub(super) fn sign(&mut self, height: Height) {
        let asked = height > Height::ZERO && self.takes_part();
        let Some(block) = self.log.id(height).filter(|_| asked) else {
            return;
        };
        let in_force = self.membership.at(height);
        let Some((membership, _)) = in_force.filter(|(_, members)| members.votes(self.slot)) else {
            return;
        };
        let (membership, view) = (*membership, self.vote.term);
        let last = self.signatures.last;
        let record = if last == Some((view, block)) {
            let patience = self.settings.election_max_ms;
            match self.signatures.said {
                Some((at, _)) if self.now.since(at) < patience => return,
                Some((_, record)) => record,
                None => PersistSeq(0),
            }
        } else {
            let stands_on_last = last.is_some_and(|(_, id)| self.log.contains(id));
            if !self.rules.signs(last, view, block, stands_on_last) {
                return;
            }
            self.signatures.last = Some((view, block));
            self.writes.stage(LogOperation::Signed { view, block })
        };
        self.signatures.said = Some((self.now, record));
        let stored = self.writes.after_block(height);
        let written = stored.max((!self.writes.is_done(record)).then_some(record));
        let after = self.rules.gate(self.writes.after_vote(), written);
        self.effects.push(Output::Sign {
            view,
            block,
            membership,
            after,
        });
    }

    /// Has recovered, and does not know what it signed before: it signs no more in the present term.
    ///
    /// That term is no earlier than any in which it may have signed. Whoever led such a term was elected before this
    /// start, so one of a quorum without this node was in that term when it answered. The recovery ended with a block
    /// of a later term than all these, or all had answered, and the node has taken the latest of their terms.
    pub(super) fn sign_no_more_in_this_term(&mut self) {
        let view = self.vote.term;
        let block = BlockId {
            height: Height::MAX,
            term: view,
            hash: Hash::ZERO,
        };
        self.signatures.last = Some((view, block));
        self.writes.stage(LogOperation::Signed { view, block });
    }
}
