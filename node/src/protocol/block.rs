//! Adapter between the `ledger` and `consensus` crates: a ledger block as the consensus engine orders it and as peers
//! exchange it.
//!
//! Invariants: a [`ChainBlock`] that has a tip was either built on this node or passed `ChainTip::check` against its
//! parent. A block is encoded once, and every send uses those bytes.

use std::convert::Infallible;
use std::sync::Arc;

use bytes::Bytes;
use quipu_consensus::bft_message::{BftMessage, Branch};
use quipu_consensus::block::{Block as EngineBlock, Configuration};
use quipu_consensus::message::{Append, Message, VoteSignature};
use quipu_consensus::paxos_message::{PaxosMessage, Suffix};
use quipu_crypto::hash::Hash;
use quipu_crypto::id::BlockId;
use quipu_ledger::block::{Block, BlockKind};
use quipu_ledger::limits::MAX_SIGNATURE_ENTRIES;
use quipu_ledger::membership::{Membership, NodeRole};
use quipu_ledger::rules::ChainTip;
use quipu_ledger::vote::SignatureEntry;

use crate::protocol::peer::BlockBytes;

/// A ledger block that implements the consensus engine's `Block` trait. Cheap to clone.
#[derive(Clone, Debug)]
pub struct ChainBlock {
    block: Block,
    encoded: Bytes,
    tip: Option<Arc<ChainTip>>,
}

impl ChainBlock {
    /// Wraps and encodes a block. `tip` describes the chain that ends with this block.
    #[must_use]
    pub fn new(block: Block, tip: Arc<ChainTip>) -> Self {
        let encoded = block.encode();
        Self::received(block, encoded, tip)
    }

    /// Wraps a block received from a peer. `encoded` holds the bytes it was decoded from, which can be reused because a
    /// block has only one encoding.
    #[must_use]
    pub fn received(block: Block, encoded: Vec<u8>, tip: Arc<ChainTip>) -> Self {
        Self { block, encoded: Bytes::from(encoded), tip: Some(tip) }
    }

    /// Wraps a block without a chain tip, such as one that is read from the store only to be sent to a peer.
    #[must_use]
    pub fn stored(block: Block) -> Self {
        let encoded = Bytes::from(block.encode());
        Self { block, encoded, tip: None }
    }

    /// Returns the ledger block.
    #[must_use]
    pub const fn block(&self) -> &Block {
        &self.block
    }

    /// Returns the chain tip that ends with this block, or `None` if the block was created by [`Self::stored`].
    #[must_use]
    pub const fn tip(&self) -> Option<&Arc<ChainTip>> {
        self.tip.as_ref()
    }
}

impl EngineBlock for ChainBlock {
    fn id(&self) -> BlockId {
        self.block.id()
    }

    fn previous(&self) -> Hash {
        self.block.header().previous
    }

    fn is_opening(&self) -> bool {
        self.block.header().kind == BlockKind::Opening
    }

    fn size(&self) -> u64 {
        u64::try_from(self.encoded.len()).unwrap_or(u64::MAX)
    }

    fn configuration(&self) -> Option<Configuration> {
        self.block.membership().map(to_configuration)
    }
}

/// Converts a membership to the consensus engine's configuration: its voters, outgoing voters and learners.
#[must_use]
pub fn to_configuration(membership: &Membership) -> Configuration {
    Configuration {
        voters: membership.voters().map(|node| node.slot).collect(),
        outgoing: membership.outgoing.iter().map(|node| node.slot).collect(),
        learners: membership.nodes.iter().filter(|node| node.role == NodeRole::Learner).map(|node| node.slot).collect(),
    }
}

/// Replaces the blocks in a message with their encoded bytes.
#[must_use]
pub fn to_wire(message: Message<ChainBlock>) -> Message<BlockBytes> {
    let Ok(message) = message.map_blocks(|block| Ok::<_, Infallible>(BlockBytes::from(block.encoded.to_vec())));
    message
}

/// Like [`to_wire`], for a Paxos message.
#[must_use]
pub fn paxos_to_wire(message: PaxosMessage<ChainBlock>) -> PaxosMessage<BlockBytes> {
    let Ok(message) = message.map_suffix(|suffix| {
        let blocks = suffix.blocks.iter().map(|block| block.encoded.to_vec().into());
        Ok::<_, Infallible>(Suffix {
            target: suffix.target,
            end: suffix.end,
            previous: suffix.previous,
            blocks: blocks.collect(),
            commit: suffix.commit,
        })
    });
    message
}

/// Like [`to_wire`], for a BFT message.
pub(crate) fn bft_to_wire(message: BftMessage<ChainBlock>) -> BftMessage<BlockBytes> {
    let Ok(message) = message.map_branch(|Branch { blocks, certificates }| {
        let blocks = blocks.iter().map(|block| block.encoded.to_vec().into()).collect();
        Ok::<_, Infallible>(Branch { blocks, certificates })
    });
    message
}

/// Splits an append into an append without blocks, and its blocks.
#[must_use]
pub fn take_blocks<B>(mut append: Append<B>) -> (Append<B>, Vec<B>) {
    let blocks = std::mem::take(&mut append.blocks);
    (append, blocks)
}

/// Returns the append with its blocks replaced by `blocks`.
#[must_use]
#[expect(clippy::needless_pass_by_value, reason = "the append's own blocks are dropped and replaced")]
pub fn with_blocks<A, B>(append: Append<A>, blocks: Vec<B>) -> Append<B> {
    let Append { term, previous, blocks: _, commit, read_token, sign_at } = append;
    Append { term, previous, blocks, commit, read_token, sign_at }
}

/// Limits the leader's commit point to `last`, the last block that is passed to the engine. This is safe because every
/// ancestor of a committed block is committed.
#[must_use]
pub fn clamp_commit(commit: BlockId, last: BlockId) -> BlockId {
    if commit.height > last.height { last } else { commit }
}

/// Decodes the signature entries of a vote. Returns `None` if they are malformed or too many.
#[must_use]
pub(crate) fn decode_vote_entries(signature: &VoteSignature) -> Option<Vec<SignatureEntry>> {
    let entries: Vec<SignatureEntry> = quipu_ledger::codec::decode(&signature.0, VoteSignature::MAX_BYTES).ok()?;
    (entries.len() <= MAX_SIGNATURE_ENTRIES).then_some(entries)
}
