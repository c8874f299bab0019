//! One column family of the overlay, as an ordered map or a hash map. Iteration is in key order for both.

use std::borrow::Borrow;
use std::collections::{BTreeMap, HashMap};
use std::ops::Bound;

use super::OverlayValue;
use super::key::OverlayKey;
use crate::storage::store::schema::Family;

/// The values and tombstones of one column family.
#[derive(Debug)]
pub(super) enum OverlayColumn {
    Ordered(BTreeMap<OverlayKey, OverlayValue>),
    /// For a column family that needs no predecessor lookups, and where most lookups miss.
    Hashed(HashMap<OverlayKey, OverlayValue>),
}

impl OverlayColumn {
    pub(super) fn for_family(family: Family) -> Self {
        match family {
            Family::State => Self::Hashed(HashMap::new()),
            _ => Self::Ordered(BTreeMap::new()),
        }
    }

    pub(super) fn get(&self, key: &[u8]) -> Option<&OverlayValue> {
        match self {
            Self::Ordered(records) => records.get(key),
            Self::Hashed(records) => records.get(key),
        }
    }

    /// Inserts a value or tombstone, and returns the previous one.
    pub(super) fn insert(&mut self, key: &[u8], value: OverlayValue) -> Option<OverlayValue> {
        match self {
            Self::Ordered(records) => records.insert(key.into(), value),
            Self::Hashed(records) => records.insert(key.into(), value),
        }
    }

    pub(super) fn remove(&mut self, key: &[u8]) -> Option<OverlayValue> {
        match self {
            Self::Ordered(records) => records.remove(key),
            Self::Hashed(records) => records.remove(key),
        }
    }

    /// Removes and returns the records with keys in `from..to`.
    pub(super) fn take_range(&mut self, from: &[u8], to: &[u8]) -> Vec<(OverlayKey, OverlayValue)> {
        match self {
            Self::Ordered(records) => {
                let mut taken = records.split_off::<[u8]>(from);
                let mut after = taken.split_off::<[u8]>(to);
                records.append(&mut after);
                taken.into_iter().collect()
            }
            Self::Hashed(records) => {
                let is_in = |key: &OverlayKey, _: &mut OverlayValue| (from..to).contains(&key.borrow());
                records.extract_if(is_in).collect()
            }
        }
    }

    /// The last live record below `key`. Always `None` for a hash map.
    pub(super) fn predecessor(&self, key: &[u8]) -> Option<(&[u8], &[u8])> {
        let Self::Ordered(records) = self else { return None };
        let mut below = records.range::<[u8], _>((Bound::Unbounded, Bound::Excluded(key))).rev();
        below.find_map(|(key, value)| Some((key.borrow(), value.as_deref()?)))
    }

    /// Whether a live record has a key that starts with `prefix`. Visits every record.
    pub(super) fn has_prefix(&self, prefix: &[u8]) -> bool {
        let matches = |(key, value): (&OverlayKey, &OverlayValue)| {
            value.is_some() && Borrow::<[u8]>::borrow(key).starts_with(prefix)
        };
        match self {
            Self::Ordered(records) => records.iter().any(matches),
            Self::Hashed(records) => records.iter().any(matches),
        }
    }

    /// All values and tombstones, in key order.
    pub(super) fn sorted(&self) -> Box<dyn Iterator<Item = (&[u8], &OverlayValue)> + '_> {
        match self {
            Self::Ordered(records) => Box::new(records.iter().map(|(key, value)| (key.borrow(), value))),
            Self::Hashed(records) => {
                let mut sorted: Vec<(&[u8], &OverlayValue)> =
                    records.iter().map(|(key, value)| (key.borrow(), value)).collect();
                sorted.sort_unstable_by_key(|(key, _)| *key);
                Box::new(sorted.into_iter())
            }
        }
    }
}
