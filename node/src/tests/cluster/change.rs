//! Helpers that remove a node from the cluster, and pause message delivery at the end of the change. Also tests of a
//! change that finds the leader without room for a block.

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

/// A BFT cluster whose leader has built all the blocks that it may, and has `waiting` further transactions. Nothing is
/// delivered yet.
fn with_full_window(waiting: u8) -> (Cluster, usize) {
    let mut cluster = Cluster::with_engines(Founding::bft(4, 0), Engines::new(EngineKind::Bft, ENGINE_SETTINGS));
    let leader = cluster.run_until_leader();
    let start = cluster.tip(leader).get();
    for _ in 0..8 + waiting {
        cluster.now += 10;
        cluster.submit(leader, put_operation("key", "value"));
    }
    assert_eq!(cluster.tip(leader).get(), start + 8);
    (cluster, leader)
}

#[test]
fn a_change_gets_the_next_free_block_before_waiting_transactions() {
    let (mut cluster, leader) = with_full_window(4);
    let next = cluster.tip(leader).next();
    cluster.ask_to_add_learner(leader);
    cluster.run(200);
    assert_eq!(cluster.change_outcome, Some(Ok(next)));
}

#[test]
fn a_change_that_gets_no_block_in_time_is_refused_and_never_begins() {
    let (mut cluster, leader) = with_full_window(4);
    cluster.ask_to_add_learner(leader);
    cluster.now += crate::limits::CHANGE_WAIT_MS;
    cluster.iterate(leader, EventBatch::default(), true);
    assert_eq!(cluster.change_outcome, Some(Err(ChangeRejection::NotYet)));
    cluster.run(1_000);
    assert_eq!(cluster.chain_tip(leader).membership_height(), Height::ZERO);
}

#[test]
fn a_leader_without_room_refuses_an_invalid_change_at_once() {
    let (mut cluster, leader) = with_full_window(0);
    cluster.ask_to_change(leader, |membership| membership.nodes.clear());
    assert!(matches!(cluster.change_outcome, Some(Err(ChangeRejection::Invalid(_)))), "{:?}", cluster.change_outcome);
}
