//! The simulated hosts, the network between them, and the queue of events.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt;

use quipu_chord::{Chord, Contact, Position, Query, Request, Response, Rules, Step, Walk};

use super::random::Rng;
use super::repair::{RepairTask, Segment};
use super::{invariants, liar};

pub(crate) const INTERVAL_MS: u64 = 1000;
const TIMEOUT_MS: u64 = INTERVAL_MS;
pub(crate) const ORGANISATIONS: usize = 4;

/// A contact. It reaches its host only if all fields are current.
#[derive(Clone, Copy, PartialEq, Eq, Hash)]
pub(crate) struct Peer {
    pub(crate) position: Position,
    pub(crate) host: usize,
    pub(crate) address: u32,
}

impl Contact for Peer {
    fn position(&self) -> Position {
        self.position
    }
}

impl fmt::Debug for Peer {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        let prefix = self.position.0 >> 48;
        write!(formatter, "{}.{}@{prefix:04x}", self.host, self.address)
    }
}

/// The real rules with another length of the successor list, so that small rings need fingers and lose whole lists.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub(crate) struct ListLength(pub(crate) usize);

impl Rules for ListLength {
    fn list_length(&self) -> usize {
        self.0
    }
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Conduct {
    Honest,
    /// Falsifies its responses to lookups.
    Misroutes,
    /// Falsifies all its responses.
    Lies,
    /// Claims to have every segment, and fails spot checks.
    Withholds,
    /// Claims to have every segment and passes spot checks, but fails full reads.
    Bluffs,
    /// Has no room for further segments.
    Full,
}

#[derive(Clone)]
pub(crate) struct Host {
    pub(crate) peer: Peer,
    pub(crate) organisation: usize,
    /// `None` while the host is down.
    pub(crate) chord: Option<Chord<Peer, ListLength>>,
    /// Counts the stops, so that events of an earlier process are dropped.
    pub(crate) process: u32,
    /// Hosts on different sides of a partition cannot reach each other.
    pub(crate) side: usize,
    pub(crate) conduct: Conduct,
    /// A list that the host reports in every response instead of its successors. It then reports no fingers.
    pub(crate) false_successors: Option<Vec<Peer>>,
    pub(crate) is_leaving: bool,
    /// The neighbours at the last stop.
    pub(crate) remembered: Vec<Peer>,
    pub(crate) segments: BTreeSet<usize>,
}

#[derive(Clone)]
pub(crate) enum Event {
    Timer,
    /// The host's query reaches its receiver.
    Request(Query<Peer>),
    Response(u64, Option<Response<Peer>>),
    Repair(Box<RepairTask>),
}

#[derive(Clone)]
pub(crate) struct World {
    pub(crate) rng: Rng,
    pub(crate) now_ms: u64,
    pub(crate) hosts: Vec<Host>,
    pub(crate) segments: Vec<Segment>,
    pub(crate) list_length: usize,
    pub(crate) loss_percent: usize,
    /// Whether a response arrives in the same step as its request, as in Zave's model.
    pub(crate) has_atomic_queries: bool,
    /// Whether to check [`invariants::one_ordered_ring`] after each step.
    pub(crate) checks_ring: bool,
    pub(crate) trace: Option<Vec<String>>,
    pub(crate) steps: u64,
    pub(crate) transfers: u64,
    pub(crate) hand_overs: u64,
    /// The host, its process and the event, by time and then by the order of scheduling.
    queue: BTreeMap<(u64, u64), (usize, u32, Event)>,
    scheduled: u64,
}

impl World {
    pub(crate) fn new(seed: u64, list_length: usize) -> Self {
        Self {
            rng: Rng(seed),
            now_ms: 0,
            hosts: Vec::new(),
            segments: Vec::new(),
            list_length,
            loss_percent: 0,
            has_atomic_queries: false,
            checks_ring: false,
            trace: None,
            steps: 0,
            transfers: 0,
            hand_overs: 0,
            queue: BTreeMap::new(),
            scheduled: 0,
        }
    }

    /// Starts a new host at a random position, alone.
    pub(crate) fn add_host(&mut self) -> usize {
        let host = self.hosts.len();
        self.hosts.push(Host {
            peer: Peer { position: Position(self.rng.bits()), host, address: 0 },
            organisation: host % ORGANISATIONS,
            chord: None,
            process: 0,
            side: 0,
            conduct: Conduct::Honest,
            false_successors: None,
            is_leaving: false,
            remembered: Vec::new(),
            segments: BTreeSet::new(),
        });
        self.start(host);
        host
    }

    /// Starts a new host, and introduces `through` to it.
    pub(crate) fn join(&mut self, through: usize) -> usize {
        let host = self.add_host();
        self.introduce(host, through);
        host
    }

    /// Starts a host that is down, and introduces the neighbours that it remembers.
    pub(crate) fn start(&mut self, host: usize) {
        let state = &mut self.hosts[host];
        let mut chord = Chord::with_rules(state.peer, INTERVAL_MS, ListLength(self.list_length));
        state.remembered.iter().for_each(|peer| chord.introduce(*peer));
        state.chord = Some(chord);
        state.is_leaving = false;
        self.note(|world| format!("{:?} starts", world.hosts[host].peer));
        let phase = self.rng.bits() % INTERVAL_MS;
        self.schedule(phase, host, Event::Timer);
        self.poll(host);
    }

    pub(crate) fn crash(&mut self, host: usize) {
        let state = &mut self.hosts[host];
        let Some(chord) = state.chord.take() else { return };
        state.remembered = chord.successors().iter().chain(chord.predecessor()).copied().collect();
        state.process += 1;
        self.note(|_| format!("{host} stops"));
    }

    /// Tells the neighbours, and stops.
    pub(crate) fn leave(&mut self, host: usize) {
        for query in self.hosts[host].chord.as_mut().unwrap().leave() {
            self.ask(Some(host), query.to, query.request);
        }
        self.crash(host);
    }

    pub(crate) fn introduce(&mut self, host: usize, other: usize) {
        let peer = self.hosts[other].peer;
        self.hosts[host].chord.as_mut().unwrap().introduce(peer);
        self.poll(host);
    }

    /// The hosts that are up, in ring order.
    pub(crate) fn live(&self) -> Vec<usize> {
        let mut live: Vec<usize> = (0..self.hosts.len()).filter(|host| self.hosts[*host].chord.is_some()).collect();
        live.sort_by_key(|host| self.hosts[*host].peer.position);
        live
    }

    pub(crate) fn ring(&self) -> Vec<&Chord<Peer, ListLength>> {
        self.live().into_iter().flat_map(|host| &self.hosts[host].chord).collect()
    }

    /// Runs for a time. Checks a peer's list after each response, and the ring after each step if `checks_ring` is set.
    pub(crate) fn run_for(&mut self, duration_ms: u64) -> Result<(), String> {
        let end = self.now_ms + duration_ms;
        while let Some(next) = self.queue.first_entry().filter(|next| next.key().0 <= end) {
            let ((time, _), (host, process, event)) = next.remove_entry();
            self.now_ms = time;
            self.steps += 1;
            if self.hosts[host].process == process {
                self.handle(host, event)?;
            } else if let (Event::Request(query), false) = (event, self.has_atomic_queries) {
                // A request outlives its sender.
                self.ask(Some(host), query.to, query.request);
            }
            if self.checks_ring {
                invariants::one_ordered_ring(&self.ring())?;
            }
        }
        self.now_ms = end;
        Ok(())
    }

    /// Runs until the ring is ideal, and returns the intervals that this took.
    pub(crate) fn settle(&mut self, max_intervals: u64) -> Result<f64, String> {
        let start = self.now_ms;
        while let Err(flaw) = invariants::ideal(&self.ring(), self.list_length) {
            if self.now_ms - start >= max_intervals * INTERVAL_MS {
                return Err(format!("no convergence in {max_intervals} intervals: {flaw}"));
            }
            self.run_for(INTERVAL_MS / 10)?;
        }
        Ok((self.now_ms - start) as f64 / INTERVAL_MS as f64)
    }

    /// Whether a round trip from a host, or from a client, to `to` succeeds.
    pub(crate) fn reaches(&mut self, from: Option<usize>, to: Peer) -> bool {
        let receiver = &self.hosts[to.host];
        let is_same_side = from.is_none_or(|from| self.hosts[from].side == receiver.side);
        receiver.peer == to && receiver.chord.is_some() && is_same_side && !self.rng.percent(self.loss_percent)
    }

    /// Delivers a request now, and returns the response unless the request or the response is lost.
    pub(crate) fn ask(&mut self, from: Option<usize>, to: Peer, request: Request) -> Option<Response<Peer>> {
        if !self.reaches(from, to) {
            return None;
        }
        let sender = from.map(|from| self.hosts[from].peer);
        let receiver = &mut self.hosts[to.host];
        let mut response = receiver.chord.as_mut()?.answer(sender.as_ref(), request);
        if let Some(successors) = &receiver.false_successors {
            response.successors = successors.clone();
            response.closer = Vec::new();
        }
        let lie_about = match (receiver.conduct, request) {
            (Conduct::Misroutes | Conduct::Lies, Request::Route(key)) => Some(key),
            (Conduct::Lies, _) => Some(to.position),
            _ => None,
        };
        if let Some(key) = lie_about {
            let anyone = |rng: &mut Rng| self.hosts[rng.below(self.hosts.len())].peer;
            liar::falsify(&mut response, key, &mut self.rng, anyone);
        }
        self.poll(to.host);
        (!self.rng.percent(self.loss_percent)).then_some(response)
    }

    /// Runs a client's walk up to its next step that is no request.
    pub(crate) fn next_peer(&mut self, walk: &mut Walk<Peer>) -> Step<Peer> {
        loop {
            match walk.poll() {
                Step::Ask(to, request) => walk.on_response(self.ask(None, to, request)),
                step => return step,
            }
        }
    }

    pub(crate) fn schedule(&mut self, delay_ms: u64, host: usize, event: Event) {
        self.scheduled += 1;
        let entry = (host, self.hosts[host].process, event);
        self.queue.insert((self.now_ms + delay_ms, self.scheduled), entry);
    }

    /// The delay of one message: 5 to 25 ms.
    pub(crate) fn latency(&mut self) -> u64 {
        5 + self.rng.bits() % 21
    }

    pub(crate) fn note(&mut self, line: impl FnOnce(&Self) -> String) {
        if let Some(mut trace) = self.trace.take() {
            trace.push(format!("{:>7} {}", self.now_ms, line(self)));
            self.trace = Some(trace);
        }
    }

    fn handle(&mut self, host: usize, event: Event) -> Result<(), String> {
        match event {
            Event::Timer => {
                self.schedule(INTERVAL_MS, host, Event::Timer);
                self.poll(host);
            }
            Event::Request(query) => {
                let response = self.ask(Some(host), query.to, query.request);
                if query.to.position == self.hosts[host].peer.position {
                    return Err(format!("{host} sent a query to itself"));
                }
                let outcome = if response.is_some() { "answered" } else { "failed" };
                self.note(|_| format!("{host} asks {:?}: {:x?}, {outcome}", query.to, query.request));
                if self.has_atomic_queries {
                    return self.handle(host, Event::Response(query.id, response));
                }
                let delay = if response.is_some() { self.latency() } else { TIMEOUT_MS };
                self.schedule(delay, host, Event::Response(query.id, response));
            }
            Event::Response(id, response) => {
                let chord = self.hosts[host].chord.as_mut().unwrap();
                chord.on_response(self.now_ms, id, response);
                invariants::ordered_list(chord, self.list_length)?;
                self.note(|world| invariants::describe(world.hosts[host].chord.as_ref().unwrap()));
                self.poll(host);
            }
            Event::Repair(mut task) => {
                if task.step(self)? {
                    let delay = 2 * self.latency();
                    self.schedule(delay, host, Event::Repair(task));
                }
            }
        }
        Ok(())
    }

    fn poll(&mut self, host: usize) {
        // Each host has its own clock, so that their intervals do not begin together.
        let clock = self.now_ms + self.hosts[host].peer.position.0 % INTERVAL_MS;
        for query in self.hosts[host].chord.as_mut().unwrap().poll(clock) {
            let delay = self.latency();
            self.schedule(delay, host, Event::Request(query));
        }
    }
}
