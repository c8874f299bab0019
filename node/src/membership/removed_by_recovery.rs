//! The keys of the nodes that a forced recovery has removed.
//!
//! Those nodes took no part in the recovery. If they return, they may ask for its proof, and for nothing else.

use std::collections::BTreeMap;

use quipu_crypto::id::Height;
use quipu_crypto::key::PublicKey;
use quipu_ledger::recovery::RECOVERY_TERM_JUMP;
use quipu_ledger::store::Store;

#[derive(Debug, Default)]
pub(crate) struct RemovedByRecovery {
    /// The latest membership block that `keys` covers.
    searched_to: Height,
    /// For each key, the height of the recovery block.
    keys: BTreeMap<PublicKey, Height>,
}

impl RemovedByRecovery {
    /// The height of the recovery in `store` that has not kept the node with `key`, if there is one.
    pub(crate) fn height(&mut self, store: &Store, key: &PublicKey) -> Option<Height> {
        // If a block is missing, the next call searches again.
        let _is_complete = self.search(store);
        self.keys.get(key).copied()
    }

    fn search(&mut self, store: &Store) -> Option<()> {
        let latest = store.header(store.view().ok()?.height()).ok()??.membership;
        let mut height = latest;
        while height > self.searched_to {
            let term = store.header(height).ok()??.term;
            if term.get() < RECOVERY_TERM_JUMP {
                break;
            }
            let parent = store.header(height.previous()?).ok()??;
            // Membership blocks can be large, so only those that may be recoveries are read.
            if term >= parent.term.plus(RECOVERY_TERM_JUMP)
                && let Some((kept, _)) = store.block(height).ok()??.recovery()
            {
                let block = store.block(parent.membership).ok()??;
                let before = block.membership()?;
                let removed = before.nodes.iter().chain(&before.outgoing).filter(|node| kept.node(node.slot).is_none());
                self.keys.extend(removed.map(|node| (node.key, height)));
            }
            height = parent.membership;
        }
        self.searched_to = latest;
        Some(())
    }
}
