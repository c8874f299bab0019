//! A bounded queue that never blocks its sender: when it is full, the oldest item is dropped.
//!
//! It suits updates of which a slow consumer needs only the most recent ones.

use std::collections::VecDeque;
use std::sync::Arc;

use parking_lot::Mutex;

/// A bounded queue that drops its oldest item when full. Clones share the same queue.
#[derive(Debug)]
pub struct DropOldestQueue<T> {
    capacity: usize,
    waiting: Arc<Mutex<VecDeque<T>>>,
}

impl<T> Clone for DropOldestQueue<T> {
    fn clone(&self) -> Self {
        Self { capacity: self.capacity, waiting: Arc::clone(&self.waiting) }
    }
}

impl<T> DropOldestQueue<T> {
    /// Creates a queue that holds at most `capacity` items.
    #[must_use]
    pub fn new(capacity: usize) -> Self {
        Self { capacity, waiting: Arc::default() }
    }

    /// Appends an item, dropping the oldest if the queue is full.
    pub fn push(&self, item: T) {
        let mut waiting = self.waiting.lock();
        if waiting.len() >= self.capacity {
            waiting.pop_front();
        }
        waiting.push_back(item);
    }

    /// Drops the oldest items until the `bytes` of the rest add up to at most `limit`.
    pub(crate) fn limit_bytes(&self, limit: usize, bytes: impl Fn(&T) -> usize) {
        let mut waiting = self.waiting.lock();
        let mut total = 0_usize;
        let excess = waiting.iter().rposition(|item| {
            total = total.saturating_add(bytes(item));
            total > limit
        });
        if let Some(excess) = excess {
            waiting.drain(..=excess);
        }
    }

    /// Removes and returns all items, oldest first.
    #[must_use]
    pub fn take(&self) -> VecDeque<T> {
        std::mem::take(&mut *self.waiting.lock())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn without_a_consumer_the_queue_keeps_only_the_newest_items() {
        let queue = DropOldestQueue::new(3);
        let other_end = queue.clone();
        (0..10).for_each(|item| queue.push(item));
        assert_eq!(other_end.take(), [7, 8, 9]);
        assert!(queue.take().is_empty());
    }

    #[test]
    fn the_newest_items_that_fit_a_limit_in_bytes_stay() {
        let queue = DropOldestQueue::new(10);
        [1, 100, 2, 200, 3, 300, 4].into_iter().for_each(|item| queue.push(item));
        queue.limit_bytes(509, |item| *item);
        assert_eq!(queue.take(), [2, 200, 3, 300, 4]);
    }
}
