//! Simulated time and links. Each stream class of a session delivers in order, but may lose messages.

use std::collections::{BTreeMap, VecDeque};

use quipu_consensus::bft_message::BftMessage;
use quipu_consensus::block::Block as _;
use quipu_consensus::input::{Input, PersistSeq, SessionId};
use quipu_consensus::message::Message;
use quipu_consensus::output::StreamClass;
use quipu_consensus::simulator::random::SimRng;
use quipu_crypto::id::Slot;

use super::block::{TestBlock, Write};

#[derive(Clone, Debug)]
pub(super) enum Packet {
    Bft(BftMessage<TestBlock>),
    Repair(Message<TestBlock>),
    Forward(Vec<Write>),
}

impl Packet {
    pub(super) fn blocks(&self) -> &[TestBlock] {
        match self {
            Self::Bft(BftMessage::Propose(branch) | BftMessage::Blocks(branch)) => &branch.blocks,
            _ => &[],
        }
    }
}

/// A packet between two nodes. A node's number is its slot, unless it is a twin.
#[derive(Debug)]
pub(super) struct Envelope {
    pub(super) from: usize,
    pub(super) to: usize,
    pub(super) session: SessionId,
    pub(super) class: StreamClass,
    pub(super) delay_ms: u64,
    pub(super) packet: Packet,
}

#[derive(Debug)]
pub(super) enum Event {
    Tick,
    Arrived(Envelope),
    Written { seq: PersistSeq, sync: bool },
    Input(Input<TestBlock>),
}

/// May change or delay a packet. Returns whether to deliver it.
pub(super) type Filter = Box<dyn FnMut(&mut Envelope) -> bool>;

/// A node's limited inbound bandwidth, which the streams with blocks share equally.
#[derive(Default)]
pub(super) struct Downlink {
    pub(super) bytes_per_second: u64,
    /// The packets of each stream, with the bytes that are still to transmit.
    streams: BTreeMap<(usize, StreamClass), VecDeque<(u64, Envelope)>>,
}

impl Downlink {
    pub(super) fn is_idle(&self) -> bool {
        self.streams.is_empty()
    }
}

pub(super) struct Network {
    pub(super) now: u64,
    pub(super) random: SimRng,
    /// The least and the most time for one way.
    pub(super) latency_ms: (u64, u64),
    pub(super) filter: Filter,
    /// The slot of each node. Twins share their slot's sessions, so a peer cannot tell them apart.
    pub(super) slots: Vec<Slot>,
    pub(super) downlinks: BTreeMap<usize, Downlink>,
    /// The events of each millisecond from `now` on, each with its node.
    events: VecDeque<VecDeque<(usize, Box<Event>)>>,
    last_arrivals: BTreeMap<(usize, usize, StreamClass), (SessionId, u64)>,
}

impl Network {
    pub(super) fn new(seed: u64) -> Self {
        Self {
            now: 0,
            random: SimRng::new(seed),
            latency_ms: (1, 5),
            filter: Box::new(|_| true),
            slots: Vec::new(),
            downlinks: BTreeMap::new(),
            events: VecDeque::new(),
            last_arrivals: BTreeMap::new(),
        }
    }

    pub(super) fn schedule(&mut self, at: u64, node: usize, event: Event) {
        let offset = usize::try_from(at - self.now).unwrap();
        if self.events.len() <= offset {
            self.events.resize_with(offset + 1, VecDeque::new);
        }
        self.events[offset].push_back((node, Box::new(event)));
    }

    pub(super) fn cancel_events(&mut self, node: usize) {
        self.events.iter_mut().for_each(|events| events.retain(|(each, _)| *each != node));
    }

    /// Advances the time to the next event, or to `limit` if there is none until then.
    pub(super) fn next_event(&mut self, limit: u64) -> Option<(usize, Box<Event>)> {
        loop {
            let event = self.events.front_mut().and_then(VecDeque::pop_front);
            if event.is_some() || self.now >= limit {
                return event;
            }
            self.events.pop_front();
            self.now += 1;
            if !self.downlinks.is_empty() {
                self.transmit();
            }
        }
    }

    pub(super) fn send(&mut self, from: usize, slot: Slot, session: SessionId, class: StreamClass, packet: &Packet) {
        for to in 0..self.slots.len() {
            if self.slots[to] != slot {
                continue;
            }
            let delay_ms = self.random.between(self.latency_ms.0, self.latency_ms.1);
            let mut envelope = Envelope { from, to, session, class, delay_ms, packet: packet.clone() };
            if !(self.filter)(&mut envelope) {
                continue;
            }
            match self.downlinks.get_mut(&to).filter(|_| class != StreamClass::Control) {
                Some(link) => {
                    let bytes = envelope.packet.blocks().iter().map(TestBlock::size).sum();
                    link.streams.entry((from, class)).or_default().push_back((bytes, envelope));
                }
                None => self.propagate(envelope),
            }
        }
    }

    /// Runs the downlinks for a millisecond.
    fn transmit(&mut self) {
        let mut complete = Vec::new();
        for link in self.downlinks.values_mut() {
            let share = link.bytes_per_second / 1_000 / link.streams.len().max(1) as u64;
            link.streams.retain(|_, stream| {
                stream[0].0 = stream[0].0.saturating_sub(share);
                complete.extend(std::iter::from_fn(|| stream.pop_front_if(|(left, _)| *left == 0)));
                !stream.is_empty()
            });
        }
        complete.into_iter().for_each(|(_, envelope)| self.propagate(envelope));
    }

    fn propagate(&mut self, envelope: Envelope) {
        let last = self.last_arrivals.entry((envelope.from, envelope.to, envelope.class)).or_default();
        *last = (envelope.session, self.now + envelope.delay_ms).max(*last);
        let at = last.1.max(self.now);
        self.schedule(at, envelope.to, Event::Arrived(envelope));
    }
}
