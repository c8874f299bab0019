//! One node as a simulated process: the real event loop, with simulated threads for message validation, admission,
//! execution and log reads.
//!
//! The host makes no decisions. It turns the simulator's events into inputs of the loop, and the loop's work into the
//! simulator's effects.

#[path = "outputs.rs"]
mod outputs;
#[path = "threads.rs"]
mod threads;

use std::any::Any;
use std::cell::RefCell;
use std::collections::{BTreeMap, VecDeque};
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::rc::Rc;
use std::sync::mpsc;

use quipu_client::protocol::ResponseBody;
use quipu_consensus::bft_message::QuorumCertificate;
use quipu_consensus::engine::{EngineKind, EngineSettings, EngineStatus};
use quipu_consensus::input::{Entropy, PersistSeq, SessionId, Tick};
use quipu_consensus::output::VoteRecord;
use quipu_consensus::simulator::any_engine_host::EngineChoice;
use quipu_consensus::simulator::ballots::ElectionMessage;
use quipu_consensus::simulator::checkers::InvariantResult;
use quipu_consensus::simulator::coverage::CoverageMark;
use quipu_consensus::simulator::process::{ChainLink, DiskFault, DurabilityClaim, ProcessEvent, SimEffect, SimProcess};
use quipu_consensus::simulator::random::SimRng;
use quipu_crypto::id::{BlockId, Height, Slot};
use quipu_ledger::transaction::VerifiedTransaction;
use tokio::sync::oneshot;

use super::clients::Clients;
use super::derived::Derived;
use super::frame::Frame;
use super::image::{Image, Write};
use super::mutants::Mutant;
use super::operator::Operator;
use super::record::violation;
use super::signatures::DurableRecords;
use super::wall_clock::WallClock;
use super::worker::Worker;
use crate::inbox::{EventBatch, ExitReason, LoopEvent, LoopInput};
use crate::mempool::admission::AdmittedBatch;
use crate::network::{InboundEvent, InboundKind};
use crate::protocol::responder::Responder;
use crate::replica::{Event, ExecutedBlock};
use crate::start::load;
use crate::storage::executor::{ExecuteRequest, FetchRequest};
use crate::tests::genesis::Founding;
use crate::tests::node::{NodeOptions, TestNode};

/// Thread delays and clock errors of the nodes, sampled for each seed.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct Dose {
    /// The maximum time to validate a message, in ms. The following fields are the same for the other threads.
    pub(super) inspect_ms: u64,
    pub(super) admit_ms: u64,
    pub(super) execute_ms: u64,
    pub(super) fetch_ms: u64,
    /// Per mille of blocks at which the executor stalls.
    pub(super) stall: u64,
    /// Per mille of events that wait for further ones, so that the loop takes them as a batch.
    pub(super) busy: u64,
    /// Per mille of blocks after which derived data is written to disk.
    pub(super) flush: u64,
    /// How far wall clocks are off, ms.
    pub(super) wall_ms: u64,
    /// The error of one node's wall clock until the network is healed, in ms. It may be negative.
    pub(super) wrong_ms: i64,
    /// Whether, until the network is healed, one wall clock after the other is a day ahead for a few seconds.
    pub(super) clock_jumps: bool,
    /// The number of blocks in the message validator's cache.
    pub(super) remembered: usize,
}

/// What all nodes of a network share.
#[derive(Clone)]
pub(super) struct Setup {
    pub(super) founding: Rc<Founding>,
    pub(super) settings: EngineSettings,
    pub(super) engines: EngineChoice,
    pub(super) dose: Dose,
    pub(super) mutant: Option<Mutant>,
    pub(super) clients: Rc<RefCell<Clients>>,
    pub(super) operator: Rc<RefCell<Operator>>,
}

/// A transaction in the ingress queue.
struct Admission {
    bytes: Vec<u8>,
    source: Source,
}

#[derive(Clone, Copy)]
enum Source {
    /// A client's call.
    Client(u64),
    Peer(Slot, SessionId),
}

/// A transaction that has passed admission, or the response to one that has not.
type Admitted = (Source, Result<VerifiedTransaction, ResponseBody>);

/// A write in flight, with the simulator's sequence number and, if the replica requested it, the replica's.
struct Writing {
    number: PersistSeq,
    seq: Option<PersistSeq>,
    write: Write,
    /// The end of the log after it.
    tip: Height,
}

/// A linearizable read that has no response yet.
struct PendingRead {
    call: u64,
    /// The simulator's number of the read.
    number: u64,
    /// When the loop took it.
    since: Option<u64>,
    response: oneshot::Receiver<bool>,
}

/// A response to a client's call, or to the operator if there is no call.
type Response = (Option<u64>, ResponseBody);

type Effects = Vec<SimEffect<Frame, Write>>;

/// The node.
pub(super) struct Host {
    setup: Setup,
    slot: Slot,
    now: u64,
    wall: WallClock,
    node: TestNode,
    derived: Rc<RefCell<Derived>>,
    /// The inputs that wait for the loop's next iteration, without the admitted transactions.
    batch: EventBatch,
    admitted: VecDeque<AdmittedBatch>,
    inspecting: Worker<InboundEvent, Vec<LoopInput>>,
    admitting: Worker<Vec<Admission>, Vec<Admitted>>,
    executing: Worker<ExecuteRequest, ExecutedBlock>,
    fetching: Worker<FetchRequest, Event>,
    ingress: VecDeque<Admission>,
    responses: (mpsc::Sender<Response>, mpsc::Receiver<Response>),
    reads: Vec<PendingRead>,
    writes: VecDeque<Writing>,
    written: u64,
    /// Each block of the log, including writes in flight, with the height of its execution commitment.
    log: BTreeMap<Height, (BlockId, Height)>,
    /// The durable tip of the log.
    durable: Height,
    records: DurableRecords,
    /// Only with [`Mutant::LockOneWriteLate`]: the lock for the next write.
    late_lock: Option<QuorumCertificate>,
    /// The commit height that the simulator knows of.
    committed: Height,
    disk_failed: bool,
    /// Whether the node was told that its disk has no room.
    disk_full: bool,
    /// The next height that the scrubber looks at.
    scrub: Height,
    /// When the executor last reported the unreadable block that it waits for.
    reported_damage_at: Option<u64>,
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
        let mut clients = setup.clients.borrow_mut();
        clients.started(slot);
        clients.record.signatures.on_start(slot, image);
        let (node, keys) = setup.operator.borrow_mut().start_node(slot, image, clients.now);
        let options =
            load::LoadOptions { node: &node, keys: &keys, settings: setup.settings, watermark: image.watermark };
        let derived = Rc::new(RefCell::new(Derived::clone(&image.derived)));
        let engine = setup.engines.pick(entropy);
        let misread = setup.mutant.map(|mutant| mutant.misread(image));
        let storage = misread.as_ref().unwrap_or(image);
        let mut startup =
            load::read_with_engine(engine, storage, image.derived.executed(), &options, now, entropy).unwrap();
        if let Some(mutant) = setup.mutant {
            startup.beginning.engine = mutant.wrap(startup.beginning.engine);
        }
        let base = startup.base.id().height;
        let indexed = Rc::clone(&derived);
        let options = NodeOptions {
            now,
            entropy: Box::new(SimRng::new(entropy.below(u64::MAX))),
            index: Box::new(move |id| indexed.borrow().find(id)),
            governance: image.governance_at(base),
            cached_blocks: setup.dose.remembered,
        };
        Self {
            setup: setup.clone(),
            slot,
            now: now.0,
            wall: WallClock::default(),
            node: TestNode::start(startup, options),
            derived,
            batch: EventBatch::default(),
            admitted: VecDeque::new(),
            inspecting: Worker::new(),
            admitting: Worker::new(),
            executing: Worker::new(),
            fetching: Worker::new(),
            ingress: VecDeque::new(),
            responses: mpsc::channel(),
            reads: Vec::new(),
            writes: VecDeque::new(),
            written: 0,
            log: image.log(),
            durable: image.links.last().unwrap().id.height,
            records: DurableRecords::at_start(image, base),
            late_lock: None,
            committed: Height::ZERO,
            disk_failed: false,
            disk_full: false,
            scrub: Height::ZERO,
            reported_damage_at: None,
        }
    }

    fn handle(
        &mut self,
        now: Tick,
        entropy: &mut dyn Entropy,
        disk: &Image,
        event: ProcessEvent<Frame>,
        effects: &mut Effects,
    ) {
        self.now = now.0;
        self.wall.update(&self.setup, self.slot, now);
        self.node.environment().now = now;
        self.node.environment().wall = self.wall.now();
        // An assertion of the product is a violation like any other.
        let taken = catch_unwind(AssertUnwindSafe(|| self.take(entropy, disk, event, effects)));
        let verdict = taken.unwrap_or_else(|panic| violation("panic", text_of(panic.as_ref())));
        if let Err(violation) = verdict {
            // The simulator drops the effects that follow an exit.
            effects.retain(|effect| !matches!(effect, SimEffect::Restart(_) | SimEffect::Halt(..)));
            effects.push(SimEffect::Broken(violation));
        }
    }

    fn status(&self) -> EngineStatus {
        let mut status = self.node.replica().status();
        if self.is_bft() {
            // The oracle would take these for match indexes, but a BFT leader only repeats what its peers claim.
            status.peers.clear();
        }
        status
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
        message.claim()
    }

    fn engine_kind(&self) -> EngineKind {
        self.node.replica().engine_kind()
    }

    fn election_message(message: &Frame) -> Option<ElectionMessage> {
        message.election_message()
    }

    fn clock(setup: &Setup, now: u64, healed: bool) {
        setup.clients.borrow_mut().clock(now, healed);
    }
}

impl Host {
    fn is_bft(&self) -> bool {
        self.engine_kind() == EngineKind::Bft
    }

    fn take(
        &mut self,
        entropy: &mut dyn Entropy,
        disk: &Image,
        event: ProcessEvent<Frame>,
        effects: &mut Effects,
    ) -> InvariantResult {
        self.setup.clients.borrow_mut().seen(self.slot);
        let is_tick = matches!(event, ProcessEvent::Tick);
        let is_urgent = is_tick || matches!(event, ProcessEvent::WriteFailed(_) | ProcessEvent::DiskFull(_));
        match event {
            ProcessEvent::Tick => {
                self.scrub(disk, effects);
                if self.setup.operator.borrow().replaces_program(self.slot, self.setup.clients.borrow().now) {
                    self.batch.events.push(LoopEvent::Stop(ExitReason::Stopped));
                }
            }
            ProcessEvent::PeerUp(peer, session) => {
                let level = self.setup.operator.borrow().level_of(peer);
                self.node.environment().peer_levels.insert((peer, session), level);
                self.inspecting.push(InboundEvent { peer, session, kind: InboundKind::Up });
            }
            ProcessEvent::PeerDown(peer, session) => {
                self.inspecting.push(InboundEvent { peer, session, kind: InboundKind::Down });
            }
            ProcessEvent::Receive(from, session, frame) => {
                self.inspecting.push(InboundEvent::frame(from, session, Rc::unwrap_or_clone(frame.0)));
            }
            ProcessEvent::Written(number) => self.on_written(number),
            ProcessEvent::WriteFailed(number) => self.on_write_failed(number),
            ProcessEvent::Submit(request) => self.setup.clients.borrow_mut().wish(request, self.slot),
            ProcessEvent::Read(number) => {
                let call = self.setup.clients.borrow_mut().read(self.slot);
                let (reply, response) = oneshot::channel();
                self.reads.push(PendingRead { call, number, since: None, response });
                self.batch.events.push(LoopEvent::Read(reply));
            }
            ProcessEvent::Transfer(_) => self.batch.events.push(LoopEvent::Stop(ExitReason::Stopped)),
            ProcessEvent::DiskFull(is_full) => {
                // The inputs that are waiting may still append blocks.
                self.iterate(disk, false, effects)?;
                self.disk_full = is_full;
                self.batch.events.push(LoopEvent::Replica(Event::Space { enough: !is_full }));
            }
            ProcessEvent::Change(next) => {
                let now = self.setup.clients.borrow().now;
                let request = Box::new(self.setup.operator.borrow_mut().request_change(disk, &next, now));
                self.batch.events.push(LoopEvent::Change { request, reply: self.responder(None) });
            }
            // A replica sees to its certificates itself.
            ProcessEvent::Wake | ProcessEvent::Certify => {}
        }
        for delivery in self.setup.clients.borrow_mut().deliveries(self.slot) {
            self.ingress.push_back(Admission { bytes: delivery.bytes, source: Source::Client(delivery.call) });
        }
        self.run_threads(entropy, disk, effects)?;
        if is_urgent || entropy.below(1000) >= self.setup.dose.busy {
            self.run_loop(entropy, disk, is_tick, effects)?;
        }
        Ok(())
    }

    /// Lets the loop and the threads go on until all of them wait for something, or the loop exits.
    fn run_loop(
        &mut self,
        entropy: &mut dyn Entropy,
        disk: &Image,
        mut may_tick: bool,
        effects: &mut Effects,
    ) -> InvariantResult {
        while may_tick || self.has_input() {
            self.iterate(disk, std::mem::take(&mut may_tick), effects)?;
            if let Some(exit) = self.node.event_loop.poll_exit() {
                self.collect_responses(disk, effects)?;
                effects.push(match exit {
                    Ok(ExitReason::Stopped) => SimEffect::Restart(1 + entropy.below(1_500)),
                    Ok(ExitReason::BeginsAgain) => SimEffect::Restart(1 + entropy.below(100)),
                    Err(reason) => SimEffect::Halt(reason, self.disk_failed),
                });
                break;
            }
            self.run_threads(entropy, disk, effects)?;
        }
        Ok(())
    }

    fn has_input(&self) -> bool {
        let has_transactions = !self.admitted.is_empty() && self.node.event_loop.can_accept_transactions();
        has_transactions || !self.batch.events.is_empty() || !self.batch.inputs.is_empty()
    }

    /// Gives the loop the inputs that are waiting, and carries out what it asks for.
    fn iterate(&mut self, disk: &Image, may_tick: bool, effects: &mut Effects) -> InvariantResult {
        let mut batch = std::mem::take(&mut self.batch);
        batch.admitted = self.admitted.pop_front_if(|_| self.node.event_loop.can_accept_transactions());
        for read in &mut self.reads {
            read.since.get_or_insert(self.now);
        }
        self.node.event_loop.iterate(batch, may_tick);
        self.perform_work(disk, effects)
    }

    fn responder(&self, call: Option<u64>) -> Responder {
        let responses = self.responses.0.clone();
        // After a crash, nothing receives the response.
        Responder::new(move |body| drop(responses.send((call, body))))
    }

    /// Looks at one stored block.
    fn scrub(&mut self, disk: &Image, effects: &mut Effects) {
        self.scrub = if self.scrub < self.tip() { self.scrub.next() } else { Height::ZERO };
        self.report_damage(disk, self.scrub, effects);
    }

    /// Reports the block at `height` to the replica if it is unreadable, and returns whether it is.
    fn report_damage(&mut self, disk: &Image, height: Height, effects: &mut Effects) -> bool {
        let Some((height, hash)) = disk.unreadable(height) else {
            return false;
        };
        effects.push(SimEffect::See(CoverageMark::DamageFound));
        self.batch.events.push(LoopEvent::Replica(Event::Damaged { height, hash }));
        true
    }

    /// The end of the log, including writes in flight.
    fn tip(&self) -> Height {
        *self.log.keys().next_back().unwrap()
    }

    fn on_written(&mut self, number: PersistSeq) {
        while let Some(done) = self.writes.pop_front_if(|writing| writing.number <= number) {
            self.durable = done.tip;
            self.records.on_written(&done.write);
            self.batch.inputs.extend(done.seq.map(|seq| (Event::Persisted { seq }.into(), None)));
        }
    }

    fn on_write_failed(&mut self, number: PersistSeq) {
        self.disk_failed = true;
        let failed = self.writes.iter().find(|writing| writing.number == number);
        self.batch.events.push(match failed.and_then(|writing| writing.seq) {
            Some(seq) => LoopEvent::Replica(Event::PersistFailed { seq }),
            None => LoopEvent::Broken("a certificate or derived data could not be written".to_owned()),
        });
    }

    fn write(&mut self, seq: Option<PersistSeq>, write: Write, sync: bool, effects: &mut Effects) {
        self.written += 1;
        let number = PersistSeq(self.written);
        self.writes.push_back(Writing { number, seq, write: write.clone(), tip: self.tip() });
        effects.push(SimEffect::Write { seq: number, write, sync });
    }
}

/// What a panic says.
pub(super) fn text_of(panic: &(dyn Any + Send)) -> String {
    let text = panic.downcast_ref::<String>().cloned();
    text.or_else(|| panic.downcast_ref::<&str>().map(|text| (*text).to_owned())).unwrap_or_default()
}
