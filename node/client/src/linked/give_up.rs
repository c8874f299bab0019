//! Plans the request with which a restored shard gives up the buckets that it has handed over since its backup.
//!
//! The ledger cannot check that another shard has those buckets, so the checks here are all that protects their keys.

use std::collections::{BTreeMap, BTreeSet};

use futures_util::future::try_join_all;
use quipu_crypto::id::NetworkId;
use quipu_ledger::codec;
use quipu_ledger::operation::Namespace;
use quipu_ledger::shard::{BucketSet, GiveUp, Outgoing, Ring, ShardRecord, Stage};
use quipu_ledger::system::system_key;

use super::routes::held_buckets;
use super::{Ledger, LinkedError, ShardState, Shards};
use crate::protocol::Consistency;

pub(super) type Records = BTreeMap<NetworkId, ShardRecord>;

impl Shards {
    /// The request that ends the claim of the shard `restored` to the buckets that other shards have. It changes
    /// nothing. Once the shard's administrators have sent the request, call [`Self::discard`]. The shard can then no longer
    /// get back the buckets that it received after its backup, so prefer [`Self::repair`].
    ///
    /// # Errors
    /// [`LinkedError::NotRolledBack`], [`LinkedError::CannotGiveUp`], or if a linked shard does not prove its buckets.
    pub async fn plan_give_up(&self, restored: NetworkId) -> Result<GiveUp, LinkedError> {
        let (_, records) = self.proven_records(restored).await?;
        plan(&self.namespace, restored, &records, |it| self.ledgers.name(it))
    }

    /// The shards that may have exchanged buckets with `restored`, including itself, and their records.
    pub(super) async fn proven_records(&self, restored: NetworkId) -> Result<(Vec<Ledger>, Records), LinkedError> {
        let states = self.read_linked_shards(restored).await?;
        let ledgers = states.iter().map(|state| state.ledger.clone()).collect();
        let proven = states.into_iter().map(async |ShardState { ledger, part }| {
            let (ring, record) = part.ok_or_else(|| LinkedError::NotJoined(ledger.name.clone()))?;
            // The restored ledger checks its own record when it executes the request.
            if ledger.network() != restored {
                tokio::try_join!(
                    require_proof(&ledger, Ring::key(&self.namespace), codec::encode(&ring)),
                    require_proof(&ledger, ShardRecord::key(&self.namespace), codec::encode(&record)),
                )?;
            }
            Ok::<_, LinkedError>((ledger.network(), record))
        });
        Ok((ledgers, Records::from_iter(try_join_all(proven).await?)))
    }

    /// Reads `restored`, the current shards, and the former ones that a shard with the newest ring has not unlinked.
    async fn read_linked_shards(&self, restored: NetworkId) -> Result<Vec<ShardState>, LinkedError> {
        let surveyed = self.survey().await;
        let ring = self.ring();
        let mut states = BTreeMap::new();
        let mut linked = BTreeSet::from([restored]);
        for (network, state) in surveyed {
            if state.is_ok() || ring.ledgers.contains(&network) {
                let state = state?;
                if state.part.as_ref().is_some_and(|(own, _)| *own == ring) {
                    linked.extend(state.ledger.contacts().await?.into_iter().map(|(other, _)| other));
                }
                states.insert(network, state);
            }
        }
        linked.retain(|network| ring.former.contains(network) && !states.contains_key(network));
        let former = linked.iter().map(|it| self.read_state(*it, Consistency::Linearizable));
        Ok(states.into_values().chain(try_join_all(former).await?).collect())
    }
}

/// Fails unless `ledger` proves that it still has this record. All records were read before the first proof, so a bucket
/// cannot have moved unseen between two reads.
async fn require_proof(ledger: &Ledger, key: Vec<u8>, expected: Vec<u8>) -> Result<(), LinkedError> {
    let height = ledger.reader().height(Consistency::Linearizable).await;
    let at = Some(height.map_err(|error| ledger.error(error))?);
    match ledger.client.proven_record(system_key(&key), at, ledger.timeout).await {
        Ok(value) if value == expected => Ok(()),
        Ok(_) => Err(LinkedError::RecordChanged(ledger.name.clone())),
        Err(error) => Err(LinkedError::NotProven(ledger.name.clone(), error)),
    }
}

/// The number of the last message that any shard has received from `source`.
pub(super) fn most_received(records: &Records, source: NetworkId) -> u64 {
    records.values().map(|it| it.received_from(source)).fold(0, u64::max)
}

pub(super) fn plan(
    namespace: &Namespace,
    restored: NetworkId,
    records: &Records,
    name: impl Fn(NetworkId) -> String,
) -> Result<GiveUp, LinkedError> {
    let most_received = |source| most_received(records, source);
    let before = records.get(&restored).filter(|it| it.sent < most_received(restored));
    let before = before.ok_or_else(|| LinkedError::NotRolledBack(name(restored)))?;
    let refuse = |cause: &str| Err(LinkedError::CannotGiveUp(name(restored), cause.to_owned()));
    let peers = records.iter().filter(|(network, _)| **network != restored);

    // A source holds its frozen buckets until it closes the move, even if the restored shard has taken them over.
    let claims = |peer, record: &ShardRecord| {
        let is_over = |it: &Outgoing| {
            it.target == restored && it.stage == Stage::Emptied && before.received_from(peer) >= record.sent
        };
        let is_handed_over = record.outgoing.as_ref().is_some_and(is_over);
        Vec::from_iter(held_buckets(record).filter(|bucket| !is_handed_over || record.serving.contains(*bucket)))
    };
    // The claim of another restored shard may be the stale one.
    let sound = peers.clone().filter(|(peer, it)| it.sent >= most_received(**peer));
    let elsewhere = BucketSet::from_iter(sound.flat_map(|(peer, record)| claims(*peer, record)));
    let buckets = BucketSet::from_iter(held_buckets(before).filter(|bucket| elsewhere.contains(*bucket)));
    let kept = BucketSet::from_iter(held_buckets(before).filter(|bucket| !elsewhere.contains(*bucket)));

    let mut received = BTreeMap::from_iter(before.received.iter().copied());
    for (peer, record) in peers {
        let other = name(*peer);
        // A raised counter would confirm a batch that never arrived.
        let is_awaited = record.sent > before.received_from(*peer);
        if is_awaited && record.outgoing.as_ref().is_some_and(|it| it.target == restored) {
            return refuse(&format!("shard '{other}' is moving buckets to it"));
        }
        if claims(*peer, record).into_iter().any(|bucket| kept.contains(bucket)) {
            return refuse(&format!("shard '{other}' was restored too, and either may have the current keys"));
        }
        if is_awaited {
            received.insert(*peer, record.sent);
        }
    }
    if kept.iter().any(|bucket| !before.serving.contains(bucket)) {
        return refuse("it has frozen buckets that no other shard has taken over, and their keys would be lost");
    }
    if buckets.is_empty() {
        return refuse("no other shard has any of its buckets");
    }
    Ok(GiveUp {
        namespace: namespace.clone(),
        before: before.clone(),
        buckets,
        // The shard may have sent one more message than has been received.
        sent: most_received(restored).saturating_add(1),
        received: received.into_iter().collect(),
    })
}

#[cfg(test)]
mod tests {
    use quipu_crypto::hash::Hash;
    use quipu_ledger::shard::Bucket;

    use super::*;

    fn network(number: u8) -> NetworkId {
        NetworkId(Hash::from_bytes([number; 32]))
    }

    fn record(serving: &[u16], sent: u64, received: &[(u8, u64)]) -> ShardRecord {
        ShardRecord {
            serving: serving.iter().map(|it| Bucket::try_from(*it).unwrap()).collect(),
            sent,
            outgoing: None,
            received: received.iter().map(|(from, last)| (network(*from), *last)).collect(),
        }
    }

    fn freezing(record: &ShardRecord, bucket: u16, target: u8) -> ShardRecord {
        record.after_freeze(network(target), &[bucket.try_into().unwrap()]).unwrap()
    }

    /// The plan for the first of these shards, which are numbered from 0.
    fn plan_for(records: &[&ShardRecord]) -> Result<GiveUp, LinkedError> {
        let records = (0..).zip(records).map(|(number, it)| (network(number), (*it).clone()));
        plan(&Namespace::new("default").unwrap(), network(0), &records.collect(), |_| String::new())
    }

    #[test]
    fn the_buckets_that_others_serve_or_have_frozen_are_given_up_and_no_counter_falls() {
        let restored = freezing(&record(&[1, 2, 3, 4], 0, &[(1, 2), (3, 6), (9, 5)]), 1, 1);
        let passing_on = freezing(&record(&[1, 2], 3, &[(0, 7)]), 2, 2);
        let restored_too = record(&[3, 6], 1, &[]);
        let request = plan_for(&[&restored, &passing_on, &record(&[3, 5], 0, &[(0, 9)]), &restored_too]).unwrap();
        let expected = record(&[1, 2, 3], 10, &[(1, 4), (3, 6), (9, 5)]);
        assert_eq!(
            (request.buckets, request.sent, request.received),
            (expected.serving, expected.sent, expected.received)
        );
    }

    #[test]
    fn nothing_is_given_up_if_current_keys_could_be_lost() {
        let restored = record(&[1, 2], 0, &[(2, 2)]);
        let sound = record(&[2, 3], 0, &[(0, 3)]);
        assert!(plan_for(&[&restored, &sound]).is_ok());
        for (result, cause) in [
            (plan_for(&[&record(&[1, 2], 3, &[]), &sound]), "remembers all"),
            (plan_for(&[&restored, &freezing(&sound, 3, 0)]), "is moving buckets to it"),
            (plan_for(&[&restored, &sound, &record(&[1], 0, &[])]), "restored too"),
            (plan_for(&[&freezing(&restored, 1, 1), &sound]), "has frozen buckets"),
            (plan_for(&[&record(&[1], 0, &[]), &sound]), "any of its buckets"),
        ] {
            let error = result.unwrap_err().to_string();
            assert!(error.contains(cause), "{cause}: {error}");
        }
    }
}
