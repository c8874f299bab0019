//! The simulated operator, which requests random membership changes and often injects a fault just afterwards.
//!
//! Every requested membership has at least one voter. A removed node may rejoin under the same slot. The leader and its
//! host decide whether and when a change is made.

use std::collections::BTreeSet;

use quipu_crypto::id::Slot;

use super::faults::Fault;
use super::process::{ProcessEvent, SimProcess};
use super::world::{DriverTask, SimEvent, World, node_view};
use crate::block::Configuration;
use crate::input::Entropy;

/// The faults that may be injected just after a change is requested.
const FAULTS_DURING_CHANGE: &[Fault] =
    &[Fault::Crash, Fault::Partition, Fault::OneWay, Fault::Pause, Fault::Blackout, Fault::SessionEnd];

impl<P: SimProcess> World<P> {
    /// Asks a leader for a random membership change.
    pub(super) fn change_membership(&mut self) {
        let Some(leader) = self.leader() else { return };
        let Some(node) = node_view(&self.nodes, leader) else {
            return;
        };
        let current = self.oracle.last_configuration(node).clone();
        let next = self.random_configuration(leader, current);
        self.record_fault(Fault::Change, leader);
        self.deliver_event(leader, None, ProcessEvent::Change(next));
        if self.random.chance(500) {
            let index = self.random.below(u64::try_from(FAULTS_DURING_CHANGE.len()).unwrap_or(0));
            let sampled = usize::try_from(index).ok().and_then(|index| FAULTS_DURING_CHANGE.get(index));
            let wait = self.random.below(200);
            if let Some(fault) = sampled {
                self.schedule(wait, SimEvent::Task(DriverTask::InjectOnce(*fault)));
            }
        }
    }

    /// Tells every node that a certificate is due. Only a leader acts on it.
    pub(super) fn request_certificates(&mut self) {
        for slot in self.slots() {
            self.deliver_event(slot, None, ProcessEvent::Certify);
        }
    }

    fn random_configuration(&mut self, leader: Slot, current: Configuration) -> Configuration {
        let random_node = self.random_slot();
        let Configuration { mut voters, mut learners, .. } = current;
        match self.random.below(8) {
            // A change that keeps the same voters and learners.
            0 => {}
            1 | 2 => _ = learners.insert(random_node),
            3 => {
                voters.extend(&learners);
                learners.clear();
            }
            4 => _ = voters.remove(&leader),
            5 => {
                voters.remove(&random_node);
                learners.remove(&random_node);
            }
            _ => {
                voters = self.random_slots();
                learners = self.random_slots();
            }
        }
        if voters.is_empty() {
            voters.insert(random_node);
        }
        learners.retain(|slot| !voters.contains(slot));
        Configuration { voters, outgoing: BTreeSet::new(), learners }
    }

    fn random_slots(&mut self) -> BTreeSet<Slot> {
        let mut slots = self.slots();
        slots.retain(|_| self.random.chance(500));
        slots.into_iter().collect()
    }
}
