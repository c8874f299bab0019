//! Helpers that submit upgrades and add a node. None of them delivers a message.

use quipu_ledger::governance::{Approved, Upgrade};
use quipu_ledger::membership::{Node, NodeRole};

use super::*;
use crate::tests::change_request;
use crate::tests::genesis::approvals;

impl Cluster {
    pub(super) fn report_level(&mut self, from: usize, to: usize, session: SessionId) {
        let slot = self.slot(from);
        let level = self.levels.get(&from).copied().unwrap_or(Level::HIGHEST);
        self.running(to).node.environment().peer_levels.insert((slot, session), level);
    }

    /// A client of `node` submits an approved upgrade whose request expires in `lifetime_ms`.
    pub(crate) fn upgrade(&mut self, node: usize, level: u32, lifetime_ms: u64) -> Ticket {
        let request = Upgrade {
            network: self.genesis.network_id(),
            level: Level(level),
            expires_at: self.time().plus(lifetime_ms),
        };
        let approvals = approvals(&request.hash());
        self.upgrades.insert(Ticket(self.tickets + 1));
        self.submit(node, Approved { request, approvals }.to_put())
    }

    /// The level that `node` requires of its peers. Its replica and its store must agree on it.
    pub(crate) fn required_level(&self, node: usize) -> u32 {
        let running = self.members[node].running.as_ref().unwrap();
        assert_eq!(running.node.replica().required_level(), running.store.level_at(Height::MAX));
        running.node.replica().required_level().0
    }

    /// The administrator asks `node` for a change of the genesis membership.
    pub(crate) fn ask_to_change(&mut self, node: usize, change: impl FnOnce(&mut Membership)) {
        let mut membership = self.membership().clone();
        change(&mut membership);
        self.request_change(node, change_request::request(&self.genesis.block(), membership, self.time()));
    }

    /// The administrator asks `node` to add the learner `newcomer`, which never starts.
    pub(crate) fn ask_to_add_learner(&mut self, node: usize) {
        self.ask_to_change(node, |membership| {
            membership.nodes.push(Node {
                slot: membership.next_slot,
                name: "newcomer".to_owned(),
                key: SecretKey::from_seed([99; 32]).public(),
                incarnation: quipu_crypto::id::Incarnation([99; 16]),
                address: "127.0.0.1:7099".to_owned(),
                role: NodeRole::Learner,
                ..membership.nodes[0].clone()
            });
            membership.next_slot = membership.next_slot.next();
        });
    }
}
