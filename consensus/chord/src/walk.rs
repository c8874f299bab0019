//! The iterative lookup, which finds the successor of a key and then the peers after it.
//!
//! A walk keeps every contact that it hears of. Its candidate is the first one at or after the key that has not failed
//! to answer, so a response can add a better candidate but never hide one. The walk accepts the candidate once it has
//! answered, and one of these holds:
//!
//! - Two peers agree. A peer before the key lists the candidate as a successor, and the candidate's own predecessor
//!   lies before the key.
//! - The [`WITNESSES`] nearest peers before the key have answered, and know no better candidate.

use std::collections::BTreeMap;

use crate::message::{Request, Response};
use crate::position::{Contact, Position};

/// The most requests that a walk makes for one peer that it yields.
pub const MAX_ASKS: u32 = 128;
/// The most peers that a walk yields. It fails on a larger ring.
pub const MAX_PEERS: u32 = 65_536;
/// The number of peers before the key that are asked if no two peers agree on its successor.
const WITNESSES: usize = 3;

/// The next step of a [`Walk`].
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Step<C> {
    /// Send this request, and pass the result to [`Walk::on_response`].
    Ask(C, Request),
    /// The next peer in ring order. It answered during this walk, but may have died since.
    Peer(C),
    /// The walk has been once round the ring.
    End,
    /// No peer answered, or the walk reached one of its limits.
    Failed,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
enum Status {
    Unasked,
    Answered { predecessor: Option<Position> },
    Failed,
}

/// What the walk knows of one position.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
struct Known<C> {
    contact: C,
    status: Status,
    /// Other addresses that were reported for this peer, to try if `contact` fails.
    untried: Vec<C>,
    failed: Vec<C>,
    /// The distance from the farthest peer that lists this one as a successor; zero if there is none.
    listed_from: u64,
}

/// An iterative lookup of a key's successor, which then lists the following peers until it is once round the ring.
///
/// It skips peers that do not answer. The caller may stop after any [`Step::Peer`].
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub struct Walk<C> {
    key: Position,
    /// The peer that was yielded last. The walk is looking for its successor.
    last: Option<Position>,
    known: BTreeMap<Position, Known<C>>,
    /// A position that the walk treats as absent from the ring.
    excluded: Option<Position>,
    /// The contact whose response is awaited.
    asked: Option<C>,
    /// Requests since the last yielded peer.
    asks: u32,
    hops: u32,
    yielded: u32,
}

impl<C: Contact> Walk<C> {
    /// Starts a walk from `key`. `starts` are any peers of the ring; more of them tolerate more dead or lying ones.
    #[must_use]
    pub fn new(key: Position, starts: Vec<C>) -> Self {
        Self::without(None, key, starts)
    }

    /// Starts a walk that neither asks nor yields the peer at `excluded`.
    pub(crate) fn without(excluded: Option<Position>, key: Position, starts: Vec<C>) -> Self {
        let mut walk =
            Self { key, last: None, known: BTreeMap::new(), excluded, asked: None, asks: 0, hops: 0, yielded: 0 };
        for start in starts {
            walk.learn(start, 0);
        }
        walk
    }

    /// Returns the next step. It repeats a [`Step::Ask`] until that is answered, and [`Step::End`] or
    /// [`Step::Failed`] for ever.
    pub fn poll(&mut self) -> Step<C> {
        let target = self.last.map_or(self.key, |last| last.plus(1));
        if let Some(asked) = &self.asked {
            return Step::Ask(asked.clone(), Request::Route(target));
        }
        let next = self.next_to_ask(target).cloned();
        let is_settled = next.is_none();
        if let Some(next) = next.filter(|_| self.asks < MAX_ASKS) {
            self.asks = self.asks.saturating_add(1);
            self.hops = self.hops.saturating_add(u32::from(self.last.is_none()));
            self.asked = Some(next.clone());
            return Step::Ask(next, Request::Route(target));
        }
        let Some(found) = self.clockwise(target).find(|known| known.status != Status::Unasked) else {
            return Step::Failed;
        };
        let peer = found.contact.clone();
        let progress = |position| self.key.distance_to(position);
        if self.last.is_some_and(|last| progress(peer.position()) <= progress(last)) {
            return if is_settled { Step::End } else { Step::Failed };
        }
        if self.yielded >= MAX_PEERS {
            return Step::Failed;
        }
        self.yielded = self.yielded.saturating_add(1);
        self.last = Some(peer.position());
        self.asks = 0;
        Step::Peer(peer)
    }

    /// Takes the result of the last [`Step::Ask`]: `None` if the peer did not answer in time, or refused.
    pub fn on_response(&mut self, response: Option<Response<C>>) {
        let Some(asked) = self.asked.take() else { return };
        let position = asked.position();
        let Some(known) = self.known.get_mut(&position) else {
            return;
        };
        let Some(response) = response.and_then(|response| response.checked(&asked)) else {
            known.failed.push(asked);
            match known.untried.pop() {
                Some(other) => known.contact = other,
                None => known.status = Status::Failed,
            }
            return;
        };
        known.contact = response.own;
        known.status = Status::Answered { predecessor: response.predecessor.as_ref().map(Contact::position) };
        for successor in response.successors {
            let distance = position.distance_to(successor.position());
            self.learn(successor, distance);
        }
        for other in response.closer.into_iter().chain(response.predecessor) {
            self.learn(other, 0);
        }
    }

    /// The number of requests until the first peer was found, including the one to the start, the one to the peer
    /// itself, and those that failed.
    #[must_use]
    pub const fn hops(&self) -> u32 {
        self.hops
    }

    fn learn(&mut self, contact: C, listed_from: u64) {
        if Some(contact.position()) == self.excluded {
            return;
        }
        let known = self.known.entry(contact.position()).or_insert_with(|| Known {
            contact: contact.clone(),
            status: Status::Unasked,
            untried: Vec::new(),
            failed: Vec::new(),
            listed_from,
        });
        known.listed_from = known.listed_from.max(listed_from);
        if known.contact == contact || known.failed.contains(&contact) || known.untried.contains(&contact) {
            return;
        }
        match known.status {
            Status::Unasked => known.untried.push(contact),
            Status::Failed => {
                known.contact = contact;
                known.status = Status::Unasked;
            }
            Status::Answered { .. } => {}
        }
    }

    /// The peers that have not failed, once round the ring from `start`.
    fn clockwise(&self, start: Position) -> impl DoubleEndedIterator<Item = &Known<C>> {
        let all = self.known.range(start..).chain(self.known.range(..start));
        all.map(|(_, known)| known).filter(|known| known.status != Status::Failed)
    }

    /// The peer to ask about the successor of `target`, or `None` if no further response is needed.
    fn next_to_ask(&self, target: Position) -> Option<&C> {
        let candidate = self.clockwise(target).next()?;
        let position = candidate.contact.position();
        let gap = target.distance_to(position);
        let is_listed = candidate.listed_from > gap;
        let unasked_witness = || {
            let mut witnesses = self.clockwise(target).rev().take(WITNESSES);
            witnesses.find(|known| known.status == Status::Unasked)
        };
        let next = match candidate.status {
            Status::Unasked if is_listed => Some(candidate),
            Status::Unasked => unasked_witness().or(Some(candidate)),
            Status::Answered { predecessor: Some(predecessor) }
                if is_listed && predecessor.distance_to(position) > gap =>
            {
                None
            }
            Status::Answered { .. } | Status::Failed => unasked_witness(),
        };
        next.map(|known| &known.contact)
    }
}
