//! What the execution of application rules remembers from one block to the next.

use std::collections::BTreeMap;
use std::sync::Arc;

use parking_lot::Mutex;

use crate::applications::rule_list::{CompiledRules, RuleList};
use crate::chain::operation::Namespace;
use crate::chain::state::DigestMode;

/// The number of lengths in each of the two generations.
const LENGTHS_PER_GENERATION: usize = 1 << 16;

/// A compiled list, with the stand-in of its record in the state digest.
type CachedList = (Vec<u8>, Arc<CompiledRules>);

/// Compiled rule lists, and the lengths of large values. Both are found by their content's hash, so the cache never
/// changes a result.
#[derive(Debug, Default)]
pub struct RuleCache {
    /// The latest list of each namespace. Lists are replaced but never evicted: only the administrators can add one,
    /// whereas any writer could make a smaller cache compile a list for each transaction.
    lists: Mutex<BTreeMap<Namespace, CachedList>>,
    /// The newer and the older generation. The state journal has no lengths, so without these, each short transaction
    /// could make a node read and hash a value that its budget cannot pay for.
    lengths: Mutex<[BTreeMap<[u8; 32], usize>; 2]>,
}

impl RuleCache {
    /// The length from which a value's length is remembered.
    pub(crate) const LARGE_VALUE_BYTES: usize = 8 * 1024;

    /// The compiled rules of `namespace`, if the cache has those whose record has this stand-in.
    pub(super) fn list(&self, namespace: &Namespace, stand_in: &[u8]) -> Option<Arc<CompiledRules>> {
        let lists = self.lists.lock();
        let (cached, rules) = lists.get(namespace)?;
        (cached == stand_in).then(|| Arc::clone(rules))
    }

    /// Compiles a record and keeps the result. Returns `None` if it is not a valid list.
    pub(crate) fn compile(&self, namespace: &Namespace, record: &[u8], mode: DigestMode) -> Option<Arc<CompiledRules>> {
        let rules = Arc::new(RuleList::decode(record).ok()?.compile().ok()?);
        let entry = (mode.stand_in(record).into_owned(), Arc::clone(&rules));
        self.lists.lock().insert(namespace.clone(), entry);
        Some(rules)
    }

    /// The length of the value with this hash, if it is remembered.
    pub(super) fn length(&self, hash: &[u8]) -> Option<usize> {
        self.lengths.lock().iter().find_map(|generation| generation.get(hash).copied())
    }

    /// Remembers the length of the value with this hash, if the value is large.
    pub(crate) fn note_length(&self, hash: &[u8], length: usize) {
        if let (Ok(hash), Self::LARGE_VALUE_BYTES..) = (hash.try_into(), length) {
            let [newer, older] = &mut *self.lengths.lock();
            if newer.len() >= LENGTHS_PER_GENERATION {
                *older = std::mem::take(newer);
            }
            newer.insert(hash, length);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_the_newest_lengths_of_large_values_are_kept() {
        let cache = RuleCache::default();
        let large = RuleCache::LARGE_VALUE_BYTES;
        let hash = |number: usize| format!("{number:032}").into_bytes();
        cache.note_length(&hash(0), large - 1);
        assert_eq!(cache.length(&hash(0)), None);
        for number in 0..=2 * LENGTHS_PER_GENERATION {
            cache.note_length(&hash(number), large + number);
        }
        assert_eq!(cache.length(&hash(LENGTHS_PER_GENERATION - 1)), None);
        for number in [LENGTHS_PER_GENERATION, 2 * LENGTHS_PER_GENERATION] {
            assert_eq!(cache.length(&hash(number)), Some(large + number));
        }
    }
}
