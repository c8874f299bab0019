//! Keeps how the chain of keys changes with a block: which entries its writes append.
//!
//! Invariants: the outcome depends on the state before the block and on what it left of each key, not on the order of
//! writes within the block. Keys are taken in order, so whatever follows touches only the last entry that still holds:
//! the entries come out sorted, and a run of neighbours asks the state for one of them. Leaves the trees to `pieces`.

use std::collections::BTreeMap;
use std::convert::Infallible;

use quipu_crypto::id::Height;

use super::{Entry, Link, Place};
use crate::execute::Change;
use crate::operation::Version;
use crate::state::{StateKey, value_hash};

/// The current entries before a block.
pub trait Places {
    /// Why they could not be read.
    type Error;

    /// The entry of each of `keys`, in order. Asked only for keys that have a value.
    ///
    /// # Errors
    /// Where an entry cannot be read.
    fn places(&mut self, keys: &[&StateKey]) -> Result<Vec<Option<Place>>, Self::Error>;

    /// The last entry below `key`, which may be the one before all keys.
    ///
    /// # Errors
    /// Where an entry cannot be read.
    fn below(&mut self, key: &StateKey) -> Result<(Option<StateKey>, Place), Self::Error>;
}

/// The current entries in memory, as a simulation has them; in order of keys, the one before all keys first.
#[derive(Clone, Debug)]
pub struct Current(BTreeMap<Option<StateKey>, Place>);

impl Default for Current {
    fn default() -> Self {
        let Entry { key, link, .. } = Entry::first();
        Self(BTreeMap::from([(key, Place { index: 0, link })]))
    }
}

impl Current {
    /// Takes note of entries, of which the first has the index `from`.
    pub(super) fn follow(&mut self, from: u64, entries: &[Entry]) {
        for (entry, index) in entries.iter().zip(from..) {
            if entry.holds() {
                let link = entry.link.clone();
                self.0.insert(entry.key.clone(), Place { index, link });
            } else {
                self.0.remove(&entry.key);
            }
        }
    }
}

impl Places for Current {
    type Error = Infallible;

    fn places(&mut self, keys: &[&StateKey]) -> Result<Vec<Option<Place>>, Infallible> {
        Ok(keys
            .iter()
            .map(|key| self.0.get(&Some((*key).clone())).cloned())
            .collect())
    }

    fn below(&mut self, key: &StateKey) -> Result<(Option<StateKey>, Place), Infallible> {
        let below = self.0.range(..Some(key.clone())).next_back();
        let (key, place) = below.unwrap_or_else(|| unreachable!("the one before all keys is always there"));
        Ok((key.clone(), place.clone()))
    }
}

/// The entries that a block appends, in order, for what its transactions changed.
///
/// # Errors
/// Only those of `places`.
pub fn entries<P: Places>(places: &mut P, height: Height, changes: &[Change<'_>]) -> Result<Vec<Entry>, P::Error> {
    let known = changes.iter().filter(|change| change.before.is_some());
    let known: Vec<&StateKey> = known.map(|change| &change.key).collect();
    let mut before = places.places(&known)?.into_iter();
    let mut links = Links {
        places,
        height,
        entries: Vec::with_capacity(changes.len()),
        last: None,
    };
    for change in changes {
        let place = change.before.as_ref().and_then(|_| before.next()).flatten();
        links.apply(change, place)?;
    }
    Ok(links.entries)
}

/// The part of the chain that a block changes.
struct Links<'p, P> {
    places: &'p mut P,
    height: Height,
    entries: Vec<Entry>,
    /// The last of `entries` that holds.
    last: Option<usize>,
}

impl<P: Places> Links<'_, P> {
    fn apply(&mut self, change: &Change<'_>, before: Option<Place>) -> Result<(), P::Error> {
        let key = &change.key;
        let value = change.after.map(|stored| value_hash(stored.value));
        let supersedes = before.as_ref().map(|place| place.index);
        let (next, since) = match (before, value.is_some()) {
            (Some(Place { link, .. }), true) => (link.next, link.since),
            (Some(Place { link, .. }), false) => {
                self.follow(key, link.next)?;
                (None, self.height)
            }
            (None, true) => (self.follow(key, Some(key.clone()))?, self.height),
            // Written and deleted again within the block.
            (None, false) => return Ok(()),
        };
        let position = change.written.last().map_or(0, |written| written.position);
        let (height, key) = (self.height, Some(key.clone()));
        let link = Link {
            version: Version { height, position },
            value,
            next,
            since,
        };
        self.push(Entry {
            key,
            link,
            height,
            supersedes,
        });
        Ok(())
    }

    /// Lets `next` follow on the key below `key`. Gives the one that did before.
    fn follow(&mut self, key: &StateKey, next: Option<StateKey>) -> Result<Option<StateKey>, P::Error> {
        let reaches = |entry: &Entry| entry.link.next.as_ref().is_none_or(|next| next >= key);
        let last = self.last.and_then(|last| self.entries.get(last));
        if !last.is_some_and(reaches) {
            let (below, Place { index, link }) = self.places.below(key)?;
            self.push(Entry {
                key: below,
                link,
                height: self.height,
                supersedes: Some(index),
            });
        }
        let last = self.last.and_then(|last| self.entries.get_mut(last));
        Ok(last.and_then(|entry| {
            entry.link.since = self.height;
            std::mem::replace(&mut entry.link.next, next)
        }))
    }

    fn push(&mut self, entry: Entry) {
        if entry.holds() {
            self.last = Some(self.entries.len());
        }
        self.entries.push(entry);
    }
}
