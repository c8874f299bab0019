//! Equivocation detection: records the headers, votes and commit signatures that each node has recently signed, and
//! notices when two of them conflict.
//!
//! Invariants: only verified statements are recorded, so a forgery cannot displace a genuine one. Votes and commit
//! signatures are bounded per node and the oldest terms are evicted first, so one node cannot evict another's.
//!
//! The detector performs no I/O, and no decision waits for it. The message validator verifies its input, and the
//! evidence thread turns its output into complete evidence.

use std::collections::BTreeMap;

use quipu_crypto::id::{BlockId, Height, Slot, Term};
use quipu_crypto::signature::Signature;
use quipu_ledger::block::{Block, BlockKind, Header};
use quipu_ledger::certificate::{Certificate, CommitStatement};
use quipu_ledger::evidence::{Misbehaviour, SignedHeader, votes_in};
use quipu_ledger::rules::Ancestors;
use quipu_ledger::vote::VoteStatement;

/// The maximum number of recorded headers, and of statements of each kind per voter.
const MAX_STATEMENTS: usize = 1024;
/// The maximum number of candidates that wait to be collected.
const MAX_CANDIDATES: usize = 16;

/// Possible evidence of misbehaviour, which the evidence thread has yet to confirm.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum EvidenceCandidate {
    /// Two conflicting statements signed by the same node.
    Lie(Box<Misbehaviour>),
    /// A header that differs from the stored header with the same height and term.
    Block(Box<SignedHeader>),
    /// A header whose execution commitment differs from the one this node computed.
    Result(Box<SignedHeader>),
}

impl From<Misbehaviour> for EvidenceCandidate {
    fn from(lie: Misbehaviour) -> Self {
        Self::Lie(Box::new(lie))
    }
}

/// Each voter's signed statements, keyed by the position (term, or term and height) that they refer to.
type StatementsByVoter<Place, Statement> = BTreeMap<Slot, BTreeMap<Place, (Statement, Signature)>>;

/// Detects conflicting statements signed by the same node.
#[derive(Debug, Default)]
pub struct EquivocationDetector {
    blocks: BTreeMap<(Term, Height), SignedHeader>,
    openings: BTreeMap<Term, SignedHeader>,
    votes: StatementsByVoter<Term, VoteStatement>,
    stored: StatementsByVoter<(Term, Height), CommitStatement>,
    candidates: Vec<EvidenceCandidate>,
}

impl EquivocationDetector {
    /// Returns the candidates found since the last call.
    pub fn take(&mut self) -> Vec<EvidenceCandidate> {
        std::mem::take(&mut self.candidates)
    }

    /// Records the header of a valid block.
    pub fn record_header(&mut self, header: &Header, signature: Option<Signature>) {
        let Some(signature) = signature else { return };
        let place = (header.term, header.height);
        if self.blocks.contains_key(&place) {
            return;
        }
        let header = header.clone();
        let signed = SignedHeader { header, signature };
        if signed.header.kind == BlockKind::Opening {
            insert_bounded(&mut self.openings, place.0, signed.clone());
        }
        insert_bounded(&mut self.blocks, place, signed);
    }

    /// Compares a header from a peer, valid or not, with the known valid headers, and returns a candidate if it
    /// conflicts with one. `stored` is the chain in the store, and `end` is the height of its tip.
    #[must_use]
    pub fn compare(&self, stored: &dyn Ancestors, end: Height, shown: &SignedHeader) -> Option<EvidenceCandidate> {
        let header = &shown.header;
        let (term, height) = (header.term, header.height);
        let opened = || self.openings.get(&term).filter(|_| header.kind == BlockKind::Opening);
        match self.blocks.get(&(term, height)).or_else(opened) {
            Some(known) if known.header == *header => None,
            Some(known) => Misbehaviour::in_headers(known.clone(), shown.clone()).map(EvidenceCandidate::from),
            None if height <= end => {
                let (_, held) = stored.header(height)?;
                (held.term == term && held != *header).then(|| EvidenceCandidate::Block(Box::new(shown.clone())))
            }
            None => None,
        }
    }

    /// Records the votes in an opening block whose parent is `last`. The votes must have been verified; the proposer's
    /// signature need not have been.
    pub fn record_opening_votes(&mut self, block: &Block, last: BlockId) {
        votes_in(block, last)
            .into_iter()
            .for_each(|vote| self.record_vote(vote));
    }

    /// Records a verified vote.
    pub fn record_vote(&mut self, vote: (VoteStatement, Signature)) {
        let own = self.votes.entry(vote.0.voter).or_default();
        let lie = match own.get(&vote.0.term) {
            Some(known) => Misbehaviour::in_votes(*known, vote),
            None => {
                insert_bounded(own, vote.0.term, vote);
                None
            }
        };
        self.push_candidate(lie.map(EvidenceCandidate::from));
    }

    /// Records a verified commit signature, in which the node in slot `by` states that it has stored a block.
    pub fn stored(&mut self, by: Slot, stored: (CommitStatement, Signature)) {
        let place = (stored.0.view, stored.0.height);
        let own = self.stored.entry(by).or_default();
        let lie = match own.get(&place) {
            Some(known) => Misbehaviour::in_stored(by, *known, stored),
            None => {
                insert_bounded(own, place, stored);
                None
            }
        };
        self.push_candidate(lie.map(EvidenceCandidate::from));
    }

    /// Records the commit signatures in a verified certificate.
    pub fn record_certificate(&mut self, header: &Header, certificate: &Certificate) {
        let statement = certificate.statement(header.network);
        for entry in &certificate.signatures {
            self.stored(entry.slot, (statement, entry.signature));
        }
    }

    /// Queues a candidate for [`Self::take`], unless the queue is full.
    pub fn push_candidate(&mut self, found: Option<EvidenceCandidate>) {
        let room = self.candidates.len() < MAX_CANDIDATES;
        self.candidates.extend(found.filter(|_| room));
    }
}

fn insert_bounded<K: Ord, V>(kept: &mut BTreeMap<K, V>, place: K, said: V) {
    kept.insert(place, said);
    if kept.len() > MAX_STATEMENTS {
        kept.pop_first();
    }
}
