//! Partial topologies: networks in which some links stay cut while the others work.
//!
//! Unlike the partitions in [`super::faults`], a topology lasts until the next one replaces it, and other link faults
//! come on top of it.

use std::collections::BTreeSet;

use quipu_crypto::id::Slot;

use super::process::SimProcess;
use super::random::SimRng;
use super::trace::TraceLineKind;
use super::world::{DriverTask, SimEvent, World};
use crate::input::Entropy;

/// The shape of a partial topology.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub enum TopologyShape {
    /// Quorum loss: one node, the hub, reaches all others, and they reach only the hub.
    Star,
    /// Constrained election: the hub is first cut off, so that its log falls behind. Then it becomes the hub of a star,
    /// and the leader is cut off.
    Constrained,
    /// Each node reaches only its two neighbours in a line.
    Line,
    /// Two groups that reach each other only through one node, which belongs to both.
    Bridge,
    /// Each link works or not at random.
    Random,
}

impl TopologyShape {
    /// Every shape.
    pub const ALL: &[Self] = &[Self::Star, Self::Constrained, Self::Line, Self::Bridge, Self::Random];
}

/// How a run uses partial topologies.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct TopologyOptions {
    /// The stall timeout of the engines in ms, which is also their first wait before a takeover.
    pub stall_ms: u64,
    /// The shape of every topology, or `None` for random shapes.
    pub shape: Option<TopologyShape>,
    /// Whether some topologies have links that work in one direction only.
    pub one_way_links: bool,
    /// Whether L6 is demanded of Raft nodes as if they ran Paxos. This shows where the engines differ.
    pub holds_raft_to_l6: bool,
}

impl TopologyOptions {
    /// Options with all shapes and with one-way links, for engines with the stall timeout `stall_ms`.
    #[must_use]
    pub const fn new(stall_ms: u64) -> Self {
        Self { stall_ms, shape: None, one_way_links: true, holds_raft_to_l6: false }
    }
}

/// The shortest and the longest time for which a topology lasts in the fault phase, in ms.
const DURATION_MS: (u64, u64) = (1_000, 8_000);

/// A set of directed links, each as its sender and its receiver.
type Links = BTreeSet<(Slot, Slot)>;

impl<P: SimProcess> World<P> {
    /// Replaces the topology in the fault phase, and schedules the next change. `hub` is a node that was cut off to
    /// prepare a constrained election.
    pub(super) fn change_topology(&mut self, options: TopologyOptions, hub: Option<Slot>) {
        let next_hub = match hub {
            Some(hub) => {
                self.constrain_election(options, hub);
                None
            }
            // A node that has restarted may need a fully connected network to become active.
            None if self.random.chance(300) => {
                self.end_topology();
                None
            }
            None => self.begin_topology(options),
        };
        let wait = self.random.between(DURATION_MS.0, DURATION_MS.1);
        self.schedule(wait, SimEvent::Task(DriverTask::ChangeTopology(next_hub)));
    }

    /// Imposes a random topology. For a constrained election it only cuts off the future hub and returns it, and the
    /// caller must later call [`Self::constrain_election`].
    pub(super) fn begin_topology(&mut self, options: TopologyOptions) -> Option<Slot> {
        let sampled = shuffled(TopologyShape::ALL.to_vec(), &mut self.random).pop();
        let shape = options.shape.or(sampled)?;
        let mut order = shuffled(self.slots(), &mut self.random);
        // The leader is never the hub, because that would change nothing.
        if order.first().copied() == self.leader() {
            order.reverse();
        }
        let hub = order.first().copied()?;
        let position = |slot: Slot| order.iter().position(|other| *other == slot).unwrap_or(0);
        let mut random = self.random.split();
        let density = random.between(300, 800);
        let cut = self.cut_links(|left, right| match shape {
            TopologyShape::Star => left == hub || right == hub,
            TopologyShape::Constrained => left != hub && right != hub,
            TopologyShape::Line => position(left).abs_diff(position(right)) == 1,
            TopologyShape::Bridge => left == hub || right == hub || position(left) % 2 == position(right) % 2,
            TopologyShape::Random => random.chance(density),
        });
        let prepares_hub = shape == TopologyShape::Constrained;
        self.impose_topology(cut, options.one_way_links && !prepares_hub);
        prepares_hub.then_some(hub)
    }

    /// Imposes a star around `hub`, without the present leader.
    pub(super) fn constrain_election(&mut self, options: TopologyOptions, hub: Slot) {
        let gone = self.leader().filter(|leader| *leader != hub);
        let cut =
            self.cut_links(|left, right| (left == hub || right == hub) && gone != Some(left) && gone != Some(right));
        self.impose_topology(cut, options.one_way_links);
    }

    /// Restores all links that a topology has cut.
    pub(super) fn end_topology(&mut self) {
        self.impose_topology(Links::new(), false);
    }

    /// Every pair of nodes, with the lower slot first.
    fn pairs(&self) -> Vec<(Slot, Slot)> {
        let slots = || self.nodes.keys().copied();
        let all = slots().flat_map(|left| slots().map(move |right| (left, right)));
        all.filter(|(left, right)| left < right).collect()
    }

    /// Both directions of the links between all pairs of nodes that are not `linked`.
    fn cut_links(&self, mut linked: impl FnMut(Slot, Slot) -> bool) -> Links {
        let cut = self.pairs().into_iter().filter(|(left, right)| !linked(*left, *right));
        cut.flat_map(|(left, right)| [(left, right), (right, left)]).collect()
    }

    fn impose_topology(&mut self, mut cut: Links, allows_one_way: bool) {
        let has_one_way = allows_one_way && self.random.chance(300);
        // A firewall may reset connections, or silently drop their packets.
        let ends_sessions = self.random.chance(500);
        for (left, right) in self.pairs() {
            let is_cut = cut.contains(&(left, right));
            if is_cut && has_one_way && self.random.chance(500) {
                let upwards = self.random.chance(500);
                cut.remove(&if upwards { (left, right) } else { (right, left) });
            } else if is_cut && ends_sessions {
                self.end_session(left, right);
                continue;
            }
            self.schedule(1, SimEvent::Connect(left, right));
        }
        self.trace.record(self.now, Slot::default(), TraceLineKind::Fault, "topology cuts", &cut);
        self.network.set_topology(cut);
    }
}

fn shuffled<T>(mut items: Vec<T>, random: &mut SimRng) -> Vec<T> {
    items.sort_by_cached_key(|_| random.below(u64::MAX));
    items
}
