//! The copies that peers claim to have, and what a client remembers of choosing and verifying them.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use parking_lot::{Condvar, Mutex};
use quipu_archive::{Segment, SegmentName};
use quipu_crypto::hash::Hash;
use quipu_crypto::id::Height;

use crate::contact::PeerContact;
use crate::protocol::Held;

/// The number of segments whose choice is kept for range reads.
const MAX_CHOICES: usize = 64;
/// The number of verified copies, and of contexts, that are remembered.
const MAX_VERIFIED: usize = 64 * 1024;

/// A copy that a peer claims to have.
#[derive(Clone, Debug)]
pub struct HeldCopy {
    /// The peer.
    pub peer: PeerContact,
    /// The organisation of the peer's member.
    pub organisation: String,
    pub(crate) held: Held,
}

impl HeldCopy {
    /// The range of the copy. That of the last segment can differ between peers.
    #[must_use]
    pub const fn name(&self) -> SegmentName {
        self.held.name
    }
}

/// The longest sound version of a segment, and the copies from which its frames can be read, the best first.
pub(crate) struct Choice {
    pub(crate) held: Held,
    pub(crate) segment: Segment,
    pub(crate) copies: Vec<HeldCopy>,
}

/// The number of organisations whose peers in `copies` claim to have exactly `held`.
pub(crate) fn organisations_with(held: Held, copies: &[HeldCopy]) -> usize {
    let same = copies.iter().filter(|copy| copy.held == held);
    BTreeSet::from_iter(same.map(|copy| &copy.organisation)).len()
}

/// The results of earlier reads.
#[derive(Default)]
pub(crate) struct ReadCache {
    /// By the segment's first height.
    choices: Mutex<BTreeMap<Height, Arc<Choice>>>,
    /// The digest of the context after the last block of a segment.
    contexts: Mutex<BTreeMap<Height, Hash>>,
    /// The index checksums of the copies that were verified in full.
    verified: Mutex<BTreeMap<Hash, ()>>,
    /// Those of the copies that are being verified.
    verifying: Mutex<BTreeSet<Hash>>,
    verification_ended: Condvar,
}

impl ReadCache {
    pub(crate) fn choice(&self, first: Height) -> Option<Arc<Choice>> {
        self.choices.lock().get(&first).cloned()
    }

    pub(crate) fn set_choice(&self, first: Height, choice: Option<Arc<Choice>>) {
        match choice {
            Some(choice) => insert_bounded(&self.choices, MAX_CHOICES, first, choice),
            None => drop(self.choices.lock().remove(&first)),
        }
    }

    pub(crate) fn context_after(&self, last: Height) -> Option<Hash> {
        self.contexts.lock().get(&last).copied()
    }

    pub(crate) fn set_context_after(&self, last: Height, digest: Hash) {
        insert_bounded(&self.contexts, MAX_VERIFIED, last, digest);
    }

    pub(crate) fn is_verified(&self, checksum: &Hash) -> bool {
        self.verified.lock().contains_key(checksum)
    }

    /// Calls `verify`, unless a copy with this index checksum has passed it. Concurrent readers wait for the first, so
    /// that they do not all download the copy.
    pub(crate) fn verify_once<E>(&self, checksum: Hash, verify: impl FnOnce() -> Result<(), E>) -> Result<(), E> {
        let mut verifying = self.verifying.lock();
        while !verifying.insert(checksum) {
            self.verification_ended.wait(&mut verifying);
        }
        drop(verifying);
        let result = if self.is_verified(&checksum) { Ok(()) } else { verify() };
        if result.is_ok() {
            insert_bounded(&self.verified, MAX_VERIFIED, checksum, ());
        }
        self.verifying.lock().remove(&checksum);
        self.verification_ended.notify_all();
        result
    }
}

fn insert_bounded<K: Ord, V>(map: &Mutex<BTreeMap<K, V>>, limit: usize, key: K, value: V) {
    let mut map = map.lock();
    if map.len() >= limit && !map.contains_key(&key) {
        map.pop_first();
    }
    map.insert(key, value);
}
