//! The copies that peers claim to have, and a cache of the ones that were chosen for reading.

use std::collections::BTreeMap;
use std::sync::Arc;

use parking_lot::Mutex;
use quipu_archive::{Segment, SegmentName};
use quipu_crypto::id::Height;

use crate::contact::PeerContact;
use crate::protocol::Held;

/// The number of segments whose choice is kept for range reads.
const MAX_CHOICES: usize = 64;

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

/// The latest choices, by the segment's first height.
#[derive(Default)]
pub(crate) struct Choices {
    by_first: Mutex<BTreeMap<Height, Arc<Choice>>>,
    /// Held while a copy is verified, so that concurrent readers do not download it several times.
    pub(crate) verifying: Mutex<()>,
}

impl Choices {
    pub(crate) fn get(&self, first: Height) -> Option<Arc<Choice>> {
        self.by_first.lock().get(&first).cloned()
    }

    pub(crate) fn set(&self, first: Height, choice: Option<Arc<Choice>>) {
        let mut choices = self.by_first.lock();
        choices.remove(&first);
        if choices.len() >= MAX_CHOICES {
            choices.pop_first();
        }
        choices.extend(choice.map(|choice| (first, choice)));
    }
}
