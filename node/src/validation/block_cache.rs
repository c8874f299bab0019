//! The valid blocks that the validator remembers, so that it can validate their children and certificates.

use std::collections::{BTreeMap, HashMap, VecDeque};

use quipu_crypto::hash::Hash;
use quipu_crypto::id::Slot;

use super::ValidatedBlock;

/// Valid blocks by hash. Each owner's blocks evict only its own, so on a BFT chain a dishonest peer cannot displace the
/// local chain or another peer's download.
#[derive(Default)]
pub(super) struct BlockCache(BTreeMap<Slot, Shard>);

#[derive(Default)]
struct Shard {
    blocks: HashMap<Hash, ValidatedBlock, ahash::RandomState>,
    /// Oldest first.
    order: VecDeque<Hash>,
}

impl BlockCache {
    pub(super) fn get(&self, hash: &Hash) -> Option<&ValidatedBlock> {
        self.0.values().find_map(|shard| shard.blocks.get(hash))
    }

    /// Adds a block, and evicts the owner's oldest ones beyond `limit`.
    pub(super) fn insert(&mut self, owner: Slot, validated: ValidatedBlock, limit: usize) {
        let shard = self.0.entry(owner).or_default();
        let hash = validated.tip.id().hash;
        if shard.blocks.insert(hash, validated).is_none() {
            shard.order.push_back(hash);
        }
        for oldest in shard.order.drain(..shard.order.len().saturating_sub(limit)) {
            shard.blocks.remove(&oldest);
        }
    }
}
