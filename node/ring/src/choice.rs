//! Finding the copies of a segment, and choosing one whose index can be relied on.
//!
//! An index is relied on if peers of two organisations have it, if only one organisation is there at all, or if its
//! copy verifies in full. A single peer can therefore neither forge a segment nor hide a sound copy behind its own.

use std::cmp::Reverse;
use std::collections::BTreeSet;
use std::sync::Arc;
use std::{fmt, io};

use quipu_archive::{Archive, ArchiveError, Segment};
use quipu_chord::{Candidate, CopyState};
use quipu_crypto::id::Height;

use crate::claims::{Choice, HeldCopy};
use crate::copy::RemoteCopy;
use crate::protocol::{Damage, Held, Request};
use crate::ring::Ring;
use crate::verify::{VerifyError, verify_segment};

/// The number of verified copies that are remembered.
const MAX_VERIFIED: usize = 64 * 1024;

/// Whether the peers in `copies` suffice to rely on their common index, if `organisations` have answered.
#[expect(single_use_lifetimes, reason = "`impl Trait` cannot elide it")]
pub(crate) fn is_vouched_for<'c>(copies: impl IntoIterator<Item = &'c HeldCopy>, organisations: usize) -> bool {
    let vouching: BTreeSet<&str> = copies.into_iter().map(|copy| copy.organisation.as_str()).collect();
    vouching.len() >= organisations.min(2)
}

impl Ring {
    /// The copies that peers claim to have of the segment with the block at `height`. None of them is checked.
    ///
    /// # Errors
    /// If the ring cannot be reached.
    pub fn copies(&self, height: Height) -> io::Result<Vec<HeldCopy>> {
        Ok(self.find_copies(self.segment_length()?.segment_of(height).first)?.0)
    }

    /// Also returns the number of organisations whose peers answered.
    fn find_copies(&self, first: Height) -> io::Result<(Vec<HeldCopy>, usize)> {
        let (mut survey, mut candidates) = (self.survey(first)?, Vec::new());
        let (mut copies, mut answered, mut failure) = (Vec::new(), BTreeSet::new(), None);
        while !quipu_chord::is_enough(&candidates)
            && let Some(neighbour) = survey.next()?
        {
            let copy = neighbour.copy();
            match neighbour.holding {
                Ok(_) => drop(answered.insert(neighbour.organisation.clone())),
                Err(error) => failure = Some(format!("{}: {error}", neighbour.peer)),
            }
            candidates.push(Candidate {
                organisation: neighbour.organisation,
                copy: if copy.is_some() {
                    CopyState::Intact
                } else {
                    CopyState::Unusable
                },
            });
            copies.extend(copy);
        }
        match failure.filter(|_| answered.is_empty()) {
            Some(failure) => Err(io::Error::other(format!("no peer can be used; {failure}"))),
            None => Ok((copies, answered.len())),
        }
    }

    /// Reads the index of one copy. Returns `None` if the peer no longer has that copy.
    ///
    /// # Errors
    /// If the index is damaged, or the peer fails.
    pub fn open_copy(&self, copy: &HeldCopy) -> Result<Option<Segment>, ArchiveError> {
        let length = self.segment_length().map_err(|error| self.unavailable(error))?;
        let backend = RemoteCopy {
            transport: Arc::clone(&self.transport),
            peer: copy.peer.clone(),
            held: copy.held,
        };
        let archive = Archive::without_manifest(Arc::new(backend), self.network, length);
        let segment = Segment::open(&archive, copy.held.name)?;
        Ok(segment.filter(|segment| segment.index_checksum() == copy.held.checksum))
    }

    /// Reports that a copy has failed a check, and asks its peer to check it too, so that it can be replaced.
    pub fn report(&self, copy: &HeldCopy, reason: &dyn fmt::Display) {
        (self.on_damage)(&Damage::new(&copy.peer, copy.held.name, reason));
        let recheck = self.transport.call(&copy.peer, Request::Recheck(copy.held.name.first));
        let _best_effort = self.transport.runtime.block_on(recheck);
    }

    pub(crate) fn unavailable(&self, error: io::Error) -> ArchiveError {
        let place = self.to_string();
        ArchiveError::Unavailable { place, error }
    }

    /// Verifies a copy in full, unless one with the same index has been verified. Returns `Ok(false)` if it is gone.
    pub(crate) fn verify_copy(&self, copy: &HeldCopy) -> Result<bool, VerifyError> {
        let is_known = || self.verified.lock().contains(&copy.held.checksum);
        if is_known() {
            return Ok(true);
        }
        let _one_at_a_time = self.choices.verifying.lock();
        if !is_known() {
            let Some(segment) = self.open_copy(copy)? else {
                return Ok(false);
            };
            verify_segment(segment, &*self.ledger)?;
            let mut verified = self.verified.lock();
            if verified.len() >= MAX_VERIFIED {
                verified.pop_first();
            }
            verified.insert(copy.held.checksum);
        }
        Ok(true)
    }

    /// Finds the longest sound version of the segment that starts at `first`.
    pub(crate) fn choose(&self, first: Height) -> io::Result<Option<Arc<Choice>>> {
        let (mut copies, organisations) = self.find_copies(first)?;
        let versions: Vec<Held> = copies.iter().map(|copy| copy.held).collect();
        let support = |held: Held| versions.iter().filter(|other| **other == held).count();
        copies.sort_by_key(|copy| Reverse((copy.held.name, support(copy.held), copy.held)));
        let mut failure = None;
        for copy in &copies {
            let same = copies.iter().filter(|other| other.held == copy.held);
            match self.open_reliable(copy, is_vouched_for(same, organisations)) {
                Ok(Some(segment)) => {
                    let (held, mut copies) = (copy.held, copies.clone());
                    copies.sort_by_key(|other| other.held != held);
                    let choice = Arc::new(Choice { held, segment, copies });
                    self.choices.set(first, Some(Arc::clone(&choice)));
                    return Ok(Some(choice));
                }
                Ok(None) => {}
                Err(VerifyError::Invalid(reason)) => self.report(copy, &reason),
                Err(error) => failure = Some(io::Error::other(error.to_string())),
            }
        }
        self.choices.set(first, None);
        failure.map_or(Ok(None), Err)
    }

    fn open_reliable(&self, copy: &HeldCopy, is_vouched_for: bool) -> Result<Option<Segment>, VerifyError> {
        let verified = if is_vouched_for {
            Ok(true)
        } else {
            self.verify_copy(copy)
        };
        match verified {
            // The archive must stay readable without the ledger, and its readers verify it against the genesis.
            Ok(true) | Err(VerifyError::Unconfirmed(_)) => Ok(self.open_copy(copy)?),
            Ok(false) => Ok(None),
            Err(error) => Err(error),
        }
    }

    /// Checks a copy's index and a random part of its frames. An index other than `trusted` is verified in full, once.
    /// Damage is reported.
    pub(crate) fn spot_check(&self, copy: &HeldCopy, trusted: Held) -> Result<(), VerifyError> {
        let check = || {
            let is_there = copy.held == trusted || self.verify_copy(copy)?;
            let segment = is_there.then(|| self.open_copy(copy)).transpose()?.flatten();
            let gone = || self.unavailable(io::Error::other(format!("{} no longer has the copy", copy.peer)));
            Ok(segment.ok_or_else(gone)?.spot_check(random())?)
        };
        check().inspect_err(|error| {
            if let VerifyError::Invalid(reason) = error {
                self.report(copy, reason);
            }
        })
    }
}

/// A number that a peer cannot predict.
pub(crate) fn random() -> u64 {
    quipu_crypto::random::bytes().map_or(0, u64::from_le_bytes)
}
