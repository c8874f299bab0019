//! Peers that may be on another ring: those that the host introduced, and neighbours that were lost or replaced.

use crate::position::Contact;

/// The number of introduced and lost peers that a peer remembers. The one tried most often makes room for a new one.
pub const MAX_HINTS: usize = 32;
/// The longest wait before a remembered peer is tried again, in intervals.
pub const MAX_BACKOFF_INTERVALS: u32 = 32;

#[derive(Clone, Debug, PartialEq, Eq, Hash)]
struct Hint<C> {
    peer: C,
    /// Intervals until the next attempt.
    wait: u32,
    /// The wait after the next attempt. It doubles with each one.
    backoff: u32,
}

/// A bounded set of peers to try with exponential back-off, newest last. Two addresses of one peer are two hints.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub(crate) struct Hints<C>(Vec<Hint<C>>);

impl<C: Contact> Hints<C> {
    pub(crate) const fn new() -> Self {
        Self(Vec::new())
    }

    /// Schedules an attempt after at most `wait` intervals.
    pub(crate) fn add(&mut self, peer: C, wait: u32) {
        if let Some(hint) = self.0.iter_mut().find(|hint| hint.peer == peer) {
            hint.wait = hint.wait.min(wait);
            return;
        }
        if self.0.len() >= MAX_HINTS {
            let most_tried = self.0.iter().enumerate().rev().max_by_key(|(_, hint)| hint.backoff);
            self.0.remove(most_tried.map_or(0, |(index, _)| index));
        }
        self.0.push(Hint { peer, wait, backoff: 1 });
    }

    /// Forgets `peer`, at all its addresses.
    pub(crate) fn remove(&mut self, peer: &C) {
        self.0.retain(|hint| hint.peer.position() != peer.position());
    }

    /// Replaces the old addresses of `peer`, if there are any.
    pub(crate) fn update(&mut self, peer: &C) {
        let is_old = |hint: &Hint<C>| hint.peer.position() == peer.position() && hint.peer != *peer;
        if self.0.iter().any(is_old) {
            self.remove(peer);
            self.add(peer.clone(), 1);
        }
    }

    /// Counts one interval.
    pub(crate) fn tick(&mut self) {
        for hint in &mut self.0 {
            hint.wait = hint.wait.saturating_sub(1);
        }
    }

    /// Returns a peer that is due, unless it `must_wait`, the least tried first, and schedules its next attempt.
    pub(crate) fn next_due(&mut self, must_wait: impl Fn(&C) -> bool) -> Option<C> {
        let due = self.0.iter_mut().filter(|hint| hint.wait == 0 && !must_wait(&hint.peer));
        let hint = due.min_by_key(|hint| hint.backoff)?;
        hint.wait = hint.backoff;
        hint.backoff = hint.backoff.saturating_mul(2).min(MAX_BACKOFF_INTERVALS);
        Some(hint.peer.clone())
    }
}
