//! Keeps which signed statements no honest node gives, and the words for them.
//!
//! Invariant: statements of one view only. Across views a node may lawfully say the opposite, for it may have had to
//! give up what it had; so nothing here compares two terms.

use std::fmt;

use quipu_crypto::hash::Hash;
use quipu_crypto::id::{BlockId, Height, NetworkId, Slot};
use quipu_crypto::signature::Signature;
use serde::{Deserialize, Serialize};

use super::{EvidenceFault, FalseResult};
use crate::block::{Block, Header, Items, Kind};
use crate::certificate::{Certificate, CommitStatement};
use crate::receipt::Voters;
use crate::vote::{EngineId, SignatureEntry, VoteStatement};

/// What a node has signed and no honest node signs.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Lie {
    /// Whose they are.
    pub by: Slot,
    /// The statements with their signatures.
    pub proof: Proof,
}

/// The statements: of two, the one with the lower hash first, so that one lie has one encoding.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Proof {
    /// As a leader: two blocks for one place.
    Blocks(Box<SignedHeader>, Box<SignedHeader>),
    /// As a voter: for two candidates.
    Votes((VoteStatement, Signature), (VoteStatement, Signature)),
    /// As a voter: to have stored two blocks for one place.
    Stored((CommitStatement, Signature), (CommitStatement, Signature)),
    /// As a leader: another result of execution than a majority has certified.
    Result(Box<FalseResult>),
}

/// A header and its proposer's signature.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct SignedHeader {
    /// The header.
    pub header: Header,
    /// The proposer's, over the hash.
    pub signature: Signature,
}

/// What a lie comes to.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[expect(missing_docs, reason = "a variant's line says what its fields are")]
pub enum Said {
    /// Two blocks of its own, for one height or to open one term.
    Blocks { first: BlockId, second: BlockId },
    /// Two votes in one term.
    Votes {
        first: VoteStatement,
        second: VoteStatement,
    },
    /// Two blocks that it has stored, for one height in one term.
    Stored { first: BlockId, second: BlockId },
    /// In `block` of its own, another result of executing the chain up to `executed` than the certified one.
    Result { block: BlockId, executed: Height },
    /// A list of what the state consists of after that block, and it does not.
    Image { height: Height, block: Hash },
}

impl Lie {
    /// What the proposer of these two blocks has signed against itself, if anything.
    #[must_use]
    pub fn in_blocks(one: &Block, other: &Block) -> Option<Self> {
        Self::in_headers(SignedHeader::of(one)?, SignedHeader::of(other)?)
    }

    /// What the proposer of these two headers has signed against itself, if anything.
    #[must_use]
    pub fn in_headers(one: SignedHeader, other: SignedHeader) -> Option<Self> {
        let by = one.header.proposer;
        let (first, second) = sorted(one, other, |signed| signed.header.hash());
        Self::checked(by, Proof::Blocks(Box::new(first), Box::new(second)))
    }

    /// What voters have signed against themselves to elect the leaders who opened a term with these two blocks. With
    /// each block comes the id of its parent.
    #[must_use]
    pub fn in_openings(one: (&Block, BlockId), other: (&Block, BlockId)) -> Vec<Self> {
        let others = votes_in(other.0, other.1);
        let lie = |one: (VoteStatement, Signature)| others.iter().find_map(|other| Self::in_votes(one, *other));
        let mut lies: Vec<Self> = votes_in(one.0, one.1).into_iter().filter_map(lie).collect();
        // While joint, a voter with two keys has signed twice.
        lies.dedup_by_key(|lie| lie.by);
        lies
    }

    /// What a voter has signed against itself with these two votes, if anything.
    #[must_use]
    pub fn in_votes(one: (VoteStatement, Signature), other: (VoteStatement, Signature)) -> Option<Self> {
        let by = one.0.voter;
        let (first, second) = sorted(one, other, |(vote, _)| vote.hash());
        Self::checked(by, Proof::Votes(first, second))
    }

    /// What voters have signed against themselves with these two certificates.
    #[must_use]
    pub fn in_certificates(network: NetworkId, one: &Certificate, other: &Certificate) -> Vec<Self> {
        let lie = |entry: &SignatureEntry| {
            let same = |found: &&SignatureEntry| found.slot == entry.slot;
            let signed =
                |certificate: &Certificate, entry: &SignatureEntry| (certificate.statement(network), entry.signature);
            let entry_there = other.signatures.iter().find(same)?;
            Self::in_stored(entry.slot, signed(one, entry), signed(other, entry_there))
        };
        let mut lies: Vec<Self> = one.signatures.iter().filter_map(lie).collect();
        lies.dedup_by_key(|lie| lie.by);
        lies
    }

    /// What the node in slot `by` has signed against itself by saying that it stored these two blocks, if anything.
    #[must_use]
    pub fn in_stored(by: Slot, one: (CommitStatement, Signature), other: (CommitStatement, Signature)) -> Option<Self> {
        let (first, second) = sorted(one, other, |(stored, _)| stored.digest());
        Self::checked(by, Proof::Stored(first, second))
    }

    /// The lie, if it is one. Whether it was signed is left open.
    fn checked(by: Slot, proof: Proof) -> Option<Self> {
        let lie = Self { by, proof };
        lie.conflict().is_ok().then_some(lie)
    }

    /// What it comes to in this network, if its signatures are real.
    ///
    /// # Errors
    /// Where an honest node of this network may have signed it.
    pub fn judge(&self, network: NetworkId) -> Result<Said, EvidenceFault> {
        let networks = match &self.proof {
            Proof::Blocks(first, second) => [first.header.network, second.header.network],
            Proof::Votes(first, second) => [first.0.network, second.0.network],
            Proof::Stored(first, second) => [first.0.network, second.0.network],
            Proof::Result(result) => [result.said.header.network; 2],
        };
        if networks != [network, network] {
            return Err(EvidenceFault::WrongNetwork);
        }
        self.conflict().map_err(EvidenceFault::NoLie)
    }

    /// Whether a majority has certified what the lie is held against.
    pub(super) fn check_certified(&self, voters: Voters) -> Result<(), EvidenceFault> {
        match &self.proof {
            Proof::Result(result) => result.check_certified(voters),
            Proof::Blocks(..) | Proof::Votes(..) | Proof::Stored(..) => Ok(()),
        }
    }

    /// What no honest node signs; or else why one may.
    fn conflict(&self) -> Result<Said, &'static str> {
        if let (first, Some(second)) = self.signed()
            && first.0 >= second.0
        {
            return Err("it is one statement, or two in the wrong order");
        }
        match &self.proof {
            Proof::Blocks(first, second) => two_blocks(self.by, &first.header, &second.header),
            Proof::Votes((first, _), (second, _)) => two_votes(self.by, *first, *second),
            Proof::Stored((first, _), (second, _)) => two_stored(first, second),
            Proof::Result(result) if result.said.header.proposer != self.by => Err("the block is not its own"),
            Proof::Result(result) => Ok(result.said()),
        }
    }

    /// What was signed, and the signatures.
    pub(crate) fn signed(&self) -> ((Hash, Signature), Option<(Hash, Signature)>) {
        let header = |signed: &SignedHeader| (signed.header.hash(), signed.signature);
        let vote = |(vote, signature): &(VoteStatement, Signature)| (vote.hash(), *signature);
        let stored = |(stored, signature): &(CommitStatement, Signature)| (stored.digest(), *signature);
        match &self.proof {
            Proof::Blocks(first, second) => (header(first), Some(header(second))),
            Proof::Votes(first, second) => (vote(first), Some(vote(second))),
            Proof::Stored(first, second) => (stored(first), Some(stored(second))),
            Proof::Result(result) => (header(&result.said), None),
        }
    }
}

impl SignedHeader {
    /// That of a block; none for block 0, which nobody signs.
    #[must_use]
    pub fn of(block: &Block) -> Option<Self> {
        Some(Self {
            header: block.header().clone(),
            signature: *block.signature()?,
        })
    }
}

/// The votes by which the proposer of an opening block says that it was elected, to follow on `last`.
#[must_use]
pub fn votes_in(opening: &Block, last: BlockId) -> Vec<(VoteStatement, Signature)> {
    let Items::Votes(entries) = &opening.body().items else {
        return Vec::new();
    };
    let header = opening.header();
    let vote = |entry: &SignatureEntry| {
        let statement = VoteStatement {
            network: header.network,
            engine: EngineId::Raft,
            term: header.term,
            candidate: header.proposer,
            voter: entry.slot,
            last,
        };
        (statement, entry.signature)
    };
    entries.iter().map(vote).collect()
}

fn sorted<T>(one: T, other: T, hash: impl Fn(&T) -> Hash) -> (T, T) {
    if hash(&one) <= hash(&other) {
        (one, other)
    } else {
        (other, one)
    }
}

pub(super) fn id(header: &Header) -> BlockId {
    BlockId {
        height: header.height,
        term: header.term,
        hash: header.hash(),
    }
}

/// A leader makes one block for each height of its term, and opens the term once.
fn two_blocks(by: Slot, first: &Header, second: &Header) -> Result<Said, &'static str> {
    if [first.proposer, second.proposer] != [by, by] {
        return Err("not both blocks are its own");
    }
    if first.term != second.term {
        return Err("the blocks are of two terms");
    }
    let opens_twice = [first.kind, second.kind] == [Kind::Opening; 2];
    if first.height != second.height && !opens_twice {
        return Err("each block has its own place");
    }
    // The survivor of a lost quorum writes what the organisations sign: that may be two recoveries of one block.
    if [first.kind, second.kind] == [Kind::Membership; 2] {
        return Err("two membership blocks may be two recoveries that the organisations asked for");
    }
    Ok(Said::Blocks {
        first: id(first),
        second: id(second),
    })
}

/// A voter votes for one candidate in a term. It may say so again to that one, which may by then speak of another last
/// block: that is the candidate's lie, and its two opening blocks show it.
fn two_votes(by: Slot, first: VoteStatement, second: VoteStatement) -> Result<Said, &'static str> {
    if [first.voter, second.voter] != [by, by] {
        return Err("not both votes are its own");
    }
    if (first.engine, first.term) != (second.engine, second.term) {
        return Err("the votes are of two terms");
    }
    if first.candidate == second.candidate {
        return Err("both votes are for one candidate");
    }
    Ok(Said::Votes { first, second })
}

/// A voter signs one block for each height of a term, also after it has started again.
fn two_stored(first: &CommitStatement, second: &CommitStatement) -> Result<Said, &'static str> {
    if (first.engine, first.view) != (second.engine, second.view) {
        return Err("it stored the blocks in two terms");
    }
    if first.height != second.height {
        return Err("each block has its own place");
    }
    if first.hash == second.hash {
        return Err("both are one block");
    }
    let id = |stored: &CommitStatement| BlockId {
        height: stored.height,
        term: stored.view,
        hash: stored.hash,
    };
    Ok(Said::Stored {
        first: id(first),
        second: id(second),
    })
}

impl Said {
    /// What kind of lie it is, for programs.
    #[must_use]
    pub const fn code(&self) -> &'static str {
        match self {
            Self::Blocks { .. } => "two_blocks",
            Self::Votes { .. } => "two_votes",
            Self::Stored { .. } => "two_stored",
            Self::Result { .. } => "false_result",
            Self::Image { .. } => "false_image",
        }
    }
}

impl fmt::Display for Said {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Blocks { first, second } if first.height == second.height => write!(
                f,
                "has signed two blocks {} in term {}: {} and {}",
                first.height, first.term, first.hash, second.hash
            ),
            Self::Blocks { first, second } => write!(
                f,
                "has opened term {} twice: with block {} {}, and with block {} {}",
                first.term, first.height, first.hash, second.height, second.hash
            ),
            Self::Votes { first, second } => write!(
                f,
                "has voted for two candidates in term {}: for slot {} and for slot {}",
                first.term, first.candidate, second.candidate
            ),
            Self::Stored { first, second } => write!(
                f,
                "has signed in term {} that it stored two blocks {}: {} and {}",
                first.term, first.height, first.hash, second.hash
            ),
            Self::Result { block, executed } => write!(
                f,
                "has signed, with block {} {}, another result of executing the chain up to block {executed} than a \
                 majority has certified",
                block.height, block.hash
            ),
            Self::Image { height, block } => {
                write!(f, "has signed a false image of the state after block {height} {block}")
            }
        }
    }
}
