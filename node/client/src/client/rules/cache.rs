//! The client's cache of rules and members.
//!
//! That a namespace's rules read no keys is believed until the ledger answers `undeclared_read`, so writes there cost
//! no further request. Everything else expires, because no refusal shows that a declared read has become needless.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use futures_util::future::{try_join, try_join_all};
use parking_lot::RwLock;
use quipu_crypto::key::PublicKey;
use quipu_ledger::governance::Level;
use quipu_ledger::members::Members;
use quipu_ledger::operation::Namespace;
use quipu_ledger::rule_list::{CompiledRules, RuleList};
use tokio::sync::{MutexGuard, OnceCell};
use tokio::time::Instant;

use super::RuleRefusal;
use crate::client::values::Values;
use crate::{Client, ReadError};

const MAX_AGE: Duration = Duration::from_secs(5);

pub(super) type RulesByNamespace = BTreeMap<Namespace, Arc<CompiledRules>>;

#[derive(Debug, Default)]
pub(in crate::client) struct RuleCache {
    /// The namespaces in which no rule calls `get` or `raw`.
    without_reads: RwLock<BTreeSet<Namespace>>,
    /// The namespaces that are not private.
    ordinary: RwLock<BTreeSet<Namespace>>,
    known: RwLock<Option<Arc<KnownRules>>>,
    /// Held while rules are being read, so that concurrent writes share the requests.
    loading: tokio::sync::Mutex<()>,
}

/// What an evaluation needs, apart from the values of its keys.
#[derive(Clone, Debug)]
pub(super) struct KnownRules {
    pub(super) all: RulesByNamespace,
    /// Only the rules that call `get` or `raw`, which suffice to declare reads.
    pub(super) reading: RulesByNamespace,
    /// Read at its first use, because writes without reading rules never need it.
    chain: Arc<OnceCell<KnownChain>>,
    /// Read only if `chain` does not cover a sender.
    all_members: Arc<OnceCell<Members>>,
    /// The policy records and shard records that evaluations have asked for.
    pub(super) layout: Arc<RwLock<Values>>,
    read_at: Instant,
}

/// The members and the chain's level.
#[derive(Debug)]
struct KnownChain {
    members: Members,
    /// The only keys about which `members` is right. `None` if it is right about all.
    senders: Option<Vec<PublicKey>>,
    level: Level,
}

pub(super) fn compile(list: RuleList) -> Result<Arc<CompiledRules>, ReadError> {
    list.compile().map(Arc::new).map_err(|_| ReadError::Mismatch)
}

impl KnownRules {
    /// Members that are right about `senders`, and the chain's level.
    pub(super) async fn chain(
        &self,
        client: &Client,
        senders: &[PublicKey],
        timeout: Duration,
    ) -> Result<(&Members, Level), ReadError> {
        // Concurrent callers take turns if the read fails, so the wait counts against the timeout.
        let started = Instant::now();
        let left = || timeout.saturating_sub(started.elapsed());
        let chain = self.chain.get_or_try_init(|| Box::pin(KnownChain::read(client, senders, left()))).await?;
        if chain.senders.as_ref().is_none_or(|known| senders.iter().all(|sender| known.contains(sender))) {
            return Ok((&chain.members, chain.level));
        }
        let members = self.all_members.get_or_try_init(|| Box::pin(client.members(left()))).await?;
        Ok((members, chain.level))
    }
}

impl KnownChain {
    async fn read(client: &Client, senders: &[PublicKey], timeout: Duration) -> Result<Self, ReadError> {
        let reader = client.reader(timeout);
        let (read, level) = try_join(reader.members_of(senders), client.level(timeout)).await?;
        Ok(Self { members: read.members, senders: (!read.is_complete).then(|| senders.to_vec()), level })
    }
}

impl RuleCache {
    /// Waits until no other caller reads rules, but for at most half of `timeout`. After an outage, each caller in a
    /// steady queue would otherwise get its turn with no time left for the read.
    pub(super) async fn wait_for_turn(&self, timeout: Duration) -> Option<MutexGuard<'_, ()>> {
        tokio::time::timeout(timeout.checked_div(2)?, self.loading.lock()).await.ok()
    }

    pub(super) fn may_read(&self, namespace: &Namespace) -> bool {
        !self.without_reads.read().contains(namespace)
    }

    pub(super) fn is_ordinary(&self, namespace: &Namespace) -> bool {
        self.ordinary.read().contains(namespace)
    }

    /// Remembers and returns whether the rules in `list` make `namespace` private.
    pub(super) fn note_privacy(&self, namespace: &Namespace, list: &RuleList) -> bool {
        let is_private = list.admits_only_hashes();
        if is_private {
            self.ordinary.write().remove(namespace);
        } else {
            self.ordinary.write().insert(namespace.clone());
        }
        is_private
    }

    /// False if the cached rules of its namespace lack `rule`, and so are older than its refusal.
    pub(super) fn may_have(&self, rule: &RuleRefusal) -> bool {
        let known = self.current();
        let rules = known.as_ref().zip(rule.namespace.as_ref()).and_then(|(known, name)| known.all.get(name));
        rules.is_none_or(|rules| rules.list().find(&rule.name).is_some())
    }

    fn current(&self) -> Option<Arc<KnownRules>> {
        self.known.read().clone().filter(|known| known.read_at.elapsed() < MAX_AGE)
    }
}

impl Client {
    /// Drops the cached rules and members, so that the next evaluation reads them again.
    pub fn forget_rules(&self) {
        *self.0.rules.known.write() = None;
        self.0.rules.without_reads.write().clear();
        self.0.rules.ordinary.write().clear();
    }

    /// Returns the cache, once it has the rules of `namespaces`.
    pub(super) async fn known_rules(
        &self,
        namespaces: &BTreeSet<Namespace>,
        timeout: Duration,
    ) -> Result<Arc<KnownRules>, ReadError> {
        let cache = &self.0.rules;
        let suffices = |known: &Arc<KnownRules>| namespaces.iter().all(|name| known.all.contains_key(name));
        if let Some(known) = cache.current().filter(suffices) {
            return Ok(known);
        }
        let started = Instant::now();
        let _loading = cache.wait_for_turn(timeout).await;
        match cache.current() {
            Some(known) if suffices(&known) => Ok(known),
            _ => Box::pin(self.load_rules(namespaces, timeout.saturating_sub(started.elapsed()))).await,
        }
    }

    async fn load_rules(
        &self,
        namespaces: &BTreeSet<Namespace>,
        timeout: Duration,
    ) -> Result<Arc<KnownRules>, ReadError> {
        let lists = try_join_all(namespaces.iter().map(|name| self.rules(name, None, timeout))).await?;
        let mut known = self.0.rules.current().map_or_else(
            || KnownRules {
                all: BTreeMap::new(),
                reading: BTreeMap::new(),
                chain: Arc::default(),
                all_members: Arc::default(),
                layout: Arc::default(),
                read_at: Instant::now(),
            },
            Arc::unwrap_or_clone,
        );
        for (namespace, mut list) in namespaces.iter().zip(lists) {
            known.all.insert(namespace.clone(), compile(list.clone())?);
            list.0.retain(|rule| compile(RuleList(vec![rule.clone()])).is_ok_and(|one| one.reads_other_keys()));
            if list.0.is_empty() {
                self.0.rules.without_reads.write().insert(namespace.clone());
            } else {
                self.0.rules.without_reads.write().remove(namespace);
            }
            known.reading.insert(namespace.clone(), compile(list)?);
        }
        Ok(Arc::clone(self.0.rules.known.write().insert(Arc::new(known))))
    }
}
