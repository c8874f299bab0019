//! One node as a simulated process: the whole replica, with simulated threads for message validation, admission,
//! execution and log reads.
//!
//! The host connects these parts as the real event loop and its threads do, and makes no decisions. The simulator
//! provides the durability barrier and tracks what is durable.

use std::any::Any;
use std::cell::RefCell;
use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::fmt;
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::rc::Rc;
use std::sync::Arc;

use quipu_client::protocol::{Rejection, ResponseBody};
use quipu_consensus::block::Configuration;
use quipu_consensus::engine::{EngineKind, EngineSettings, EngineStatus};
use quipu_consensus::input::{Entropy, FetchId, PersistSeq, SessionId, Tick};
use quipu_consensus::message::Message;
use quipu_consensus::output::{LogOperation, VoteRecord};
use quipu_consensus::paxos_message::PaxosMessage;
use quipu_consensus::simulator::any_engine_host::EngineChoice;
use quipu_consensus::simulator::ballots::ElectionMessage;
use quipu_consensus::simulator::checkers::{InvariantResult, Violation};
use quipu_consensus::simulator::coverage::CoverageMark;
use quipu_consensus::simulator::process::{
    ChainLink, DiskFault, DurabilityClaim, ProcessEvent as WorldEvent, SimEffect, SimProcess,
};
use quipu_crypto::id::{Height, Slot, TimeMs};
use quipu_crypto::key::SecretKey;
use quipu_genesis::development;
use quipu_ledger::block::{Block, Header};
use quipu_ledger::certificate::Certificate;
use quipu_ledger::membership::{ChangeRequest, Node, NodeRole, SignedRequest};
use quipu_ledger::transaction::{SignedTransaction, VerifiedTransaction};
use quipu_node::event_loop::peer_inbound;
use quipu_node::event_loop::peer_inbound::FrameRoute;
use quipu_node::limits::{ADMISSION_BATCH, READ_WAIT_MS};
use quipu_node::membership::keyring::Keyring;
use quipu_node::mempool::admission::AdmissionRules;
use quipu_node::protocol::block::ChainBlock;
use quipu_node::protocol::peer::{PeerFrame, TransactionBytes, decode_frame};
use quipu_node::protocol::peer_v3::PeerFrameV3;
use quipu_node::replica::{Action, Event, ExecutedBlock, Origin, Replica, StepContext, Ticket};
use quipu_node::start::load;
use quipu_node::start::load::StartupStorage;
use quipu_node::validation::signature_cache::SignatureCache;
use quipu_node::validation::{MessageValidator, TipUpdate, ValidatedBlock};

#[path = "actions.rs"]
mod actions;
#[path = "threads.rs"]
mod threads;

use super::clients::{Clients, block_of};
use super::derived::Derived;
use super::image::{Image, Write, place};
use super::record::violation;
use super::wall_clock::{WallClock, correct_before_a_second_voter};
use super::worker::Worker;
use crate::genesis::{BEGIN_MS, Founding, slot_of};

/// The seed of the administrator's key in the `genesis` fixture.
const ADMINISTRATOR: [u8; 32] = [201; 32];

/// Thread delays and clock errors of the nodes, sampled for each seed.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct Dose {
    /// The maximum time to validate a message, in ms. The following fields are the same for the other threads.
    pub(crate) inspect_ms: u64,
    pub(crate) admit_ms: u64,
    pub(crate) execute_ms: u64,
    pub(crate) fetch_ms: u64,
    /// Per mille of blocks at which the executor stalls.
    pub(crate) stall: u64,
    /// Per mille of events after which the loop takes further events before it flushes the replica's output.
    pub(crate) busy: u64,
    /// Per mille of blocks after which derived data is written to disk.
    pub(crate) flush: u64,
    /// How far wall clocks are off, ms.
    pub(crate) wall_ms: u64,
    /// The error of one node's wall clock until the network is healed, in ms. It may be negative.
    pub(crate) wrong_ms: i64,
    /// Whether, until the network is healed, one wall clock after the other is a day ahead for a few seconds.
    pub(crate) clock_jumps: bool,
    /// The number of blocks in the message validator's cache.
    pub(crate) remembered: usize,
}

/// What all nodes of a network share.
#[derive(Clone)]
pub(crate) struct Setup {
    pub(crate) founding: Rc<Founding>,
    pub(crate) settings: EngineSettings,
    pub(crate) engines: EngineChoice,
    pub(crate) dose: Dose,
    pub(crate) clients: Rc<RefCell<Clients>>,
}

/// A frame in flight, and the durable state that it implies.
#[derive(Clone)]
pub(crate) struct Frame {
    frame: Rc<AnyFrame>,
    claim: DurabilityClaim,
}

/// A decoded frame of any version of the protocol.
#[derive(Clone)]
enum AnyFrame {
    V1(PeerFrame),
    V3(PeerFrameV3),
}

impl fmt::Debug for Frame {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match &*self.frame {
            AnyFrame::V1(PeerFrame::Engine(Message::Append(append))) => {
                let from = append.previous.height;
                let commit = append.commit.height;
                let count = append.blocks.len();
                write!(f, "Append term {} after {from} {count} blocks commit {commit}", append.term)
            }
            AnyFrame::V1(PeerFrame::Forward(transactions)) => write!(f, "Forward {}", transactions.len()),
            AnyFrame::V1(PeerFrame::Engine(message)) => message.fmt(f),
            AnyFrame::V1(other) => other.fmt(f),
            AnyFrame::V3(PeerFrameV3::Paxos(PaxosMessage::Suffix(piece))) => {
                let from = piece.previous.height;
                let commit = piece.commit.height;
                let count = piece.blocks.len();
                write!(f, "Suffix of {} after {from} {count} blocks commit {commit}", piece.target)
            }
            AnyFrame::V3(other) => other.fmt(f),
        }
    }
}

/// What a peer's session brings, in order.
enum FromPeer {
    Up(SessionId),
    Down(SessionId),
    Frame(SessionId, Rc<AnyFrame>),
}

/// What the validation thread passes to the replica.
enum Validated {
    Event(Event),
    FrameV3(Slot, SessionId, PeerFrameV3<ChainBlock>),
}

/// A transaction in the ingress queue.
struct Admission {
    bytes: Vec<u8>,
    origin: Origin,
}

/// The result of admission for one transaction.
enum Admitted {
    In(Origin, VerifiedTransaction),
    Out(Origin, ResponseBody),
}

/// Blocks to read.
struct Fetch {
    fetch: FetchId,
    first: Height,
    last: Height,
    max_bytes: u64,
}

/// A write in flight, with the simulator's sequence number and, if the replica requested it, the replica's.
struct Writing {
    number: PersistSeq,
    seq: Option<PersistSeq>,
    /// The end of the log after it.
    tip: Height,
}

type Effects = Vec<SimEffect<Frame, Write>>;

/// The node.
pub(crate) struct Host {
    setup: Setup,
    node: Node,
    now: u64,
    wall: WallClock,
    replica: Replica,
    inspector: MessageValidator,
    verified: Arc<SignatureCache>,
    /// Tip updates that the message validator has not received yet.
    chain_news: VecDeque<TipUpdate>,
    derived: Derived,
    inspecting: Worker<(Slot, FromPeer), Vec<Validated>>,
    admitting: Worker<Vec<Admission>, Vec<Admitted>>,
    executing: Worker<(Height, Option<Block>), ExecutedBlock>,
    fetching: Worker<Fetch, Event>,
    /// The ingress queue.
    door: VecDeque<Admission>,
    actions: Vec<Action>,
    writes: VecDeque<Writing>,
    written: u64,
    /// For each block of the log, the height of its execution commitment.
    named: BTreeMap<Height, Height>,
    /// The durable tip of the log, and the tip including writes in flight.
    durable: Height,
    tip: Height,
    committed: Height,
    disk_failed: bool,
    /// Whether the node was told that its disk has no room.
    disk_full: bool,
    /// The next height that the scrubber looks at.
    scrub: Height,
    /// Pending reads, with the simulator's id and their start time.
    reads: BTreeMap<u64, (u64, u64)>,
    /// Those that had waited for too long at the last tick.
    overdue: BTreeSet<u64>,
    /// When a stopping process ends at the latest.
    stops_at: Option<u64>,
}

impl SimProcess for Host {
    type Message = Frame;
    type Write = Write;
    type Image = Image;
    type Setup = Setup;

    fn blank(setup: &Setup, _slot: Slot) -> Image {
        Image::blank(&setup.founding.genesis.block())
    }

    fn apply(image: &mut Image, write: &Write) {
        image.apply(write);
    }

    fn damage(image: &mut Image, damage: DiskFault, at: Height) -> bool {
        image.damage(damage, at)
    }

    fn start(setup: &Setup, slot: Slot, image: &mut Image, now: Tick, entropy: &mut dyn Entropy) -> Self {
        image.cut_unreadable_end();
        let keys = Keyring::new(key_of(&setup.founding, slot), None);
        let node = setup.founding.genesis.membership().node(slot).unwrap().clone();
        let begins =
            load::LoadOptions { node: &node, keys: &keys, settings: setup.settings, watermark: image.watermark };
        let derived = Derived::clone(&image.derived);
        let engine = setup.engines.pick(entropy);
        let restart = load::read_with_engine(engine, image, derived.executed(), &begins, now, entropy).unwrap();
        let verified = Arc::new(SignatureCache::default());
        let inspector = MessageValidator::new(slot, Arc::clone(&verified), restart.base, restart.blocks.into_iter())
            .with_engine(engine)
            .with_cache_limit(setup.dose.remembered);
        setup.clients.borrow_mut().started(slot);
        let tip = image.links.last().unwrap().id.height;
        Self {
            setup: setup.clone(),
            node,
            now: now.0,
            wall: WallClock::default(),
            replica: Replica::new(restart.beginning),
            inspector,
            verified,
            chain_news: VecDeque::new(),
            derived,
            inspecting: Worker::new(),
            admitting: Worker::new(),
            executing: Worker::new(),
            fetching: Worker::new(),
            door: VecDeque::new(),
            actions: Vec::new(),
            writes: VecDeque::new(),
            written: 0,
            named: image.named(),
            durable: tip,
            tip,
            committed: Height::ZERO,
            disk_failed: false,
            disk_full: false,
            scrub: Height::ZERO,
            reads: BTreeMap::new(),
            overdue: BTreeSet::new(),
            stops_at: None,
        }
    }

    fn handle(
        &mut self,
        now: Tick,
        entropy: &mut dyn Entropy,
        disk: &Image,
        event: WorldEvent<Frame>,
        effects: &mut Effects,
    ) {
        self.now = now.0;
        self.wall.update(&self.setup, self.node.slot, now);
        // An assertion of the product is a violation like any other.
        let taken = catch_unwind(AssertUnwindSafe(|| self.take(entropy, disk, event, effects)));
        let verdict = taken.unwrap_or_else(|panic| violation("panic", text_of(panic.as_ref())));
        effects.extend(verdict.err().map(SimEffect::Broken));
    }

    fn status(&self) -> EngineStatus {
        self.replica.status()
    }

    fn chain(image: &Image) -> &[ChainLink] {
        &image.links
    }

    fn starts(image: &Image) -> u64 {
        image.starts
    }

    fn remembered_start(image: &Image, of: Slot) -> u64 {
        image.promises.get(&of).map_or(0, |promise| promise.start)
    }

    fn vote(image: &Image) -> VoteRecord {
        image.vote
    }

    fn claim(message: &Frame) -> DurabilityClaim {
        message.claim
    }

    fn engine_kind(&self) -> EngineKind {
        self.replica.engine_kind()
    }

    fn election_message(message: &Frame) -> Option<ElectionMessage> {
        match &*message.frame {
            AnyFrame::V1(PeerFrame::Engine(message)) => ElectionMessage::of(message),
            AnyFrame::V3(PeerFrameV3::Paxos(message)) => ElectionMessage::of_paxos(message),
            _ => None,
        }
    }

    fn clock(setup: &Setup, now: u64, healed: bool) {
        setup.clients.borrow_mut().clock(now, healed);
    }
}

impl Host {
    fn take(
        &mut self,
        entropy: &mut dyn Entropy,
        disk: &Image,
        event: WorldEvent<Frame>,
        effects: &mut Effects,
    ) -> InvariantResult {
        self.setup.clients.borrow_mut().seen(self.node.slot);
        let lets_flow = matches!(event, WorldEvent::Tick) || entropy.below(1000) >= self.setup.dose.busy;
        match event {
            WorldEvent::Tick => {
                self.look_for_overdue()?;
                self.scrub(entropy, disk, effects);
                self.tell(entropy, Event::Tick);
            }
            WorldEvent::PeerUp(peer, session) => self.inspecting.push((peer, FromPeer::Up(session))),
            WorldEvent::PeerDown(peer, session) => self.inspecting.push((peer, FromPeer::Down(session))),
            WorldEvent::Receive(from, session, message) => {
                self.inspecting.push((from, FromPeer::Frame(session, message.frame)));
            }
            WorldEvent::Written(number) => self.written(entropy, number),
            WorldEvent::WriteFailed(number) => self.write_failed(entropy, number, effects),
            WorldEvent::Submit(request) => self.setup.clients.borrow_mut().wish(request, self.node.slot),
            WorldEvent::Read(number) => {
                let call = self.setup.clients.borrow_mut().read(self.node.slot);
                self.reads.insert(call, (number, self.now));
                self.tell(entropy, Event::Read { ticket: Ticket(call) });
            }
            WorldEvent::Transfer(_) => {
                self.stops_at.get_or_insert(self.now + 1_500);
                self.tell(entropy, Event::Stop);
            }
            WorldEvent::DiskFull(full) => {
                self.disk_full = full;
                self.tell(entropy, Event::Space { enough: !full });
            }
            WorldEvent::Change(next) => {
                let ticket = Ticket(u64::MAX);
                let request = Box::new(self.request(disk, &next));
                self.tell(entropy, Event::Change { ticket, request });
            }
            // A replica sees to its certificates itself.
            WorldEvent::Wake | WorldEvent::Certify => {}
        }
        for delivery in self.setup.clients.borrow_mut().deliveries(self.node.slot) {
            self.door.push_back(Admission {
                bytes: delivery.bytes,
                origin: Origin::Client { key: self.setup.founding.client.public(), ticket: Ticket(delivery.call) },
            });
        }
        self.work(entropy, disk, lets_flow, effects)?;
        if self.stops_at.is_some_and(|until| self.now >= until || !self.replica.can_transfer_leadership()) {
            effects.push(SimEffect::Restart(1 + entropy.below(1_500)));
        }
        Ok(())
    }

    /// Returns the administrator's request for these voters, based on this node's membership. All other nodes become
    /// learners, because a removed node can never return to its slot.
    fn request(&self, disk: &Image, next: &Configuration) -> SignedRequest {
        let Ok(last) = StartupStorage::header(disk, disk.tip().height);
        let Ok(in_force) = disk.block(last.unwrap().membership);
        let in_force = in_force.unwrap();
        let mut membership = in_force.membership().unwrap().clone();
        membership.outgoing.clear();
        for node in &mut membership.nodes {
            let votes = next.voters.contains(&node.slot);
            node.role = if votes { NodeRole::Voter } else { NodeRole::Learner };
        }
        let mut nonce = [0; 16];
        nonce[..8].copy_from_slice(&self.now.to_le_bytes());
        let request = ChangeRequest {
            network: self.setup.founding.genesis.network_id(),
            nonce,
            expires_at: TimeMs(BEGIN_MS + self.now + 60_000),
            expected_height: in_force.header().height,
            expected_hash: in_force.hash(),
            membership,
        };
        let approval = SecretKey::from_seed(ADMINISTRATOR).sign(&request.hash());
        let approvals = vec![(development::ORGANISATION.to_owned(), approval)];
        SignedRequest { request, approvals }
    }

    /// Checks that reads time out: a read that is overdue at one tick must be gone at the next.
    fn look_for_overdue(&mut self) -> InvariantResult {
        let late = |since: u64| self.now.saturating_sub(since) >= READ_WAIT_MS;
        let late: BTreeSet<u64> =
            self.reads.iter().filter(|(_, (_, since))| late(*since)).map(|(call, _)| *call).collect();
        let before = std::mem::replace(&mut self.overdue, late);
        match self.overdue.intersection(&before).next() {
            Some(call) => {
                let since = self.reads[call].1;
                let slot = self.node.slot;
                let now = self.now;
                violation("answer", format!("read {call} waits at {slot} since {since}, it is {now}"))
            }
            None => Ok(()),
        }
    }

    /// Looks at one stored block.
    fn scrub(&mut self, entropy: &mut dyn Entropy, disk: &Image, effects: &mut Effects) {
        self.scrub = if self.scrub < self.tip { self.scrub.next() } else { Height::ZERO };
        self.report(entropy, disk, self.scrub, effects);
    }

    /// Reports the block at `height` to the replica if it is unreadable, and returns whether it is.
    fn report(&mut self, entropy: &mut dyn Entropy, disk: &Image, height: Height, effects: &mut Effects) -> bool {
        let Some((height, hash)) = disk.unreadable(height) else {
            return false;
        };
        effects.push(SimEffect::See(CoverageMark::DamageFound));
        self.tell(entropy, Event::Damaged { height, hash });
        true
    }

    /// Lets the threads and the replica go on until all of them wait for something.
    fn work(
        &mut self,
        entropy: &mut dyn Entropy,
        disk: &Image,
        lets_flow: bool,
        effects: &mut Effects,
    ) -> InvariantResult {
        let Ok(last) = StartupStorage::header(disk, disk.tip().height);
        let members_change = last.unwrap().membership > Height::ZERO;
        loop {
            // The oracle hears of the commit that settles a change before the leader ends the change upon it.
            if members_change {
                self.perform(disk, effects)?;
                if self.committed_more(effects) {
                    effects.push(SimEffect::Wake(0));
                    return Ok(());
                }
            }
            if lets_flow {
                let mut actions = std::mem::take(&mut self.actions);
                let (replica, mut moment) = self.moment(entropy);
                replica.advance(&mut moment, &mut actions);
                replica.sign(&mut actions);
                self.actions = actions;
            }
            self.perform(disk, effects)?;
            self.begin(entropy, disk, effects)?;
            if self.committed_more(effects) {
                // The oracle looks at the status that a commit was made in, so nothing else happens in this step.
                effects.push(SimEffect::Wake(0));
                return Ok(());
            }
            if !self.complete(entropy)? && self.actions.is_empty() {
                return Ok(());
            }
        }
    }

    fn moment<'a>(&'a mut self, entropy: &'a mut dyn Entropy) -> (&'a mut Replica, StepContext<'a>) {
        let moment = StepContext { now: Tick(self.now), wall: self.wall.now(), entropy };
        (&mut self.replica, moment)
    }

    fn tell(&mut self, entropy: &mut dyn Entropy, event: Event) {
        self.pass(entropy, Validated::Event(event));
    }

    fn pass(&mut self, entropy: &mut dyn Entropy, input: Validated) {
        let mut actions = std::mem::take(&mut self.actions);
        let (replica, mut moment) = self.moment(entropy);
        match input {
            Validated::Event(event) => replica.handle(&mut moment, event, &mut actions),
            Validated::FrameV3(from, session, frame) => {
                replica.on_frame_v3(&mut moment, from, session, frame, &mut actions);
            }
        }
        self.actions = actions;
    }

    fn written(&mut self, entropy: &mut dyn Entropy, number: PersistSeq) {
        while let Some(done) = self.writes.pop_front_if(|writing| writing.number <= number) {
            self.durable = done.tip;
            if let Some(seq) = done.seq {
                self.tell(entropy, Event::Persisted { seq });
            }
        }
    }

    fn write_failed(&mut self, entropy: &mut dyn Entropy, number: PersistSeq, effects: &mut Effects) {
        self.disk_failed = true;
        let failed = self.writes.iter().find(|writing| writing.number == number);
        match failed.and_then(|writing| writing.seq) {
            Some(seq) => self.tell(entropy, Event::PersistFailed { seq }),
            None => effects.push(SimEffect::Halt("what is derived could not be written".to_owned(), true)),
        }
    }

    /// Reports newly committed blocks to the simulator.
    fn committed_more(&mut self, effects: &mut Effects) -> bool {
        let commit = self.replica.status().commit;
        let more = commit.height > self.committed;
        if more {
            self.committed = commit.height;
            effects.push(SimEffect::Commit(commit));
        }
        more
    }

    /// Writes the derived data, like a memtable flush.
    fn flush(&mut self, effects: &mut Effects) {
        assert!(self.derived.digest_is_right(), "I19: the state digest is not that of the state");
        let write = Write::Derived(Rc::new(self.derived.clone()));
        self.write(None, write, true, effects);
    }

    fn write(&mut self, seq: Option<PersistSeq>, write: Write, sync: bool, effects: &mut Effects) {
        self.written += 1;
        let number = PersistSeq(self.written);
        let tip = self.tip;
        self.writes.push_back(Writing { number, seq, tip });
        effects.push(SimEffect::Write { seq: number, write, sync });
    }
}

fn key_of(founding: &Founding, slot: Slot) -> SecretKey {
    let mut keys = founding.keys.iter();
    keys.find(|key| slot_of(&founding.genesis, key) == slot).unwrap().clone()
}

/// What a panic says.
pub(crate) fn text_of(panic: &(dyn Any + Send)) -> String {
    let text = panic.downcast_ref::<String>().cloned();
    text.or_else(|| panic.downcast_ref::<&str>().map(|text| (*text).to_owned())).unwrap_or_default()
}
