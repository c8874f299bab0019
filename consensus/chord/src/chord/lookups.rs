//! The lookups that a peer runs for itself: for its fingers, and for its own successor.
//!
//! One lookup serves to join, to merge rings and to repair a ring that winds round the circle more than once. The peer
//! looks up its own successor as if it were absent, and compares the result with its first successor.

use super::{Chord, Purpose};
use crate::message::Request;
use crate::position::{Contact, Position};
use crate::rules::Rules;
use crate::walk::{Step, Walk};

/// The level of the finger that points half-way round the ring.
pub(super) const TOP_FINGER: u32 = u64::BITS - 1;
/// The number of fingers before the key in a response. The further ones are detours round a dead one.
const FINGERS_BEFORE_KEY: usize = 4;
/// The number of hints that are tried at once.
const MAX_PROBES: usize = 16;

/// What a lookup is for.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub(super) enum Goal<C> {
    /// The finger of this level.
    Finger(u32),
    /// The peer's own successor, by going round its own ring.
    LoopCheck,
    /// The peer's own successor on the ring of this hint.
    Probe(C),
}

impl<C: Contact, R: Rules> Chord<C, R> {
    /// The last fingers before `key`, and the first one at or after it, which leads past a run of dead peers.
    pub(super) fn fingers_near(&self, key: Position) -> Vec<C> {
        let own = self.position();
        let mut fingers: Vec<&C> = self.fingers.values().collect();
        fingers.sort_by_key(|finger| own.distance_to(finger.position()));
        fingers.dedup_by_key(|finger| finger.position());
        let before = fingers.partition_point(|finger| finger.position().is_between(own, key));
        fingers.truncate(before.saturating_add(1));
        let near = fingers.into_iter().skip(before.saturating_sub(FINGERS_BEFORE_KEY));
        near.cloned().collect()
    }

    /// Joins again through the nearest finger and the predecessor, for a peer that has no successor.
    pub(super) fn rejoin(&mut self) {
        let known = [self.fingers.values().next().cloned(), self.predecessor.clone()];
        for peer in known.into_iter().flatten() {
            self.introduce(peer);
        }
    }

    /// Starts a probe for each hint that is due, and one lookup an interval for a finger or a loop.
    pub(super) fn start_lookups(&mut self) {
        if let Some(first) = self.successors.first() {
            self.hints.remove(first);
        }
        while goals(self.pending.values()).count() < MAX_PROBES {
            // A hint further down the list is kept for later. That entry may be stale, and proves no connection.
            let must_wait = |peer: &C| {
                self.successors.contains(peer)
                    || goals(self.pending.values()).any(|goal| matches!(goal, Goal::Probe(probed) if probed == peer))
            };
            let Some(hint) = self.hints.next_due(must_wait) else {
                break;
            };
            self.start_lookup(Goal::Probe(hint.clone()), self.position().plus(1), vec![hint]);
        }
        if std::mem::take(&mut self.is_refresh_due)
            && goals(self.pending.values()).all(|goal| matches!(goal, Goal::Probe(_)))
        {
            self.refresh();
        }
    }

    /// Looks up the next finger, from the top level down. Below the last level that is needed, checks for a loop.
    ///
    /// Only the first successor bounds the levels. The rest of the list is hearsay: a liar can make it short, or make it
    /// reach far round the ring, so that no finger seems to be needed.
    fn refresh(&mut self) {
        let (Some(first), Some(last)) = (self.successors.first(), self.successors.last()) else {
            return;
        };
        let own = self.position();
        let level = self.next_finger;
        let distance = 1_u64.wrapping_shl(level);
        if distance > own.distance_to(first.position()) {
            self.next_finger = level.saturating_sub(1);
            let starts = self.fingers.values().chain([first, last]).cloned().collect();
            self.start_lookup(Goal::Finger(level), own.plus(distance), starts);
        } else {
            self.next_finger = TOP_FINGER;
            let starts = vec![first.clone()];
            self.fingers.retain(|other, _| *other > level);
            self.start_lookup(Goal::LoopCheck, own.plus(1), starts);
        }
    }

    fn start_lookup(&mut self, goal: Goal<C>, key: Position, starts: Vec<C>) {
        self.continue_lookup(goal, Box::new(Walk::without(Some(self.position()), key, starts)));
    }

    pub(super) fn continue_lookup(&mut self, goal: Goal<C>, mut walk: Box<Walk<C>>) {
        match (walk.poll(), goal) {
            (Step::Ask(peer, request), goal) => self.send(peer, request, Purpose::Lookup(goal, walk)),
            (Step::Peer(peer), Goal::Finger(level)) => drop(self.fingers.insert(level, peer)),
            (Step::Peer(peer), goal) => self.on_own_successor(peer, goal),
            (Step::End | Step::Failed, _) => {}
        }
    }

    /// Acts on the successor that a lookup found for this peer. Linking two rings at one place is enough, because
    /// stabilisation then absorbs one into the other.
    fn on_own_successor(&mut self, found: C, goal: Goal<C>) {
        if self.is_before_successor(&found) {
            self.propose_successor(found);
        } else if self.successors.first().map(Contact::position) != Some(found.position()) {
            // The other ring skips the first successor. Its peer before this one will find this one there.
            self.send(found, Request::Notify, Purpose::Merge(goal));
        } else if let Goal::Probe(hint) = goal {
            self.hints.remove(&hint);
        }
    }
}

/// The goals of the lookups that are running.
fn goals<'p, C: 'p>(pending: impl Iterator<Item = &'p (C, Purpose<C>)>) -> impl Iterator<Item = &'p Goal<C>> {
    pending.filter_map(|(_, purpose)| match purpose {
        Purpose::Lookup(goal, _) | Purpose::Merge(goal) => Some(goal),
        Purpose::Stabilise | Purpose::CheckPredecessor | Purpose::Prompt | Purpose::Leave => None,
    })
}
