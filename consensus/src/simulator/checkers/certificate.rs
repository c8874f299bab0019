//! Checks of commit signatures. A block that a quorum signed in its own term is final (I16), and no node signs two
//! blocks for one term and height (I17).

use std::collections::{BTreeMap, BTreeSet};

use quipu_crypto::hash::Hash;
use quipu_crypto::id::{BlockId, Height, Slot, Term};

use super::{InvariantResult, Oracle, SimNodeView, contains_block, violation};
use crate::block::Configuration;
use crate::quorum;

/// All commit signatures that any node has sent.
#[derive(Debug, Default)]
pub(super) struct SignatureHistory {
    /// The hash that was signed, by node, term and height.
    statements: BTreeMap<(Slot, Term, Height), Hash>,
    /// For each signed block, the configuration in effect there and the signers so far.
    signers: BTreeMap<BlockId, (Configuration, BTreeSet<Slot>)>,
    /// The blocks that a quorum has signed.
    pub(super) certified: BTreeSet<BlockId>,
}

impl Oracle {
    /// Checks and records that `node` sent a signature for `block` in `term`.
    pub(super) fn on_signature(&mut self, node: SimNodeView<'_>, term: Term, block: BlockId) -> InvariantResult {
        let slot = node.slot;
        if block.term != term {
            // A majority that stores a block of an earlier term does not make it final (figure 8 of the Raft paper).
            return violation("I16", format!("{slot} signed {block} in term {term}, which is not the block's term"));
        }
        let key = (slot, term, block.height);
        let first = *self.signatures.statements.entry(key).or_insert(block.hash);
        if first != block.hash {
            return violation(
                "I17",
                format!("{slot} signed {block} after signing {first} at that height in term {term}"),
            );
        }
        if !self.signatures.signers.contains_key(&block) && contains_block(node.chain, block) {
            let members = self.configuration_at(node, block.height).clone();
            self.signatures.signers.insert(block, (members, BTreeSet::new()));
        }
        let Some((members, signers)) = self.signatures.signers.get_mut(&block) else {
            return Ok(());
        };
        signers.insert(slot);
        if quorum::is_quorum(members, |slot| signers.contains(&slot)) && self.signatures.certified.insert(block) {
            return self.check_certified_is_final(block);
        }
        Ok(())
    }

    /// I16: no other block is committed at the height of a certified block, and no later leader has another block
    /// there.
    pub(super) fn check_certified_is_final(&self, block: BlockId) -> InvariantResult {
        let index = usize::try_from(block.height.get()).unwrap_or(usize::MAX);
        if let Some((link, _)) = self.committed.get(index).filter(|(link, _)| link.id != block) {
            return violation("I16", format!("{block} is certified, but {} is committed at that height", link.id));
        }
        let mut later = self.leader_logs.iter().filter(|(term, _)| **term > block.term);
        if let Some((term, _)) = later.find(|(_, chain)| chain.get(index).is_some_and(|id| *id != block)) {
            return violation(
                "I16",
                format!("{block} is certified, but the leader of term {term} has another block there"),
            );
        }
        Ok(())
    }
}
