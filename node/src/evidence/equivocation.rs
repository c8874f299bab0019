//! Keeps what every node has signed lately, as far as it passed by here, and notices when one contradicts itself.
//!
//! Invariants: only what was verified is kept, so that nobody can put false words in front of true ones. Memory is
//! bounded for each node, the oldest terms go first: nobody can push out what others have said. Pure: it decides
//! nothing, and nothing waits for it. Leaves verifying what is shown to `inspect`, and the whole of a lie to
//! [`crate::evidence`].

use std::collections::BTreeMap;

use quipu_crypto::id::{BlockId, Height, Slot, Term};
use quipu_crypto::signature::Signature;
use quipu_ledger::block::{Block, Header, Kind};
use quipu_ledger::certificate::{Certificate, CommitStatement};
use quipu_ledger::evidence::{Lie, SignedHeader, votes_in};
use quipu_ledger::rules::Ancestors;
use quipu_ledger::vote::VoteStatement;

/// Headers that are kept, and statements of each kind of each voter.
const MOST: usize = 1024;
/// Suspicions that wait until somebody asks.
const MOST_FOUND: usize = 16;

/// What may be evidence.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Suspicion {
    /// These two statements.
    Lie(Box<Lie>),
    /// This header: the store has another one of its height and term.
    Block(Box<SignedHeader>),
    /// This header: it names another result of execution than this node has found.
    Result(Box<SignedHeader>),
}

impl From<Lie> for Suspicion {
    fn from(lie: Lie) -> Self {
        Self::Lie(Box::new(lie))
    }
}

/// What each voter has signed, by the place of which it speaks.
type Statements<Place, Statement> = BTreeMap<Slot, BTreeMap<Place, (Statement, Signature)>>;

/// See the module.
#[derive(Debug, Default)]
pub struct Witness {
    blocks: BTreeMap<(Term, Height), SignedHeader>,
    openings: BTreeMap<Term, SignedHeader>,
    votes: Statements<Term, VoteStatement>,
    stored: Statements<(Term, Height), CommitStatement>,
    found: Vec<Suspicion>,
}

impl Witness {
    /// What was noticed since this was last asked.
    pub fn take(&mut self) -> Vec<Suspicion> {
        std::mem::take(&mut self.found)
    }

    /// Keeps the header of a block that was found good.
    pub fn block(&mut self, header: &Header, signature: Option<Signature>) {
        let Some(signature) = signature else { return };
        let place = (header.term, header.height);
        if self.blocks.contains_key(&place) {
            return;
        }
        let header = header.clone();
        let signed = SignedHeader { header, signature };
        if signed.header.kind == Kind::Opening {
            keep(&mut self.openings, place.0, signed.clone());
        }
        keep(&mut self.blocks, place, signed);
    }

    /// What a header that a peer shows, good or not, may be against what is known to be good; `stored` is the chain in
    /// the store, which ends at `end`.
    #[must_use]
    pub fn compare(&self, stored: &dyn Ancestors, end: Height, shown: &SignedHeader) -> Option<Suspicion> {
        let header = &shown.header;
        let (term, height) = (header.term, header.height);
        let opened = || self.openings.get(&term).filter(|_| header.kind == Kind::Opening);
        match self.blocks.get(&(term, height)).or_else(opened) {
            Some(known) if known.header == *header => None,
            Some(known) => Lie::in_headers(known.clone(), shown.clone()).map(Suspicion::from),
            None if height <= end => {
                let (_, held) = stored.header(height)?;
                (held.term == term && held != *header).then(|| Suspicion::Block(Box::new(shown.clone())))
            }
            None => None,
        }
    }

    /// An opening block on `last` was found good, but for its proposer's signature: its votes are real.
    pub fn opening(&mut self, block: &Block, last: BlockId) {
        votes_in(block, last).into_iter().for_each(|vote| self.vote(vote));
    }

    /// A vote was verified.
    pub fn vote(&mut self, vote: (VoteStatement, Signature)) {
        let own = self.votes.entry(vote.0.voter).or_default();
        let lie = match own.get(&vote.0.term) {
            Some(known) => Lie::in_votes(*known, vote),
            None => {
                keep(own, vote.0.term, vote);
                None
            }
        };
        self.suspect(lie.map(Suspicion::from));
    }

    /// The node in slot `by` has signed that it stored a block; that was verified.
    pub fn stored(&mut self, by: Slot, stored: (CommitStatement, Signature)) {
        let place = (stored.0.view, stored.0.height);
        let own = self.stored.entry(by).or_default();
        let lie = match own.get(&place) {
            Some(known) => Lie::in_stored(by, *known, stored),
            None => {
                keep(own, place, stored);
                None
            }
        };
        self.suspect(lie.map(Suspicion::from));
    }

    /// A certificate was found valid.
    pub fn certificate(&mut self, header: &Header, certificate: &Certificate) {
        let statement = certificate.statement(header.network);
        for entry in &certificate.signatures {
            self.stored(entry.slot, (statement, entry.signature));
        }
    }

    /// Keeps a suspicion until somebody asks for it.
    pub fn suspect(&mut self, found: Option<Suspicion>) {
        let room = self.found.len() < MOST_FOUND;
        self.found.extend(found.filter(|_| room));
    }
}

fn keep<K: Ord, V>(kept: &mut BTreeMap<K, V>, place: K, said: V) {
    kept.insert(place, said);
    if kept.len() > MOST {
        kept.pop_first();
    }
}
