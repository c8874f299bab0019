//! Finding the copies of a segment, and choosing one whose index can be relied on.
//!
//! An index is relied on if peers of two organisations have it, or if only one organisation is there at all. Otherwise
//! its copy must verify in full, and continue the previous segment. The peers of one organisation can therefore neither
//! forge a segment nor hide a sound copy behind their own.

use std::cmp::Reverse;
use std::collections::BTreeSet;
use std::sync::Arc;
use std::{fmt, io};

use quipu_archive::{Archive, ArchiveError, Segment, SegmentReader, check_neighbours};
use quipu_chord::{Candidate, CopyState, MAX_CANDIDATES};
use quipu_crypto::hash::Hash;
use quipu_crypto::id::Height;

use crate::claims::{Choice, HeldCopy, organisations_with};
use crate::copy::RemoteCopy;
use crate::protocol::{Damage, Held, Request};
use crate::ring::Ring;
use crate::verify::{VerifyError, verify_segment};

/// The claims about one segment, the most promising first, and the number of organisations whose peers answered.
struct Claims {
    copies: Vec<HeldCopy>,
    organisations: usize,
}

impl Claims {
    fn is_vouched_for(&self, held: Held) -> bool {
        is_vouched_for(held, &self.copies, self.organisations)
    }
}

/// Whether the peers in `copies` that have `held` suffice to rely on it, if `organisations` have answered.
pub(crate) fn is_vouched_for(held: Held, copies: &[HeldCopy], organisations: usize) -> bool {
    organisations_with(held, copies) >= organisations.min(2)
}

impl Ring {
    /// All copies that peers near its position claim to have of the segment with the block at `height`, in ring order.
    /// None of them is checked.
    ///
    /// # Errors
    /// If the ring cannot be reached.
    pub fn copies(&self, height: Height) -> io::Result<Vec<HeldCopy>> {
        let first = self.segment_length()?.segment_of(height).first;
        Ok(self.collect_claims(first, |candidates| candidates.len() >= MAX_CANDIDATES)?.copies)
    }

    fn collect_claims(&self, first: Height, is_enough: fn(&[Candidate<String>]) -> bool) -> io::Result<Claims> {
        let mut survey = self.survey(first)?;
        let mut candidates = Vec::new();
        let mut copies = Vec::new();
        let mut answered = BTreeSet::new();
        let mut failure = None;
        while !is_enough(&candidates)
            && let Some(neighbour) = survey.next()?
        {
            let copy = neighbour.copy();
            match neighbour.holding {
                Ok(_) => drop(answered.insert(neighbour.organisation.clone())),
                Err(error) => failure = Some(format!("{}: {error}", neighbour.peer)),
            }
            candidates.push(Candidate {
                organisation: neighbour.organisation,
                copy: if copy.is_some() { CopyState::Intact } else { CopyState::Unusable },
            });
            copies.extend(copy);
        }
        let organisations = answered.len();
        match failure.filter(|_| organisations == 0) {
            Some(failure) => Err(io::Error::other(format!("no peer can be used; {failure}"))),
            None => Ok(Claims { copies, organisations }),
        }
    }

    /// The claims of three organisations, by length and then by support.
    fn ranked_claims(&self, first: Height) -> io::Result<Claims> {
        let mut claims = self.collect_claims(first, quipu_chord::is_enough)?;
        let all = claims.copies.clone();
        let peers_with = |held| all.iter().filter(|other| other.held == held).count();
        let rank = |held: Held| Reverse((held.name, organisations_with(held, &all), peers_with(held), held));
        claims.copies.sort_by_key(|copy| rank(copy.held));
        Ok(claims)
    }

    /// Reads the index of one copy. Returns `None` if the peer no longer has that copy.
    ///
    /// # Errors
    /// If the index is damaged, or the peer fails.
    pub fn open_copy(&self, copy: &HeldCopy) -> Result<Option<Segment>, ArchiveError> {
        let length = self.segment_length().map_err(|error| self.unavailable(error))?;
        let backend = RemoteCopy { transport: Arc::clone(&self.transport), peer: copy.peer.clone(), held: copy.held };
        let archive = Archive::without_manifest(Arc::new(backend), self.network, length);
        let segment = Segment::open(&archive, copy.held.name)?;
        Ok(segment.filter(|segment| segment.index_checksum() == copy.held.checksum))
    }

    fn open_existing(&self, copy: &HeldCopy) -> Result<Segment, VerifyError> {
        self.open_copy(copy)?.ok_or(VerifyError::Gone)
    }

    /// Reports that a copy has failed a check, and asks its peer to check it too, so that it can be replaced.
    pub fn report(&self, copy: &HeldCopy, reason: &dyn fmt::Display) {
        (self.on_damage)(&Damage::new(&copy.peer, copy.held.name, reason));
        let recheck = self.transport.call(&copy.peer, Request::Recheck(copy.held.name.first));
        let _best_effort = self.block_on(recheck);
    }

    /// Reports `error` if it shows that `copy` is wrong.
    pub(crate) fn report_if_invalid(&self, copy: &HeldCopy, error: &VerifyError) {
        if let VerifyError::Invalid(reason) = error {
            self.report(copy, reason);
        }
    }

    fn unavailable(&self, error: io::Error) -> ArchiveError {
        let place = self.to_string();
        ArchiveError::Unavailable { place, error }
    }

    /// Finds the longest sound version of the segment that starts at `first`.
    pub(crate) fn choose(&self, first: Height) -> io::Result<Option<Arc<Choice>>> {
        let claims = self.ranked_claims(first)?;
        let mut failure = None;
        for copy in &claims.copies {
            let is_vouched_for = claims.is_vouched_for(copy.held);
            let verified = if is_vouched_for { Ok(()) } else { self.verify_copy(copy) };
            match verified.and_then(|()| self.open_existing(copy)) {
                Ok(segment) => {
                    let held = copy.held;
                    let mut copies = claims.copies.clone();
                    copies.sort_by_key(|other| other.held != held);
                    let choice = Arc::new(Choice { held, segment, copies });
                    self.cache.set_choice(first, Some(Arc::clone(&choice)));
                    return Ok(Some(choice));
                }
                // One organisation's claim that it does not back up is no reason to fail.
                Err(VerifyError::Unreadable(error)) if is_vouched_for => failure = Some(error.to_string()),
                Err(error) => self.report_if_invalid(copy, &error),
            }
        }
        self.cache.set_choice(first, None);
        failure.map_or(Ok(None), |failure| Err(io::Error::other(failure)))
    }

    /// Verifies a copy in full, and compares its context with the previous segment. Either the ledger or that segment
    /// may be unavailable, but not both.
    fn verify_copy(&self, copy: &HeldCopy) -> Result<(), VerifyError> {
        self.cache.verify_once(copy.held.checksum, || {
            let segment = self.open_existing(copy)?;
            let is_anchored = self.continues_previous(&segment)?;
            match verify_segment(segment, &*self.ledger) {
                Err(VerifyError::Unconfirmed(_)) if is_anchored => Ok(()),
                verified => verified,
            }
        })
    }

    /// Compares a segment's context with the end of the previous one, because no header covers the level and the
    /// policies in it. Returns false if the previous segment is lost.
    pub(crate) fn continues_previous(&self, segment: &Segment) -> Result<bool, VerifyError> {
        let Some(start) = segment.start()? else { return Ok(true) };
        let expected = match self.cache.context_after(start.height()) {
            Some(digest) => Some(digest),
            None => self.read_context_after(start.height())?,
        };
        let Some(expected) = expected else { return Ok(false) };
        let checked = check_neighbours(Some(expected), segment.name(), Some(start.digest()));
        checked.map(|()| true).map_err(|finding| VerifyError::Invalid(finding.to_string()))
    }

    /// Reads the full segment that ends with `last`, and returns the digest of the context after it. Its own context is
    /// not compared in turn, or one check could read the whole archive.
    fn read_context_after(&self, last: Height) -> Result<Option<Hash>, VerifyError> {
        let unreadable = |error| VerifyError::Unreadable(self.unavailable(error));
        let name = self.segment_length().map_err(unreadable)?.segment_of(last);
        let claims = self.ranked_claims(name.first).map_err(unreadable)?;
        let mut ends = BTreeSet::new();
        for copy in claims.copies.iter().filter(|copy| copy.held.name == name) {
            let read = || Ok(SegmentReader::new(self.open_existing(copy)?)?.finish()?.digest());
            let Ok(end) = read().inspect_err(|error| self.report_if_invalid(copy, error)) else {
                continue;
            };
            if claims.is_vouched_for(copy.held) || self.cache.is_verified(&copy.held.checksum) {
                self.cache.set_context_after(last, end);
                return Ok(Some(end));
            }
            let verified = self.open_existing(copy).and_then(|segment| verify_segment(segment, &*self.ledger));
            if matches!(verified, Ok(()) | Err(VerifyError::Unconfirmed(_))) {
                ends.insert(end);
            }
        }
        // If copies disagree, none of them may speak against the next segment.
        Ok(ends.first().copied().filter(|_| ends.len() == 1))
    }

    /// Checks a copy's index and a random part of its frames. An index other than `trusted` is verified in full, once.
    /// Damage is reported.
    pub(crate) fn spot_check(&self, copy: &HeldCopy, trusted: Held) -> Result<(), VerifyError> {
        let verified = if copy.held == trusted { Ok(()) } else { self.verify_copy(copy) };
        let checked = verified.and_then(|()| Ok(self.open_existing(copy)?.spot_check(random())?));
        checked.inspect_err(|error| self.report_if_invalid(copy, error))
    }
}

/// A number that a peer cannot predict.
pub(crate) fn random() -> u64 {
    quipu_crypto::random::bytes().map_or(0, u64::from_le_bytes)
}
