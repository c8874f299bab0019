//! The simulated operators, who replace a node's program, change the voters, and give nodes new keys.

use std::collections::BTreeSet;
use std::rc::Rc;

use quipu_consensus::block::Configuration;
use quipu_consensus::input::Entropy as _;
use quipu_consensus::simulator::checkers::InvariantResult;
use quipu_consensus::simulator::random::SimRng;
use quipu_crypto::id::{Slot, TimeMs};
use quipu_crypto::key::SecretKey;
use quipu_ledger::governance::Level;
use quipu_ledger::membership::{ChangeRequest, Node, NodeRole, SignedRequest};

use super::derived::Derived;
use super::image::Image;
use super::record::violation;
use crate::membership::keyring::Keyring;
use crate::tests::genesis::{BEGIN_MS, Founding, approvals, slot_of};

/// A node that reports a lower level than the upgrade needs.
struct OldProgram {
    slot: Slot,
    level: Level,
    /// From this time on, the node starts with the current program.
    replaced_at: u64,
}

pub(super) struct Operator {
    founding: Rc<Founding>,
    random: SimRng,
    /// Whether each node has a next key, which a membership change may put in force.
    has_next_keys: bool,
    old_program: Option<OldProgram>,
    /// The highest level that a node has executed.
    pub(super) level: Level,
    /// The nodes that have started with their next key.
    pub(super) new_keys: BTreeSet<Slot>,
}

impl Operator {
    pub(super) fn new(founding: Rc<Founding>, random: SimRng, has_next_keys: bool) -> Self {
        Self { founding, random, has_next_keys, old_program: None, level: Level::INITIAL, new_keys: BTreeSet::new() }
    }

    /// Lets one node run an old program until the time `until`.
    pub(super) fn keep_an_old_program(&mut self, until: u64) {
        let nodes = &self.founding.genesis.membership().nodes;
        let slot = nodes[self.random.below(nodes.len() as u64) as usize].slot;
        let level = if self.random.chance(500) { Level::INITIAL } else { Level::POLICIES };
        self.old_program = Some(OldProgram { slot, level, replaced_at: until });
    }

    /// The highest level that a node's program implements.
    pub(super) fn level_of(&self, slot: Slot) -> Level {
        self.old_program.as_ref().filter(|old| old.slot == slot).map_or(Level::HIGHEST, |old| old.level)
    }

    /// Whether a running node must stop, to be started with the current program.
    pub(super) fn replaces_program(&self, slot: Slot, now: u64) -> bool {
        self.old_program.as_ref().is_some_and(|old| old.slot == slot && now >= old.replaced_at)
    }

    /// Starts a node on `disk`. Returns its record and its keys, of which it uses the one that its log lists.
    pub(super) fn start_node(&mut self, slot: Slot, disk: &Image, now: u64) -> (Node, Keyring) {
        self.old_program.take_if(|old| old.slot == slot && now >= old.replaced_at);
        let in_force = disk.membership_block();
        let membership = in_force.membership().unwrap();
        // During a change, the outgoing key still counts.
        let node = membership.outgoing.iter().chain(&membership.nodes).find(|node| node.slot == slot).unwrap().clone();
        let first = self.founding.keys.iter().find(|key| slot_of(&self.founding.genesis, key) == slot).unwrap().clone();
        if node.key == first.public() {
            return (node, Keyring::new(first, self.has_next_keys.then(|| next_key(slot))));
        }
        self.new_keys.insert(slot);
        (node, Keyring::new(next_key(slot), Some(first)))
    }

    /// The administrator's request, based on the membership on `disk`. It gives one node its next key, or asks for the
    /// voters of `next`. All other nodes then become learners, because a removed node can never return to its slot.
    pub(super) fn request_change(&mut self, disk: &Image, next: &Configuration, now: u64) -> SignedRequest {
        let in_force = disk.membership_block();
        let mut membership = in_force.membership().unwrap().clone();
        membership.outgoing.clear();
        let chosen = self.random.below(membership.nodes.len() as u64) as usize;
        let node = &mut membership.nodes[chosen];
        if self.random.chance(500) && node.key != next_key(node.slot).public() {
            node.key = next_key(node.slot).public();
        } else {
            for node in &mut membership.nodes {
                node.role = if next.voters.contains(&node.slot) { NodeRole::Voter } else { NodeRole::Learner };
            }
        }
        let request = ChangeRequest {
            network: self.founding.genesis.network_id(),
            nonce: u128::from(self.random.bits()).to_le_bytes(),
            expires_at: TimeMs(BEGIN_MS + now + 60_000),
            expected_height: in_force.header().height,
            expected_hash: in_force.hash(),
            membership,
        };
        SignedRequest { approvals: approvals(&request.hash()), request }
    }

    /// Checks that the chain is not upgraded while a node has an old program.
    pub(super) fn on_executed(&mut self, derived: &Derived) -> InvariantResult {
        self.level = self.level.max(derived.level());
        match self.old_program.as_ref().filter(|old| old.level < self.level) {
            Some(old) => {
                violation("level", format!("the chain is at level {}, and {} at {}", self.level, old.slot, old.level))
            }
            None => Ok(()),
        }
    }
}

fn next_key(slot: Slot) -> SecretKey {
    SecretKey::from_seed([100 + slot.get() as u8; 32])
}
