//! When the leader sends each node a new commit certificate.
//!
//! The next block carries the certificate anyway. So only the nodes whose clients wait for the committed blocks get it in
//! a message of its own at once. The others get that only if no block follows soon, or if they start a read.

use std::collections::{BTreeMap, BTreeSet};

use quipu_crypto::id::{Height, Slot};

use super::{Bft, BftBlock, BftRules};
use crate::bft_message::BftMessage;
use crate::input::Tick;

/// How long a certificate waits for a block to carry it, in milliseconds.
const MAX_DELAY_MS: u64 = 5;

#[derive(Debug, Default)]
pub(super) struct CommitNotices {
    /// The nodes that wait for each uncommitted block. An empty set stands for all nodes.
    awaited_by: BTreeMap<Height, BTreeSet<Slot>>,
    /// The nodes that lack the newest certificate, and since when.
    owed: BTreeMap<Slot, Tick>,
}

impl<B: BftBlock, R: BftRules> Bft<B, R> {
    /// Notes who waits for a block that this node has just proposed.
    pub(super) fn record_proposal(&mut self, block: &B, mut awaited_by: BTreeSet<Slot>) {
        let Some(leadership) = &mut self.leadership else { return };
        // Every node must act on a new membership, and a removed one gets no later block.
        if block.configuration().is_some() {
            awaited_by.clear();
        }
        leadership.notices.awaited_by.insert(block.id().height, awaited_by);
        if block.certificate().is_some_and(|carried| carried.block == self.certified.block) {
            leadership.notices.owed.clear();
        }
    }

    /// Removes from `recipients` the nodes that wait for no block up to `committed`.
    pub(super) fn postpone_commit_notices(&mut self, committed: Height, recipients: &mut Vec<Slot>) {
        let Some(notices) = self.leadership.as_mut().map(|leadership| &mut leadership.notices) else { return };
        let later = notices.awaited_by.split_off(&committed.next());
        let blocks = std::mem::replace(&mut notices.awaited_by, later);
        let waits = |peer: &Slot| blocks.values().any(|nodes| nodes.is_empty() || nodes.contains(peer));
        notices.owed.retain(|peer, _| !waits(peer));
        for peer in recipients.extract_if(.., |peer| !waits(peer)) {
            notices.owed.entry(peer).or_insert(self.now);
        }
    }

    /// Sends the postponed certificate to the nodes that have waited long enough, and to `reader`.
    pub(super) fn send_commit_notices(&mut self, reader: Option<Slot>) {
        let Some(leadership) = &mut self.leadership else { return };
        let is_due = |peer: &Slot, since: &mut Tick| reader == Some(*peer) || self.now.since(*since) >= MAX_DELAY_MS;
        let due = Vec::from_iter(leadership.notices.owed.extract_if(.., is_due));
        for (peer, _) in due {
            self.send(peer, BftMessage::Certified(self.certified.clone()));
        }
    }
}
