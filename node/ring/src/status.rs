//! The state of the whole ring: its peers, and the copies of every segment.

use std::collections::{BTreeMap, BTreeSet};
use std::{io, thread};

use futures_util::{StreamExt as _, stream};
use quipu_archive::{SegmentLength, SegmentName};
use quipu_crypto::id::Height;

use crate::choice::is_vouched_for;
use crate::claims::HeldCopy;
use crate::contact::PeerContact;
use crate::inventory::{CONCURRENT_REQUESTS, Inventory};
use crate::protocol::{Damage, Description, Held, Request, Response};
use crate::ring::Ring;
use crate::spread::is_fully_replicated;
use crate::transport::CallError;

/// The number of threads that check copies.
const CHECK_THREADS: usize = 8;
/// How often the check of a segment starts again because the segment has grown.
const MAX_REPLACEMENTS: usize = 16;

/// What [`Ring::status`] found.
#[derive(Clone, Debug)]
#[non_exhaustive]
pub struct RingStatus {
    /// The number of blocks in a full segment.
    pub segment_length: SegmentLength,
    /// The peers, in ring order.
    pub peers: Vec<PeerStatus>,
    /// The segments of which a peer has a copy with a sound index, in chain order.
    pub segments: Vec<SegmentStatus>,
}

/// A peer on the ring.
#[derive(Clone, Debug)]
#[non_exhaustive]
pub struct PeerStatus {
    /// Its identity and address.
    pub contact: PeerContact,
    /// The name of its member, if that is known.
    pub member: Option<String>,
    /// Its member's organisation.
    pub organisation: String,
    /// Why it did not answer. The following fields are then empty.
    pub failure: Option<String>,
    /// Whether it is handing over its segments.
    pub is_leaving: bool,
    /// The number of its copies.
    pub segments: usize,
    /// The size of its files.
    pub used_bytes: u64,
    /// The room for further files.
    pub free_bytes: u64,
    /// The damaged copies that it claims to have found within the last hour, its own included.
    pub reports: Vec<Damage>,
}

/// A segment and its copies.
#[derive(Clone, Debug)]
#[non_exhaustive]
pub struct SegmentStatus {
    /// The range of its longest version.
    pub name: SegmentName,
    /// The size of that version.
    pub bytes: u64,
    /// The copies of that version that passed a spot check.
    pub copies: Vec<HeldCopy>,
    /// Whether those are fewer than three, or in fewer organisations than is possible.
    pub is_under_replicated: bool,
}

impl Ring {
    /// Visits every peer, and spot-checks every copy. Damaged copies go to the callback of the settings.
    ///
    /// # Errors
    /// If the ring cannot be reached, or a growing segment is always replaced before its check ends.
    pub fn status(&self) -> io::Result<RingStatus> {
        let mut inventory = self.inventory()?;
        let peers = stream::iter(&inventory.peers).map(async |(contact, organisation, count)| {
            let described = async { Ok((count.clone()?, self.description(contact).await?)) };
            self.peer_status(contact, organisation, described.await)
        });
        let peers: Vec<PeerStatus> = self.block_on(peers.buffered(CONCURRENT_REQUESTS).collect());
        let staying = peers.iter().filter(|peer| peer.failure.is_none() && !peer.is_leaving);
        let running: BTreeSet<&str> = staying.map(|peer| peer.organisation.as_str()).collect();
        let segments = self.segments(&inventory)?;
        let check = |part: &[Held]| Vec::from_iter(part.iter().map(|held| self.check(*held, &inventory, &running)));
        let segments = thread::scope(|scope| {
            let parts = segments.chunks(segments.len().div_ceil(CHECK_THREADS).max(1));
            let threads: Vec<_> = parts.map(|part| scope.spawn(|| check(part))).collect();
            let checked = threads.into_iter().map(thread::ScopedJoinHandle::join);
            checked.collect::<Result<Vec<_>, _>>()
        });
        let mut status = RingStatus {
            segment_length: self.segment_length()?,
            segments: segments.map_err(|_| io::Error::other("a check has panicked"))?.concat(),
            peers: peers.clone(),
        };
        self.follow_replacements(&mut status, &mut inventory, &running)?;
        Ok(status)
    }

    /// While the chain grows, a longer version replaces the last segment, and the version in `inventory` then seems lost.
    /// So this checks each doubtful segment again, for as long as its peers claim new copies.
    fn follow_replacements(
        &self,
        status: &mut RingStatus,
        inventory: &mut Inventory,
        running: &BTreeSet<&str>,
    ) -> io::Result<()> {
        let mut claimed = std::mem::take(&mut inventory.copies);
        let organisations = inventory.organisations().len();
        let mut growing = BTreeSet::new();
        for _ in 0..MAX_REPLACEMENTS {
            growing.clear();
            for first in status.doubtful_segments(&claimed) {
                // If the peers cannot be asked again, the first result stands.
                let copies = self.copies(first).unwrap_or_default();
                let known = claimed.entry(first).or_default();
                let is_known =
                    |copy: &&HeldCopy| known.iter().any(|old| old.peer == copy.peer && old.held == copy.held);
                let new = Vec::from_iter(copies.iter().filter(|copy| !is_known(copy)).cloned());
                if new.is_empty() {
                    continue;
                }
                // One organisation's claims must not keep a loss from being reported.
                if new.iter().any(|copy| is_vouched_for(copy.held, &copies, organisations)) {
                    growing.insert(first);
                }
                known.extend(new);
                inventory.copies = BTreeMap::from([(first, copies)]);
                for held in self.segments(inventory).unwrap_or_default() {
                    status.update(self.check(held, inventory, running));
                }
            }
            if growing.is_empty() {
                return Ok(());
            }
        }
        match status.missing().as_slice() {
            [only] if growing.contains(&status.segment_length.segment_of(only.first).first) => Err(io::Error::other(
                format!("the peers replace the segment with block {} faster than it can be checked", only.first),
            )),
            _ => Ok(()),
        }
    }

    async fn description(&self, peer: &PeerContact) -> Result<Description, CallError> {
        match self.transport.call(peer, Request::Describe).await? {
            Response::Description(description) => Ok(*description),
            _ => Err(CallError::Unexpected),
        }
    }

    fn peer_status(
        &self,
        contact: &PeerContact,
        organisation: &str,
        described: Result<(usize, Description), CallError>,
    ) -> PeerStatus {
        let members = self.ledger.members();
        let failure = described.as_ref().err().map(ToString::to_string);
        let (segments, description) = described.ok().unzip();
        let reports = description.iter().flat_map(|description| &description.reports);
        let reports =
            reports.filter_map(|(peer, name, reason)| Some(Damage::new(&self.locate(peer.clone())?, *name, reason)));
        PeerStatus {
            contact: contact.clone(),
            member: members.get(&contact.key()).map(|member| member.name.clone()),
            organisation: organisation.to_owned(),
            failure,
            is_leaving: description.as_ref().is_some_and(|description| description.is_leaving),
            segments: segments.unwrap_or(0),
            used_bytes: description.as_ref().map_or(0, |description| description.used_bytes),
            free_bytes: description.as_ref().map_or(0, |description| description.free_bytes),
            reports: reports.collect(),
        }
    }

    fn check(&self, held: Held, inventory: &Inventory, running: &BTreeSet<&str>) -> SegmentStatus {
        let is_sound = |copy: &&HeldCopy| copy.held.name == held.name && self.spot_check(copy, held).is_ok();
        let claimed = inventory.copies.get(&held.name.first).into_iter().flatten();
        let copies: Vec<HeldCopy> = claimed.filter(is_sound).cloned().collect();
        let organisations = copies.iter().map(|copy| copy.organisation.as_str());
        SegmentStatus {
            name: held.name,
            bytes: held.bytes,
            is_under_replicated: !is_fully_replicated(organisations, running.iter().copied()),
            copies,
        }
    }
}

impl RingStatus {
    /// The first heights of the segments that seem lost, or that lack copies and may have grown since they were `claimed`.
    fn doubtful_segments(&self, claimed: &BTreeMap<Height, Vec<HeldCopy>>) -> BTreeSet<Height> {
        let mut doubtful = BTreeSet::new();
        for range in self.missing() {
            doubtful.insert(self.segment_length.segment_of(range.first).first);
        }
        // Claims beyond the next segment are not worth a lookup each: any peer can invent thousands.
        let end = self.segments.last().map_or(Height::ZERO, |last| last.name.last.next());
        for (first, copies) in claimed.range(..=end) {
            let full = self.segment_length.segment_of(*first);
            let checked = self.position(*first).ok().and_then(|position| self.segments.get(position));
            if copies.iter().any(|copy| copy.name() != full) && checked.is_none_or(|it| it.is_under_replicated) {
                doubtful.insert(*first);
            }
        }
        doubtful
    }

    fn position(&self, first: Height) -> Result<usize, usize> {
        self.segments.binary_search_by_key(&first, |segment| segment.name.first)
    }

    /// Takes in a later check of a segment, unless that was overtaken by a further replacement.
    fn update(&mut self, later: SegmentStatus) {
        match self.position(later.name.first) {
            Err(position) => self.segments.insert(position, later),
            Ok(position) => {
                let earlier = self.segments.get_mut(position).expect("the search has found it");
                let is_longer_and_sound = later.name.last > earlier.name.last && !later.copies.is_empty();
                if is_longer_and_sound || later.copies.len() > earlier.copies.len() && later.name == earlier.name {
                    *earlier = later;
                }
            }
        }
    }

    /// The ranges of blocks without a sound copy, up to the last block that a peer has.
    #[must_use]
    pub fn missing(&self) -> Vec<SegmentName> {
        let mut missing = Vec::new();
        let mut next = Height::ZERO;
        for segment in &self.segments {
            let before = segment.name.first.previous().filter(|last| *last >= next);
            missing.extend(before.map(|last| SegmentName { first: next, last }));
            missing.extend(segment.copies.is_empty().then_some(segment.name));
            next = segment.name.last.next();
        }
        missing
    }
}
