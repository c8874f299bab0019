//! One member key with its connections, and a cache of the policies and shards of namespaces.
//!
//! A namespace keeps its policy and stays sharded for ever, and gets either only while it is empty. So once a write has
//! been applied, others rely on the cache until one of them fails, and need no request apart from their submission.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::{Arc, OnceLock};
use std::time::{Duration, Instant};

use parking_lot::Mutex;
use quipu_client::linked::{Ledgers, LinkedError, Shards};
use quipu_ledger::operation::Namespace;
use quipu_ledger::policy::Policy;
use quipu_node::server::{CurrentAccess, Problem};

use crate::config::Access;
use crate::delivery::marker::Markers;
use crate::hosted::MemberList;
use crate::lockout::KeyChecks;
use crate::planner::Planner;
use crate::reply;
use crate::rotation::Rotation;

/// How long reads rely on a layout that may still change.
const MAX_READ_AGE: Duration = Duration::from_secs(1);
/// How long a local read waits for a lookup that needs a leader.
pub(crate) const LOCAL_LOOKUP_WAIT: Duration = Duration::from_millis(100);
/// The number of layouts at which those of unused namespaces are dropped. Callers can invent names.
const MAX_LAYOUTS: usize = 4096;
/// How long a request waits for the member's name, and how long after a failure the next one asks again.
const NAME_TIMEOUT: Duration = Duration::from_secs(2);
const NAME_RETRY_INTERVAL: Duration = Duration::from_secs(60);

pub(crate) struct Member {
    pub(crate) ledgers: Ledgers,
    pub(crate) planner: Box<dyn Planner>,
    pub(crate) rotation: Rotation,
    pub(crate) checks: KeyChecks,
    pub(crate) member_list: MemberList,
    markers: Arc<OnceLock<Markers>>,
    layouts: Mutex<BTreeMap<Namespace, Layout>>,
    /// The name that the ledger has for the key. It is looked up only for the access log.
    name: OnceLock<String>,
    /// When the last lookup of the name ended. It is locked during a lookup.
    name_lookup: tokio::sync::Mutex<Option<Instant>>,
}

/// The policy and the shards of a namespace.
#[derive(Clone)]
pub(crate) struct Layout {
    pub(crate) policy: Option<Policy>,
    pub(crate) shards: Option<Shards>,
    read_at: Instant,
    /// Whether the last write has shown that the namespace is in use.
    is_in_use: bool,
    /// When the rules were last read, and whether they were those of a private namespace.
    privacy: Option<(Instant, bool)>,
}

impl Layout {
    /// Whether the namespace was private when its rules were last read.
    pub(crate) fn was_private(&self) -> Option<bool> {
        self.privacy.map(|(_, is_private)| is_private)
    }

    fn suffices_for(&self, access: Access) -> bool {
        // A namespace with a companion cannot be sharded.
        let is_final = self.shards.is_some() || matches!(self.policy, Some(Policy::Owned | Policy::Assets));
        is_final
            || match access {
                Access::Read => self.read_at.elapsed() < MAX_READ_AGE,
                Access::Write => self.is_in_use,
            }
    }
}

impl Member {
    pub(crate) fn new(planner: Box<dyn Planner>, markers: Arc<OnceLock<Markers>>) -> Self {
        Self {
            ledgers: planner.ledgers().clone(),
            planner,
            rotation: Rotation::default(),
            checks: KeyChecks::default(),
            member_list: MemberList::default(),
            markers,
            layouts: Mutex::default(),
            name: OnceLock::new(),
            name_lookup: tokio::sync::Mutex::default(),
        }
    }

    /// Adds the key to the request's line in the access log, and the member's name once a node has given it.
    pub(crate) async fn note_in_access_log(&self) {
        let ledger = self.ledgers.first();
        let key = ledger.signer().public();
        CurrentAccess::note(|line| line.set("public_key", key));
        if self.name.get().is_none() {
            let mut last_lookup = self.name_lookup.lock().await;
            if last_lookup.is_none_or(|ended| ended.elapsed() >= NAME_RETRY_INTERVAL) {
                let reader = ledger.client.reader(NAME_TIMEOUT);
                if let Ok(Some(member)) = reader.member(&key).await {
                    self.name.get_or_init(|| member.name);
                }
                *last_lookup = Some(Instant::now());
            }
        }
        if let Some(name) = self.name.get() {
            CurrentAccess::note(|line| line.set("member", name));
        }
    }

    /// Where the gateway keeps markers, if it does.
    pub(crate) fn markers(&self) -> Option<&Markers> {
        self.markers.get()
    }

    /// The client for reads of `namespace`, if that is sharded.
    pub(crate) async fn shards(&self, namespace: &Namespace) -> Result<Option<Shards>, Problem> {
        Ok(self.layout(namespace, Access::Read).await?.shards)
    }

    /// The layout as it was last read, at any time.
    pub(crate) fn last_layout(&self, namespace: &Namespace) -> Option<Layout> {
        self.layouts.lock().get(namespace).cloned()
    }

    pub(crate) async fn layout(&self, namespace: &Namespace, access: Access) -> Result<Layout, Problem> {
        match self.last_layout(namespace).filter(|layout| layout.suffices_for(access)) {
            Some(layout) => Ok(layout),
            None => Box::pin(self.read_layout(namespace)).await.map_err(|error| reply::problem(&error)),
        }
    }

    async fn read_layout(&self, namespace: &Namespace) -> Result<Layout, LinkedError> {
        let first = self.ledgers.first();
        let read_at = Instant::now();
        let (policy, shards) =
            tokio::join!(first.client.policy(namespace, first.timeout), self.ledgers.shards(namespace));
        let policy = policy.map_err(|error| LinkedError::Read(first.name.clone(), error))?;
        let shards = shards?;
        let mut layouts = self.layouts.lock();
        if layouts.len() >= MAX_LAYOUTS {
            layouts.retain(|_, layout| layout.suffices_for(Access::Write));
        }
        let layout = layouts.entry(namespace.clone()).or_insert(Layout {
            policy,
            shards: None,
            read_at,
            is_in_use: false,
            privacy: None,
        });
        // Concurrent lookups end up with one client, and share its routes.
        layout.shards = layout.shards.take().or(shards);
        layout.policy = layout.policy.or(policy);
        layout.read_at = read_at;
        Ok(layout.clone())
    }

    /// Whether `namespace` has a rule for private values, as read no earlier than `max_age` before `requested_at`.
    pub(crate) async fn is_private(
        &self,
        namespace: &Namespace,
        requested_at: Instant,
        max_age: Duration,
    ) -> Result<bool, Problem> {
        let cached = self.layouts.lock().get(namespace).and_then(|layout| layout.privacy);
        if let Some((_, is_private)) = cached.filter(|(read_at, _)| requested_at.duration_since(*read_at) <= max_age) {
            return Ok(is_private);
        }
        let first = self.ledgers.first();
        let read_at = Instant::now();
        let rules = Box::pin(first.client.rules(namespace, None, first.timeout)).await;
        let rules = rules.map_err(|error| reply::problem(&LinkedError::Read(first.name.clone(), error)))?;
        let is_private = rules.admits_only_hashes();
        if let Some(layout) = self.layouts.lock().get_mut(namespace) {
            layout.privacy = Some((read_at, is_private));
        }
        Ok(is_private)
    }

    /// Notes whether a write to `namespaces` was applied.
    pub(crate) fn record_write(&self, namespaces: &BTreeSet<Namespace>, is_applied: bool) {
        let mut layouts = self.layouts.lock();
        for namespace in namespaces {
            if let Some(layout) = layouts.get_mut(namespace) {
                layout.is_in_use = is_applied;
            }
        }
    }
}
