//! Decides which ledger has each bucket, from what the shards have said about themselves.
//!
//! The ring is only a plan: a bucket stays where it is until it has been moved. And one shard's answer is not enough,
//! because a shard that was restored from a backup still claims the buckets that it has handed over since.

use std::collections::{BTreeMap, BTreeSet};

use quipu_crypto::id::NetworkId;
use quipu_ledger::shard::{Bucket, Ring, ShardRecord};

#[derive(Debug)]
pub(super) struct Routes {
    /// The newest ring that the client has seen.
    pub(super) ring: Ring,
    /// The ledger of each bucket.
    pub(super) owners: Vec<NetworkId>,
    /// The epoch of each shard's own ring, and its record, when it last responded.
    pub(super) claims: BTreeMap<NetworkId, (u64, ShardRecord)>,
    /// The ledgers that have responded to the last survey.
    pub(super) responding: BTreeSet<NetworkId>,
}

/// The buckets that a shard serves or has frozen.
pub(super) fn held_buckets(record: &ShardRecord) -> impl Iterator<Item = Bucket> {
    let frozen = record.outgoing.iter().flat_map(|outgoing| &outgoing.buckets);
    record.serving.iter().chain(frozen.copied())
}

impl Routes {
    pub(super) fn planned_by(ring: Ring) -> Self {
        Self { owners: ring.owners(), ring, claims: BTreeMap::new(), responding: BTreeSet::new() }
    }

    /// Gives each bucket to the shard with the best claim: one that remembers all its moves, then the newest ring, then
    /// serving rather than frozen, then as planned. A shard with an old ring gets a bucket only if the planned shard
    /// has responded and does not claim it.
    pub(super) fn assign(&mut self) {
        let planned = self.ring.owners();
        let mut best = Vec::from_iter(planned.iter().map(|network| (None, *network)));
        for (network, (epoch, record)) in &self.claims {
            let remembers = self.claims.values().all(|(_, other)| other.received_from(*network) <= record.sent);
            for bucket in held_buckets(record) {
                let index = usize::from(bucket.number());
                if let Some((best, planned)) = best.get_mut(index).zip(planned.get(index))
                    && (*epoch >= self.ring.epoch || self.responding.contains(planned))
                {
                    let rank = (remembers, *epoch, record.serving.contains(bucket), network == planned);
                    *best = (*best).max((Some(rank), *network));
                }
            }
        }
        self.owners = best.into_iter().map(|(_, network)| network).collect();
    }

    /// Whether `network` has frozen `bucket` for a ledger that does not respond.
    pub(super) fn is_stranded(&self, network: NetworkId, bucket: Bucket) -> bool {
        let outgoing = self.claims.get(&network).and_then(|(_, record)| record.outgoing.as_ref());
        outgoing.is_some_and(|it| it.buckets.contains(&bucket) && !self.responding.contains(&it.target))
    }
}

#[cfg(test)]
mod tests {
    use quipu_crypto::hash::{Context, Hash};

    use super::*;

    #[test]
    fn a_bucket_goes_to_its_holder_but_not_to_one_that_was_restored() {
        let [one, two] = [1, 2].map(|seed| NetworkId(Hash::of(Context::Bucket, &[&[seed]])));
        for (old, new) in [(one, two), (two, one)] {
            let ring = Ring::new(vec![old]).with(new);
            let bucket = ring.buckets_of(new).iter().next().unwrap();
            let owner = |states: &[(NetworkId, u64, bool)]| {
                let mut routes = Routes::planned_by(ring.clone());
                for (network, epoch, serves) in states {
                    let mut record = ShardRecord::new(serves.then_some(bucket).into_iter().collect());
                    record.received.extend((*network == new && *serves).then_some((old, 2)));
                    routes.claims.insert(*network, (*epoch, record));
                    routes.responding.insert(*network);
                }
                routes.assign();
                routes.owners[usize::from(bucket.number())]
            };
            assert_eq!(owner(&[(old, 2, true)]), old, "the new shard is lost");
            assert_eq!(owner(&[(old, 1, true), (new, 2, false)]), old, "approval is under way");
            assert_eq!(owner(&[(old, 1, true), (new, 2, true)]), new, "backup before the approval");
            assert_eq!(owner(&[(old, 2, true), (new, 2, true)]), new, "backup before the move");
            assert_eq!(owner(&[(old, 1, true)]), new, "restored, and the new shard is down");
            assert_eq!(owner(&[(old, 3, true), (new, 2, true)]), new, "restored, and then given a newer ring");
        }
    }
}
