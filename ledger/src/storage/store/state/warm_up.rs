//! Fills the executor's [`RuleCache`] ahead of use, so that short transactions do not pay for compiling a list or for
//! measuring a large value. Failures are ignored here: the block that needs the record reports them.

use crate::applications::rule_list::RuleList;
use crate::chain::state::DigestMode;
use crate::chain::system::{SYSTEM_NAMESPACE, system_namespace};
use crate::execution::execute::{KeyChange, RuleCache};
use crate::execution::governance::Governance;
use crate::proofs::journal::JournalEntry;
use crate::storage::store::ReadView;

/// A cache with all lists that are in force.
pub(super) fn at_start(view: &ReadView<'_>, governance: &Governance, mode: DigestMode) -> RuleCache {
    let cache = RuleCache::default();
    for namespace in governance.namespaces_with_rules() {
        if let Ok(Some(record)) = view.get(&system_namespace(), &RuleList::key(namespace)) {
            cache.compile(namespace, &record.value, mode);
        }
    }
    cache
}

/// Adds the lists and the large values that a block has written. `changes` is sorted by key.
pub(super) fn after_block(cache: &RuleCache, changes: &[KeyChange<'_>], entries: &[JournalEntry], mode: DigestMode) {
    let mut has_large_value = false;
    for (key, stored) in changes.iter().filter_map(|change| Some((&change.key, change.after?))) {
        has_large_value |= stored.value.len() >= RuleCache::LARGE_VALUE_BYTES;
        if key.parts().0 == SYSTEM_NAMESPACE.as_bytes()
            && let Some(namespace) = RuleList::namespace_of(key.key())
        {
            cache.compile(&namespace, stored.value, mode);
        }
    }
    if !has_large_value {
        return;
    }
    // The journal's entries already have the hashes.
    let hash_and_length = |entry: &JournalEntry| {
        let index = changes.binary_search_by_key(&entry.key.as_ref()?, |change| &change.key).ok()?;
        let stored = changes.get(index)?.after.filter(|stored| stored.version == entry.link.version)?;
        Some((entry.link.value?, stored.value.len()))
    };
    for (hash, length) in entries.iter().filter_map(hash_and_length) {
        cache.note_length(hash.as_bytes(), length);
    }
}
