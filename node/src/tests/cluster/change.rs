//! Helpers that remove a node from the cluster, and pause message delivery at the end of the change.

use quipu_ledger::membership::MembershipRecord;

use super::*;
use crate::tests::change_request;

impl Cluster {
    /// The administrator asks `node` for a membership without `leaving`, and nothing is delivered yet.
    pub(crate) fn ask_to_remove(&mut self, node: usize, leaving: usize) {
        let mut membership = self.membership().clone();
        membership.nodes.retain(|member| member.slot != self.slot(leaving));
        let now = TimeMs(BEGIN_MS + self.now);
        self.request_change(node, change_request::request(&self.genesis.block(), membership, now));
    }

    /// Delivers message after message until `node` has the end of a change, and not one more.
    pub(crate) fn deliver_until_changed(&mut self, node: usize) {
        while !self.ends_a_change(node) {
            assert!(self.deliver_next(), "the change gets no further");
        }
    }

    fn ends_a_change(&self, node: usize) -> bool {
        let store = self.store(node);
        let last = store.block(store.tip().height).unwrap().unwrap();
        matches!(&last.body().items, Items::Membership(record) if matches!(**record, MembershipRecord::Final { .. }))
    }
}
