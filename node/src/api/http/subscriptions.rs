//! Keeps who is told of new blocks, and tells them: whoever follows the chain over HTTP, in groups that want the same.
//!
//! Invariants: each block is read once for all; a group is woken only by a block that it wants, so a thousand
//! subscribers that wait for what does not come cost nothing. Only heights are handed out, and few of them: whoever is
//! slow holds no memory and reads again what it has missed. Whoever enters is told from which height on it is told.

use std::collections::HashMap;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use quipu_crypto::id::Height;
use quipu_crypto::key::PublicKey;
use quipu_ledger::operation::{Namespace, Operation};
use quipu_ledger::transaction::SignedTransaction;
use tokio::sync::broadcast;

use super::Api;
use super::block_cache::Seen;

/// Heights that wait for a subscriber before it has to look for itself.
const WAITING: usize = 64;
/// How long new blocks may wait for each other: who reads along does not see so little, and being woken for each costs
/// more than telling of it.
const PACE: Duration = Duration::from_millis(10);
/// Pause before a block that could not be read is read again.
const PAUSE: Duration = Duration::from_secs(1);

/// Which transactions a subscriber wants: all, or those that fit.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(super) struct Filter {
    /// Of this sender.
    pub(super) member: Option<PublicKey>,
    /// With an operation there.
    pub(super) namespace: Option<Namespace>,
}

/// See the module.
pub(super) struct Feed(Mutex<Groups>);

struct Groups {
    /// The next block that groups are told of.
    next: Height,
    /// By sender and namespace; no namespace has an empty name.
    all: HashMap<Option<PublicKey>, HashMap<String, Group>>,
}

struct Group {
    heights: broadcast::Sender<Height>,
    subscribers: usize,
    /// The last that it was told of.
    told: Height,
}

/// A place in a group, and the heights that come to it.
pub(super) struct Subscription {
    feed: Arc<Feed>,
    filter: Filter,
    heights: broadcast::Receiver<Height>,
}

impl Filter {
    pub(super) fn is_all(&self) -> bool {
        *self == Self::default()
    }

    pub(super) fn fits(&self, transaction: &SignedTransaction) -> bool {
        let body = transaction.body();
        let there = |wanted| body.operations.iter().any(|operation| operation.namespace() == wanted);
        self.member.is_none_or(|sender| sender == body.sender) && self.namespace.as_ref().is_none_or(there)
    }

    fn place(&self) -> &str {
        self.namespace.as_ref().map_or("", Namespace::as_str)
    }
}

impl Feed {
    /// Nobody is told of anything up to `executed`.
    pub(super) fn new(executed: Height) -> Self {
        Self(Mutex::new(Groups {
            next: executed.next(),
            all: HashMap::new(),
        }))
    }

    /// From now on, what `filter` wants is told; answers with the first height of which that holds.
    pub(super) fn enter(self: &Arc<Self>, filter: &Filter) -> (Subscription, Height) {
        let mut groups = self.lock();
        let of_sender = groups.all.entry(filter.member).or_default();
        let group = of_sender.entry(filter.place().to_owned()).or_insert_with(|| Group {
            heights: broadcast::Sender::new(WAITING),
            subscribers: 0,
            told: Height::ZERO,
        });
        group.subscribers = group.subscribers.saturating_add(1);
        let subscription = Subscription {
            feed: Arc::clone(self),
            filter: filter.clone(),
            heights: group.heights.subscribe(),
        };
        (subscription, groups.next)
    }

    /// The next block that groups are told of.
    pub(super) fn next(&self) -> Height {
        self.lock().next
    }

    /// Tells all groups of what is executed, until the node stops.
    pub(super) async fn run(api: Api) {
        let mut executed = api.service.status.watch_executed();
        loop {
            let last = *executed.borrow_and_update();
            while let Some(height) = api.feed.wanted(last) {
                match api.chain.block(height) {
                    Ok(Some(seen)) => api.feed.lock().tell(&seen),
                    // It is read again once it is mended, or the node stops.
                    Ok(None) | Err(_) => tokio::time::sleep(PAUSE).await,
                }
                tokio::task::yield_now().await;
            }
            if executed.changed().await.is_err() {
                return;
            }
            tokio::time::sleep(PACE).await;
        }
    }

    /// The next block to read, if there is one up to `last` and anybody who wants to know.
    fn wanted(&self, last: Height) -> Option<Height> {
        let mut groups = self.lock();
        if groups.all.is_empty() {
            groups.next = last.next();
        }
        Some(groups.next).filter(|next| *next <= last)
    }

    /// Nobody is told anything more: what they read ends.
    pub(super) fn close(&self) {
        self.lock().all.clear();
    }

    fn lock(&self) -> MutexGuard<'_, Groups> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

impl Groups {
    fn tell(&mut self, seen: &Seen) {
        let height = seen.height();
        self.next = height.next();
        if let Some(all) = self.all.get_mut(&None).and_then(|groups| groups.get_mut("")) {
            all.tell(height);
        }
        for transaction in seen.block.transactions() {
            let body = transaction.body();
            if let Some(groups) = self.all.get_mut(&None) {
                tell_places(groups, &body.operations, height);
            }
            if let Some(groups) = self.all.get_mut(&Some(body.sender)) {
                if let Some(anywhere) = groups.get_mut("") {
                    anywhere.tell(height);
                }
                tell_places(groups, &body.operations, height);
            }
        }
    }

    fn leave(&mut self, filter: &Filter) {
        let Some(groups) = self.all.get_mut(&filter.member) else {
            return;
        };
        if let Some(group) = groups.get_mut(filter.place()) {
            group.subscribers = group.subscribers.saturating_sub(1);
        }
        groups.retain(|_, group| group.subscribers > 0);
        if groups.is_empty() {
            self.all.remove(&filter.member);
        }
    }
}

fn tell_places(groups: &mut HashMap<String, Group>, operations: &[Operation], height: Height) {
    for operation in operations {
        if let Some(group) = groups.get_mut(operation.namespace().as_str()) {
            group.tell(height);
        }
    }
}

impl Group {
    fn tell(&mut self, height: Height) {
        if self.told < height {
            self.told = height;
            let _nobody_listens_any_more = self.heights.send(height);
        }
    }
}

impl Subscription {
    /// The next block that is wanted; an error where too many were missed, or there will be no more.
    pub(super) async fn next(&mut self) -> Result<Height, broadcast::error::RecvError> {
        self.heights.recv().await
    }

    /// Up to where everything was told and taken; none where something waits.
    pub(super) fn through(&self) -> Option<Height> {
        let groups = self.feed.lock();
        self.heights.is_empty().then(|| groups.next.previous()).flatten()
    }
}

impl Drop for Subscription {
    fn drop(&mut self) {
        self.feed.lock().leave(&self.filter);
    }
}
