//! What a simulated host wants committed, and the blocks that it builds as the leader.

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::rc::Rc;

use quipu_consensus::bft::{BftRules as _, StandardRules};
use quipu_consensus::block::Configuration;
use quipu_consensus::engine::{AllowedChange, Proposal};
use quipu_consensus::input::Tick;
use quipu_crypto::id::{Height, Slot};

use super::block::{Contents, FULL, TestBlock, Write};
use super::disk::Store;
use super::host::MAX_BACKLOG_BLOCKS;
use super::rules::tolerated;

/// How a dishonest leader builds its blocks.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Lie {
    FrozenResults,
    WrongResults,
    FrozenTime,
    NoChange,
}

#[derive(Default)]
pub(super) struct Work {
    /// The uncommitted writes of this node's clients. Like the next three fields, with the time since which they wait.
    pub(super) writes: BTreeMap<Write, Tick>,
    /// The requested membership.
    pub(super) change: Option<(Configuration, Tick)>,
    /// The block time that a client waits for.
    pub(super) time: Option<(u64, Tick)>,
    /// The results that a header is to name.
    results: Option<(Height, Tick)>,
    /// The height that each node says it has executed.
    pub(super) executed: BTreeMap<Slot, Height>,
    mempool: VecDeque<Write>,
    /// The writes in the leader's log or mempool.
    admitted: BTreeSet<Write>,
}

impl Work {
    pub(super) fn on_commit(&mut self, block: &TestBlock) {
        self.writes.retain(|write, _| !block.writes.contains(write));
        self.change.take_if(|(wanted, _)| *wanted == *block.members);
        self.time.take_if(|(wanted, _)| *wanted <= block.time);
        self.results.take_if(|(wanted, _)| *wanted <= block.executed);
    }

    pub(super) fn waiting_since(&mut self, committed: &TestBlock, executed: Height, now: Tick) -> Option<Tick> {
        let latest = committed.last_write.min(executed);
        self.results = self.results.or((committed.executed < latest).then_some((latest, now)));
        let change = self.change.as_ref().map(|(_, since)| *since);
        let others = [change, self.time.map(|(_, since)| since), self.results.map(|(_, since)| since)];
        self.writes.values().copied().chain(others.into_iter().flatten()).min()
    }

    pub(super) fn on_elected(&mut self, store: &Store) {
        self.mempool.clear();
        self.admitted = store.log.iter().flat_map(|block| &block.writes).copied().collect();
    }

    pub(super) fn admit(&mut self, writes: Vec<Write>) {
        self.mempool.extend(writes.into_iter().filter(|write| self.admitted.insert(*write)));
    }

    /// The height that the leader and a quorum have executed, and that a certificate covers. If the quorum lags far
    /// behind, `f + 1` voters are enough.
    fn agreed_results(&self, store: &Store) -> Height {
        let certified = store.certificate.as_ref().map_or(Height::ZERO, |newest| newest.block.height);
        let tip = store.tip();
        let voters = &tip.members.voters;
        let has_reached = |slot, height: Height| self.executed.get(&slot) >= Some(&height);
        let by_quorum = |height| StandardRules.is_quorum(&tip.members, &|slot| has_reached(slot, height));
        let is_agreed = |height: &Height| {
            let count = voters.iter().filter(|slot| has_reached(**slot, *height)).count();
            by_quorum(*height)
                || (count > tolerated(voters.len())
                    && height.0 > MAX_BACKLOG_BLOCKS
                    && !by_quorum(Height(height.0 - MAX_BACKLOG_BLOCKS)))
        };
        (tip.executed.0 + 1..=certified.min(store.executed).0).rev().map(Height).find(is_agreed).unwrap_or(tip.executed)
    }

    /// The next block, if one is due.
    pub(super) fn build(
        &mut self,
        at: Proposal,
        leader: Slot,
        store: &Store,
        now: u64,
        lie: Option<Lie>,
    ) -> Option<Contents> {
        let tip = store.tip();
        let executed = if lie == Some(Lie::FrozenResults) { tip.executed } else { self.agreed_results(store) };
        let time = if lie == Some(Lie::FrozenTime) { tip.time } else { now };
        let members = match (at.change, &self.change) {
            _ if lie == Some(Lie::NoChange) => None,
            (AllowedChange::Final, _) => Some(Configuration { outgoing: BTreeSet::new(), ..(*tip.members).clone() }),
            (AllowedChange::Joint, Some((wanted, _))) => {
                Some(Configuration { outgoing: tip.members.voters.clone(), ..wanted.clone() })
            }
            _ => None,
        };
        let owes_header = (tip.executed < tip.last_write && tip.last_write <= executed)
            || self.time.is_some_and(|(wanted, _)| tip.time < wanted && wanted <= time);
        if !at.opening && members.is_none() && self.mempool.is_empty() && !owes_header {
            return None;
        }
        let mut block = Contents {
            certificate: store.certificate.clone(),
            executed,
            has_wrong_results: lie == Some(Lie::WrongResults) && executed != tip.executed,
            time,
            ..tip.child(at.term, leader)
        };
        if let Some(members) = members {
            block.members = Rc::new(members);
            block.members_since = block.id.height;
        } else if !at.opening {
            let mut room = FULL;
            while let Some(write) = self.mempool.pop_front_if(|write| write.bytes <= room) {
                room -= write.bytes;
                block.writes.push(write);
                block.last_write = block.id.height;
            }
        }
        Some(block)
    }
}
