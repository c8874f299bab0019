//! A queue that shares its consumer's time equally between senders, whatever their items cost.
//!
//! The sender that has used the least time is served next. A sender earns no credit while it is idle. This is
//! start-time fair queueing (Goyal, Vin and Cheng, 1996), which needs an item's cost only after it is served.
//!
//! Invariant: each sender's items are served in FIFO order. The caller bounds their number.

use std::collections::{BTreeMap, VecDeque};
use std::time::Duration;

/// A queue with one sub-queue for each sender.
pub(crate) struct TimeSharedQueue<K, T> {
    /// Each sender's used time and waiting items.
    senders: BTreeMap<K, (Duration, VecDeque<T>)>,
    /// The used time of the sender that was served last, before it was charged.
    virtual_time: Duration,
}

impl<K: Copy + Ord, T> TimeSharedQueue<K, T> {
    pub(crate) const fn new() -> Self {
        Self { senders: BTreeMap::new(), virtual_time: Duration::ZERO }
    }

    pub(crate) fn push(&mut self, sender: K, item: T) {
        let (used, items) = self.senders.entry(sender).or_default();
        *used = self.virtual_time.max(*used);
        items.push_back(item);
    }

    /// Removes the next item. The caller must [`Self::charge`] its sender before it takes another.
    pub(crate) fn pop(&mut self) -> Option<T> {
        let waiting = self.senders.values_mut().filter(|(_, items)| !items.is_empty());
        let (used, items) = waiting.min_by_key(|(used, _)| *used)?;
        self.virtual_time = *used;
        items.pop_front()
    }

    pub(crate) fn charge(&mut self, sender: K, time: Duration) {
        let (used, _) = self.senders.entry(sender).or_default();
        *used = used.saturating_add(time);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Queues each letter for its sender, and returns them as served. An item of `a` costs three times one of `b`.
    fn serve(queue: &mut TimeSharedQueue<char, char>, items: &str) -> String {
        items.chars().for_each(|sender| queue.push(sender, sender));
        let next = || {
            let sender = queue.pop()?;
            queue.charge(sender, Duration::from_secs(if sender == 'a' { 3 } else { 1 }));
            Some(sender)
        };
        std::iter::from_fn(next).collect()
    }

    #[test]
    fn senders_get_equal_time_and_an_idle_one_saves_none_up() {
        let mut queue = TimeSharedQueue::new();
        assert_eq!(serve(&mut queue, "aaabbbbbb"), "abbbabbba");
        serve(&mut queue, &"b".repeat(100));
        assert_eq!(serve(&mut queue, "aaabbbbbb"), "abbabbbab");
    }
}
