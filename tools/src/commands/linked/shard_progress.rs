//! How far the last change of a ring has come, and whether another may begin.

use std::collections::BTreeMap;

use quipu_client::linked::{Ledger, LinkedError, ShardState, Shards};
use quipu_crypto::id::NetworkId;
use quipu_ledger::policy::Detail;
use quipu_ledger::shard::{Bucket, Ring, ShardRecord};

use super::shard_advice::catch_up_command;
use crate::args::GlobalArgs;
use crate::error::{CliError, ExitKind};

pub(super) struct RingProgress {
    /// The newest ring.
    pub(super) ring: Ring,
    /// The ring and the buckets of each shard that has responded.
    parts: BTreeMap<NetworkId, (Ring, ShardRecord)>,
    failures: BTreeMap<NetworkId, LinkedError>,
    /// The command that gives the newest ring to the shards that lack it.
    catch_up: Option<String>,
}

impl RingProgress {
    /// Fails if a shard has forgotten a move. With a newer ring, its claim to the moved buckets would look current.
    pub(super) async fn read(shards: &Shards, global: &GlobalArgs) -> Result<Self, CliError> {
        let states = shards.survey().await;
        shards.refuse_rolled_back(&states).await?;
        Ok(Self::of(shards, states, global))
    }

    /// Like [`Self::read`], for the addition of `network`. If that is a shard which has only forgotten what it has
    /// received, it may get the ring and the links that its repair needs. No bucket moves until then.
    pub(super) async fn read_for(shards: &Shards, network: NetworkId, global: &GlobalArgs) -> Result<Self, CliError> {
        let states = shards.survey().await;
        match shards.refuse_rolled_back(&states).await {
            Err(LinkedError::LostBuckets(name, _)) if name == shards.ledgers().name(network) => {}
            checked => checked?,
        }
        Ok(Self::of(shards, states, global))
    }

    fn of(shards: &Shards, states: Vec<(NetworkId, Result<ShardState, LinkedError>)>, global: &GlobalArgs) -> Self {
        let mut parts: BTreeMap<NetworkId, (Ring, ShardRecord)> = BTreeMap::new();
        let mut failures = BTreeMap::new();
        for (network, state) in states {
            match state {
                Ok(state) => parts.extend(state.part.map(|part| (network, part))),
                Err(error) => failures.extend([(network, error)]),
            }
        }
        let rings = Vec::from_iter(parts.iter().map(|(network, (ring, _))| (*network, ring)));
        let catch_up = catch_up_command(shards, &rings, global);
        Self { ring: shards.ring(), parts, failures, catch_up }
    }

    /// Fails unless every shard has the newest ring, and exactly the buckets that it gives them.
    pub(super) fn require_settled(&self) -> Result<(), CliError> {
        if let Some(error) = self.ring.ledgers.iter().find_map(|network| self.failures.get(network)) {
            let advice = "if that shard can never return, use `quipu shard remove --lost`";
            let error = CliError::from(error.clone());
            return Err(if error.exit == ExitKind::Unavailable { error.add_hint(advice) } else { error });
        }
        let is_settled = |network: &NetworkId| {
            self.parts.get(network).is_some_and(|(own, record)| {
                *own == self.ring && record.outgoing.is_none() && record.serving == self.ring.buckets_of(*network)
            })
        };
        if self.ring.ledgers.iter().all(is_settled) {
            return Ok(());
        }
        let remedy = match &self.catch_up {
            Some(command) => format!("a shard has an older ring, so run `{command}`"),
            None => "repeat the command that began it, or run `quipu shard move`".to_owned(),
        };
        Err(CliError::refused(Detail::OutOfTurn, "the last change of the shards is not complete")
            .hint(format!("{remedy}; `quipu shard remove` cancels an addition")))
    }

    /// Fails if `ledger`, which is not a current shard, serves a bucket that another one does. With the newest ring, its
    /// claim would look current.
    pub(super) async fn refuse_stale_claim(&self, shards: &Shards, ledger: &Ledger) -> Result<(), CliError> {
        // This is read after the others' records, so a bucket that it has handed over meanwhile is in only one of them.
        let Some(own) = ledger.shard_record(shards.namespace()).await? else { return Ok(()) };
        let mut served = self.others(ledger.network()).flat_map(|(_, (_, record))| record.serving.iter());
        if !served.any(|bucket| own.serving.contains(bucket)) {
            return Ok(());
        }
        let text = format!("'{}' claims buckets that other shards have", ledger.name);
        Err(CliError::general("rolled_back", text).hint(
            "if it was restored from a backup, run `quipu shard repair`; if another ledger has adopted its buckets, it \
             cannot be a shard again",
        ))
    }

    /// The ledgers of `ring`, and the former ones that still have buckets to hand over.
    pub(super) fn participants(&self, ring: &Ring) -> Vec<NetworkId> {
        let has_buckets = |network: &NetworkId| {
            self.parts.get(network).is_some_and(|(_, record)| !record.serving.is_empty() || record.outgoing.is_some())
        };
        ring.ledgers.iter().copied().chain(ring.former.iter().copied().filter(has_buckets)).collect()
    }

    /// Fails unless the shards are settled, or the removal of `network` cancels its addition.
    pub(super) fn require_removable(&self, network: NetworkId) -> Result<(), CliError> {
        // A shard with an old ring may be a restored one. Its buckets must not become its own again if any have moved.
        let has_old_ring = self.others(network).any(|(_, (own, _))| *own != self.ring);
        let is_suspect = has_old_ring && self.unserved_without(network) > 0;
        if self.is_adding(network) && !is_suspect { Ok(()) } else { self.require_settled() }
    }

    /// Whether current shards, and no former one, still have buckets that the ring gives to `network`.
    pub(super) fn is_adding(&self, network: NetworkId) -> bool {
        let planned = self.ring.buckets_of(network);
        let sources = self.others(network).filter(|(_, (_, record))| {
            let is_moving = record.outgoing.as_ref().is_some_and(|outgoing| outgoing.target == network);
            is_moving || record.serving.iter().any(|bucket| planned.contains(bucket))
        });
        let sources = Vec::from_iter(sources.map(|(source, _)| source));
        !planned.is_empty() && !sources.is_empty() && sources.iter().all(|source| self.ring.ledgers.contains(source))
    }

    /// Whether another shard has approved a ring with `network`.
    pub(super) fn has_admitted(&self, network: NetworkId) -> bool {
        self.others(network).any(|(_, (own, _))| own.ledgers.contains(&network))
    }

    /// Like [`Self::has_admitted`], also as a former shard.
    pub(super) fn has_listed(&self, network: NetworkId) -> bool {
        self.others(network).any(|(_, (own, _))| own.all_ledgers().any(|listed| listed == network))
    }

    /// Whether `network` has not responded in time.
    pub(super) fn is_down(&self, network: NetworkId) -> bool {
        let failure = self.failures.get(&network).cloned().map(CliError::from);
        failure.is_some_and(|error| error.exit == ExitKind::Unavailable)
    }

    /// The number of buckets that none of the other shards serves.
    pub(super) fn unserved_without(&self, network: NetworkId) -> usize {
        let is_served = |bucket| self.others(network).any(|(_, (_, record))| record.serving.contains(bucket));
        Bucket::all().filter(|bucket| !is_served(*bucket)).count()
    }

    fn others(&self, network: NetworkId) -> impl Iterator<Item = (&NetworkId, &(Ring, ShardRecord))> {
        self.parts.iter().filter(move |(other, _)| **other != network)
    }
}
