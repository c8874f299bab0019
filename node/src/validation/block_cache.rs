//! The valid blocks that the validator remembers, so that it can validate their children and certificates.

use std::collections::{BTreeMap, HashMap, VecDeque};

use quipu_crypto::hash::Hash;
use quipu_crypto::id::Slot;
use quipu_ledger::block::BlockKind;

use super::ValidatedBlock;

/// The number of membership blocks that one owner's blocks can include. A block's summary holds its decoded membership,
/// which comes from up to 1 MiB, and is otherwise small. So this bounds the bytes of the cache.
pub(super) const MAX_MEMBERSHIP_BLOCKS: usize = 8;

/// Valid blocks by hash. Each owner's blocks evict only its own, so on a BFT chain a dishonest peer cannot displace the
/// local chain or another peer's download.
#[derive(Default)]
pub(super) struct BlockCache(BTreeMap<Slot, Shard>);

#[derive(Default)]
struct Shard {
    blocks: HashMap<Hash, ValidatedBlock, ahash::RandomState>,
    /// Oldest first.
    order: VecDeque<Hash>,
    /// The membership blocks in `order`, oldest first.
    memberships: VecDeque<Hash>,
}

impl BlockCache {
    pub(super) fn get(&self, hash: &Hash) -> Option<&ValidatedBlock> {
        self.0.values().find_map(|shard| shard.blocks.get(hash))
    }

    /// Adds a block, and evicts the owner's oldest ones beyond `limit` or [`MAX_MEMBERSHIP_BLOCKS`].
    pub(super) fn insert(&mut self, owner: Slot, validated: ValidatedBlock, limit: usize) {
        let shard = self.0.entry(owner).or_default();
        let hash = validated.tip.id().hash;
        let is_membership = validated.tip.header().kind == BlockKind::Membership;
        if shard.blocks.insert(hash, validated).is_none() {
            shard.order.push_back(hash);
            shard.memberships.extend(is_membership.then_some(hash));
        }
        while (shard.order.len() > limit || shard.memberships.len() > MAX_MEMBERSHIP_BLOCKS)
            && let Some(oldest) = shard.order.pop_front()
        {
            shard.blocks.remove(&oldest);
            shard.memberships.pop_front_if(|first| *first == oldest);
        }
    }
}
