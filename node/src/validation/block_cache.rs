//! The valid blocks that the validator remembers, so that it can validate their children and certificates.

use std::collections::{BTreeMap, HashMap, VecDeque};

use quipu_crypto::hash::Hash;
use quipu_crypto::id::Slot;

use super::ValidatedBlock;
use crate::membership::size::CACHED_MEMBERSHIP_BYTES;

/// Valid blocks by hash. Each owner's blocks evict only its own, so on a BFT chain a dishonest peer cannot displace the
/// local chain or another peer's download.
#[derive(Default)]
pub(super) struct BlockCache(BTreeMap<Slot, Shard>);

#[derive(Default)]
struct Shard {
    blocks: HashMap<Hash, ValidatedBlock, ahash::RandomState>,
    /// Oldest first.
    order: VecDeque<Hash>,
    /// The sum of the blocks' `membership_bytes`. The rest of a block's summary is small, and of a bounded size.
    membership_bytes: usize,
}

impl BlockCache {
    pub(super) fn get(&self, hash: &Hash) -> Option<&ValidatedBlock> {
        self.0.values().find_map(|shard| shard.blocks.get(hash))
    }

    /// Adds a block, and evicts the owner's oldest ones beyond `limit` or [`CACHED_MEMBERSHIP_BYTES`].
    pub(super) fn insert(&mut self, owner: Slot, validated: ValidatedBlock, limit: usize) {
        let shard = self.0.entry(owner).or_default();
        let hash = validated.tip.id().hash;
        let bytes = validated.membership_bytes;
        if shard.blocks.insert(hash, validated).is_none() {
            shard.order.push_back(hash);
            shard.membership_bytes = shard.membership_bytes.saturating_add(bytes);
        }
        while (shard.order.len() > limit || shard.membership_bytes > CACHED_MEMBERSHIP_BYTES)
            && let Some(oldest) = shard.order.pop_front()
        {
            let freed = shard.blocks.remove(&oldest).map_or(0, |evicted| evicted.membership_bytes);
            shard.membership_bytes = shard.membership_bytes.saturating_sub(freed);
        }
    }
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use quipu_fixtures::fixture;
    use quipu_ledger::membership::MembershipRecord;
    use quipu_ledger::rules::ChainTip;

    use super::*;
    use crate::collections::drop_oldest::DropOldestQueue;
    use crate::protocol::block::ChainBlock;
    use crate::validation::TipUpdate;

    /// How many of 12 membership blocks the cache and the queue of tips keep. A role takes about 50 bytes.
    fn kept_with(roles: usize) -> [usize; 2] {
        let mut membership = fixture::membership(3);
        let mut tip = Arc::new(ChainTip::genesis(&fixture::genesis(1, membership.clone())).unwrap());
        membership.members[0].roles = vec!["r".to_owned(); roles];
        let mut cache = BlockCache::default();
        let queue = DropOldestQueue::new(100);
        for _ in 0..12 {
            let block = fixture::next(&tip, fixture::membership_of(MembershipRecord::Genesis(membership.clone())));
            tip = Arc::new(tip.extend(&block).unwrap());
            let validated = ValidatedBlock::of(&ChainBlock::new(block, Arc::clone(&tip))).unwrap();
            cache.insert(Slot(0), validated.clone(), 100);
            TipUpdate::Ends(validated).send(&queue);
        }
        assert!(cache.get(&tip.id().hash).is_some());
        [cache.0[&Slot(0)].blocks.len(), queue.take().len()]
    }

    #[test]
    fn memberships_are_limited_by_their_bytes_but_the_last_two_stay() {
        assert_eq!([1, 20_000, 50_000].map(kept_with), [[12, 12], [4, 4], [2, 2]]);
    }
}
