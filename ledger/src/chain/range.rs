//! The range of keys that a scan lists, and its direction.

use serde::{Deserialize, Serialize};

use crate::chain::operation::Namespace;

/// The keys of a namespace that start with a prefix and sort before an optional end key. Keys sort bytewise.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct KeyRange {
    /// The namespace of the keys.
    pub namespace: Namespace,
    /// The bytes that every key starts with. May be empty.
    #[serde(with = "serde_bytes")]
    pub prefix: Vec<u8>,
    /// The exclusive upper bound, in either direction.
    #[serde(with = "serde_bytes")]
    pub end: Option<Vec<u8>>,
    /// Whether the keys are listed in descending order.
    pub reverse: bool,
}

impl KeyRange {
    /// All keys with `prefix`, in ascending order.
    #[must_use]
    pub fn new(namespace: Namespace, prefix: impl Into<Vec<u8>>) -> Self {
        Self { namespace, prefix: prefix.into(), end: None, reverse: false }
    }

    /// Whether `key` sorts before the end key, or there is no end key.
    #[must_use]
    pub fn is_before_end(&self, key: &[u8]) -> bool {
        self.end.as_deref().is_none_or(|end| key < end)
    }

    /// Whether a scan in this direction reaches `key` later than `cursor`.
    #[must_use]
    pub fn follows(&self, key: &[u8], cursor: &[u8]) -> bool {
        if self.reverse { key < cursor } else { key > cursor }
    }

    /// The part of the range that a scan reaches later than the key `after`.
    #[cfg(feature = "store")]
    pub(crate) fn remaining(&self, after: Option<&[u8]>) -> Interval {
        let (above, below) = if self.reverse { (None, after) } else { (after, None) };
        let first = above.map(|key| [key, &[0]].concat()).unwrap_or_default();
        let prefix_end = prefix_end(&self.prefix);
        let ends = [prefix_end.as_deref(), self.end.as_deref(), below];
        let start = first.max(self.prefix.clone());
        let end = ends.into_iter().flatten().min();
        let end = end.map(|end| end.max(&start).to_vec());
        Interval { start, end }
    }
}

/// The keys from `start` (inclusive) to `end` (exclusive). `end` is never less than `start`.
#[cfg(feature = "store")]
#[derive(Clone, Debug)]
pub(crate) struct Interval {
    pub(crate) start: Vec<u8>,
    pub(crate) end: Option<Vec<u8>>,
}

#[cfg(feature = "store")]
impl Interval {
    pub(crate) fn contains(&self, key: &[u8]) -> bool {
        key >= self.start.as_slice() && self.end.as_deref().is_none_or(|end| key < end)
    }

    /// Both bounds as keys of the state, which start with the encoded namespace.
    pub(crate) fn in_namespace(&self, namespace: &Namespace) -> (Vec<u8>, Vec<u8>) {
        let namespace = crate::chain::state::namespace_prefix(namespace);
        let end = match &self.end {
            Some(end) => [namespace.as_slice(), end].concat(),
            None => prefix_end(&namespace).expect("the name of a namespace is ASCII"),
        };
        ([namespace.as_slice(), &self.start].concat(), end)
    }
}

/// The least byte string that sorts after every key with `prefix`. There is none if all its bytes are 0xff.
#[cfg(feature = "store")]
fn prefix_end(prefix: &[u8]) -> Option<Vec<u8>> {
    let mut end = prefix.to_vec();
    loop {
        if let Some(next) = end.pop()?.checked_add(1) {
            end.push(next);
            return Some(end);
        }
    }
}
