//! The headers and memberships validated so far, which are needed to verify certificates of earlier blocks.
//!
//! They are kept here so that the source is read only once. Older ones spill into anonymous temporary files, so memory
//! grows only by one file offset per membership.

use std::cell::RefCell;
use std::collections::{BTreeMap, VecDeque};
use std::fs::File;
use std::io;
use std::os::unix::fs::FileExt;
use std::path::Path;
use std::sync::Arc;

use quipu_crypto::hash::Hash;
use quipu_crypto::id::Height;

use crate::chain::block::{BlockKind, Header};
use crate::chain::membership::Membership;
use crate::chain::rules::{Ancestors, ChainTip};
use crate::encoding::codec;

/// The bytes reserved for each header in the file. The longest header has 318.
const HEADER_SLOT_BYTES: u16 = 320;
/// The minimum number of headers kept in memory. Most certificates refer to one of them.
const MIN_CACHED_HEADERS: u16 = 1024;

/// The validated chain up to the tip.
pub(super) struct VerifiedAncestors {
    /// The headers below `first`, at fixed offsets.
    file: File,
    first: Height,
    /// The headers from `first` to the tip.
    recent: VecDeque<(Hash, Header)>,
    memberships: MembershipFile,
    failure: DeferredIoError,
}

/// Every membership so far, in a file. One can take megabytes, and each added member creates another.
struct MembershipFile {
    file: File,
    /// The offset and length of each membership in the file, by height.
    offsets: BTreeMap<Height, (u64, usize)>,
    end: u64,
    /// The last membership used. Consecutive certificates usually share one.
    last: RefCell<(Height, Arc<Membership>)>,
    failure: DeferredIoError,
}

/// A file read error, saved for later because [`Ancestors`] can only report that a block is absent.
type DeferredIoError = RefCell<Option<io::Error>>;

impl VerifiedAncestors {
    /// Starts with block 0, and creates the temporary files in `scratch`.
    pub(super) fn new(scratch: &Path, genesis: &ChainTip) -> io::Result<Self> {
        let mut ancestors = Self {
            file: tempfile::tempfile_in(scratch)?,
            first: Height::ZERO,
            recent: VecDeque::new(),
            memberships: MembershipFile::new(scratch, genesis.membership())?,
            failure: RefCell::new(None),
        };
        ancestors.extend(genesis)?;
        Ok(ancestors)
    }

    /// Fails if a read from the scratch directory has failed, which may have made a valid block look invalid.
    pub(super) fn check(&self) -> io::Result<()> {
        let failure = self.failure.take().or_else(|| self.memberships.failure.take());
        failure.map_or(Ok(()), Err)
    }

    /// Adds a validated block.
    pub(super) fn extend(&mut self, tip: &ChainTip) -> io::Result<()> {
        if tip.header().kind == BlockKind::Membership {
            self.memberships.push(tip.id().height, tip.membership())?;
        }
        self.recent.push_back((tip.id().hash, tip.header().clone()));
        let keep = usize::from(MIN_CACHED_HEADERS);
        if self.recent.len() < keep.saturating_mul(2) {
            return Ok(());
        }
        let mut slots = vec![0; keep.saturating_mul(usize::from(HEADER_SLOT_BYTES))];
        for (slot, (_, header)) in slots.chunks_mut(usize::from(HEADER_SLOT_BYTES)).zip(self.recent.drain(..keep)) {
            postcard::to_slice(&header, slot).map_err(io::Error::other)?;
        }
        self.file.write_all_at(&slots, header_offset(self.first))?;
        self.first = self.first.plus(u64::from(MIN_CACHED_HEADERS));
        Ok(())
    }
}

impl MembershipFile {
    fn new(scratch: &Path, genesis: &Arc<Membership>) -> io::Result<Self> {
        Ok(Self {
            file: tempfile::tempfile_in(scratch)?,
            offsets: BTreeMap::new(),
            end: 0,
            last: RefCell::new((Height::ZERO, Arc::clone(genesis))),
            failure: RefCell::new(None),
        })
    }

    fn push(&mut self, height: Height, membership: &Arc<Membership>) -> io::Result<()> {
        let bytes = codec::encode(membership.as_ref());
        self.file.write_all_at(&bytes, self.end)?;
        self.offsets.insert(height, (self.end, bytes.len()));
        self.end = self.end.saturating_add(u64::try_from(bytes.len()).map_err(io::Error::other)?);
        self.last.replace((height, Arc::clone(membership)));
        Ok(())
    }

    fn get(&self, height: Height) -> Option<Arc<Membership>> {
        let mut last = self.last.borrow_mut();
        if last.0 != height {
            let (offset, length) = *self.offsets.get(&height)?;
            let mut bytes = vec![0; length];
            read(&self.file, &mut bytes, offset, &self.failure)?;
            *last = (height, Arc::new(codec::decode(&bytes, length).ok()?));
        }
        Some(Arc::clone(&last.1))
    }
}

fn read(file: &File, bytes: &mut [u8], offset: u64, failure: &DeferredIoError) -> Option<()> {
    let read = file.read_exact_at(bytes, offset);
    read.map_err(|error| failure.replace(Some(error))).ok()
}

fn header_offset(height: Height) -> u64 {
    height.get().saturating_mul(u64::from(HEADER_SLOT_BYTES))
}

impl Ancestors for VerifiedAncestors {
    fn header(&self, height: Height) -> Option<(Hash, Header)> {
        if height >= self.first {
            let index = usize::try_from(height.since(self.first)).ok()?;
            return self.recent.get(index).cloned();
        }
        let mut slot = vec![0; usize::from(HEADER_SLOT_BYTES)];
        read(&self.file, &mut slot, header_offset(height), &self.failure)?;
        let (header, _) = postcard::take_from_bytes::<Header>(&slot).ok()?;
        Some((header.hash(), header))
    }

    fn membership(&self, height: Height) -> Option<Arc<Membership>> {
        self.memberships.get(height)
    }
}

#[cfg(test)]
mod tests {
    use quipu_crypto::id::Slot;

    use super::*;
    use crate::chain::membership::Parameters;

    fn membership(next_slot: u32) -> Arc<Membership> {
        Arc::new(Membership {
            nodes: Vec::new(),
            outgoing: Vec::new(),
            next_slot: Slot(next_slot),
            organisations: Vec::new(),
            members: Vec::new(),
            namespaces: Vec::new(),
            parameters: Parameters { max_lifetime_ms: 1, certificates: true, approvals: 1, state_proofs: true },
        })
    }

    #[test]
    fn a_membership_that_is_no_longer_in_memory_is_read_again() {
        let mut memberships = MembershipFile::new(&std::env::temp_dir(), &membership(0)).unwrap();
        for number in 0..5 {
            let height = Height(u64::from(number) * 7);
            memberships.push(height, &membership(number)).unwrap();
        }
        for number in [4, 0, 3, 3, 1] {
            let found = memberships.get(Height(u64::from(number) * 7));
            assert_eq!(found, Some(membership(number)));
        }
        assert_eq!(memberships.get(Height(8)), None);
    }
}
