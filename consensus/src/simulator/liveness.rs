//! The liveness phase of a run. A random majority is healed, the other nodes may stay faulty, and the cluster must make
//! progress.
//!
//! - A leader is elected within three election timeouts (L1).
//! - All healed nodes converge on one commit height (L2).
//! - New writes are acknowledged (L3), and backlogs stay bounded (L4).
//! - At most one more election happens during the observation period (L5).
//!
//! A node whose disk has lost writes does not count towards the healed majority, because it may legitimately wait for
//! other nodes. If mild faults stay active, the cluster has three times as long to elect a leader, and L5 is not
//! checked while the operator requests transfers.

use std::collections::BTreeMap;

use quipu_crypto::id::{Height, Slot, Term};

use super::coverage::Sight;
use super::faults::Fault;
use super::process::{Event, Participant};
use super::run::Run;
use super::world::{Chore, Happening, Node};
use crate::engine::{Role, Status};
use crate::input::Entropy;
use crate::quorum;

/// The condition of a node during the liveness phase.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Fate {
    /// Running and fully connected.
    Healed,
    /// Permanently down.
    Dead,
    /// Running, but unable to send or receive.
    CutOff,
    /// Running and able to send, but not to receive.
    Deaf,
    /// Running and able to receive, but not to send.
    Mute,
    /// Running with a full disk.
    Full,
}

/// The time allowed for restarts and reconnections after healing, in ms.
const CONNECT_MS: u64 = 200;

/// How many committed blocks a healed node may lag at the end. The second limit is for a recovering node.
const UNDER_WAY: u64 = 3;
const UNDER_WAY_RECOVERING: u64 = 30;

/// The maximum backlog of a process once the network has been healed for a while.
const STILL_WAITING: u64 = 300;

impl<P: Participant> Run<P> {
    /// Heals the network and checks the liveness properties.
    pub(super) fn demand_progress(&mut self) {
        let fates = self.heal();
        let begun = self.world.now;
        let patience = self
            .options
            .election_ms
            .saturating_mul(if self.options.ailing { 9 } else { 3 });
        let until = begun
            .saturating_add(self.options.start_ms)
            .saturating_add(CONNECT_MS)
            .saturating_add(patience);
        let mut term = None;
        while self.world.now < until && term.is_none() {
            self.until(self.world.now.saturating_add(10));
            term = self.leader(&fates);
        }
        self.leader_after_ms = self.world.now.saturating_sub(begun);
        if self.world.failed.is_some() {
            return;
        }
        if term.is_none() {
            return self.fail("L1", format!("no leader after {patience} ms; {}", self.stand(&fates)));
        }
        // A node with a higher term than the first winner may force one more election.
        self.until(self.world.now.saturating_add(patience));
        let led = self.elections();
        let acknowledged = self.world.tally.acknowledged;
        self.world.tally.backlog = 0;
        self.until(self.world.now.saturating_add(self.options.watch_ms));
        if self.world.failed.is_some() {
            return;
        }
        if self.world.tally.acknowledged == acknowledged {
            return self.fail("L3", format!("no write was acknowledged; {}", self.stand(&fates)));
        }
        let elections = self.elections().saturating_sub(led);
        if elections > 1 && self.world.faults.amount(Fault::Transfer) == 0 {
            return self.fail("L5", format!("{elections} elections in a healed network"));
        }
        if self.world.tally.backlog > STILL_WAITING {
            let backlog = self.world.tally.backlog;
            return self.fail("L4", format!("{backlog} items are queued in a healed network"));
        }
        self.converged(&fates);
    }

    /// The number of elections so far, excluding those that a removed leader triggered when it stepped down.
    fn elections(&self) -> usize {
        let left = usize::try_from(self.world.coverage.seen(Sight::LeaderLeft)).unwrap_or(usize::MAX);
        self.world.oracle.elections().saturating_sub(left)
    }

    /// Stops injecting faults, and chooses and applies the condition of each node.
    fn heal(&mut self) -> BTreeMap<Slot, Fate> {
        let world = &mut self.world;
        world.healed = true;
        world.faults = if self.options.ailing {
            let nags = world.random.chance(500);
            world.faults.ailing(nags)
        } else {
            world.faults.healed()
        };
        world.network.mend();
        world.forget_chores();
        let fates = self.fates();
        let world = &mut self.world;
        for (slot, fate) in &fates {
            let Some(node) = world.nodes.get_mut(slot) else {
                continue;
            };
            node.paused_until = 0;
            node.slow_until = 0;
            node.ambush = None;
            node.dead = *fate == Fate::Dead;
            node.full_until = if *fate == Fate::Full { u64::MAX } else { 0 };
            let life = node.life;
            world.plan_event(0, *slot, Event::DiskFull(*fate == Fate::Full));
            // Complete any write that a slow disk or a pause has delayed.
            world.plan(1, Happening::Written { slot: *slot, life });
            if matches!(fate, Fate::Dead | Fate::CutOff | Fate::Mute) {
                // Otherwise its delayed messages would keep other nodes following it.
                world.silence(*slot);
            }
            if *fate == Fate::Dead {
                world.crash(*slot);
            } else {
                world.plan(1, Happening::Start(*slot));
            }
        }
        let slots = world.slots();
        for (left, right) in slots
            .iter()
            .flat_map(|left| slots.iter().map(move |right| (*left, *right)))
        {
            let (sends, hears) = (fates.get(&left), fates.get(&right));
            let silent = matches!(sends, Some(Fate::CutOff | Fate::Mute));
            let deaf = matches!(hears, Some(Fate::CutOff | Fate::Deaf));
            world.network.set_cut(left, right, silent || deaf);
            if left < right {
                world.end_session(left, right);
                world.plan(60, Happening::Connect(left, right));
            }
        }
        self.plan_chore(Chore::Client);
        self.plan_chore(Chore::Certify);
        for lasting in [Fault::SessionEnd, Fault::Transfer] {
            self.plan_chore(Chore::Strike(lasting));
        }
        fates
    }

    /// Heals a majority of nodes with intact disks. In most runs, each other node gets a random condition.
    fn fates(&mut self) -> BTreeMap<Slot, Fate> {
        let (changes, ailing) = (self.options.changes_members(), self.options.ailing);
        let world = &mut self.world;
        let mut core: Vec<Slot> = Vec::new();
        let mut sound: Vec<Slot> = world.slots();
        sound.retain(|slot| world.nodes.get(slot).is_some_and(|node| !node.hit));
        let majority = world.nodes.len().checked_div(2).unwrap_or(0).saturating_add(1);
        while core.len() < majority && !sound.is_empty() {
            let drawn = world.random.below(u64::try_from(sound.len()).unwrap_or(0));
            let last = sound.len().saturating_sub(1);
            // A leadership transfer prefers the lowest slots, so with mild faults those are the nodes with full disks.
            let place = usize::try_from(drawn).ok().filter(|_| !ailing);
            core.push(sound.swap_remove(place.unwrap_or(last)));
        }
        // With a joint configuration or learners, a majority of all nodes may not be a quorum.
        let all_healed = (world.random.chance(300) && !ailing) || !world.oracle.is_plain() || changes;
        let mut fates = BTreeMap::new();
        for slot in world.slots() {
            let fate = match world.random.below(6) {
                _ if all_healed || core.contains(&slot) => Fate::Healed,
                _ if ailing => Fate::Full,
                0 | 1 => Fate::Dead,
                _ if !self.options.isolate => Fate::Healed,
                2 => Fate::CutOff,
                3 => Fate::Deaf,
                4 => Fate::Mute,
                _ => Fate::Healed,
            };
            fates.insert(slot, fate);
        }
        fates
    }

    /// The term of the leader that a quorum of healed voters follows. A deposed leader may still believe that it leads.
    fn leader(&self, fates: &BTreeMap<Slot, Fate>) -> Option<Term> {
        let members = self.world.oracle.final_configuration();
        let healed: Vec<&Status> = self.healed(fates).filter_map(|node| node.status.as_ref()).collect();
        let follows = |leader: &Status, voter: Slot| {
            let voter = healed.iter().find(|status| status.slot == voter);
            voter.is_some_and(|status| status.term == leader.term && status.leader == Some(leader.slot))
        };
        let leads =
            |status: &&&Status| status.role == Role::Leader && quorum::reached(members, |voter| follows(status, voter));
        healed.iter().find(leads).map(|status| status.term)
    }

    /// L2: all healed members have committed the same chain, apart from blocks in flight, and no membership change is
    /// pending.
    fn converged(&mut self, fates: &BTreeMap<Slot, Fate>) {
        if !self.recoveries_get_on(fates) {
            return;
        }
        let changes = self.world.faults.certify_ms > 0;
        if changes && self.world.oracle.final_configuration().is_joint() {
            return self.fail(
                "L2",
                format!("a membership change did not complete; {}", self.stand(fates)),
            );
        }
        let all_healed = fates.values().all(|fate| *fate == Fate::Healed);
        if all_healed && self.recovering(fates).next().is_some() {
            let stand = self.stand(fates);
            return self.fail(
                "L2",
                format!("a recovery did not complete with all nodes healthy; {stand}"),
            );
        }
        let behind = self.healed(fates).any(|node| {
            let recovers = node.role() == Some(Role::Recovering);
            self.missing(node) > if recovers { UNDER_WAY_RECOVERING } else { UNDER_WAY }
        });
        if behind {
            let last = self.world.oracle.final_height();
            self.fail(
                "L2",
                format!("a node lags behind commit height {last}; {}", self.stand(fates)),
            );
        }
    }

    /// Waits for recovering nodes as long as they make progress, and returns whether the run is still free of
    /// violations. They receive one message at a time because they do not acknowledge, and a recently wiped node may
    /// lack thousands of blocks.
    fn recoveries_get_on(&mut self, fates: &BTreeMap<Slot, Fate>) -> bool {
        let lacking = |run: &Self| run.recovering(fates).map(|node| run.missing(node)).sum::<u64>();
        let mut before = lacking(self);
        while before > UNDER_WAY_RECOVERING && self.world.failed.is_none() {
            self.until(self.world.now.saturating_add(self.options.watch_ms));
            let left = lacking(self);
            if left >= before {
                self.fail(
                    "L2",
                    format!("a recovery is not making progress; {}", self.stand(fates)),
                );
            }
            before = left;
        }
        if self.recovering(fates).next().is_some() {
            // Allow time for the last blocks and for the handshake responses that end the recovery.
            self.until(self.world.now.saturating_add(self.options.election_ms));
        }
        self.world.failed.is_none()
    }

    fn healed(&self, fates: &BTreeMap<Slot, Fate>) -> impl Iterator<Item = &Node<P>> {
        let members = self.world.oracle.final_configuration();
        let healed = |slot: &Slot| fates.get(slot) == Some(&Fate::Healed) && members.names(*slot);
        let nodes = self.world.nodes.iter();
        nodes.filter_map(move |(slot, node)| healed(slot).then_some(node))
    }

    fn recovering(&self, fates: &BTreeMap<Slot, Fate>) -> impl Iterator<Item = &Node<P>> {
        self.healed(fates).filter(|node| node.role() == Some(Role::Recovering))
    }

    /// How many blocks the node's commit height lags behind the committed chain.
    fn missing(&self, node: &Node<P>) -> u64 {
        let commit = node.status.as_ref().map_or(Height::ZERO, |status| status.commit.height);
        self.world.oracle.final_height().since(commit)
    }

    /// Describes the state of every node, for a violation message.
    fn stand(&self, fates: &BTreeMap<Slot, Fate>) -> String {
        let stand = self.world.nodes.iter().map(|(slot, node)| {
            let fate = fates.get(slot);
            match &node.status {
                Some(status) => format!(
                    "{slot} {:?} {:?} term {} commit {}",
                    fate.unwrap_or(&Fate::Healed),
                    status.role,
                    status.term,
                    status.commit.height
                ),
                None => format!("{slot} {:?} down", fate.unwrap_or(&Fate::Healed)),
            }
        });
        stand.collect::<Vec<_>>().join(", ")
    }
}
