//! The comparison of several shards' records: does every bucket have exactly one owner?

use std::collections::{BTreeMap, BTreeSet};

use quipu_crypto::id::NetworkId;

use crate::applications::link::{CONTACT_PREFIX, Contact};
use crate::applications::policy::Name;
use crate::applications::shard::{Bucket, BucketSet, Ring, ShardRecord};
use crate::chain::operation::Namespace;

/// The rings, the shard records and the names of the links in one ledger's state.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct ShardRecords {
    rings: BTreeMap<Namespace, Ring>,
    records: BTreeMap<Namespace, ShardRecord>,
    /// By the key of the contact.
    names: BTreeMap<Vec<u8>, Name>,
}

/// The result of comparing the shards of one namespace. Their records cannot tell a shard that has lost blocks from a
/// copy that is older than the others.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct ShardAudit {
    /// The sharded namespace.
    pub namespace: Namespace,
    /// The current and former shards that were not compared.
    pub missing: BTreeSet<NetworkId>,
    /// The buckets that at least one shard serves.
    pub served: BucketSet,
    /// The other buckets that a move has frozen.
    pub moving: BucketSet,
    /// The remaining buckets, unless a missing shard may have them.
    pub unowned: BucketSet,
    /// Each two shards that serve the same buckets, with those buckets.
    pub conflicts: Vec<(NetworkId, NetworkId, BucketSet)>,
    /// The shards that lack a step of a move which another shard has received from them.
    pub behind: BTreeSet<NetworkId>,
}

type Copies<'a> = BTreeMap<NetworkId, &'a ShardRecords>;

impl ShardRecords {
    /// Adds a record of the system namespace. Ignores it unless it is a ring, a shard record or a contact.
    pub(super) fn add(&mut self, key: &[u8], value: &[u8]) {
        if let Some(namespace) = Ring::namespace_of(key) {
            self.rings.extend(Ring::decode(value).map(|ring| (namespace, ring)));
        } else if let Some(namespace) = ShardRecord::namespace_of(key) {
            self.records.extend(ShardRecord::decode(value).map(|record| (namespace, record)));
        } else if key.starts_with(CONTACT_PREFIX.as_bytes()) {
            self.names.extend(Contact::decode(value).map(|contact| (key.to_vec(), contact.name)));
        }
    }

    /// Whether the ledger has no sharded namespace.
    pub(super) fn is_empty(&self) -> bool {
        self.records.is_empty()
    }

    /// The name of the ledger's link to `network`.
    #[must_use]
    pub fn name_of(&self, network: NetworkId) -> Option<&Name> {
        self.names.get(&Contact::key(network))
    }
}

impl ShardAudit {
    /// Compares the records of these ledgers. Namespaces of the same name are separate if their rings share no ledger.
    #[must_use]
    pub fn of(ledgers: &BTreeMap<NetworkId, &ShardRecords>) -> Vec<Self> {
        let mut groups: Vec<(&Namespace, BTreeSet<NetworkId>)> = Vec::new();
        for (namespace, ring) in ledgers.values().flat_map(|ledger| &ledger.rings) {
            let listed = BTreeSet::from_iter(ring.all_ledgers());
            let related = groups.extract_if(.., |(name, shards)| *name == namespace && !shards.is_disjoint(&listed));
            let shards = related.flat_map(|(_, shards)| shards).chain(ring.all_ledgers()).collect();
            groups.push((namespace, shards));
        }
        groups.sort();
        groups.into_iter().map(|(namespace, shards)| Self::of_namespace(namespace, shards, ledgers)).collect()
    }

    fn of_namespace(namespace: &Namespace, shards: BTreeSet<NetworkId>, ledgers: &Copies<'_>) -> Self {
        let record_of = |shard: &NetworkId| Some((*shard, ledgers.get(shard)?.records.get(namespace)?));
        let records = BTreeMap::from_iter(shards.iter().filter_map(record_of));
        let missing = BTreeSet::from_iter(shards.into_iter().filter(|shard| !ledgers.contains_key(shard)));
        let served = BucketSet::from_iter(records.values().flat_map(|record| record.serving.iter()));
        let frozen = records.values().flat_map(|record| &record.outgoing).flat_map(|outgoing| &outgoing.buckets);
        let moving = BucketSet::from_iter(frozen.copied().filter(|bucket| !served.contains(*bucket)));
        let is_unowned = |bucket: &Bucket| missing.is_empty() && !served.contains(*bucket) && !moving.contains(*bucket);
        let mut conflicts = Vec::new();
        let mut behind = BTreeSet::new();
        for (shard, own) in &records {
            if records.values().any(|theirs| theirs.received_from(*shard) > own.sent) {
                behind.insert(*shard);
            }
            for (other, theirs) in records.range(..*shard) {
                let both = BucketSet::from_iter(own.serving.iter().filter(|bucket| theirs.serving.contains(*bucket)));
                if !both.is_empty() {
                    conflicts.push((*other, *shard, both));
                }
            }
        }
        Self {
            namespace: namespace.clone(),
            unowned: Bucket::all().filter(is_unowned).collect(),
            missing,
            served,
            moving,
            conflicts,
            behind,
        }
    }
}

#[cfg(test)]
mod tests {
    use quipu_crypto::hash::Hash;

    use super::*;
    use crate::applications::shard::Batch;

    fn network(number: u8) -> NetworkId {
        NetworkId(Hash::from_bytes([number; 32]))
    }

    fn copy(ring: &[u8], record: &ShardRecord) -> ShardRecords {
        let namespace = Namespace::new("default").unwrap();
        ShardRecords {
            rings: [(namespace.clone(), Ring::new(ring.iter().copied().map(network).collect()))].into(),
            records: [(namespace, record.clone())].into(),
            names: BTreeMap::new(),
        }
    }

    #[test]
    fn copies_from_any_two_stages_of_a_move_disagree_only_if_a_whole_handover_lies_between_them() {
        let from = network(1);
        let to = network(2);
        let nothing = Batch::default();
        let full = ShardRecord::new(Bucket::all().collect());
        let frozen = full.after_freeze(to, &Vec::from_iter(Bucket::all().take(3))).unwrap();
        let emptied = frozen.after_ship(&nothing).unwrap();
        let closed = emptied.after_close().unwrap();
        let empty = ShardRecord::new(BucketSet::default());
        let serving = empty.after_receive(to, from, &emptied, &nothing).unwrap();
        // The buckets that are moving, without an owner and with two, and the shards that are behind.
        for (source, target, expected) in [
            (&full, &empty, [0, 0, 0, 0]),
            (&frozen, &empty, [3, 0, 0, 0]),
            (&emptied, &empty, [3, 0, 0, 0]),
            (&closed, &empty, [0, 3, 0, 0]),
            (&full, &serving, [0, 0, 3, 1]),
            (&frozen, &serving, [0, 0, 0, 1]),
            (&emptied, &serving, [0, 0, 0, 0]),
            (&closed, &serving, [0, 0, 0, 0]),
        ] {
            let audit = ShardAudit::of(&[(from, &copy(&[1], source)), (to, &copy(&[1, 2], target))].into()).remove(0);
            let doubled = audit.conflicts.iter().map(|(.., buckets)| buckets.len()).sum();
            assert_eq!([audit.moving.len(), audit.unowned.len(), doubled, audit.behind.len()], expected);
        }
    }

    #[test]
    fn unrelated_rings_for_one_name_do_not_conflict() {
        let full = ShardRecord::new(Bucket::all().collect());
        let audits = ShardAudit::of(&[(network(1), &copy(&[1, 3], &full)), (network(2), &copy(&[2], &full))].into());
        let found = Vec::from_iter(audits.iter().map(|audit| (audit.conflicts.len(), audit.missing.len())));
        assert_eq!(found, [(0, 1), (0, 0)]);
    }
}
