//! Validation of headers without their bodies, for light clients and state sync.
//!
//! A header rejected here would be invalid with any body. Membership blocks determine who may sign, so they are always
//! validated with their bodies. These checks do not show that a header is committed; that takes a certificate.

use std::sync::Arc;

use quipu_crypto::hash::Hash;
use quipu_crypto::id::{Height, Slot};
use quipu_crypto::signature::{self, Signature, SignedHash};

use super::{BlockValidationError, ChainTip};
use crate::chain::block::{Block, BlockKind, Header};
use crate::chain::membership::Membership;

/// The proposer signatures of many headers, collected for batch verification.
#[derive(Debug, Default)]
pub struct ProposerSignatures {
    signed_hashes: Vec<SignedHash>,
    origins: Vec<(Height, Slot)>,
}

impl ProposerSignatures {
    /// Adds a header's signature to the batch. `membership` must be the one in force at the header's parent.
    ///
    /// # Errors
    /// If the signature is missing or the proposer is not a voter.
    pub fn push(
        &mut self,
        membership: &Membership,
        header: &Header,
        hash: Hash,
        signature: Option<Signature>,
    ) -> Result<(), BlockValidationError> {
        let signature = signature.ok_or(BlockValidationError::NotSigned)?;
        let voters = membership.voters().chain(&membership.outgoing);
        let mut keys = voters.filter(|node| node.slot == header.proposer).map(|node| node.key);
        let first = keys.next().ok_or(BlockValidationError::UnknownProposer(header.proposer))?;
        // During joint consensus a slot may have two keys. Use the second if it verifies the signature.
        let other = keys.find(|key| *key != first && signature::verify(key, &hash, &signature));
        self.signed_hashes.push(SignedHash { key: other.unwrap_or(first), hash, signature });
        self.origins.push((header.height, header.proposer));
        Ok(())
    }

    /// Drops the signatures up to height `last`, once those blocks are proven in another way. They must have been
    /// pushed in height order.
    pub fn discard_up_to(&mut self, last: Height) {
        let count = self.origins.partition_point(|(height, _)| *height <= last);
        self.origins.drain(..count);
        self.signed_hashes.drain(..count);
    }

    pub(super) fn signed_hashes(&self) -> &[SignedHash] {
        &self.signed_hashes
    }

    /// The number of signatures in the batch.
    #[must_use]
    pub const fn len(&self) -> usize {
        self.signed_hashes.len()
    }

    /// Whether the batch has no signatures.
    #[must_use]
    pub const fn is_empty(&self) -> bool {
        self.signed_hashes.is_empty()
    }

    /// Verifies all signatures.
    ///
    /// # Errors
    /// The height and error of the first invalid one.
    pub fn check(&self) -> Result<(), (Height, BlockValidationError)> {
        if signature::verify_batch(&self.signed_hashes) {
            return Ok(());
        }
        let results = signature::verify_each(&self.signed_hashes);
        match self.origins.iter().zip(results).find(|(_, valid)| !valid) {
            Some(((height, proposer), _)) => Err((*height, BlockValidationError::WrongSignature(*proposer))),
            None => Ok(()),
        }
    }
}

impl ChainTip {
    /// Validates `header` as the next block and returns the new tip. Skips the rules about the body, and the proposer's
    /// signature (see [`ProposerSignatures`]).
    ///
    /// # Errors
    /// The first rule that the header breaks. [`BlockValidationError::NoMembership`] for a membership block.
    pub fn check_header(&self, header: &Header, hash: Hash) -> Result<Self, BlockValidationError> {
        if header.kind == BlockKind::Membership {
            return Err(BlockValidationError::NoMembership(header.height));
        }
        self.check_parent_link(header)?;
        self.check_term(header, false)?;
        self.check_executed(header)?;
        if header.membership != self.in_force.height {
            return Err(BlockValidationError::WrongMembershipHeight(header.membership));
        }
        Ok(self.with_appended(header, hash, Arc::clone(&self.in_force)))
    }
}

/// Verifies the proposer's signature under `membership`, which must be the one in force at the parent. During joint
/// consensus, the slot's key in either voter set is accepted.
///
/// This is the only check needed for a block whose hash is known to be in the chain, because the hash covers everything
/// else.
///
/// # Errors
/// [`BlockValidationError::NotSigned`], [`BlockValidationError::UnknownProposer`] or
/// [`BlockValidationError::WrongSignature`].
pub fn check_proposer(membership: &Membership, block: &Block) -> Result<(), BlockValidationError> {
    let proposer = block.header().proposer;
    let signature = block.signature().ok_or(BlockValidationError::NotSigned)?;
    // The survivor of a forced recovery may have been a learner, so use the new membership.
    let membership = block.recovery().map_or(membership, |(recovered, _)| recovered);
    let mut keys = membership
        .voters()
        .chain(&membership.outgoing)
        .filter(|node| node.slot == proposer)
        .map(|node| node.key)
        .peekable();
    if keys.peek().is_none() {
        return Err(BlockValidationError::UnknownProposer(proposer));
    }
    if keys.any(|key| signature::verify(&key, &block.hash(), signature)) {
        Ok(())
    } else {
        Err(BlockValidationError::WrongSignature(proposer))
    }
}
