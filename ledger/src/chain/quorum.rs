//! Quorum checks over lists of signatures, for both votes and certificates.
//!
//! A list must be sorted by (slot, outgoing) without duplicates. One invalid signature invalidates the whole list, so a
//! valid list cannot be padded. During joint consensus, both the incoming and the outgoing voters need a quorum.

use quipu_crypto::hash::Hash;
use quipu_crypto::id::Slot;
use quipu_crypto::key::PublicKey;
use quipu_crypto::signature::{self, SignedHash};

use crate::chain::block::BFT_HEADER_VERSION;
use crate::chain::membership::Membership;
use crate::chain::vote::SignatureEntry;
use crate::chain::voter_set::{Voter, VoterSet};
use crate::encoding::limits::MAX_SIGNATURE_ENTRIES;

/// The reason why a list of signatures is not a valid quorum.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum QuorumError {
    /// The list has more entries than any membership can have voters.
    #[error("too many signatures: {0}")]
    TooMany(usize),
    /// The list is not sorted by (slot, outgoing), or has a duplicate.
    #[error("the signature of slot {0} is out of order or duplicated")]
    Unsorted(Slot),
    /// A signer is not in the voter set.
    #[error("slot {0} is not a voter")]
    NotAVoter(Slot),
    /// An entry is marked as outgoing, although the slot has the same key among the incoming voters.
    #[error("slot {0} has only one key, so its signature must not be marked as outgoing")]
    NotOutgoing(Slot),
    /// A signature does not verify under the slot's key.
    #[error("the signature of slot {0} is invalid")]
    WrongSignature(Slot),
    /// Too few voters signed for the chain's [`QuorumRule`].
    #[error(
        "{have} of {of} voters are {}",
        if *have < majority(*of) { "not a majority" } else { "fewer than two thirds" }
    )]
    NoMajority {
        /// The number of voters that signed.
        have: usize,
        /// The size of the voter set.
        of: usize,
    },
}

/// How many voters of each voter set must sign an opening block or a certificate.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub enum QuorumRule {
    /// More than half, for Raft and Paxos. Any two quorums share a voter.
    Majority,
    /// At least two thirds, for the BFT engine. Any two quorums share more voters than [`Self::tolerated`], and so an
    /// honest one. The usual `2f + 1` ensures that only if there are exactly `3f + 1` voters.
    Byzantine,
}

impl QuorumRule {
    /// The rule of a chain whose genesis and headers have this format version.
    #[must_use]
    pub const fn of(format: u8) -> Self {
        match format {
            BFT_HEADER_VERSION => Self::Byzantine,
            _ => Self::Majority,
        }
    }

    /// The size of the smallest quorum of `voters` nodes. It is never zero, so an empty voter set has no quorum.
    #[must_use]
    pub const fn size(self, voters: usize) -> usize {
        match self {
            Self::Byzantine if voters > 0 => voters.saturating_sub(voters / 3),
            _ => majority(voters),
        }
    }

    /// How many of `voters` nodes may fail: by stopping under [`Self::Majority`], and in any way under
    /// [`Self::Byzantine`].
    #[must_use]
    pub const fn tolerated(self, voters: usize) -> usize {
        match self {
            Self::Majority => voters.saturating_sub(1) / 2,
            Self::Byzantine => voters.saturating_sub(1) / 3,
        }
    }

    /// Checks that `entries` are valid signatures of a quorum, or of both quorums during joint consensus. `statement`
    /// returns the hash that a given voter must have signed. Pass `verified = true` to skip signature verification if
    /// each signature has already been verified.
    ///
    /// # Errors
    /// If an entry is out of order, invalid or not from a voter, or if there are too few.
    pub fn check(
        self,
        voter_set: &VoterSet,
        entries: &[SignatureEntry],
        statement: &dyn Fn(Slot) -> Hash,
        verified: bool,
    ) -> Result<(), QuorumError> {
        if entries.len() > MAX_SIGNATURE_ENTRIES {
            return Err(QuorumError::TooMany(entries.len()));
        }
        for (earlier, later) in entries.iter().zip(entries.iter().skip(1)) {
            if (earlier.slot, earlier.outgoing) >= (later.slot, later.outgoing) {
                return Err(QuorumError::Unsorted(later.slot));
            }
        }
        let mut signed_hashes = Vec::with_capacity(entries.len());
        for entry in entries {
            signed_hashes.push(SignedHash {
                key: signer_key(voter_set, entry)?,
                hash: statement(entry.slot),
                signature: entry.signature,
            });
        }
        let results = if verified { Vec::new() } else { signature::verify_each(&signed_hashes) };
        if let Some((entry, _)) = entries.iter().zip(results).find(|(_, valid)| !valid) {
            return Err(QuorumError::WrongSignature(entry.slot));
        }
        let signed = |voter: &Voter| {
            let mut of_slot = entries.iter().zip(&signed_hashes).filter(|(entry, _)| entry.slot == voter.slot);
            of_slot.any(|(_, signed_hash)| signed_hash.key == voter.key)
        };
        self.require(&voter_set.voters, signed)?;
        if voter_set.outgoing.is_empty() {
            return Ok(());
        }
        self.require(&voter_set.outgoing, signed)
    }

    fn require(self, voters: &[Voter], signed: impl Fn(&Voter) -> bool) -> Result<(), QuorumError> {
        let have = voters.iter().filter(|voter| signed(voter)).count();
        let of = voters.len();
        if have >= self.size(of) { Ok(()) } else { Err(QuorumError::NoMajority { have, of }) }
    }
}

/// The size of the smallest majority of `voters` nodes.
#[must_use]
pub const fn majority(voters: usize) -> usize {
    (voters >> 1).saturating_add(1)
}

/// Checks that `entries` are valid signatures of a majority, or of both majorities during joint consensus. `statement`
/// returns the hash that a given voter must have signed.
///
/// # Errors
/// If an entry is out of order, invalid or not from a voter, or if there are too few.
pub fn check(
    membership: &Membership,
    entries: &[SignatureEntry],
    statement: &dyn Fn(Slot) -> Hash,
) -> Result<(), QuorumError> {
    check_with_voter_set(&membership.electorate(), entries, statement, false)
}

/// Like [`check`], but takes a voter set. Pass `verified = true` to skip signature verification if each signature has
/// already been verified.
///
/// # Errors
/// See [`check`].
pub fn check_with_voter_set(
    voter_set: &VoterSet,
    entries: &[SignatureEntry],
    statement: &dyn Fn(Slot) -> Hash,
    verified: bool,
) -> Result<(), QuorumError> {
    QuorumRule::Majority.check(voter_set, entries, statement, verified)
}

/// Checks that `signed` is true for a majority of `voters`.
///
/// # Errors
/// [`QuorumError::NoMajority`] otherwise.
pub fn require_majority(voters: &[Voter], signed: impl Fn(&Voter) -> bool) -> Result<(), QuorumError> {
    QuorumRule::Majority.require(voters, signed)
}

/// The key that must verify `entry`.
fn signer_key(voter_set: &VoterSet, entry: &SignatureEntry) -> Result<PublicKey, QuorumError> {
    let signer = voter_set.signer(entry).ok_or(QuorumError::NotAVoter(entry.slot))?;
    let mut others = voter_set.voters.iter().filter(|voter| voter.slot == entry.slot);
    if entry.outgoing && others.any(|other| other.key == signer.key) {
        return Err(QuorumError::NotOutgoing(entry.slot));
    }
    Ok(signer.key)
}
