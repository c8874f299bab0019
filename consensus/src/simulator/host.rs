//! A minimal but complete host for the engine, which also serves as an example. It proposes, loads, executes and scrubs
//! blocks.
//!
//! It does exactly what the crate documentation requires of a host. The simulator around it provides the sessions and
//! the fsyncs, and holds each message until its write is durable.

use std::collections::BTreeMap;

use quipu_crypto::hash::{Context, Hash};
use quipu_crypto::id::{BlockId, Height, Incarnation, Slot};

use super::block::SimulatedBlock;
use super::certificates::{SimCertificates, SimCommitStatement};
use super::contracts::{EngineContracts, StepInput};
use super::coverage::CoverageMark;
use super::engine_disk::{EngineDisk, SimFetchRequest, height_index};
use super::process::{DurabilityClaim, ProcessEvent, SimEffect};
use crate::block::Configuration;
use crate::engine::{Engine, EngineSettings, RestoredState};
use crate::input::{Entropy, Input, PaxosInput, PersistSeq, ReadTicket, SessionId, Tick};
use crate::message::{ExecutionReport, Message};
use crate::output::{Halt, LogOperation, Output, PaxosOutput};
use crate::paxos_message::PaxosMessage;

/// A simulated process that consists of an engine and a minimal host.
#[derive(Clone, Debug)]
pub(super) struct Host<E> {
    pub(super) engine: E,
    /// Client requests that have not been proposed yet.
    waiting: Vec<u64>,
    /// The requests that this node has proposed, by block height.
    proposed: BTreeMap<Height, (BlockId, u64)>,
    /// The send window in bytes, used to count oversized blocks for coverage.
    window_bytes: u64,
    large_one_of: u64,
    committed: Height,
    executed: Height,
    /// The state digest at the executed height.
    state: Hash,
    pending_fetches: Vec<SimFetchRequest>,
    contracts: EngineContracts,
    certificates: SimCertificates,
    /// The latest session with each peer.
    sessions: BTreeMap<Slot, SessionId>,
    /// The genesis configuration.
    genesis_configuration: Configuration,
    /// The height that the scrubber checked last.
    scrub: Height,
    halted: bool,
}

/// The configuration that all hosts of a simulated cluster share.
#[derive(Clone, Debug)]
pub struct EngineSetup<R> {
    /// The timeouts and limits of every engine.
    pub settings: EngineSettings,
    /// The rules of every engine: the production rules or a mutant.
    pub rules: R,
    /// The genesis configuration.
    pub configuration: Configuration,
    /// One in this many blocks may be larger than the send window. Zero disables large blocks.
    pub large_one_of: u64,
}

/// A message between simulated hosts.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum HostMessage {
    /// A message for the receiver's engine.
    Engine(Message<SimulatedBlock>),
    /// The sender's commit signature.
    Signed(SimCommitStatement),
}

impl HostMessage {
    /// What this message asserts about its sender's disk.
    pub(super) const fn claim(&self) -> DurabilityClaim {
        match self {
            Self::Engine(message) => DurabilityClaim::of(message),
            Self::Signed(statement) => DurabilityClaim::Signed(statement.view, statement.block),
        }
    }
}

impl From<Message<SimulatedBlock>> for HostMessage {
    fn from(message: Message<SimulatedBlock>) -> Self {
        Self::Engine(message)
    }
}

/// The type of the messages between simulated hosts, which may or may not include Paxos messages.
pub(super) trait Envelope: From<HostMessage> + Clone {
    /// Wraps a Paxos message. Returns `None` if this type has none.
    fn from_paxos(message: PaxosMessage<SimulatedBlock>) -> Option<Self>;

    /// Returns the message inside.
    fn open(self) -> AnyHostMessage;
}

/// A message between simulated hosts that run either engine.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub enum AnyHostMessage {
    /// A message that both engines use.
    Shared(HostMessage),
    /// A message that a Raft engine ignores.
    Paxos(PaxosMessage<SimulatedBlock>),
}

impl From<HostMessage> for AnyHostMessage {
    fn from(message: HostMessage) -> Self {
        Self::Shared(message)
    }
}

impl From<Message<SimulatedBlock>> for AnyHostMessage {
    fn from(message: Message<SimulatedBlock>) -> Self {
        Self::Shared(message.into())
    }
}

pub(super) type HostEffects<M> = Vec<SimEffect<M, Vec<LogOperation<SimulatedBlock>>>>;

impl<E: Engine<Block = SimulatedBlock>> Host<E> {
    /// Starts a process on `disk`, with the engine that `build` creates from the stored state.
    pub(super) fn start<R>(
        setup: &EngineSetup<R>,
        slot: Slot,
        disk: &mut EngineDisk,
        build: impl FnOnce(RestoredState<SimulatedBlock>) -> E,
    ) -> Self {
        let base = disk.links.get(height_index(disk.commit_hint)).map_or(BlockId::default(), |link| link.id);
        let mut blocks = Vec::new();
        let mut height = base.height.next();
        while let Some(block) = disk.read(height) {
            blocks.push(block.clone());
            height = height.next();
        }
        // An unreadable block above the commit hint is truncated and treated as lost, regardless of the watermark.
        disk.truncate_corrupt_tail(height);
        let mut terms = Vec::new();
        for id in disk.links.iter().map(|link| link.id) {
            if terms.last().is_none_or(|(term, _)| *term < id.term) {
                terms.push((id.term, id.height));
            }
        }
        let mut configuration = (Height::ZERO, setup.configuration.clone());
        let mut retired = None;
        for link in disk.links.iter().filter(|link| link.id.height <= base.height) {
            if let Some(next) = &link.configuration {
                let removed = configuration.1.contains(slot).then_some(link.id.height);
                retired = removed.or(retired).filter(|_| !next.contains(slot));
                configuration = (link.id.height, next.clone());
            }
        }
        let restored = RestoredState {
            slot,
            incarnation: Incarnation::default(),
            starts: disk.starts,
            vote: disk.vote,
            terms,
            base,
            blocks,
            commit_hint: disk.commit_hint,
            configuration,
            promises: disk.peer_watermarks.clone(),
            watermark: disk.watermark,
            recovering: disk.recovering,
            signed: disk.signed,
            retired,
        };
        let engine = build(restored);
        Self {
            contracts: EngineContracts::new(setup.settings, engine.status(), disk, &setup.configuration),
            engine,
            waiting: Vec::new(),
            proposed: BTreeMap::new(),
            committed: disk.commit_hint,
            executed: disk.commit_hint,
            state: Hash::ZERO,
            window_bytes: setup.settings.window_bytes,
            large_one_of: setup.large_one_of,
            pending_fetches: Vec::new(),
            certificates: SimCertificates::default(),
            sessions: BTreeMap::new(),
            genesis_configuration: setup.configuration.clone(),
            scrub: Height::ZERO,
            halted: false,
        }
    }

    pub(super) fn handle<M: Envelope>(
        &mut self,
        now: Tick,
        entropy: &mut dyn Entropy,
        disk: &EngineDisk,
        event: ProcessEvent<M>,
        effects: &mut HostEffects<M>,
    ) {
        if self.halted {
            return;
        }
        self.contracts.on_event(&event);
        self.on_host_event(&event);
        let mut inputs: Vec<Input<SimulatedBlock>> = Vec::new();
        let mut paxos_input = None;
        for fetch in std::mem::take(&mut self.pending_fetches) {
            disk.serve_fetch(fetch, &mut inputs);
        }
        if matches!(event, ProcessEvent::Tick) {
            self.scrub(disk, &mut inputs);
        }
        inputs.extend(match event {
            ProcessEvent::Tick => Some(Input::Tick),
            ProcessEvent::PeerUp(peer, session) => Some(Input::PeerUp { peer, session }),
            ProcessEvent::PeerDown(peer, session) => Some(Input::PeerDown { peer, session }),
            ProcessEvent::Receive(from, session, message) => match message.open() {
                AnyHostMessage::Shared(HostMessage::Engine(message)) => Some(Input::Receive { from, session, message }),
                AnyHostMessage::Shared(HostMessage::Signed(statement)) => {
                    self.certificates.add_signature(from, statement);
                    None
                }
                AnyHostMessage::Paxos(message) => {
                    paxos_input = Some(PaxosInput { from, session, message });
                    None
                }
            },
            ProcessEvent::Written(seq) => Some(Input::Persisted { seq }),
            ProcessEvent::WriteFailed(seq) => Some(Input::PersistFailed { seq }),
            ProcessEvent::Read(ticket) => Some(Input::Read { ticket: ReadTicket(ticket) }),
            ProcessEvent::Transfer(to) => Some(Input::Transfer { to }),
            ProcessEvent::DiskFull(full) => Some(Input::MayAppend(!full)),
            ProcessEvent::Certify => Some(Input::Certify),
            ProcessEvent::Wake | ProcessEvent::Change(_) => None,
            ProcessEvent::Submit(request) => {
                self.waiting.push(request);
                None
            }
        });
        for input in inputs {
            self.step(now, entropy, input, effects);
        }
        if let Some(input) = paxos_input {
            self.step_paxos(now, entropy, input, effects);
        }
        if let Some(height) = self.certificates.take_certified_height(disk, &self.genesis_configuration) {
            effects.push(SimEffect::See(CoverageMark::Certified));
            self.step(now, entropy, Input::Certified { height }, effects);
        }
        self.execute(now, entropy, disk, effects);
        self.propose(now, entropy, disk, effects);
        if !self.halted {
            let violation = self.contracts.first_violation();
            effects.extend(violation.map(SimEffect::Broken));
        }
    }

    /// The executed height and the state digest there, if known.
    pub(super) fn digest(&self) -> Option<(Height, Hash)> {
        (self.state != Hash::ZERO).then_some((self.executed, self.state))
    }

    /// The number of requests and fetches that are queued in memory.
    pub(super) fn backlog(&self) -> u64 {
        let count = self.proposed.len().saturating_add(self.waiting.len());
        u64::try_from(count.saturating_add(self.pending_fetches.len())).unwrap_or(u64::MAX)
    }

    /// The height of the first block in the engine's memory.
    pub(super) fn first_kept(&self) -> Option<Height> {
        let heights = (1..=self.engine.status().tip.height.get()).map(Height);
        heights.into_iter().find(|height| self.engine.block(*height).is_some())
    }

    /// Handles the part of an event that concerns the host and not the engine.
    fn on_host_event<M>(&mut self, event: &ProcessEvent<M>) {
        let own_slot = self.engine.status().slot;
        match event {
            ProcessEvent::PeerUp(peer, session) => _ = self.sessions.insert(*peer, *session),
            ProcessEvent::Written(seq) => self.certificates.on_written(own_slot, *seq),
            ProcessEvent::Change(next) => self.certificates.request_change(next.clone()),
            _ => {}
        }
    }

    fn step<M: Envelope>(
        &mut self,
        now: Tick,
        entropy: &mut dyn Entropy,
        input: Input<SimulatedBlock>,
        effects: &mut HostEffects<M>,
    ) {
        if matches!(input, Input::Damaged { .. }) {
            effects.push(SimEffect::See(CoverageMark::DamageFound));
        }
        let cause = self.contracts.on_input(&input, &self.engine);
        let mut outputs = Vec::new();
        self.engine.step(now, entropy, input, &mut outputs);
        self.finish_step(now, &cause, outputs, effects);
    }

    fn step_paxos<M: Envelope>(
        &mut self,
        now: Tick,
        entropy: &mut dyn Entropy,
        input: PaxosInput<SimulatedBlock>,
        effects: &mut HostEffects<M>,
    ) {
        let cause = self.contracts.on_paxos_input(&input);
        let mut outputs = Vec::new();
        self.engine.receive_paxos(now, entropy, input, &mut outputs);
        self.finish_step(now, &cause, outputs, effects);
    }

    /// Checks the outputs of a step, and carries them out.
    fn finish_step<M: Envelope>(
        &mut self,
        now: Tick,
        cause: &StepInput,
        outputs: Vec<Output<SimulatedBlock>>,
        effects: &mut HostEffects<M>,
    ) {
        let paxos_outputs = self.engine.take_paxos_outputs();
        self.contracts.on_step(now, cause, &outputs, &paxos_outputs, &self.engine);
        for output in outputs {
            self.on_engine_output(output, effects);
        }
        for PaxosOutput { to, session, message, after, .. } in paxos_outputs {
            effects.extend(M::from_paxos(message).map(|message| SimEffect::Send { to, session, message, after }));
        }
    }

    fn on_engine_output<M: Envelope>(&mut self, output: Output<SimulatedBlock>, effects: &mut HostEffects<M>) {
        match output {
            Output::Persist { seq, operations, sync } => {
                if operations.iter().any(|operation| matches!(operation, LogOperation::Restore(_))) {
                    effects.push(SimEffect::See(CoverageMark::Repaired));
                }
                let write = operations;
                effects.push(SimEffect::Write { seq, write, sync });
            }
            Output::Send { to, session, message, after, .. } => {
                let message = HostMessage::Engine(message).into();
                effects.push(SimEffect::Send { to, session, message, after });
            }
            Output::Sign { view, block, membership, after } => {
                let statement = SimCommitStatement { view, block, membership };
                self.sign(statement, after, effects);
            }
            Output::Commit { upto } => self.commit(upto, effects),
            Output::Fetch { fetch, first, last, max_bytes } => {
                effects.push(SimEffect::See(CoverageMark::Fetched));
                self.pending_fetches.push(SimFetchRequest { fetch, first, last, max_bytes });
            }
            Output::ReadReady { ticket, height } => effects.push(SimEffect::ReadReady(ticket.0, height)),
            Output::Truncated { from } => self.proposed.retain(|height, _| *height < from),
            Output::ReadLost { .. } => effects.push(SimEffect::See(CoverageMark::ReadLost)),
            Output::Evidence(_) => effects.push(SimEffect::See(CoverageMark::Evidence)),
            Output::Role(_) => {}
            Output::Halt(halt) => {
                self.halted = true;
                effects.push(SimEffect::Halt(halt.to_string(), halt == Halt::WriteFailed));
            }
        }
    }

    /// Sends a commit signature to all peers, and counts it locally.
    fn sign<M: Envelope>(
        &mut self,
        statement: SimCommitStatement,
        after: Option<PersistSeq>,
        effects: &mut HostEffects<M>,
    ) {
        let message = M::from(HostMessage::Signed(statement));
        effects.extend(self.sessions.iter().map(|(to, session)| SimEffect::Send {
            to: *to,
            session: *session,
            message: message.clone(),
            after,
        }));
        self.certificates.sign(self.engine.status().slot, after, statement);
    }

    fn commit<M>(&mut self, upto: BlockId, effects: &mut HostEffects<M>) {
        effects.push(SimEffect::Commit(upto));
        self.committed = self.committed.max(upto.height);
        while let Some(entry) = self.proposed.first_entry().filter(|entry| *entry.key() <= upto.height) {
            // Truncated proposals have already been removed (`Output::Truncated`).
            let (id, request) = entry.remove();
            effects.push(SimEffect::Acknowledge(request, id));
        }
    }

    /// Executes the blocks that are committed and locally durable, and reports the new height. Stops at an unreadable
    /// block.
    fn execute<M: Envelope>(
        &mut self,
        now: Tick,
        entropy: &mut dyn Entropy,
        disk: &EngineDisk,
        effects: &mut HostEffects<M>,
    ) {
        let upto = self.committed.min(self.engine.status().durable.height);
        let before = self.executed;
        while self.executed < upto {
            let next = self.executed.next();
            let Some(block) = self.engine.block(next).or_else(|| disk.read(next)) else {
                if let Some(corruption) = disk.corruption_report(next) {
                    self.step(now, entropy, corruption, effects);
                }
                break;
            };
            if block.size > self.window_bytes {
                effects.push(SimEffect::See(CoverageMark::LargeBlock));
            }
            if next == upto {
                let content = [block.previous.as_bytes().as_slice(), &block.payload.to_le_bytes()];
                self.state = Hash::of(Context::Header, &content);
            }
            self.executed = next;
        }
        if self.executed < upto {
            self.state = Hash::ZERO;
        }
        if self.executed > before {
            let report = ExecutionReport { height: self.executed, digest: Hash::ZERO };
            self.step(now, entropy, Input::Executed { report }, effects);
        }
    }

    /// Checks one stored block per tick, to find corruption before a reader does.
    fn scrub(&mut self, disk: &EngineDisk, inputs: &mut Vec<Input<SimulatedBlock>>) {
        self.scrub = if self.scrub < disk.tip() { self.scrub.next() } else { Height::ZERO };
        if disk.read(self.scrub).is_none() {
            inputs.extend(disk.corruption_report(self.scrub));
        }
    }

    /// Proposes blocks: the opening block first, then any membership change, then one block per client request.
    fn propose<M: Envelope>(
        &mut self,
        now: Tick,
        entropy: &mut dyn Entropy,
        disk: &EngineDisk,
        effects: &mut HostEffects<M>,
    ) {
        while let Some(proposal) = self.engine.proposal() {
            self.contracts.on_proposal(&proposal);
            // Pretend that the peers' clients wait for each opening block and for every second request.
            let mut awaited = proposal.opening;
            let block = if proposal.opening {
                SimulatedBlock::opening(proposal.parent, proposal.term)
            } else if let Some(next) =
                self.certificates.next_configuration(&proposal, disk, &self.genesis_configuration)
            {
                let begins = next.is_joint();
                effects.push(SimEffect::See(if begins {
                    CoverageMark::ChangeBegun
                } else {
                    CoverageMark::ChangeEnded
                }));
                SimulatedBlock::membership(proposal.parent, proposal.term, next)
            } else {
                let Some(request) = self.waiting.pop() else { return };
                awaited = request % 2 == 1;
                // Most blocks fit into one message, and a few exceed the send window.
                let large = self.large_one_of > 0 && entropy.below(self.large_one_of) == 0;
                let max_size = if large { 5000 } else { 400 };
                let size = 1_u64.saturating_add(entropy.below(max_size));
                let block = SimulatedBlock::child(proposal.parent, proposal.term, size, request);
                self.proposed.insert(block.id.height, (block.id, request));
                block
            };
            let awaited_by = self.sessions.keys().copied().filter(|_| awaited).collect();
            self.step(now, entropy, Input::Propose { block, awaited_by }, effects);
        }
        // Requests that cannot be proposed now are rejected, and their clients do not retry here.
        self.waiting.clear();
    }
}
