//! Fault injection: the effect of each fault on nodes, disks and links.
//!
//! Faults that lose synced data affect only the minority chosen for this seed ([`super::faults::FaultConfig::frail`]).
//! A data directory is wiped or replaced by an old copy only if every other node outside that minority would detect the
//! loss. A node counts its starts and announces the count, so a peer detects it if it has durably recorded a count at
//! least as high. This avoids a known limit of the engine: a starting node waits only for a quorum, which may not
//! include the only peer that could detect the loss (D-10).
//!
//! Rule numbers such as D-10 refer to `docs/consensus.md`.

use quipu_crypto::id::{Height, Slot};

use super::faults::Fault;
use super::process::{DiskFault, ProcessEvent, SimProcess};
use super::trace::TraceLineKind;
use super::world::{DriverTask, SimEvent, SimNode, World, node_view};
use crate::engine::Role;
use crate::input::Entropy;

impl<P: SimProcess> World<P> {
    /// Injects a fault into a random node or into the network.
    pub(super) fn inject_fault(&mut self, fault: Fault) {
        let slot = match fault {
            Fault::Wipe | Fault::OldCopy | Fault::LostTail | Fault::Rot | Fault::Misdirected => {
                let count = u64::try_from(self.faults.frail.len()).unwrap_or(0);
                let index = usize::try_from(self.random.below(count)).unwrap_or(0);
                match self.faults.frail.iter().nth(index) {
                    Some(slot) => *slot,
                    None => return,
                }
            }
            // Target the leader more often, because faults there reveal the most.
            _ => match self.leader().filter(|_| self.random.chance(300)) {
                Some(leader) => leader,
                None => self.random_slot(),
            },
        };
        match fault {
            Fault::Change => self.change_membership(),
            Fault::Partition | Fault::OneWay | Fault::Links => self.inject_partition(fault),
            Fault::Clog | Fault::Swizzle | Fault::SessionEnd => self.inject_link_fault(fault, slot),
            Fault::Blackout => {
                for slot in self.slots() {
                    self.record_fault(fault, slot);
                    self.crash_and_restart(slot);
                }
            }
            Fault::Crash => {
                self.record_fault(fault, slot);
                self.crash_and_restart(slot);
            }
            Fault::Wipe | Fault::OldCopy | Fault::LostTail | Fault::Rot | Fault::Misdirected => {
                self.inject_disk_fault(fault, slot);
            }
            Fault::ReadError => self.inject_read_error(slot),
            _ => self.inject_process_fault(fault, slot),
        }
    }

    /// Makes one of a running node's last 20 blocks temporarily unreadable.
    fn inject_read_error(&mut self, slot: Slot) {
        let below_tip = self.random.below(20);
        let duration_ms = self.random.between(10, 2_000);
        let Some(node) = self.nodes.get_mut(&slot) else { return };
        let count = u64::try_from(P::chain(&node.disk.durable).len()).unwrap_or(0);
        let at = Height(count.saturating_sub(1).saturating_sub(below_tip));
        let may_fail = node.process.is_some() && node.unreadable.is_none();
        if may_fail && node.disk.corrupt(|image| P::damage(image, DiskFault::Unreadable, at)) {
            node.unreadable = Some(at);
            self.record_fault(Fault::ReadError, slot);
            self.schedule(duration_ms, SimEvent::Readable(slot));
        }
    }

    /// Ends a node's transient read error.
    pub(super) fn clear_read_error(&mut self, slot: Slot) {
        if let Some(node) = self.nodes.get_mut(&slot)
            && let Some(at) = node.unreadable.take()
        {
            node.disk.heal(|image| _ = P::damage(image, DiskFault::Readable, at));
        }
    }

    pub(super) fn leader(&self) -> Option<Slot> {
        let leaders = self.nodes.iter().filter(|(_, node)| node.role() == Some(Role::Leader));
        leaders.last().map(|(slot, _)| *slot)
    }

    /// Records a fault in the trace, and counts it under the node's current role.
    pub(super) fn record_fault(&mut self, fault: Fault, slot: Slot) {
        let role = self.nodes.get(&slot).and_then(SimNode::role);
        if role.is_some() || super::coverage::can_affect(fault, None) {
            self.coverage.record_fault(fault, role);
            self.trace.record(self.now, slot, TraceLineKind::Fault, "struck by", &fault);
        }
    }

    /// Crashes the process, which has reached the step that an armed fault was waiting for.
    pub(super) fn trigger_crash(&mut self, slot: Slot, fault: Fault) {
        self.record_fault(fault, slot);
        self.crash_and_restart(slot);
    }

    pub(super) fn crash_and_restart(&mut self, slot: Slot) {
        self.crash(slot);
        let wait = self.random.between(1, 1500);
        self.schedule(wait, SimEvent::Start(slot));
    }

    fn inject_partition(&mut self, fault: Fault) {
        let slots = self.slots();
        for slot in self.network.partition(fault, &slots, &mut self.random) {
            self.record_fault(fault, slot);
        }
        let wait = self.random.between(100, 6000);
        self.schedule(wait, SimEvent::Task(DriverTask::HealLinks));
    }

    fn inject_link_fault(&mut self, fault: Fault, slot: Slot) {
        let mut others = self.slots();
        others.retain(|other| *other != slot);
        let index = usize::try_from(self.random.below(u64::try_from(others.len()).unwrap_or(0))).unwrap_or(0);
        let Some(other) = others.get(index).copied() else {
            return;
        };
        match fault {
            Fault::Clog => {
                let until = self.now.saturating_add(self.random.between(50, 5000));
                self.network.clog(slot, other, until);
                if self.random.chance(500) {
                    self.network.clog(other, slot, until);
                }
            }
            Fault::Swizzle => {
                self.record_fault(fault, slot);
                for other in others {
                    for (from, to) in [(slot, other), (other, slot)] {
                        let stop = self.random.below(2000);
                        let duration_ms = self.random.between(200, 4000);
                        self.schedule(stop, SimEvent::Link { from, to, cut: true });
                        let cut = false;
                        self.schedule(stop.saturating_add(duration_ms), SimEvent::Link { from, to, cut });
                    }
                }
            }
            _ => {
                self.record_fault(fault, slot);
                self.end_session(slot, other);
                let wait = self.random.between(1, 200);
                self.schedule(wait, SimEvent::Connect(slot, other));
            }
        }
    }

    fn inject_process_fault(&mut self, fault: Fault, slot: Slot) {
        let now = self.now;
        let duration_ms = self.random.between(50, 10_000);
        let skew = self.faults.skew;
        let rate = self.random.between(1000_u64.saturating_sub(skew), 1000_u64.saturating_add(skew));
        let Some(node) = self.nodes.get_mut(&slot) else { return };
        match fault {
            // Arm the fault. It triggers when the process reaches that step of a write.
            Fault::CrashInWrite | Fault::CrashAfterWrite | Fault::CrashBeforeSend => {
                node.armed_fault = node.process.is_some().then_some(fault);
                return;
            }
            Fault::WriteError => return self.fail_write(slot),
            Fault::Pause if node.process.is_some() => node.paused_until = now.saturating_add(duration_ms),
            Fault::FullDisk => node.full_until = now.saturating_add(duration_ms),
            Fault::SlowDisk => node.slow_until = now.saturating_add(duration_ms),
            Fault::Skew => node.clock.set_rate(now, rate),
            Fault::Jump => node.clock.jump(duration_ms),
            _ => {}
        }
        self.record_fault(fault, slot);
        match fault {
            Fault::FullDisk => {
                self.deliver_event(slot, None, ProcessEvent::DiskFull(true));
                self.schedule_event(duration_ms.saturating_add(1), slot, ProcessEvent::DiskFull(false));
            }
            Fault::Transfer => {
                let status = self.nodes.get(&slot).and_then(|node| node.status.as_ref());
                if let Some(status) = status.filter(|status| status.role == Role::Leader) {
                    self.requested_transfer = Some((status.term, slot, now.saturating_add(300)));
                }
                self.deliver_event(slot, None, ProcessEvent::Transfer(None));
            }
            _ => {}
        }
    }

    /// Fails the disk's next write and notifies the process, which must halt.
    pub(super) fn fail_write(&mut self, slot: Slot) {
        let Some(node) = self.nodes.get(&slot).filter(|node| node.process.is_some()) else {
            return;
        };
        let life = node.life;
        if let Some(seq) = node.disk.next().filter(|_| node.paused_until <= self.now) {
            self.record_fault(Fault::WriteError, slot);
            self.deliver_event(slot, Some(life), ProcessEvent::WriteFailed(seq));
            let wait = self.random.between(1, 1500);
            self.schedule(wait, SimEvent::Start(slot));
        } else if let Some(node) = self.nodes.get_mut(&slot) {
            // No write can fail right now, so fail the next one.
            node.armed_fault = Some(Fault::WriteError);
        }
    }

    fn inject_disk_fault(&mut self, fault: Fault, slot: Slot) {
        let role = self.nodes.get(&slot).and_then(SimNode::role);
        let disk_fault = match fault {
            Fault::Rot => Some(DiskFault::Rot),
            Fault::Misdirected => Some(DiskFault::Misdirected),
            Fault::LostTail if self.random.chance(500) => Some(DiskFault::LostTailAndOldWatermark),
            Fault::LostTail => Some(DiskFault::LostTail),
            _ => None,
        };
        let in_place = matches!(fault, Fault::Rot | Fault::Misdirected);
        if !in_place {
            if disk_fault.is_none() && !self.is_rollback_detectable(fault, slot) {
                return;
            }
            self.crash(slot);
        }
        let Some(node) = self.nodes.get_mut(&slot) else { return };
        let before: Vec<_> = P::chain(&node.disk.durable).iter().map(|link| link.id).collect();
        // Half of the time, pick one of the last 20 blocks, where faults matter most.
        let count = u64::try_from(before.len()).unwrap_or(0);
        let depth = if self.random.chance(500) { count } else { count.min(20) };
        let at = Height(count.saturating_sub(1).saturating_sub(self.random.below(depth)));
        let injected = match (disk_fault, fault) {
            (Some(disk_fault), _) => node.disk.corrupt(|image| P::damage(image, disk_fault, at)),
            (None, Fault::OldCopy) => match node.old_copy.take() {
                Some(image) => {
                    node.disk.replace(image);
                    true
                }
                None => false,
            },
            (None, _) => {
                node.disk.replace(P::blank(&self.setup, slot));
                true
            }
        };
        if injected {
            node.lost_synced_data = true;
            self.coverage.record_fault(fault, role);
            self.trace.record(self.now, slot, TraceLineKind::Fault, "disk struck by", &fault);
            let result = match node_view(&self.nodes, slot) {
                Some(view) => self.oracle.on_disk_fault(view, &before),
                None => Ok(()),
            };
            self.record_result(result);
        }
        if !in_place {
            let wait = self.random.between(1, 1500);
            self.schedule(wait, SimEvent::Start(slot));
        }
    }

    /// Whether every other node with a reliable disk would detect this wipe or old copy, because it has durably
    /// recorded the start number that the directory would announce, or a later one.
    fn is_rollback_detectable(&self, fault: Fault, slot: Slot) -> bool {
        let Some(node) = self.nodes.get(&slot) else {
            return false;
        };
        let announced = match (fault, &node.old_copy) {
            (Fault::OldCopy, Some(copy)) => P::starts(copy).saturating_add(1),
            (Fault::OldCopy, None) => return false,
            _ => 1,
        };
        let reliable = self.nodes.iter().filter(|(other, _)| **other != slot && !self.faults.frail.contains(other));
        let mut reliable = reliable.map(|(_, other)| P::remembered_start(&other.disk.durable, slot));
        reliable.all(|start| start >= announced)
    }
}
