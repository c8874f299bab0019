//! Fan-out of new blocks to event stream subscribers, which are grouped by the sender and namespace of their filter.
//!
//! Each block is read once for all groups, and wakes only the groups that it matches, so idle subscribers cost nothing.
//! Only heights are broadcast, through bounded channels: a slow subscriber holds no memory here, and rereads the blocks
//! that it has missed. A new subscriber learns the height from which it will be notified.

use std::collections::HashMap;
use std::sync::Arc;
use std::time::Duration;

use parking_lot::Mutex;
use quipu_crypto::id::Height;
use quipu_ledger::asset::FoundInstruction;
use quipu_ledger::operation::{Namespace, Operation};
use tokio::sync::{Notify, broadcast};

use super::Api;
use super::block_cache::CachedBlock;
use super::event_filter::{EventFilter, Sender, balances_of};

/// Heights that a group's channel buffers. A subscriber that lags further must scan the blocks itself.
const CHANNEL_CAPACITY: usize = 64;
/// Delay that batches new blocks. Subscribers do not notice it, and a wake-up for each block would cost more than the
/// notification itself.
const BATCH_DELAY: Duration = Duration::from_millis(10);
/// Delay before a failed block read is retried.
const READ_RETRY_DELAY: Duration = Duration::from_secs(1);

/// The registry of event subscribers.
pub(super) struct Subscriptions {
    groups: Mutex<SubscriberGroups>,
    /// Wakes [`Self::run`], which sleeps while there are no subscribers.
    subscribed: Notify,
}

struct SubscriberGroups {
    /// The height of the next block to announce.
    next: Height,
    /// Groups by sender and namespace. The empty string, which is not a valid namespace, stands for any namespace.
    by_sender: HashMap<Option<Sender>, HashMap<String, SubscriberGroup>>,
}

struct SubscriberGroup {
    heights: broadcast::Sender<Height>,
    subscribers: usize,
    /// The last height that was sent to the group.
    last_notified: Height,
}

/// One subscriber's registration and its channel of heights. Dropping it unsubscribes.
pub(super) struct Subscription {
    subscriptions: Arc<Subscriptions>,
    filter: EventFilter,
    heights: broadcast::Receiver<Height>,
}

impl EventFilter {
    fn namespace_key(&self) -> &str {
        self.namespace.as_ref().map_or("", Namespace::as_str)
    }
}

impl Subscriptions {
    /// Creates a registry that announces the blocks above `executed`.
    pub(super) fn new(executed: Height) -> Self {
        Self {
            subscribed: Notify::new(),
            groups: Mutex::new(SubscriberGroups { next: executed.next(), by_sender: HashMap::new() }),
        }
    }

    /// Subscribes to the blocks that match `filter`. Also returns the height from which they will be announced.
    pub(super) fn subscribe(self: &Arc<Self>, filter: &EventFilter, executed: Height) -> (Subscription, Height) {
        let mut groups = self.groups.lock();
        if groups.by_sender.is_empty() {
            groups.next = groups.next.max(executed.next());
        }
        let of_sender = groups.by_sender.entry(filter.member.clone()).or_default();
        let group = of_sender.entry(filter.namespace_key().to_owned()).or_insert_with(|| SubscriberGroup {
            heights: broadcast::Sender::new(CHANNEL_CAPACITY),
            subscribers: 0,
            last_notified: Height::ZERO,
        });
        group.subscribers = group.subscribers.saturating_add(1);
        let subscription = Subscription {
            subscriptions: Arc::clone(self),
            filter: filter.clone(),
            heights: group.heights.subscribe(),
        };
        self.subscribed.notify_one();
        (subscription, groups.next)
    }

    /// The height of the next block to announce.
    pub(super) fn next_height(&self) -> Height {
        self.groups.lock().next
    }

    /// Announces executed blocks to the groups until the node stops.
    pub(super) async fn run(api: Api) {
        let mut executed = api.service.status.watch_executed();
        loop {
            let last = *executed.borrow_and_update();
            while let Some(height) = api.subscriptions.next_to_announce(last) {
                match api.blocks.block(height) {
                    Ok(Some(cached)) => api.subscriptions.groups.lock().announce_block(&cached),
                    // Retry until the block has been repaired or the node stops.
                    Ok(None) | Err(_) => tokio::time::sleep(READ_RETRY_DELAY).await,
                }
                tokio::task::yield_now().await;
            }
            if executed.changed().await.is_err() {
                return;
            }
            if api.subscriptions.groups.lock().by_sender.is_empty() {
                api.subscriptions.subscribed.notified().await;
            } else {
                tokio::time::sleep(BATCH_DELAY).await;
            }
        }
    }

    /// The next height to announce, up to `last`. Without subscribers, it skips to the end and returns `None`.
    fn next_to_announce(&self, last: Height) -> Option<Height> {
        let mut groups = self.groups.lock();
        if groups.by_sender.is_empty() {
            groups.next = last.next();
        }
        Some(groups.next).filter(|next| *next <= last)
    }

    /// Ends all current subscriptions, and with them their streams.
    pub(super) fn close(&self) {
        self.groups.lock().by_sender.clear();
    }
}

impl SubscriberGroups {
    fn announce_block(&mut self, cached: &CachedBlock) {
        let height = cached.height();
        self.next = height.next();
        if let Some(all) = self.by_sender.get_mut(&None).and_then(|groups| groups.get_mut("")) {
            all.notify(height);
        }
        for (position, transaction) in cached.block.transactions().iter().enumerate() {
            let body = transaction.body();
            let instructions = cached.instructions(position);
            if let Some(groups) = self.by_sender.get_mut(&None) {
                notify_namespaces(groups, &body.operations, instructions, height);
            }
            let notify = |groups: &mut HashMap<String, SubscriberGroup>| {
                if let Some(anywhere) = groups.get_mut("") {
                    anywhere.notify(height);
                }
                notify_namespaces(groups, &body.operations, instructions, height);
            };
            self.by_sender.get_mut(&Some(Sender::Key(body.sender))).map(notify);
            if let Some(name) = cached.sender_name(transaction) {
                self.by_sender.get_mut(&Some(Sender::Name(name.to_owned()))).map(notify);
            } else {
                // The key may be a former one of any name. The subscribers' filters find out.
                let by_name = self.by_sender.iter_mut().filter(|(sender, _)| matches!(sender, Some(Sender::Name(_))));
                by_name.for_each(|(_, groups)| notify(groups));
            }
        }
    }

    fn unsubscribe(&mut self, filter: &EventFilter) {
        let Some(groups) = self.by_sender.get_mut(&filter.member) else {
            return;
        };
        if let Some(group) = groups.get_mut(filter.namespace_key()) {
            group.subscribers = group.subscribers.saturating_sub(1);
        }
        groups.retain(|_, group| group.subscribers > 0);
        if groups.is_empty() {
            self.by_sender.remove(&filter.member);
        }
    }
}

fn notify_namespaces(
    groups: &mut HashMap<String, SubscriberGroup>,
    operations: &[Operation],
    instructions: &[FoundInstruction],
    height: Height,
) {
    let mut notify = |namespace: &Namespace| {
        if let Some(group) = groups.get_mut(namespace.as_str()) {
            group.notify(height);
        }
    };
    operations.iter().map(Operation::namespace).for_each(&mut notify);
    instructions.iter().filter_map(balances_of).for_each(|balances| notify(&balances));
}

impl SubscriberGroup {
    fn notify(&mut self, height: Height) {
        if self.last_notified < height {
            self.last_notified = height;
            let _no_receivers = self.heights.send(height);
        }
    }
}

impl Subscription {
    /// Waits for the height of the next matching block. Fails if the subscriber has lagged or the subscriptions are
    /// closed.
    pub(super) async fn next(&mut self) -> Result<Height, broadcast::error::RecvError> {
        self.heights.recv().await
    }

    /// The height up to which the subscriber has received every announcement, or `None` if one is still queued.
    pub(super) fn received_through(&self) -> Option<Height> {
        let groups = self.subscriptions.groups.lock();
        self.heights.is_empty().then(|| groups.next.previous()).flatten()
    }
}

impl Drop for Subscription {
    fn drop(&mut self) {
        self.subscriptions.groups.lock().unsubscribe(&self.filter);
    }
}
