//! Equivocation detection: records the headers, votes and commit signatures that each node has recently signed, and
//! notices when two of them conflict.
//!
//! Invariants: only verified statements are recorded, so a forgery cannot displace a genuine one. Votes and commit
//! signatures are bounded per node and the oldest terms are evicted first, so one node cannot evict another's.
//!
//! The detector performs no I/O, and no decision waits for it. The message validator verifies its input, and the
//! evidence thread turns its output into complete evidence.

use std::collections::BTreeMap;

use quipu_consensus::bft_message::Phase;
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
    fn from(misbehaviour: Misbehaviour) -> Self {
        Self::Lie(Box::new(misbehaviour))
    }
}

/// Each voter's signed statements, keyed by the position (term, or term and height) that they refer to.
type StatementsByVoter<Position, Statement> = BTreeMap<Slot, BTreeMap<Position, (Statement, Signature)>>;

/// Detects conflicting statements signed by the same node.
#[derive(Debug, Default)]
pub struct EquivocationDetector {
    blocks: BTreeMap<(Term, Height), SignedHeader>,
    openings: BTreeMap<Term, SignedHeader>,
    votes: StatementsByVoter<Term, VoteStatement>,
    stored: StatementsByVoter<(Term, Height, Phase), CommitStatement>,
    candidates: Vec<EvidenceCandidate>,
}

impl EquivocationDetector {
    /// Returns the candidates found since the last call.
    pub fn take(&mut self) -> Vec<EvidenceCandidate> {
        std::mem::take(&mut self.candidates)
    }

    pub(crate) const fn has_candidates(&self) -> bool {
        !self.candidates.is_empty()
    }

    /// Records the header of a valid block.
    pub fn record_header(&mut self, header: &Header, signature: Option<Signature>) {
        let Some(signature) = signature else { return };
        let position = (header.term, header.height);
        if self.blocks.contains_key(&position) {
            return;
        }
        let header = header.clone();
        let signed = SignedHeader { header, signature };
        if signed.header.kind == BlockKind::Opening {
            insert_bounded(&mut self.openings, position.0, signed.clone());
        }
        insert_bounded(&mut self.blocks, position, signed);
    }

    /// Compares a header from a peer, valid or not, with the known valid headers, and returns a candidate if it
    /// conflicts with one. `stored` is the chain in the store, and `tip_height` is the height of its tip.
    #[must_use]
    pub fn compare(
        &self,
        stored: &dyn Ancestors,
        tip_height: Height,
        received: &SignedHeader,
    ) -> Option<EvidenceCandidate> {
        let header = &received.header;
        let term = header.term;
        let height = header.height;
        let opening = || self.openings.get(&term).filter(|_| header.kind == BlockKind::Opening);
        match self.blocks.get(&(term, height)).or_else(opening) {
            Some(known) if known.header == *header => None,
            Some(known) => Misbehaviour::in_headers(known.clone(), received.clone()).map(EvidenceCandidate::from),
            None if height <= tip_height => {
                let (_, local) = stored.header(height)?;
                (local.term == term && local != *header).then(|| EvidenceCandidate::Block(Box::new(received.clone())))
            }
            None => None,
        }
    }

    /// Records the votes in an opening block that extends `parent`. The votes must have been verified; the proposer's
    /// signature need not have been.
    pub fn record_opening_votes(&mut self, block: &Block, parent: BlockId) {
        votes_in(block, parent).into_iter().for_each(|vote| self.record_vote(vote));
    }

    /// Records a verified vote.
    pub fn record_vote(&mut self, vote: (VoteStatement, Signature)) {
        let recorded = self.votes.entry(vote.0.voter).or_default();
        let misbehaviour = match recorded.get(&vote.0.term) {
            Some(earlier) => Misbehaviour::in_votes(*earlier, vote),
            None => {
                insert_bounded(recorded, vote.0.term, vote);
                None
            }
        };
        self.push_candidate(misbehaviour.map(EvidenceCandidate::from));
    }

    /// Records a verified commit signature, in which the node in slot `by` states that it has stored a block.
    pub fn stored(&mut self, by: Slot, stored: (CommitStatement, Signature)) {
        self.record_signature(Phase::Commit, by, stored);
    }

    /// Like [`Self::stored`], for either phase of the BFT engine. Only two signatures of one phase can conflict.
    pub(crate) fn record_signature(&mut self, phase: Phase, by: Slot, stored: (CommitStatement, Signature)) {
        let position = (stored.0.view, stored.0.height, phase);
        let recorded = self.stored.entry(by).or_default();
        let misbehaviour = match recorded.get(&position) {
            Some(earlier) => Misbehaviour::in_stored(by, *earlier, stored),
            None => {
                insert_bounded(recorded, position, stored);
                None
            }
        };
        self.push_candidate(misbehaviour.map(EvidenceCandidate::from));
    }

    /// Records the commit signatures in a verified certificate.
    pub fn record_certificate(&mut self, header: &Header, certificate: &Certificate) {
        let statement = certificate.statement(header.network);
        for entry in &certificate.signatures {
            self.stored(entry.slot, (statement, entry.signature));
        }
    }

    /// Queues a candidate for [`Self::take`], unless the queue is full.
    pub fn push_candidate(&mut self, candidate: Option<EvidenceCandidate>) {
        let has_capacity = self.candidates.len() < MAX_CANDIDATES;
        self.candidates.extend(candidate.filter(|_| has_capacity));
    }
}

fn insert_bounded<K: Ord, V>(map: &mut BTreeMap<K, V>, position: K, statement: V) {
    map.insert(position, statement);
    if map.len() > MAX_STATEMENTS {
        map.pop_first();
    }
}
