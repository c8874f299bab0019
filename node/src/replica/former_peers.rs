//! What a retired key or a removed node still gets: the proof of its end, and no later write.
//!
//! Both may stay connected for a while, so that their node learns of the change. A removed node has no slot in the
//! membership, so the replica leaves the later blocks out of its messages. A retired key speaks for a slot that still
//! votes, and the engine cannot tell it from the new key. So the leader proposes no transactions from the block that retires
//! a key until that key's sessions have ended. That takes [`NOTICE_MS`], and a certificate for the block, with which a node
//! that has missed the notice can still learn of it.

use std::sync::Arc;

use quipu_consensus::input::Tick;
use quipu_crypto::id::{Height, Slot};
use quipu_ledger::membership::Membership;

use super::{Output, Replica};
use crate::membership::retired_nodes;
use crate::protocol::block::ChainBlock;

/// How long a retired key stays a peer after the commit of its end, in milliseconds at the default timing.
const NOTICE_MS: u64 = 200;

/// Follows the committed memberships until the keys that they have retired are no longer peers.
#[derive(Debug)]
pub(super) struct RetiredKeys {
    /// The committed membership at the last call of [`Replica::retire_keys`].
    committed: Arc<Membership>,
    /// While retired keys are still peers: the height of the block that retired them, and when it committed.
    pending: Option<(Height, Tick)>,
}

impl RetiredKeys {
    pub(super) fn new(committed: &Arc<Membership>) -> Self {
        Self { committed: Arc::clone(committed), pending: None }
    }
}

impl Replica {
    /// Ends the sessions of retired keys if that is due. The committed membership must have been published.
    pub(super) fn retire_keys(&mut self, now: Tick, out: &mut Vec<Output>) {
        let tip = self.chain.committed_tip();
        if !Arc::ptr_eq(&self.retired_keys.committed, tip.membership()) {
            let before = std::mem::replace(&mut self.retired_keys.committed, Arc::clone(tip.membership()));
            if retired_nodes(&before, tip.membership()).next().is_some() {
                self.retired_keys.pending = Some((tip.membership_height(), now));
            }
        }
        let Some((height, since)) = self.retired_keys.pending else { return };
        // A node that is catching up, or whose leader is of release 0.5, already has later writes to protect.
        let is_due = now.since(since) >= self.timing.scaled(NOTICE_MS) || self.proposer.has_transactions_above(height);
        if is_due && self.certified() >= height {
            self.retired_keys.pending = None;
            out.push(Output::RetireKeys);
        }
    }

    /// Whether the log retires a key that is still a peer.
    pub(super) fn awaits_key_retirement(&self) -> bool {
        let RetiredKeys { committed, pending } = &self.retired_keys;
        let appended = self.chain.tip().membership();
        pending.is_some() || (!Arc::ptr_eq(committed, appended) && retired_nodes(committed, appended).next().is_some())
    }

    /// Whether a committed change has removed the node in `slot`. Slots are never given out again.
    pub(super) fn is_removed(&self, slot: Slot) -> bool {
        let committed = self.chain.committed_tip().membership();
        slot < committed.next_slot && committed.in_slot(slot).next().is_none()
    }

    /// Drops the blocks above the committed membership block from a message, if the node `to` has been removed.
    pub(super) fn withhold_from_removed(&self, to: Slot, blocks: &mut Vec<ChainBlock>) {
        if self.is_removed(to) {
            let last = self.chain.committed_tip().membership_height();
            blocks.retain(|block| block.block().header().height <= last);
        }
    }
}
