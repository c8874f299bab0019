//! Contract checks of a single engine: which outputs are allowed, given its inputs and its earlier outputs.
//!
//! They cover rules that the cluster-wide oracle cannot see, and hold even if peers send arbitrary messages. They only
//! observe, and so do not affect the engine. The codes that they report are defined in `docs/consensus.md`, "Codes".

mod ballots;
mod downloads;
mod io;
mod leader;
mod responses;
mod startup;
mod storage;
mod votes;

use std::collections::BTreeMap;
use std::fmt;

use quipu_crypto::id::{BlockId, Height, Slot, Term};

use super::block::SimulatedBlock;
use super::checkers::{InvariantResult, Violation};
use super::engine_disk::EngineDisk;
use super::process::ProcessEvent;
use crate::block::{Block, Configuration};
use crate::engine::{Engine, EngineSettings, EngineStatus, Proposal};
use crate::input::{Input, PaxosInput, SessionId, Tick};
use crate::message::{AppendRejection, Message, TimeoutNow, VoteRequest};
use crate::output::{LogOperation, Output, PaxosOutput};
use crate::paxos_message::{HeartbeatReply, PaxosMessage};

/// The contract checks for one process, with the history that they need.
#[derive(Clone)]
pub(super) struct EngineContracts {
    settings: EngineSettings,
    /// The configurations in the engine's log. The last is in effect.
    members: Vec<(Height, Configuration)>,
    /// The current session of each peer.
    sessions: BTreeMap<Slot, SessionId>,
    /// The nonce in the engine's last `Hello`, which identifies this process.
    nonce: Option<u64>,
    /// Whether the engine has taken a step. The first step also outputs the writes staged at startup.
    has_stepped: bool,
    /// The engine's status after the last step.
    status: EngineStatus,
    io: io::IoContract,
    votes: votes::VotingContract,
    startup: startup::StartupContract,
    leader: leader::LeaderContract,
    storage: storage::StorageContract,
    ballots: ballots::BallotContract,
    downloads: downloads::DownloadContract,
    /// The first violation found.
    first_violation: Option<Violation>,
}

/// Omits the state that only observes the engine. The model checker compares hosts by their `Debug` output, and must
/// not distinguish two that behave identically.
impl fmt::Debug for EngineContracts {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.io.fmt(out)
    }
}

/// A summary of a step's input, as far as the checks need it.
#[derive(Clone, Debug)]
pub(super) enum StepInput {
    Tick,
    /// An input that must have no effect, with the code of the rule that requires this.
    Void(&'static str),
    Append(AppendSummary),
    Accepted(Slot, Term),
    /// A rejection, and whether the engine has the tip that it reports.
    Rejected(Slot, AppendRejection, bool),
    /// A request for a vote, a pre-vote or a promise.
    Request(Slot, VoteRequest),
    PreVoteGranted(Slot),
    Order(Slot, TimeoutNow),
    HeartbeatReply(Slot, HeartbeatReply),
    /// A request for a piece of the chain that ends with this block.
    PieceRequest(BlockId),
    /// A piece of the chain that ends with this block.
    Piece(Slot, BlockId),
    /// Blocks were loaded from the store.
    Loaded,
    /// A `Welcome` for this process, and whether its sender is active.
    Welcome(Slot, bool),
    Other,
}

/// A summary of an `Append`, without its blocks.
#[derive(Clone, Debug)]
pub(super) struct AppendSummary {
    from: Slot,
    term: Term,
    previous: BlockId,
    last: BlockId,
    /// The block in the engine's memory at the height of `previous`.
    held: Option<BlockId>,
}

/// One step of an engine.
struct EngineStep<'a> {
    now: Tick,
    settings: &'a EngineSettings,
    cause: &'a StepInput,
    first: bool,
    before: &'a EngineStatus,
    after: &'a EngineStatus,
    outputs: &'a [Output<SimulatedBlock>],
    paxos_outputs: &'a [PaxosOutput<SimulatedBlock>],
    members: &'a Configuration,
    sessions: &'a BTreeMap<Slot, SessionId>,
}

impl EngineStep<'_> {
    /// The log operations that the step writes, in order.
    fn log_operations(&self) -> impl Iterator<Item = &LogOperation<SimulatedBlock>> {
        let writes = self.outputs.iter().filter_map(|output| match output {
            Output::Persist { operations, .. } => Some(operations),
            _ => None,
        });
        writes.flatten()
    }

    /// The messages that the step sends, with their receivers.
    fn sent_messages(&self) -> impl Iterator<Item = (Slot, &Message<SimulatedBlock>)> {
        self.outputs.iter().filter_map(|output| match output {
            Output::Send { to, message, .. } => Some((*to, message)),
            _ => None,
        })
    }
}

impl EngineContracts {
    /// Creates the checks for a process that starts on `disk`.
    pub(super) fn new(
        settings: EngineSettings,
        status: EngineStatus,
        disk: &EngineDisk,
        genesis: &Configuration,
    ) -> Self {
        let mut members = vec![(Height::ZERO, genesis.clone())];
        for link in &disk.links {
            members.extend(link.configuration.clone().map(|configuration| (link.id.height, configuration)));
        }
        Self {
            settings,
            members,
            sessions: BTreeMap::new(),
            nonce: None,
            has_stepped: false,
            status,
            io: io::IoContract::default(),
            votes: votes::VotingContract::default(),
            startup: startup::StartupContract::new(disk.recovering.is_some()),
            leader: leader::LeaderContract::default(),
            storage: storage::StorageContract::new(disk.signed),
            ballots: ballots::BallotContract::default(),
            downloads: downloads::DownloadContract::new(disk.links.iter().map(|link| link.id).collect()),
            first_violation: None,
        }
    }

    /// Records an event before the host processes it.
    pub(super) fn on_event<M>(&mut self, event: &ProcessEvent<M>) {
        self.io.on_event(event);
    }

    /// Checks a proposal that the engine offers.
    pub(super) fn on_proposal(&mut self, proposal: &Proposal) {
        let result = self.io.check_proposal(proposal);
        self.record_result(result);
    }

    /// Records and summarises an input before the engine receives it.
    pub(super) fn on_input(
        &mut self,
        input: &Input<SimulatedBlock>,
        engine: &impl Engine<Block = SimulatedBlock>,
    ) -> StepInput {
        let id = |height| engine.block(height).map(Block::id);
        match input {
            Input::Tick => StepInput::Tick,
            Input::PeerUp { peer, session } => {
                let current = self.sessions.entry(*peer).or_insert(*session);
                *current = (*current).max(*session);
                StepInput::Other
            }
            Input::PeerDown { peer, session } => {
                self.sessions.retain(|slot, current| slot != peer || current != session);
                StepInput::Other
            }
            Input::Loaded { blocks, .. } => {
                self.io.record_block_sizes(blocks);
                StepInput::Loaded
            }
            Input::Damaged { height, hash } => {
                self.storage.record_corruption(*height, *hash);
                StepInput::Other
            }
            Input::Receive { from, session, .. } if self.sessions.get(from) != Some(session) => StepInput::Void("H-9"),
            Input::Receive { from, message, .. } => match message {
                Message::Append(append) => StepInput::Append(AppendSummary {
                    from: *from,
                    term: append.term,
                    previous: append.previous,
                    last: append.blocks.last().map_or(append.previous, Block::id),
                    held: id(append.previous.height),
                }),
                Message::Accepted(ack) => StepInput::Accepted(*from, ack.term),
                Message::Rejected(rejection) => {
                    let has_tip = id(rejection.tip.height) == Some(rejection.tip);
                    StepInput::Rejected(*from, rejection.clone(), has_tip)
                }
                Message::PreVote(request) | Message::RequestVote(request) => StepInput::Request(*from, request.clone()),
                Message::PreVoteAnswer(response) if response.granted => StepInput::PreVoteGranted(*from),
                Message::TimeoutNow(timeout_now) => StepInput::Order(*from, timeout_now.clone()),
                Message::Welcome(welcome) if Some(welcome.nonce) != self.nonce => StepInput::Void("D-10"),
                Message::Welcome(welcome) => StepInput::Welcome(*from, welcome.takes_part),
                _ => StepInput::Other,
            },
            _ => StepInput::Other,
        }
    }

    /// Summarises a Paxos message before the engine receives it.
    pub(super) fn on_paxos_input(&self, input: &PaxosInput<SimulatedBlock>) -> StepInput {
        match &input.message {
            _ if self.sessions.get(&input.from) != Some(&input.session) => StepInput::Void("H-9"),
            PaxosMessage::Prepare(request) => StepInput::Request(input.from, request.clone()),
            PaxosMessage::HeartbeatReply(reply) => StepInput::HeartbeatReply(input.from, *reply),
            PaxosMessage::SuffixRequest(request) => StepInput::PieceRequest(request.target),
            PaxosMessage::Suffix(suffix) => StepInput::Piece(input.from, suffix.target),
            PaxosMessage::RelayedWelcome { origin, responder, welcome } if *origin == self.status.slot => {
                if Some(welcome.nonce) == self.nonce {
                    StepInput::Welcome(*responder, welcome.takes_part)
                } else {
                    StepInput::Void("D-10")
                }
            }
            _ => StepInput::Other,
        }
    }

    /// Checks a step that `engine` has completed.
    pub(super) fn on_step(
        &mut self,
        now: Tick,
        cause: &StepInput,
        outputs: &[Output<SimulatedBlock>],
        paxos_outputs: &[PaxosOutput<SimulatedBlock>],
        engine: &impl Engine,
    ) {
        let before = std::mem::replace(&mut self.status, engine.status());
        let accepts_proposals = engine.proposal().is_some();
        for output in outputs {
            match output {
                Output::Persist { operations, .. } => {
                    operations.iter().for_each(|operation| self.track_configurations(operation));
                }
                Output::Send { message: Message::Hello(hello), .. } => self.nonce = Some(hello.nonce),
                _ => {}
            }
        }
        let Some((_, members)) = self.members.last() else {
            return;
        };
        // Raft drops a Paxos message without a step, so the writes of its start may still be waiting.
        let first = !self.has_stepped;
        self.has_stepped |= !matches!(cause, StepInput::Other) || !outputs.is_empty();
        let step = EngineStep {
            now,
            settings: &self.settings,
            cause,
            first,
            before: &before,
            after: &self.status,
            outputs,
            paxos_outputs,
            members,
            sessions: &self.sessions,
        };
        let result = (self.io.check_step(&step))
            .and_then(|()| responses::check_responses(&step))
            .and_then(|()| self.votes.check_step(&step))
            .and_then(|()| self.startup.check_step(&step))
            .and_then(|()| self.leader.check_step(&step, accepts_proposals, self.io.disk_full))
            .and_then(|()| self.storage.check_step(&step))
            .and_then(|()| self.ballots.check_step(&step))
            .and_then(|()| self.downloads.check_step(&step));
        self.record_result(result);
    }

    fn track_configurations(&mut self, operation: &LogOperation<SimulatedBlock>) {
        match operation {
            LogOperation::Truncate { from } => self.members.retain(|(height, _)| height < from),
            LogOperation::Append(blocks) => {
                let configuration_of = |block: &SimulatedBlock| Some((block.id.height, block.configuration.clone()?));
                self.members.extend(blocks.iter().filter_map(configuration_of));
            }
            _ => {}
        }
    }

    /// Runs the final checks for an event, and returns the first violation since the last call.
    pub(super) fn first_violation(&mut self) -> Option<Violation> {
        let result = self.io.check_after_event(&self.status, self.settings.window_bytes);
        self.record_result(result);
        self.first_violation.take()
    }

    fn record_result(&mut self, result: InvariantResult) {
        if let Err(violation) = result {
            self.first_violation.get_or_insert(violation);
        }
    }
}

fn contract_violation(invariant: &'static str, detail: String) -> InvariantResult {
    Err(Violation { invariant, detail })
}
