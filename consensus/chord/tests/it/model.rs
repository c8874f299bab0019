//! Bounded model check of the real state machine. It explores every order of queries, joins, failures and timers.
//!
//! From every state in which no query is pending, one fair schedule must make the ring ideal. Before that, peers are
//! introduced to a live one: all of them, or under Zave's assumptions only those without a successor.

use std::collections::{BTreeMap, HashSet, VecDeque};

use quipu_chord::{Chord, MAX_BACKOFF_INTERVALS, Position, Query, Request, Response, Rules};
use quipu_testkit::by_tier;
use stateright::{Checker, HasDiscoveries, Model, Property};

use crate::simulator::invariants::{describe, ideal, may_fail, one_ordered_ring, ordered_list};
use crate::simulator::world::Peer;

const LIST_LENGTH: usize = 2;
const HEALING_INTERVALS: usize = 8;
const MAX_ROUNDS: usize = 32;
const ORDERED: &str = "successor lists are ordered";
const ONE_RING: &str = "every member has a live successor, in one ordered ring";
const HEALS: &str = "the ring becomes ideal";
const EXHAUSTED: &str = "all joins and faults happen";

/// The real protocol, or a mutant that adopts a successor without asking it. A mutant keeps all other rules.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
enum Protocol {
    Corrected,
    /// A joiner takes the result of its lookup as its only successor, without asking it.
    OriginalJoin,
    /// A peer replaces its successor with that one's predecessor, without asking it.
    OriginalStabilise,
}

impl Rules for Protocol {
    fn list_length(&self) -> usize {
        LIST_LENGTH
    }

    fn on_candidate<C: Clone>(&self, successors: &mut Vec<C>, candidate: &C) {
        match (self, successors.first_mut()) {
            (Self::OriginalJoin, None) => successors.push(candidate.clone()),
            (Self::OriginalStabilise, Some(first)) => *first = candidate.clone(),
            _ => {}
        }
    }
}

/// The events that may still happen, apart from the delivery of queries.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Hash)]
struct Budget {
    /// Crashes and leaves.
    failures: u8,
    ticks: u8,
    /// Queries to live peers that time out.
    losses: u8,
    restarts: u8,
}

#[derive(Clone, Copy, Debug)]
struct Ring {
    protocol: Protocol,
    /// In ring order: `m` for a member of the initial ideal ring, and `j` for a peer that joins through any member.
    layout: &'static str,
    budget: Budget,
    /// With Zave's assumptions, failures respect [`may_fail`], queries are atomic, and her invariants must hold.
    /// Without them, responses are delayed, and all peers are introduced to one of them before the ring must heal.
    has_assumptions: bool,
}

#[derive(Clone, Debug, PartialEq, Eq, Hash)]
enum Message {
    Request(Query<Peer>),
    Response(Option<Response<Peer>>),
}

#[derive(Clone, Debug, PartialEq, Eq, Hash)]
struct State {
    peers: Vec<Option<Chord<Peer, Protocol>>>,
    unjoined: Vec<usize>,
    /// By the asking peer and the id of its query.
    messages: BTreeMap<(usize, u64), Message>,
    budget: Budget,
}

#[derive(Clone, Copy, Debug, PartialEq)]
enum Action {
    Join { joiner: usize, through: usize },
    Crash(usize),
    Leave(usize),
    Restart(usize),
    Tick(usize),
    Deliver(usize, u64),
    Lose(usize, u64),
}

fn contact(host: usize) -> Peer {
    Peer { position: Position((host as u64) << 61), host, address: 0 }
}

impl State {
    fn ring(&self) -> Vec<&Chord<Peer, Protocol>> {
        self.peers.iter().flatten().collect()
    }

    fn live(&self) -> Vec<usize> {
        self.ring().iter().map(|peer| peer.own().host).collect()
    }

    /// Gives an input to a peer if it is up, and sends its queries. The clock stands still; `tick` replaces it.
    fn input<T>(&mut self, host: usize, input: impl FnOnce(&mut Chord<Peer, Protocol>) -> T) -> Option<T> {
        let peer = self.peers[host].as_mut()?;
        let output = input(peer);
        let requests = peer.poll(0).into_iter().map(|query| ((host, query.id), Message::Request(query)));
        self.messages.extend(requests);
        Some(output)
    }

    fn start(&mut self, host: usize, protocol: Protocol, through: usize) {
        self.peers[host] = Some(Chord::with_rules(contact(host), 1, protocol));
        self.input(host, |peer| peer.introduce(contact(through)));
    }

    fn stop(&mut self, host: usize) {
        self.peers[host] = None;
        self.messages.retain(|(sender, _), _| *sender != host);
    }

    fn deliver(&mut self, host: usize, id: u64, is_atomic: bool) {
        let response = match self.messages.remove(&(host, id)).unwrap() {
            Message::Response(response) => response,
            Message::Request(query) => {
                let response = self.input(query.to.host, |peer| peer.answer(Some(&contact(host)), query.request));
                if !is_atomic {
                    self.messages.insert((host, id), Message::Response(response));
                    return;
                }
                response
            }
        };
        self.input(host, |peer| peer.on_response(0, id, response));
    }

    /// Whether the ring becomes ideal if every query is delivered and every timer fires.
    fn heals(&mut self) -> bool {
        (0..HEALING_INTERVALS).any(|_| {
            for host in self.live() {
                self.input(host, Chord::tick);
                // A peer that never stops sending leaves messages behind, and fails the check.
                for _ in 0..1000 {
                    let Some(&(host, id)) = self.messages.keys().next() else {
                        break;
                    };
                    self.deliver(host, id, true);
                }
            }
            self.messages.is_empty() && ideal(&self.ring(), LIST_LENGTH).is_ok()
        })
    }

    /// Runs stabilise and rectify alone, until an interval changes nothing.
    ///
    /// No request of a lookup is delivered. That disables hints, joining again and the loop check, which all need one.
    fn stabilise_without_recovery(&mut self) {
        let is_lookup = |message: &Message| matches!(message, Message::Request(query) if matches!(query.request, Request::Route(_)));
        for _ in 0..2 * MAX_BACKOFF_INTERVALS {
            let before = self.clone();
            for host in self.live() {
                self.input(host, Chord::tick);
            }
            // In rounds, so that a peer that keeps sending does not starve the others.
            for _ in 0..MAX_ROUNDS {
                self.messages.retain(|_, message| !is_lookup(message));
                for (host, id) in Vec::from_iter(self.messages.keys().copied()) {
                    self.deliver(host, id, true);
                }
            }
            if self.messages.is_empty() && *self == before {
                return;
            }
        }
        panic!("stabilisation does not come to rest: {self:?}");
    }
}

impl Model for Ring {
    type State = State;
    type Action = Action;

    fn init_states(&self) -> Vec<State> {
        let hosts = |letter| self.layout.match_indices(letter).map(|(host, _)| host).collect::<Vec<_>>();
        let mut state = State {
            peers: vec![None; self.layout.len()],
            unjoined: hosts('j'),
            messages: BTreeMap::new(),
            budget: self.budget,
        };
        let members = hosts('m');
        for member in &members {
            state.start(*member, self.protocol, members[0]);
        }
        assert!(state.heals());
        vec![state]
    }

    fn actions(&self, state: &State, actions: &mut Vec<Action>) {
        let budget = state.budget;
        let ring = state.ring();
        for (&(host, id), message) in &state.messages {
            actions.push(Action::Deliver(host, id));
            if budget.losses > 0 && !matches!(message, Message::Response(None)) {
                actions.push(Action::Lose(host, id));
            }
        }
        for peer in &ring {
            let host = peer.own().host;
            if self.layout.as_bytes()[host] == b'm' {
                actions.extend(state.unjoined.iter().map(|&joiner| Action::Join { joiner, through: host }));
            }
            if budget.failures > 0 && (!self.has_assumptions || may_fail(&ring, peer.own(), LIST_LENGTH)) {
                actions.extend([Action::Crash(host), Action::Leave(host)]);
            }
            actions.extend((budget.ticks > 0).then_some(Action::Tick(host)));
            actions.extend((budget.restarts > 0).then_some(Action::Restart(host)));
        }
    }

    fn next_state(&self, state: &State, action: Action) -> Option<State> {
        let mut state = state.clone();
        match action {
            Action::Join { joiner, through } => {
                state.unjoined.retain(|other| *other != joiner);
                state.start(joiner, self.protocol, through);
            }
            Action::Crash(host) => {
                state.budget.failures -= 1;
                state.stop(host);
            }
            Action::Leave(host) => {
                state.budget.failures -= 1;
                let queries = state.peers[host].as_mut()?.leave();
                state.stop(host);
                for query in queries {
                    state.input(query.to.host, |peer| peer.answer(Some(&contact(host)), query.request));
                }
            }
            Action::Restart(host) => {
                state.budget.restarts -= 1;
                state.stop(host);
                state.start(host, self.protocol, host);
            }
            Action::Tick(host) => {
                state.budget.ticks -= 1;
                state.input(host, Chord::tick);
            }
            Action::Deliver(host, id) => state.deliver(host, id, self.has_assumptions),
            Action::Lose(host, id) => {
                state.budget.losses -= 1;
                state.messages.insert((host, id), Message::Response(None));
                state.deliver(host, id, true);
            }
        }
        Some(state)
    }

    fn properties(&self) -> Vec<Property<Self>> {
        vec![
            Property::always(ORDERED, |_, state: &State| {
                state.ring().iter().all(|peer| ordered_list(peer, LIST_LENGTH).is_ok())
            }),
            Property::always(ONE_RING, |model: &Self, state: &State| {
                !model.has_assumptions || one_ordered_ring(&state.ring()).is_ok()
            }),
            Property::always(HEALS, |model: &Self, state: &State| {
                if !state.messages.is_empty() {
                    return true;
                }
                let mut state = state.clone();
                // A joiner whose only hint has died needs another one.
                let is_member = |peer: &&Chord<Peer, Protocol>| !peer.successors().is_empty();
                let members: Vec<Peer> = state.ring().into_iter().filter(is_member).map(|peer| *peer.own()).collect();
                let live = state.live();
                for &host in &live {
                    if !(model.has_assumptions && members.contains(&contact(host))) {
                        let hint = members.first().copied().unwrap_or(contact(live[0]));
                        state.input(host, |peer| peer.introduce(hint));
                    }
                }
                state.heals()
            }),
            Property::sometimes(EXHAUSTED, |_, state: &State| {
                state.unjoined.is_empty() && state.budget == Budget::default()
            }),
        ]
    }
}

impl Ring {
    fn within_assumptions(layout: &'static str, failures: u8, ticks: u8) -> Self {
        Self {
            protocol: Protocol::Corrected,
            layout,
            budget: Budget { failures, ticks, ..Budget::default() },
            has_assumptions: true,
        }
    }

    fn below_the_base(layout: &'static str, [failures, ticks, losses, restarts]: [u8; 4]) -> Self {
        Self {
            protocol: Protocol::Corrected,
            layout,
            budget: Budget { failures, ticks, losses, restarts },
            has_assumptions: false,
        }
    }

    /// Searches the whole state space.
    fn check(self) {
        let checker = self.checker().finish_when(HasDiscoveries::AnyFailures).spawn_dfs().join();
        println!("{self:?}: {} states", checker.unique_state_count());
        checker.assert_properties();
    }
}

#[test]
fn zaves_invariants_hold_to_the_last_state() {
    Ring::within_assumptions("mjmmm", 2, 0).check();
    Ring::within_assumptions("mjjmm", by_tier(0, 1), 0).check();
    Ring::within_assumptions("mjmjm", 0, 0).check();
    Ring::within_assumptions("mmmmm", by_tier(1, 2), 1).check();
    Ring::within_assumptions("mjmm", 0, 1).check();
}

#[test]
fn rings_below_the_stable_base_heal_to_the_last_state() {
    // Failures, ticks, losses and restarts.
    Ring::below_the_base("mj", [1, 1, 0, 0]).check();
    Ring::below_the_base("mj", [0, 0, 1, 1]).check();
    Ring::below_the_base("mjm", [by_tier(0, 1), 0, 0, 0]).check();
    Ring::below_the_base("mmm", [2, 1, 0, 0]).check();
    Ring::below_the_base("mmm", [0, 1, 1, 0]).check();
    Ring::below_the_base("mmm", [0, 1, 0, 1]).check();
}

/// Searches one join and two failures for a state from which stabilise and rectify alone never reach an ideal ring.
fn lasting_break(protocol: Protocol) -> Option<State> {
    let model = Ring { protocol, ..Ring::within_assumptions("mjmmm", 2, 0) };
    let mut queue = VecDeque::from(model.init_states());
    let mut seen = HashSet::new();
    while let Some(mut state) = queue.pop_front() {
        if seen.insert(state.clone()) {
            queue.extend(model.next_states(&state));
            // A peer that has not joined yet cannot do so without a lookup.
            if state.ring().iter().any(|peer| peer.successors().is_empty()) {
                continue;
            }
            state.stabilise_without_recovery();
            if ideal(&state.ring(), LIST_LENGTH).is_err() {
                return Some(state);
            }
        }
    }
    None
}

#[test]
fn without_recovery_rules_a_mutant_leaves_a_peer_without_a_successor_for_ever() {
    for protocol in [Protocol::OriginalJoin, Protocol::OriginalStabilise] {
        let state = lasting_break(protocol).unwrap();
        let ring = state.ring();
        println!("{protocol:?}: {:#?}", Vec::from_iter(ring.iter().map(|peer| describe(peer))));
        assert!(ring.len() > 1 && ring.iter().any(|peer| peer.successors().is_empty()));
    }
}

/// The corrected protocol passes in the same state space: see [`zaves_invariants_hold_to_the_last_state`].
#[test]
fn a_mutant_violates_one_live_successor() {
    for protocol in [Protocol::OriginalJoin, Protocol::OriginalStabilise] {
        let ring = Ring { protocol, ..Ring::within_assumptions("mjmmm", 2, 0) };
        let finish = HasDiscoveries::AnyOf([ONE_RING].into());
        let checker = ring.checker().finish_when(finish).spawn_bfs().join();
        let path = checker.assert_any_discovery(ONE_RING);
        let violation = one_ordered_ring(&path.last_state().ring());
        println!("{protocol:?}: {violation:?} after {:?}", path.into_actions());
        assert!(violation.unwrap_err().starts_with("OneLiveSuccessor"));
    }
}

mod full_tier {
    use super::{Protocol, Ring, lasting_break};

    #[test]
    #[ignore = "full tier: searches many states"]
    fn without_recovery_rules_the_corrected_protocol_becomes_ideal() {
        assert_eq!(lasting_break(Protocol::Corrected), None);
    }

    #[test]
    #[ignore = "full tier: searches many states"]
    fn a_join_with_a_timer_and_a_failure_keeps_zaves_invariants_to_the_last_state() {
        Ring::within_assumptions("mjmm", 1, 1).check();
    }
}
