//! One peer's state, and the dispatch of its inputs.
//!
//! `neighbours` keeps the successor list and the predecessor right. `lookups` joins and merges rings, and keeps the
//! fingers.

mod lookups;
mod neighbours;

use std::collections::BTreeMap;

use self::lookups::{Goal, TOP_FINGER};
use crate::hints::Hints;
use crate::message::{Query, Request, Response};
use crate::position::{Contact, Position};
use crate::rules::{ChordRules, Rules};
use crate::walk::Walk;

/// The reason for a query.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
enum Purpose<C> {
    /// Stabilise from the first successor, or from a candidate for it.
    Stabilise,
    /// Find out whether the predecessor is alive, and prompt it to stabilise.
    CheckPredecessor,
    /// Prompt the previous predecessor to stabilise.
    Prompt,
    /// One step of a lookup.
    Lookup(Goal<C>, Box<Walk<C>>),
    /// Notify the peer's successor on another ring, after a lookup with this goal.
    Merge(Goal<C>),
    Leave,
}

/// One peer of a Chord ring. The [crate documentation](crate) lists the host's duties.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub struct Chord<C, R = ChordRules> {
    rules: R,
    own: C,
    interval_ms: u64,
    /// The number of the interval in which `poll` was last called.
    interval: Option<u64>,
    predecessor: Option<C>,
    /// Strictly ascending by clockwise distance from `own`, which is never among them.
    successors: Vec<C>,
    /// For each level, the successor of `own + 2^level`. Levels that the first successor covers have no entry.
    fingers: BTreeMap<u32, C>,
    /// The level to look up next.
    next_finger: u32,
    hints: Hints<C>,
    /// A peer that is said to lie before the first successor, and has not been asked yet.
    candidate: Option<C>,
    /// The nearest peer that notified from behind the predecessor. It replaces the predecessor if that is dead.
    claimant: Option<C>,
    /// The previous predecessor, until it has been prompted to stabilise.
    displaced: Option<C>,
    /// Whether the successor list has changed since the predecessor was last prompted.
    is_list_changed: bool,
    is_stabilise_due: bool,
    is_refresh_due: bool,
    has_left: bool,
    /// The receiver and the purpose of each query that awaits its response, by id.
    pending: BTreeMap<u64, (C, Purpose<C>)>,
    /// Pending queries that the host has not been given yet.
    outbox: Vec<Query<C>>,
}

impl<C: Contact> Chord<C> {
    /// Creates a ring of one peer, which stabilises every `interval_ms`.
    #[must_use]
    pub fn new(own: C, interval_ms: u64) -> Self {
        Self::with_rules(own, interval_ms, ChordRules)
    }
}

impl<C: Contact, R: Rules> Chord<C, R> {
    /// Like [`Chord::new`], with other rules. Only tests need this.
    #[must_use]
    pub fn with_rules(own: C, interval_ms: u64, rules: R) -> Self {
        Self {
            rules,
            own,
            interval_ms,
            interval: None,
            predecessor: None,
            successors: Vec::new(),
            fingers: BTreeMap::new(),
            next_finger: TOP_FINGER,
            hints: Hints::new(),
            candidate: None,
            claimant: None,
            displaced: None,
            is_list_changed: false,
            is_stabilise_due: false,
            is_refresh_due: false,
            has_left: false,
            pending: BTreeMap::new(),
            outbox: Vec::new(),
        }
    }

    /// This peer's own contact.
    #[must_use]
    pub const fn own(&self) -> &C {
        &self.own
    }

    /// The peer before this one, if one is known.
    #[must_use]
    pub const fn predecessor(&self) -> Option<&C> {
        self.predecessor.as_ref()
    }

    /// The peers after this one in ring order, without itself and without duplicates. Empty if it is alone.
    #[must_use]
    pub fn successors(&self) -> &[C] {
        &self.successors
    }

    /// Names a configured or remembered peer, which may be dead or this peer itself.
    ///
    /// A lone peer joins the ring through it. Any other peer checks whether it is on another ring, and merges the
    /// rings. Attempts continue with back-off until both are on one ring. Each call causes an attempt now, unless one
    /// is running or `peer` is a successor. At most [`MAX_HINTS`](crate::MAX_HINTS) peers are remembered.
    pub fn introduce(&mut self, peer: C) {
        if peer.position() != self.position() {
            self.hints.add(peer, 0);
        }
    }

    /// Handles a request. `from` is the authenticated sender, or `None` for a client, which changes nothing.
    pub fn answer(&mut self, from: Option<&C>, request: Request) -> Response<C> {
        let from = from.filter(|from| from.position() != self.position());
        if let Some(from) = from {
            self.update_contact(from);
        }
        let response = Response {
            own: self.own.clone(),
            predecessor: self.predecessor.clone(),
            successors: self.successors.clone(),
            closer: match request {
                Request::Route(key) => self.fingers_near(key),
                Request::Neighbours | Request::Notify | Request::Leave => Vec::new(),
            },
        };
        match (from, request) {
            (Some(from), Request::Neighbours) => self.is_stabilise_due |= self.successors.first() == Some(from),
            (Some(from), Request::Notify) => self.rectify(from),
            (Some(from), Request::Leave) => self.on_lost(from),
            (None, _) | (_, Request::Route(_)) => {}
        }
        response
    }

    /// Returns the queries to send. Call it after every input, and at least once an interval.
    pub fn poll(&mut self, now_ms: u64) -> Vec<Query<C>> {
        if self.has_left {
            return Vec::new();
        }
        // Intervals lie on a fixed grid. Counting from the last tick would skip one whenever a timer fires early.
        let interval = now_ms.checked_div(self.interval_ms).unwrap_or(now_ms);
        if self.interval.replace(interval) != Some(interval) {
            self.tick();
        }
        self.start_stabilising();
        self.start_checking_predecessor();
        self.start_lookups();
        std::mem::take(&mut self.outbox)
    }

    /// Makes the periodic work due, as if an interval had passed. [`Self::poll`] calls this, so a host need not.
    pub fn tick(&mut self) {
        self.is_stabilise_due = true;
        self.is_refresh_due = true;
        self.hints.tick();
    }

    /// Takes the result of a query: `None` if the peer did not answer in time, or refused. Call it exactly once for
    /// each query, because the work that sent the query waits for it.
    pub fn on_response(&mut self, _now_ms: u64, id: u64, response: Option<Response<C>>) {
        let Some((asked, purpose)) = self.pending.remove(&id) else {
            return;
        };
        let response = response.and_then(|response| response.checked(&asked));
        match &response {
            Some(response) => self.update_contact(&response.own),
            None => self.on_lost(&asked),
        }
        match (purpose, response) {
            (Purpose::Stabilise, Some(response)) => self.stabilise_from(response),
            (Purpose::CheckPredecessor, Some(_)) => self.claimant = None,
            (Purpose::Lookup(goal, mut walk), response) => {
                walk.on_response(response);
                self.continue_lookup(goal, walk);
            }
            _ => {}
        }
    }

    /// Returns the queries that tell the neighbours that this peer is leaving. It sends no others afterwards.
    pub fn leave(&mut self) -> Vec<Query<C>> {
        self.has_left = true;
        self.outbox.clear();
        let mut neighbours: Vec<C> = self.predecessor.iter().chain(self.successors.first()).cloned().collect();
        neighbours.dedup_by_key(|neighbour| neighbour.position());
        for neighbour in neighbours {
            self.send(neighbour, Request::Leave, Purpose::Leave);
        }
        std::mem::take(&mut self.outbox)
    }

    fn position(&self) -> Position {
        self.own.position()
    }

    fn send(&mut self, to: C, request: Request, purpose: Purpose<C>) {
        // The lowest free id instead of a counter: equal situations are then equal states for the model checker.
        let id = (0..u64::MAX).find(|id| !self.pending.contains_key(id));
        let id = id.expect("each kind of work has a bounded number of pending queries");
        self.pending.insert(id, (to.clone(), purpose));
        self.outbox.push(Query { id, to, request });
    }

    fn is_pending(&self, purpose: &Purpose<C>) -> bool {
        self.pending.values().any(|(_, pending)| pending == purpose)
    }

    /// Replaces every contact of `peer` with what it has just said about itself.
    fn update_contact(&mut self, peer: &C) {
        let singles = [&mut self.predecessor, &mut self.candidate, &mut self.claimant];
        let lists = self.successors.iter_mut().chain(self.fingers.values_mut());
        for contact in lists.chain(singles.into_iter().flatten()) {
            if contact.position() == peer.position() {
                contact.clone_from(peer);
            }
        }
        self.hints.update(peer);
    }

    /// Drops a contact that did not answer or that left. Another address of the same peer stays.
    fn on_lost(&mut self, peer: &C) {
        let was_predecessor = self.predecessor.as_ref() == Some(peer);
        let was_successor = self.successors.contains(peer);
        self.is_stabilise_due |= self.successors.first() == Some(peer);
        self.is_list_changed |= self.successors.first() == Some(peer);
        self.successors.retain(|successor| successor != peer);
        self.fingers.retain(|_, finger| finger != peer);
        self.claimant.take_if(|claimant| claimant == peer);
        if was_predecessor {
            self.predecessor = self.claimant.take();
        }
        if was_predecessor || was_successor {
            // It may be on the other side of a partition, or restart without knowing any peer.
            self.hints.add(peer.clone(), 1);
        }
    }
}
