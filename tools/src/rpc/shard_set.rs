//! Reads the membership, the governance and the buckets of every shard of a network, starting from one of them.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use futures_util::future::join_all;
use quipu_client::linked::LinkedError;
use quipu_client::protocol::{ChainGovernance, Consistency, Entry};
use quipu_crypto::id::NetworkId;
use quipu_ledger::link::Contact;
use quipu_ledger::operation::Namespace;
use quipu_ledger::rule_list::{RULES_PREFIX, RuleList};
use quipu_ledger::shard::{Bucket, Ring, ShardRecord};

use super::membership::{FetchedMembership, system_records};
use super::shards::Rings;
use crate::error::CliError;
use crate::session::Session;
use crate::session::keys::SharedKey;
use crate::session::ledgers::ledger_name;

/// The timeout of each read from a removed shard.
const FORMER_TIMEOUT: Duration = Duration::from_secs(3);

/// A shard that has responded.
pub(crate) struct Shard {
    pub(crate) name: String,
    pub(crate) session: Session,
    pub(crate) current: FetchedMembership,
    pub(crate) governance: ChainGovernance,
    /// For each sharded namespace, the ring that this shard has approved and its buckets.
    pub(crate) parts: BTreeMap<Namespace, (Ring, ShardRecord)>,
    pub(crate) rules: BTreeMap<Namespace, RuleList>,
    pub(crate) contacts: Vec<(NetworkId, Contact)>,
}

/// A shard that could not be read.
pub(crate) struct MissingShard {
    pub(crate) name: String,
    pub(crate) network: NetworkId,
    pub(crate) error: CliError,
}

/// The ledgers that share a sharded namespace with a given one, or with one of those. A removed shard counts while it
/// may have buckets.
pub(crate) struct ShardSet {
    /// The ledger from which the others were found.
    pub(crate) given: Shard,
    pub(crate) others: Vec<Shard>,
    pub(crate) missing: Vec<MissingShard>,
    /// The newest ring of each sharded namespace.
    pub(crate) rings: BTreeMap<Namespace, Ring>,
}

impl Shard {
    /// `None` if the ledger has no sharded namespace.
    async fn read(session: &Session, name: String, timeout: Duration) -> Result<Option<Self>, CliError> {
        let session = session.clone();
        let ledger = session.unnamed_ledger(timeout);
        let mut parts = BTreeMap::new();
        for (namespace, ring) in Rings::read_with(&ledger, Consistency::Linearizable, timeout).await?.0 {
            let record = ledger.shard_record(&namespace).await?;
            parts.extend(record.map(|record| (namespace, (ring, record))));
        }
        if parts.is_empty() {
            return Ok(None);
        }
        let records = system_records(&session.client, RULES_PREFIX, timeout).await?;
        let decode = |entry: &Entry| RuleList::namespace_of(&entry.key).zip(RuleList::decode(&entry.value).ok());
        Ok(Some(Self {
            rules: records.iter().filter_map(decode).collect(),
            current: FetchedMembership::read(&session.client, timeout).await?,
            governance: ledger.governance().await?,
            contacts: ledger.contacts().await?,
            name,
            session,
            parts,
        }))
    }

    pub(crate) fn network(&self) -> NetworkId {
        self.session.genesis.network_id()
    }
}

impl ShardSet {
    /// Whether a node of the session's ledger responds, and has a sharded namespace.
    pub(crate) async fn is_shard(session: &Session, timeout: Duration) -> bool {
        Rings::read(&session.unnamed_ledger(timeout), timeout).await.is_ok_and(|rings| !rings.0.is_empty())
    }

    /// Reads the session's ledger and its fellow shards. A shard that refuses the session's key is tried with each of
    /// `keys`. `None` if the ledger is not a shard, or has been removed and unlinked.
    ///
    /// `--timeout`, if given, replaces `timeout` for the session's ledger alone. Another shard that is down must not
    /// use it up, because the command can go on without that shard.
    pub(crate) async fn read(
        session: &Session,
        keys: &[SharedKey],
        timeout: Duration,
    ) -> Result<Option<Self>, CliError> {
        let own_timeout = session.timeout.unwrap_or(timeout);
        let given = Shard::read(session, ledger_name(None, &session.genesis), own_timeout).await?;
        let Some(given) = given else { return Ok(None) };
        let is_linked = |network: &NetworkId| {
            *network == given.network() || given.contacts.iter().any(|(linked, _)| linked == network)
        };
        let parts = given.parts.iter().filter(|(_, (ring, _))| ring.ledgers.iter().any(is_linked));
        let rings = BTreeMap::from_iter(parts.map(|(namespace, (ring, _))| (namespace.clone(), ring.clone())));
        let mut set = Self { given, others: Vec::new(), missing: Vec::new(), rings };
        while let Some(next) = set.unread() {
            // Only a restored shard may still lead to a former one that was unlinked and shut down.
            let is_unlinked = |network: NetworkId| {
                set.rings.values().all(|ring| !ring.ledgers.contains(&network))
                    && set.given.contacts.iter().all(|(linked, _)| *linked != network)
            };
            let limit = |network| if is_unlinked(network) { FORMER_TIMEOUT } else { timeout };
            for read in join_all(next.into_iter().map(|network| set.read_other(network, keys, limit(network)))).await {
                match read {
                    Ok(shard) => set.add(shard),
                    Err(missing) => set.missing.push(missing),
                }
            }
        }
        set.others.sort_by_key(|shard| (shard.name.len(), shard.name.clone()));
        Ok(Some(set).filter(|set| !set.rings.is_empty()))
    }

    /// Reads the removed shards that are not in the set but are still linked. They may have been shut down.
    pub(crate) async fn read_former(&self, keys: &[SharedKey]) -> Vec<Result<Shard, MissingShard>> {
        let is_former = |network: &NetworkId| self.rings.values().any(|ring| ring.former.contains(network));
        let linked = self.contacts().map(|(network, _)| *network);
        let former = BTreeSet::from_iter(linked.filter(|network| is_former(network) && self.find(*network).is_none()));
        join_all(former.into_iter().map(|network| self.read_other(network, keys, FORMER_TIMEOUT))).await
    }

    /// The shards that have responded, starting with the given one.
    pub(crate) fn responding(&self) -> impl Iterator<Item = &Shard> + Clone {
        [&self.given].into_iter().chain(&self.others)
    }

    /// The links of the shards that have responded.
    fn contacts(&self) -> impl Iterator<Item = &(NetworkId, Contact)> {
        self.responding().flat_map(|shard| &shard.contacts)
    }

    pub(crate) fn find(&self, network: NetworkId) -> Option<Result<&Shard, CliError>> {
        let missing = self.missing.iter().find(|shard| shard.network == network);
        let found = self.responding().find(|shard| shard.network() == network);
        found.map(Ok).or_else(|| Some(Err(missing?.error.clone())))
    }

    /// The number of a namespace's buckets that no responding shard serves or has frozen.
    pub(crate) fn unheld_buckets(&self, namespace: &Namespace) -> usize {
        self.unheld(namespace).len()
    }

    /// The buckets that two responding shards serve, and if all have responded, those that none has.
    pub(crate) fn disputed_buckets(&self) -> BTreeSet<(Namespace, Bucket)> {
        let mut disputed = BTreeSet::new();
        for namespace in self.rings.keys() {
            let records = Vec::from_iter(self.responding().filter_map(|shard| Some(&shard.parts.get(namespace)?.1)));
            let owners = |bucket| records.iter().filter(|record| record.serving.contains(bucket)).count();
            let unheld = self.unheld(namespace).into_iter().filter(|_| self.missing.is_empty());
            let buckets = Bucket::all().filter(|bucket| owners(*bucket) > 1).chain(unheld);
            disputed.extend(buckets.map(|bucket| (namespace.clone(), bucket)));
        }
        disputed
    }

    fn unheld(&self, namespace: &Namespace) -> BTreeSet<Bucket> {
        let mut unheld = BTreeSet::from_iter(Bucket::all());
        for (_, record) in self.responding().filter_map(|shard| shard.parts.get(namespace)) {
            let frozen = record.outgoing.iter().flat_map(|outgoing| &outgoing.buckets);
            for bucket in record.serving.iter().chain(frozen.copied()) {
                unheld.remove(&bucket);
            }
        }
        unheld
    }

    /// The ledgers to read next, if any: the current ones and then, if they lack buckets, the one that is leaving.
    fn unread(&self) -> Option<BTreeSet<NetworkId>> {
        let is_unread = |network: &&NetworkId| self.find(**network).is_none();
        let current = self.rings.values().flat_map(|ring| &ring.ledgers);
        let mut next = BTreeSet::from_iter(current.filter(is_unread).copied());
        if next.is_empty() && self.missing.is_empty() {
            let incomplete = self.rings.iter().filter(|(name, _)| self.unheld_buckets(name) > 0);
            next.extend(incomplete.filter_map(|(_, ring)| ring.former.last()).filter(is_unread));
        }
        Some(next).filter(|next| !next.is_empty())
    }

    fn add(&mut self, shard: Shard) {
        for (namespace, (own, _)) in &shard.parts {
            let newest = self.rings.get(namespace);
            if newest.map_or_else(|| own.ledgers.contains(&shard.network()), |ring| ring.epoch < own.epoch) {
                self.rings.insert(namespace.clone(), own.clone());
            }
        }
        self.others.push(shard);
    }

    async fn read_other(
        &self,
        network: NetworkId,
        keys: &[SharedKey],
        timeout: Duration,
    ) -> Result<Shard, MissingShard> {
        let contact = self.contacts().find_map(|(linked, contact)| (*linked == network).then_some(contact));
        let name = contact.map_or_else(|| network.to_string(), |contact| contact.name.to_string());
        let read = async |key| {
            let contact = contact.ok_or(LinkedError::UnknownLedger(network))?;
            let session = self.given.session.linked(network, contact, key)?;
            let shard = Shard::read(&session, name.clone(), timeout).await?;
            // The ledger itself must confirm it, or a dishonest node could direct a change to an unrelated network.
            let is_known = |listed| self.responding().any(|known| known.network() == listed);
            let is_fellow = |shard: &Shard| shard.parts.values().any(|(ring, _)| ring.all_ledgers().any(is_known));
            shard
                .filter(is_fellow)
                .ok_or_else(|| CliError::general("not_sharded", "it has not approved a ring with this shard yet"))
        };
        let mut result = read(&self.given.session.key).await;
        for key in keys {
            if result.as_ref().is_err_and(|error| error.code == "stranger") {
                result = read(key).await;
            }
        }
        result.map_err(|error| MissingShard { name, network, error })
    }
}
