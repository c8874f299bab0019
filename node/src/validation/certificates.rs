//! Validation of commit signatures and certificates from peers, including the lookup of the ancestors that a
//! certificate in a block refers to.
//!
//! Invariant: a signature or certificate for a block that this node does not have is ignored, and its sender is not
//! treated as faulty.

use std::cell::Cell;
use std::sync::Arc;

use quipu_consensus::block::Block as _;
use quipu_crypto::hash::Hash;
use quipu_crypto::id::{BlockId, Height, Slot};
use quipu_crypto::signature::{self, Signature};
use quipu_ledger::block::Header;
use quipu_ledger::certificate::{self, Certificate, CommitStatement};
use quipu_ledger::evidence::SignedHeader;
use quipu_ledger::membership::{Membership, NodeRole};
use quipu_ledger::rules::{Ancestors, ChainTip};
use quipu_ledger::vote::{EngineId, SignatureEntry};

use super::{MessageValidator, ValidationError};
use crate::membership::keyring::voter_keys;
use crate::protocol::block::ChainBlock;

/// A voter's verified signature for a commit certificate.
#[derive(Clone, Debug)]
pub struct CommitSignature {
    /// The chain tip that ends with the signed block.
    pub tip: Arc<ChainTip>,
    /// The signature, in the form in which a certificate lists it.
    pub entry: SignatureEntry,
}

impl CommitSignature {
    /// Returns the statement that a voter signs for the block at `tip`: that it accepted the block in the block's own
    /// term.
    #[must_use]
    pub fn statement(tip: &ChainTip) -> CommitStatement {
        let BlockId { height, term, hash } = tip.id();
        CommitStatement {
            network: tip.network(),
            engine: EngineId::Raft,
            view: term,
            height,
            hash,
            membership: tip.header().membership,
        }
    }
}

impl MessageValidator {
    /// Verifies that `from` signed `block`. Returns `None` if the block is unknown or no longer cached, in which case
    /// the signature is still checked for equivocation.
    ///
    /// # Errors
    /// Fails if the signature is invalid, or if `from` is not a voter at that block.
    pub fn validate_commit_signature(
        &mut self,
        from: Slot,
        block: BlockId,
        outgoing: bool,
        signature: Signature,
    ) -> Result<Option<CommitSignature>, ValidationError> {
        let Some(tip) = self.find_tip(&block.hash).filter(|tip| tip.id() == block) else {
            self.observe_signature_for_unknown_block(from, block, signature);
            return Ok(None);
        };
        let membership = tip.membership();
        let node = if outgoing {
            membership.outgoing.iter().find(|node| node.slot == from)
        } else {
            membership.node(from).filter(|node| node.role == NodeRole::Voter)
        };
        let statement = CommitSignature::statement(&tip);
        if !node.is_some_and(|node| signature::verify(&node.key, &statement.digest(), &signature)) {
            return Err(ValidationError::Signature { height: block.height });
        }
        self.equivocations.stored(from, (statement, signature));
        let entry = SignatureEntry { slot: from, outgoing, signature };
        Ok(Some(CommitSignature { tip, entry }))
    }

    /// Checks a signature for an unknown block for equivocation. The signature is late, early, or for another branch.
    fn observe_signature_for_unknown_block(&mut self, from: Slot, block: BlockId, signature: Signature) {
        let statement = CommitStatement {
            network: self.network,
            engine: EngineId::Raft,
            view: block.term,
            height: block.height,
            hash: block.hash,
            membership: self.local_tip.membership_height(),
        };
        let digest = statement.digest();
        if voter_keys(from, self.local_tip.membership()).any(|(_, key)| signature::verify(&key, &digest, &signature)) {
            self.equivocations.stored(from, (statement, signature));
        }
    }

    /// Verifies a certificate that was sent outside a block. Returns `false` if the certified block is unknown.
    /// `claimed` is the header that the sender claims for that block.
    ///
    /// # Errors
    /// Fails if the certificate is invalid.
    pub fn validate_certificate(
        &mut self,
        stored: &dyn Ancestors,
        certificate: &Certificate,
        claimed: Option<SignedHeader>,
    ) -> Result<bool, ValidationError> {
        if let Some(claimed) = claimed.filter(|claimed| claimed.header.hash() == certificate.hash) {
            self.observe_header(stored, &claimed, certificate.hash);
        }
        self.forks.observe_certificate(stored, self.local_tip.id().height, certificate);
        let known = match self.find_tip(&certificate.hash) {
            Some(tip) => Some((tip.header().clone(), Arc::clone(tip.membership()))),
            None => stored
                .header(certificate.height)
                .filter(|(hash, _)| *hash == certificate.hash)
                .and_then(|(_, header)| Some((self.stored_membership(stored, header.membership)?, header)))
                .map(|(membership, header)| (header, membership)),
        };
        let Some((header, membership)) = known else {
            return Ok(false);
        };
        // Every peer sends the same certificate repeatedly, so verify it only once.
        if self.last_certificate.as_ref() != Some(certificate) {
            certificate::verify(certificate, &header, &membership).map_err(ValidationError::Certificate)?;
            self.equivocations.record_certificate(&header, certificate);
            self.last_certificate = Some(certificate.clone());
        }
        Ok(true)
    }

    /// The membership of the stored block at `height`. The block is not read if it is in force at the local tip. That
    /// tip may be on another branch than the store for a moment, so equal heights would not show that.
    fn stored_membership(&self, stored: &dyn Ancestors, height: Height) -> Option<Arc<Membership>> {
        if stored.header(height).is_some_and(|(hash, _)| hash == self.local_tip.membership_hash()) {
            return Some(Arc::clone(self.local_tip.membership()));
        }
        stored.membership(height)
    }
}

/// The ancestors of a block under validation. They are looked up in the same append, then in the cache, then in the
/// store.
pub(super) struct AncestorLookup<'a> {
    pub(super) validator: &'a MessageValidator,
    pub(super) stored: &'a dyn Ancestors,
    /// The parent of the block under validation.
    pub(super) parent: &'a ChainTip,
    /// The earlier blocks of the same append, up to the parent.
    pub(super) blocks: &'a [ChainBlock],
    /// Whether a lookup failed for an ancestor that should exist. If so, a validation failure does not show that the
    /// block is invalid.
    pub(super) missed: Cell<bool>,
}

impl AncestorLookup<'_> {
    /// Follows parent hashes down to `height`. Once the walk leaves the blocks in memory, the store is read if it has
    /// the same block there, because the two chains are then identical below it.
    fn find<T>(
        &self,
        height: Height,
        from_tip: impl Fn(&ChainTip) -> T,
        stored: impl Fn(&dyn Ancestors) -> Option<T>,
    ) -> Option<T> {
        let mut hash = self.parent.header().previous;
        let mut at = self.parent.id().height.previous()?;
        while at >= height {
            let Some(tip) = self.find_in_memory(&hash) else {
                let is_same_chain = self.stored.header(at).is_some_and(|(found, _)| found == hash);
                return if is_same_chain { stored(self.stored) } else { None };
            };
            if at == height {
                return Some(from_tip(&tip));
            }
            hash = tip.header().previous;
            at = at.previous()?;
        }
        None
    }

    fn find_in_memory(&self, hash: &Hash) -> Option<Arc<ChainTip>> {
        let in_append = self.blocks.iter().find(|block| block.id().hash == *hash);
        in_append.and_then(ChainBlock::tip).cloned().or_else(|| self.validator.find_tip(hash))
    }

    /// Sets `missed` if an ancestor that should exist was not found.
    fn record_if_missing<T>(&self, height: Height, found: Option<T>) -> Option<T> {
        if found.is_none() && height < self.parent.id().height {
            self.missed.set(true);
        }
        found
    }
}

impl Ancestors for AncestorLookup<'_> {
    fn is_verified(&self, certificate: &Certificate) -> bool {
        self.validator.last_certificate.as_ref() == Some(certificate)
    }

    fn header(&self, height: Height) -> Option<(Hash, Header)> {
        let from_tip = |tip: &ChainTip| (tip.id().hash, tip.header().clone());
        self.record_if_missing(height, self.find(height, from_tip, |stored| stored.header(height)))
    }

    fn membership(&self, height: Height) -> Option<Arc<Membership>> {
        let from_tip = |tip: &ChainTip| Arc::clone(tip.membership());
        self.record_if_missing(height, self.find(height, from_tip, |stored| stored.membership(height)))
    }
}

#[cfg(test)]
mod tests {
    use quipu_crypto::id::Term;
    use quipu_fixtures::fixture;
    use quipu_ledger::block::Block;

    use super::*;

    /// A stored chain whose membership blocks cannot be read.
    struct HeadersOnly(Vec<Block>);

    impl Ancestors for HeadersOnly {
        fn header(&self, height: Height) -> Option<(Hash, Header)> {
            let block = self.0.iter().find(|block| block.header().height == height)?;
            Some((block.hash(), block.header().clone()))
        }

        fn membership(&self, _: Height) -> Option<Arc<Membership>> {
            None
        }
    }

    #[test]
    fn the_membership_in_force_is_not_read_for_the_certificate_of_a_stored_block() {
        let genesis = fixture::genesis(1, fixture::membership(3));
        let tip = ChainTip::genesis(&genesis).unwrap();
        let opening = fixture::opening(&tip, Term(1), 0, &[0, 1]);
        let certificate = fixture::certificate(opening.header(), Term(1), &fixture::by(&[0, 1]));
        let mut validator = MessageValidator::new(Slot(0), Arc::default(), Arc::new(tip), std::iter::empty());

        let other_branch = HeadersOnly(vec![fixture::genesis(1, fixture::taken_over()), opening.clone()]);
        assert!(!validator.validate_certificate(&other_branch, &certificate, None).unwrap());
        let stored = HeadersOnly(vec![genesis, opening]);
        assert!(validator.validate_certificate(&stored, &certificate, None).unwrap());
    }
}
