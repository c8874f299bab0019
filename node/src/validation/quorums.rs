//! The blocks whose certificates a BFT leader has completed. The event loop records them, so that the validator does not
//! verify the signatures that arrive afterwards.

use std::collections::BTreeMap;
use std::sync::Arc;

use parking_lot::Mutex;
use quipu_consensus::bft_message::Phase;
use quipu_crypto::id::BlockId;

/// The last block that has reached a quorum in each phase. Clones share it.
#[derive(Clone, Debug, Default)]
pub(crate) struct ReachedQuorums(Arc<Mutex<BTreeMap<Phase, BlockId>>>);

impl ReachedQuorums {
    pub(crate) fn record(&self, phase: Phase, block: BlockId) {
        self.0.lock().insert(phase, block);
    }

    /// Whether a certificate of `phase` covers `block`, which this node has proposed. A leader's blocks of one term form
    /// one chain.
    pub(super) fn covers(&self, phase: Phase, block: BlockId) -> bool {
        self.0.lock().get(&phase).is_some_and(|last| last.term == block.term && last.height >= block.height)
    }
}
