//! The keys of the nodes that a forced recovery has removed.
//!
//! Those nodes took no part in the recovery. If they return, they may ask for its proof, and for nothing else.

use std::collections::BTreeSet;

use quipu_crypto::id::Height;
use quipu_crypto::key::PublicKey;
use quipu_ledger::recovery::RECOVERY_TERM_JUMP;
use quipu_ledger::store::Store;

#[derive(Debug, Default)]
pub(crate) struct RemovedByRecovery {
    /// The latest membership block that `keys` covers.
    searched_to: Height,
    keys: BTreeSet<PublicKey>,
}

impl RemovedByRecovery {
    /// Whether a membership just before a recovery in `store` has a node with `key` that the recovery has not kept.
    pub(crate) fn contains(&mut self, store: &Store, key: &PublicKey) -> bool {
        // If a block is missing, the next call searches again.
        let _is_complete = self.search(store);
        self.keys.contains(key)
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
                self.keys.extend(removed.map(|node| node.key));
            }
            height = parent.membership;
        }
        self.searched_to = latest;
        Some(())
    }
}
