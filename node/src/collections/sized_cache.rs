//! A cache with a limit on the total size of its values, which evicts the oldest first.

use std::collections::{BTreeMap, VecDeque};

use quipu_crypto::id::Height;

pub(crate) struct SizedCache<V> {
    values: BTreeMap<Height, (V, usize)>,
    /// The keys of `values`, oldest first.
    order: VecDeque<Height>,
    size: usize,
    capacity: usize,
}

impl<V: Clone> SizedCache<V> {
    pub(crate) const fn new(capacity: usize) -> Self {
        Self { values: BTreeMap::new(), order: VecDeque::new(), size: 0, capacity }
    }

    pub(crate) fn get(&self, key: Height) -> Option<V> {
        self.values.get(&key).map(|(value, _)| value.clone())
    }

    pub(crate) fn insert(&mut self, key: Height, value: V, size: usize) {
        self.remove(key);
        self.values.insert(key, (value, size));
        self.order.push_back(key);
        self.size = self.size.saturating_add(size);
        while let Some(oldest) = self.order.front().filter(|_| self.size > self.capacity) {
            self.remove(*oldest);
        }
    }

    pub(crate) fn remove(&mut self, key: Height) {
        if let Some((_, size)) = self.values.remove(&key) {
            self.size = self.size.saturating_sub(size);
            let position = self.order.iter().position(|other| *other == key);
            position.and_then(|position| self.order.remove(position));
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_oldest_values_make_room() {
        let mut cache = SizedCache::new(10);
        for (key, size) in [(1, 4), (2, 4), (1, 4), (3, 4)] {
            cache.insert(Height(key), key, size);
        }
        assert_eq!([1, 2, 3].map(|key| cache.get(Height(key))), [Some(1), None, Some(3)]);
        cache.insert(Height(4), 4, 11);
        assert_eq!((cache.values.len(), cache.order.len(), cache.size), (0, 0, 0));
    }
}
