//! Blocks and signatures without cryptography. A hash is a serial number, and the oracle knows who has signed what.

use std::fmt;
use std::ops::Deref;
use std::rc::Rc;

use quipu_consensus::bft::{BftBlock, Signer};
use quipu_consensus::bft_message::{Phase, QuorumCertificate, VoterSignature};
use quipu_consensus::block::{Block, Configuration};
use quipu_consensus::message::VoteSignature;
use quipu_crypto::hash::Hash;
use quipu_crypto::id::{BlockId, Height, Slot, Term};
use quipu_crypto::signature::Signature;

/// The bytes of writes in a full block.
pub(super) const FULL: u64 = 1024 * 1024;

/// A client's transaction.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct Write {
    pub(super) number: u64,
    pub(super) bytes: u64,
}

#[derive(Default)]
pub(super) struct Contents {
    pub(super) id: BlockId,
    pub(super) parent: Option<TestBlock>,
    pub(super) leader: Option<Slot>,
    pub(super) certificate: Option<QuorumCertificate>,
    /// The membership in force at this block, and the height of the block that set it.
    pub(super) members: Rc<Configuration>,
    pub(super) members_since: Height,
    pub(super) writes: Vec<Write>,
    /// The last block with writes, up to this one.
    pub(super) last_write: Height,
    /// The height whose results the header names.
    pub(super) executed: Height,
    pub(super) has_wrong_results: bool,
    pub(super) time: u64,
    /// See `Rules::UnlimitedDownload`.
    pub(super) hides_size: bool,
}

#[derive(Clone)]
pub(super) struct TestBlock(pub(super) Rc<Contents>);

impl TestBlock {
    /// An empty child, which gets its hash from `Oracle::seal`.
    pub(super) fn child(&self, term: Term, leader: Slot) -> Contents {
        Contents {
            id: BlockId { height: self.id.height.next(), term, hash: Hash::ZERO },
            parent: Some(self.clone()),
            leader: Some(leader),
            certificate: self.certificate.clone(),
            members: Rc::clone(&self.members),
            writes: Vec::new(),
            has_wrong_results: false,
            ..*self.0
        }
    }

    /// This block and its ancestors, downwards.
    pub(super) fn chain(&self) -> impl Iterator<Item = &Self> {
        std::iter::successors(Some(self), |block| block.parent.as_ref())
    }

    pub(super) fn extends(&self, other: &Self) -> bool {
        self.chain().find(|block| block.id.height <= other.id.height).is_some_and(|block| block.id == other.id)
    }

    pub(super) fn conflicts_with(&self, other: &Self) -> bool {
        !self.extends(other) && !other.extends(self)
    }
}

impl Deref for TestBlock {
    type Target = Contents;

    fn deref(&self) -> &Contents {
        &self.0
    }
}

impl fmt::Debug for TestBlock {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(out, "block {}", self.id)
    }
}

impl Block for TestBlock {
    fn id(&self) -> BlockId {
        self.id
    }

    fn previous(&self) -> Hash {
        self.parent.as_ref().map_or(Hash::ZERO, |parent| parent.id.hash)
    }

    fn is_opening(&self) -> bool {
        self.leader.is_some() && self.parent.as_ref().is_some_and(|parent| parent.id.term < self.id.term)
    }

    fn size(&self) -> u64 {
        if self.hides_size {
            return 0;
        }
        500 + self.writes.iter().map(|write| write.bytes).sum::<u64>()
    }

    fn configuration(&self) -> Option<Configuration> {
        (self.members_since == self.id.height).then(|| (*self.members).clone())
    }
}

impl BftBlock for TestBlock {
    fn leader(&self) -> Option<Slot> {
        self.leader
    }

    fn certificate(&self) -> Option<QuorumCertificate> {
        self.certificate.clone()
    }
}

pub(super) fn rank(block: BlockId) -> (Term, Height) {
    (block.term, block.height)
}

/// The key of the node in this slot.
pub(super) struct Key(pub(super) Slot);

impl Key {
    pub(super) fn signature(&self) -> VoterSignature {
        VoterSignature { slot: self.0, outgoing: false, signature: Signature::EMPTY }
    }
}

impl Signer<TestBlock> for Key {
    fn sign_block(&self, _: Phase, _: &TestBlock) -> Vec<VoterSignature> {
        vec![self.signature()]
    }

    fn sign_vote(&self, term: Term, candidate: Slot, last: BlockId) -> VoteSignature {
        VoteSignature([&term.0.to_le_bytes()[..], &candidate.0.to_le_bytes(), &last.hash.as_bytes()[..4]].concat())
    }
}
