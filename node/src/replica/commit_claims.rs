//! How far the replica believes a peer that calls a block committed.
//!
//! The engine follows any peer that sends an append of a later term. A commit cannot be undone, so the replica believes
//! only a peer whose election the validator has checked. It lowers any other claim to what signatures show. An elected
//! leader can still mislead a follower; see `docs/security.md`.

use quipu_consensus::block::Block as _;
use quipu_crypto::hash::Hash;
use quipu_crypto::id::{BlockId, Slot, Term};

use super::Replica;
use crate::protocol::block::ChainBlock;

impl Replica {
    /// Whether `sender` proposed, in `term`, the local tip or the last of the blocks that the engine is about to get. A
    /// valid block descends from its term's opening block, which has the votes for its proposer.
    pub(super) fn is_elected(&self, sender: Slot, term: Term, passed: &[ChainBlock]) -> bool {
        let last = passed.last().map(|block| block.block().header());
        let mut headers = last.into_iter().chain([self.chain.tip().header()]);
        headers.any(|header| header.proposer == sender && header.term == term)
    }

    /// Lowers the `claim` of a peer that is not known to be elected. The engine is about to get the blocks `passed`,
    /// and `withheld` are their valid successors.
    pub(super) fn proven_commit(&self, claim: BlockId, passed: &[ChainBlock], withheld: &[ChainBlock]) -> BlockId {
        // A proposer executes only committed blocks. Without this bound, a node that is catching up could not execute
        // the blocks on which the withheld ones depend.
        let last = withheld.last().or(passed.last());
        let executed = last.map(|block| block.block().header().executed.height);
        // This node's certificate is for its own chain. It proves nothing about a branch that replaces certified
        // blocks.
        let mut covered = passed.iter().take_while(|block| block.id().height <= self.certified());
        let keeps_certified = covered.all(|block| self.has_block(block.id()));
        let proven = executed.max(keeps_certified.then(|| self.certified()));
        // No block has this hash, so the engine commits by height, and only on the branch of the message.
        BlockId { height: claim.height.min(proven.unwrap_or_default()), hash: Hash::ZERO, ..claim }
    }

    /// Lowers the `claim` in a Paxos heartbeat reply if it names a local block, which the engine would commit at once.
    /// Any other block is only the target of a download. Without certificates, nothing could prove the last commit.
    pub(super) fn proven_reply_commit(&self, claim: BlockId) -> BlockId {
        if claim.height <= self.certified() || self.chain.at(claim).is_none() || !self.has_certificates() {
            return claim;
        }
        let certified = self.engine.block(self.certified().max(self.committed.height));
        certified.map_or(self.committed, ChainBlock::id)
    }
}
