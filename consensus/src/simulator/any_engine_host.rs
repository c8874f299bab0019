//! A simulated process that runs Raft or Paxos, so that a cluster can have either engine or both.

use quipu_crypto::hash::Hash;
use quipu_crypto::id::{Height, Slot};

use super::ballots::ElectionMessage;
use super::block::SimulatedBlock;
use super::engine_disk::EngineDisk;
pub use super::host::AnyHostMessage;
use super::host::{EngineSetup, Envelope, Host, HostEffects, HostMessage};
use super::process::{ChainLink, DiskFault, DurabilityClaim, ProcessEvent, SimProcess};
use crate::engine::{Engine, EngineKind, EngineStatus, Proposal};
use crate::input::{Entropy, Input, PaxosInput, Tick};
use crate::output::{LogOperation, Output, PaxosOutput, VoteRecord};
use crate::paxos::{BallotRules, Paxos};
use crate::paxos_message::PaxosMessage;
use crate::raft::Raft;

/// A simulated process that consists of either engine and a minimal host. With Raft, a seed gives the same run as with
/// [`super::engine_host::EngineHost`].
#[derive(Clone, Debug)]
pub struct AnyEngineHost<R>(Host<AnyEngine<R>>);

/// The configuration that all hosts of a simulated cluster share.
#[derive(Clone, Debug)]
pub struct AnyEngineSetup<R> {
    /// The settings that do not depend on the engine.
    pub host: EngineSetup<R>,
    /// Which engine each node runs.
    pub engines: EngineChoice,
}

/// Which engine each node of a simulated cluster runs.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub enum EngineChoice {
    /// All nodes run this engine.
    All(EngineKind),
    /// A node picks its engine at random each time that it starts.
    Mixed,
}

impl EngineChoice {
    /// The engine of a node that is starting.
    pub fn pick(self, entropy: &mut dyn Entropy) -> EngineKind {
        match self {
            Self::All(kind) => kind,
            Self::Mixed if entropy.below(2) == 0 => EngineKind::Raft,
            Self::Mixed => EngineKind::Paxos,
        }
    }
}

/// Either engine. Unlike a trait object it can be cloned and printed, which the model checker needs.
#[derive(Clone, Debug)]
enum AnyEngine<R> {
    Raft(Box<Raft<SimulatedBlock, R>>),
    Paxos(Box<Paxos<SimulatedBlock, R>>),
}

impl<R: BallotRules> AnyEngine<R> {
    fn get(&self) -> &dyn Engine<Block = SimulatedBlock> {
        match self {
            Self::Raft(engine) => engine.as_ref(),
            Self::Paxos(engine) => engine.as_ref(),
        }
    }

    fn get_mut(&mut self) -> &mut dyn Engine<Block = SimulatedBlock> {
        match self {
            Self::Raft(engine) => engine.as_mut(),
            Self::Paxos(engine) => engine.as_mut(),
        }
    }
}

impl<R: BallotRules> Engine for AnyEngine<R> {
    type Block = SimulatedBlock;

    fn step(
        &mut self,
        now: Tick,
        entropy: &mut dyn Entropy,
        input: Input<SimulatedBlock>,
        out: &mut Vec<Output<SimulatedBlock>>,
    ) {
        self.get_mut().step(now, entropy, input, out);
    }

    fn receive_paxos(
        &mut self,
        now: Tick,
        entropy: &mut dyn Entropy,
        input: PaxosInput<SimulatedBlock>,
        out: &mut Vec<Output<SimulatedBlock>>,
    ) {
        self.get_mut().receive_paxos(now, entropy, input, out);
    }

    fn take_paxos_outputs(&mut self) -> Vec<PaxosOutput<SimulatedBlock>> {
        self.get_mut().take_paxos_outputs()
    }

    fn kind(&self) -> EngineKind {
        self.get().kind()
    }

    fn status(&self) -> EngineStatus {
        self.get().status()
    }

    fn proposal(&self) -> Option<Proposal> {
        self.get().proposal()
    }

    fn block(&self, height: Height) -> Option<&SimulatedBlock> {
        self.get().block(height)
    }

    fn link_is_busy(&mut self, now: Tick, peer: Slot) {
        self.get_mut().link_is_busy(now, peer);
    }
}

impl Envelope for AnyHostMessage {
    fn from_paxos(message: PaxosMessage<SimulatedBlock>) -> Option<Self> {
        Some(Self::Paxos(message))
    }

    fn open(self) -> Self {
        self
    }
}

impl<R: BallotRules + Clone> SimProcess for AnyEngineHost<R> {
    type Message = AnyHostMessage;
    type Setup = AnyEngineSetup<R>;
    type Write = Vec<LogOperation<SimulatedBlock>>;
    type Image = EngineDisk;

    const RECOVERS_ONLY_IF_IT_FORGOT: bool = true;

    fn blank(_setup: &Self::Setup, _slot: Slot) -> EngineDisk {
        EngineDisk::blank()
    }

    fn start(setup: &Self::Setup, slot: Slot, disk: &mut EngineDisk, now: Tick, entropy: &mut dyn Entropy) -> Self {
        let settings = setup.host.settings;
        let rules = setup.host.rules.clone();
        Self(Host::start(&setup.host, slot, disk, |restored| {
            match setup.engines.pick(entropy) {
                // BFT needs a host that signs, and has its own in the tests.
                EngineKind::Raft | EngineKind::Bft => {
                    AnyEngine::Raft(Box::new(Raft::new(settings, restored, rules, now, entropy)))
                }
                EngineKind::Paxos => AnyEngine::Paxos(Box::new(Paxos::new(settings, restored, rules, now, entropy))),
            }
        }))
    }

    fn apply(disk: &mut EngineDisk, write: &Self::Write) {
        disk.write(write);
    }

    fn damage(disk: &mut EngineDisk, damage: DiskFault, at: Height) -> bool {
        disk.inject_fault(damage, at)
    }

    fn handle(
        &mut self,
        now: Tick,
        entropy: &mut dyn Entropy,
        disk: &EngineDisk,
        event: ProcessEvent<Self::Message>,
        effects: &mut HostEffects<Self::Message>,
    ) {
        self.0.handle(now, entropy, disk, event, effects);
    }

    fn status(&self) -> EngineStatus {
        self.0.engine.status()
    }

    fn chain(disk: &EngineDisk) -> &[ChainLink] {
        &disk.links
    }

    fn starts(disk: &EngineDisk) -> u64 {
        disk.starts
    }

    fn remembered_start(disk: &EngineDisk, peer: Slot) -> u64 {
        disk.peer_watermarks.get(&peer).map_or(0, |watermark| watermark.start)
    }

    fn digest(&self) -> Option<(Height, Hash)> {
        self.0.digest()
    }

    fn backlog(&self) -> u64 {
        self.0.backlog()
    }

    fn vote(disk: &EngineDisk) -> VoteRecord {
        disk.vote
    }

    fn claim(message: &Self::Message) -> DurabilityClaim {
        match message {
            AnyHostMessage::Shared(message) => message.claim(),
            AnyHostMessage::Paxos(message) => DurabilityClaim::of_paxos(message),
        }
    }

    fn engine_kind(&self) -> EngineKind {
        self.engine()
    }

    fn election_message(message: &Self::Message) -> Option<ElectionMessage> {
        match message {
            AnyHostMessage::Shared(HostMessage::Engine(message)) => ElectionMessage::of(message),
            AnyHostMessage::Shared(HostMessage::Signed(_)) => None,
            AnyHostMessage::Paxos(message) => ElectionMessage::of_paxos(message),
        }
    }
}

impl<R: BallotRules + Clone> AnyEngineHost<R> {
    /// The engine that this process runs.
    #[must_use]
    pub fn engine(&self) -> EngineKind {
        self.0.engine.kind()
    }

    /// Tells the engine that its link to `peer` is still transmitting a backlog.
    pub fn link_is_busy(&mut self, now: Tick, peer: Slot) {
        self.0.engine.link_is_busy(now, peer);
    }

    /// The height of the first block in the engine's memory.
    #[must_use]
    pub fn first_kept(&self) -> Option<Height> {
        self.0.first_kept()
    }

    /// The blocks on a disk, block 0 first.
    #[must_use]
    pub fn blocks(disk: &EngineDisk) -> &[SimulatedBlock] {
        &disk.blocks
    }
}
