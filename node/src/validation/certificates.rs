//! Keeps the check of what peers say of certificates: a voter's signature, a whole certificate, and one in a block, for
//! which earlier blocks of its chain are needed.
//!
//! Invariant: who speaks of a block that is not at hand here is not called faulty for it; what it says is left.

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

use super::{Finding, Inspector};
use crate::membership::keyring::listed;
use crate::protocol::block::ChainBlock;

/// A signature that was verified.
#[derive(Clone, Debug)]
pub struct Signed {
    /// The chain that ends with the block that was signed.
    pub tip: Arc<ChainTip>,
    /// As it stands in a certificate.
    pub entry: SignatureEntry,
}

impl Signed {
    /// What a voter signs of the block that `tip` ends with: it accepted it in the block's own term.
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

impl Inspector {
    /// Checks that `from` has signed `block`. `None` where that block is not known here (any more); it may still tell
    /// that `from` has signed another one in its place.
    ///
    /// # Errors
    /// Where the signature is not that of `from`, or that is no voter at this block.
    pub fn signed(
        &mut self,
        from: Slot,
        block: BlockId,
        outgoing: bool,
        signature: Signature,
    ) -> Result<Option<Signed>, Finding> {
        let Some(tip) = self.tip(&block.hash).filter(|tip| tip.id() == block) else {
            self.signed_unknown(from, block, signature);
            return Ok(None);
        };
        let membership = tip.membership();
        let node = if outgoing {
            membership.outgoing.iter().find(|node| node.slot == from)
        } else {
            membership.node(from).filter(|node| node.role == NodeRole::Voter)
        };
        let statement = Signed::statement(&tip);
        if !node.is_some_and(|node| signature::verify(&node.key, &statement.digest(), &signature)) {
            return Err(Finding::Signature { height: block.height });
        }
        self.witness.stored(from, (statement, signature));
        let entry = SignatureEntry {
            slot: from,
            outgoing,
            signature,
        };
        Ok(Some(Signed { tip, entry }))
    }

    /// A signature for a block that is not here: it is late, or early, or of another history.
    fn signed_unknown(&mut self, from: Slot, block: BlockId, signature: Signature) {
        let statement = CommitStatement {
            network: self.network,
            engine: EngineId::Raft,
            view: block.term,
            height: block.height,
            hash: block.hash,
            membership: self.end.membership_height(),
        };
        let digest = statement.digest();
        if listed(from, self.end.membership()).any(|(_, key)| signature::verify(&key, &digest, &signature)) {
            self.witness.stored(from, (statement, signature));
        }
    }

    /// Whether a certificate that came by itself is valid; `false` where its block is not known here. `shown` is what
    /// its sender says that the header of that block is.
    ///
    /// # Errors
    /// Where it proves nothing.
    pub fn certificate(
        &mut self,
        stored: &dyn Ancestors,
        certificate: &Certificate,
        shown: Option<SignedHeader>,
    ) -> Result<bool, Finding> {
        if let Some(shown) = shown.filter(|shown| shown.header.hash() == certificate.hash) {
            self.see(stored, &shown, certificate.hash);
        }
        self.others.judge(stored, self.end.id().height, certificate);
        let known = match self.tip(&certificate.hash) {
            Some(tip) => Some((tip.header().clone(), Arc::clone(tip.membership()))),
            None => stored
                .header(certificate.height)
                .filter(|(hash, _)| *hash == certificate.hash)
                .and_then(|(_, header)| Some((stored.membership(header.membership)?, header)))
                .map(|(membership, header)| (header, membership)),
        };
        let Some((header, membership)) = known else {
            return Ok(false);
        };
        // Everybody tells of the same one, again and again.
        if self.judged.as_ref() != Some(certificate) {
            certificate::judge(certificate, &header, &membership).map_err(Finding::Certificate)?;
            self.witness.certificate(&header, certificate);
            self.judged = Some(certificate.clone());
        }
        Ok(true)
    }
}

/// The blocks below one that is judged: those that came with it, those that are remembered, those that are stored.
pub(super) struct Earlier<'a> {
    pub(super) inspector: &'a Inspector,
    pub(super) stored: &'a dyn Ancestors,
    /// The parent of the block that is judged.
    pub(super) parent: &'a ChainTip,
    /// What came with it, up to the parent.
    pub(super) blocks: &'a [ChainBlock],
    /// Whether a block was looked for that is not at hand: the verdict says nothing then.
    pub(super) missed: Cell<bool>,
}

impl Earlier<'_> {
    /// Follows the hashes down to `height`. From where the store has the same chain, it answers: nothing below differs.
    fn find<T>(
        &self,
        height: Height,
        seen: impl Fn(&ChainTip) -> T,
        stored: impl Fn(&dyn Ancestors) -> Option<T>,
    ) -> Option<T> {
        let mut hash = self.parent.header().previous;
        let mut at = self.parent.id().height.previous()?;
        while at >= height {
            let Some(tip) = self.at_hand(&hash) else {
                let same = self.stored.header(at).is_some_and(|(found, _)| found == hash);
                return if same { stored(self.stored) } else { None };
            };
            if at == height {
                return Some(seen(&tip));
            }
            hash = tip.header().previous;
            at = at.previous()?;
        }
        None
    }

    fn at_hand(&self, hash: &Hash) -> Option<Arc<ChainTip>> {
        let came = self.blocks.iter().find(|block| block.id().hash == *hash);
        came.and_then(ChainBlock::tip)
            .cloned()
            .or_else(|| self.inspector.tip(hash))
    }

    /// Notes what should be there and is not.
    fn or_missed<T>(&self, height: Height, found: Option<T>) -> Option<T> {
        if found.is_none() && height < self.parent.id().height {
            self.missed.set(true);
        }
        found
    }
}

impl Ancestors for Earlier<'_> {
    fn header(&self, height: Height) -> Option<(Hash, Header)> {
        let seen = |tip: &ChainTip| (tip.id().hash, tip.header().clone());
        self.or_missed(height, self.find(height, seen, |stored| stored.header(height)))
    }

    fn membership(&self, height: Height) -> Option<Arc<Membership>> {
        let seen = |tip: &ChainTip| Arc::clone(tip.membership());
        self.or_missed(height, self.find(height, seen, |stored| stored.membership(height)))
    }
}
