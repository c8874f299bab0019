//! Per-key ordering for bulk submission. A transaction waits until every earlier one with a common key has finished,
//! while unrelated ones may overtake it.
//!
//! For each key, transactions are released in arrival order: one at a time or, if they only read it, together. There is
//! no deadlock, because the oldest waiting transaction waits only for older ones, which have all been released.

use std::collections::{HashMap, VecDeque};
use std::hash::Hash;

/// The sequence number of an item, in arrival order.
pub(super) type Ticket = u64;

/// Consecutive items that may use a key at the same time.
struct Group {
    is_shared: bool,
    /// Once the group is released, only their number counts.
    tickets: Vec<Ticket>,
}

/// A queue that releases items of type `T` in arrival order for each key `K`.
pub(super) struct KeyOrderQueue<K, T> {
    queues: HashMap<K, VecDeque<Group>>,
    /// Blocked items, each with the number of key queues in which it is not yet first.
    waiting: HashMap<Ticket, (usize, T)>,
    ready: VecDeque<(Ticket, T)>,
    keys: HashMap<Ticket, Vec<K>>,
    next: Ticket,
}

impl<K: Clone + Eq + Hash, T> KeyOrderQueue<K, T> {
    pub(super) fn new() -> Self {
        Self { queues: HashMap::new(), waiting: HashMap::new(), ready: VecDeque::new(), keys: HashMap::new(), next: 0 }
    }

    /// The number of items pushed and not yet done.
    pub(super) fn len(&self) -> usize {
        self.keys.len()
    }

    /// Adds an item with the keys that it needs for itself, and those that it shares with other readers.
    pub(super) fn push(&mut self, exclusive: Vec<K>, shared: Vec<K>, item: T)
    where
        K: Ord,
    {
        let mut keys = Vec::from_iter(exclusive.into_iter().map(|key| (key, false)));
        keys.extend(shared.into_iter().map(|key| (key, true)));
        keys.sort_unstable();
        keys.dedup_by(|(later, _), (earlier, _)| later == earlier);
        let ticket = self.next;
        self.next = self.next.saturating_add(1);
        let mut blocked_keys = 0_usize;
        for &(ref key, is_shared) in &keys {
            let queue = self.queues.entry(key.clone()).or_default();
            match queue.back_mut() {
                Some(last) if is_shared && last.is_shared => last.tickets.push(ticket),
                _ => queue.push_back(Group { is_shared, tickets: vec![ticket] }),
            }
            blocked_keys = blocked_keys.saturating_add(usize::from(queue.len() > 1));
        }
        self.keys.insert(ticket, keys.into_iter().map(|(key, _)| key).collect());
        if blocked_keys == 0 {
            self.ready.push_back((ticket, item));
        } else {
            self.waiting.insert(ticket, (blocked_keys, item));
        }
    }

    /// Releases the next item that is not blocked.
    pub(super) fn pop(&mut self) -> Option<(Ticket, T)> {
        self.ready.pop_front()
    }

    /// Marks a released item as finished, which may unblock later ones.
    pub(super) fn done(&mut self, ticket: Ticket) {
        for key in self.keys.remove(&ticket).unwrap_or_default() {
            let Some(queue) = self.queues.get_mut(&key) else {
                continue;
            };
            if let Some(group) = queue.front_mut().filter(|group| group.tickets.len() > 1) {
                group.tickets.pop();
                continue;
            }
            queue.pop_front();
            let Some(next) = queue.front() else {
                self.queues.remove(&key);
                continue;
            };
            for &head in &next.tickets {
                let Some((blocked_keys, _)) = self.waiting.get_mut(&head) else {
                    continue;
                };
                *blocked_keys = blocked_keys.saturating_sub(1);
                if *blocked_keys == 0
                    && let Some((_, item)) = self.waiting.remove(&head)
                {
                    self.ready.push_back((head, item));
                }
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn one_key_goes_in_order_and_others_pass() {
        let mut order = KeyOrderQueue::new();
        for (keys, name) in [(vec!['a'], 1), (vec!['a'], 2), (vec!['b'], 3), (vec!['a', 'b'], 4), (vec!['c', 'c'], 5)] {
            order.push(keys, Vec::new(), name);
        }
        let first: Vec<_> = std::iter::from_fn(|| order.pop()).collect();
        assert_eq!(first.iter().map(|one| one.1).collect::<Vec<_>>(), [1, 3, 5]);
        order.done(first[1].0);
        assert_eq!(order.pop(), None);
        order.done(first[0].0);
        let (second, name) = order.pop().unwrap();
        assert_eq!((name, order.pop()), (2, None));
        order.done(second);
        let (last, name) = order.pop().unwrap();
        assert_eq!(name, 4);
        order.done(last);
        order.done(first[2].0);
        assert_eq!(order.len(), 0);
        assert!(order.queues.is_empty());
    }

    #[test]
    fn readers_of_a_key_go_together_between_its_writers() {
        let mut order = KeyOrderQueue::new();
        for (exclusive, shared) in [("a", ""), ("b", "a"), ("c", "a"), ("a", "a"), ("d", "a")] {
            order.push(exclusive.chars().collect(), shared.chars().collect(), ());
        }
        for (released, done) in [(vec![0], 0), (vec![1, 2], 1), (vec![], 2), (vec![3], 3), (vec![4], 4)] {
            assert_eq!(Vec::from_iter(std::iter::from_fn(|| Some(order.pop()?.0))), released);
            order.done(done);
        }
        assert!(order.queues.is_empty());
    }

    #[test]
    fn whatever_comes_goes_in_the_order_of_each_key() {
        // A small generator of its own: the same sequence at every run.
        let mut seed = 1_u64;
        let mut draw = |below: u64| {
            seed = seed.wrapping_mul(6_364_136_223_846_793_005).wrapping_add(1_442_695_040_888_963_407);
            (seed >> 33) % below
        };
        let mut order = KeyOrderQueue::new();
        let mut out: Vec<(Ticket, Vec<u64>)> = Vec::new();
        let mut last: HashMap<u64, Ticket> = HashMap::new();
        let mut count = 0;
        for _ in 0..20_000 {
            if draw(2) == 0 {
                let keys: Vec<u64> = (0..=draw(3)).map(|_| draw(8)).collect();
                order.push(keys.clone(), Vec::new(), keys);
            } else if draw(2) == 0 {
                if let Some((ticket, keys)) = order.pop() {
                    assert!(out.iter().all(|(_, others)| others.iter().all(|key| !keys.contains(key))));
                    for key in &keys {
                        assert!(last.insert(*key, ticket).is_none_or(|before| before <= ticket));
                    }
                    out.push((ticket, keys));
                }
            } else if !out.is_empty() {
                let index = usize::try_from(draw(out.len() as u64)).unwrap();
                order.done(out.swap_remove(index).0);
                count += 1;
            }
        }
        assert!(count > 1_000);
    }
}
