//! Contract checks of a single engine: which outputs are allowed, given its inputs and its earlier outputs.
//!
//! They cover rules that the cluster-wide oracle cannot see, and hold even if peers send arbitrary messages. They only
//! observe, and so do not affect the engine. The codes that they report are defined in `docs/consensus.md`, "Codes".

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
use crate::input::{Input, SessionId, Tick};
use crate::message::{AppendRejection, Message, TimeoutNow, VoteRequest};
use crate::output::{LogOperation, Output};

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
    begun: bool,
    /// The engine's status after the last step.
    status: EngineStatus,
    host: io::IoContract,
    votes: votes::VotingContract,
    starts: startup::StartupContract,
    leading: leader::LeaderContract,
    stored: storage::StorageContract,
    /// The first violation found.
    first_violation: Option<Violation>,
}

/// Omits the state that only observes the engine. The model checker compares hosts by their `Debug` output, and must
/// not distinguish two that behave identically.
impl fmt::Debug for EngineContracts {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.host.fmt(out)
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
    /// A request for a vote or a pre-vote.
    Request(Slot, VoteRequest),
    Order(Slot, TimeoutNow),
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
    /// Creates the checks for a process that starts on `disk`. `founders` is the genesis configuration.
    pub(super) fn new(
        settings: EngineSettings,
        status: EngineStatus,
        disk: &EngineDisk,
        founders: &Configuration,
    ) -> Self {
        let mut members = vec![(Height::ZERO, founders.clone())];
        for link in &disk.links {
            members.extend(link.configuration.clone().map(|found| (link.id.height, found)));
        }
        Self {
            settings,
            members,
            sessions: BTreeMap::new(),
            nonce: None,
            begun: false,
            status,
            host: io::IoContract::default(),
            votes: votes::VotingContract::default(),
            starts: startup::StartupContract::new(disk.recovering.is_some()),
            leading: leader::LeaderContract::default(),
            stored: storage::StorageContract::new(disk.signed),
            first_violation: None,
        }
    }

    /// Records an event before the host processes it.
    pub(super) fn on_event<M>(&mut self, event: &ProcessEvent<M>) {
        self.host.on_event(event);
    }

    /// Checks a proposal that the engine offers.
    pub(super) fn on_proposal(&mut self, place: &Proposal) {
        let verdict = self.host.check_proposal(place);
        self.record_result(verdict);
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
                let live = self.sessions.entry(*peer).or_insert(*session);
                *live = (*live).max(*session);
                StepInput::Other
            }
            Input::PeerDown { peer, session } => {
                self.sessions.retain(|slot, live| slot != peer || live != session);
                StepInput::Other
            }
            Input::Loaded { blocks, .. } => {
                self.host.record_block_sizes(blocks);
                StepInput::Loaded
            }
            Input::Damaged { height, hash } => {
                self.stored.damaged(*height, *hash);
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
                Message::Accepted(accepted) => StepInput::Accepted(*from, accepted.term),
                Message::Rejected(refusal) => {
                    let held = id(refusal.tip.height) == Some(refusal.tip);
                    StepInput::Rejected(*from, refusal.clone(), held)
                }
                Message::PreVote(request) | Message::RequestVote(request) => StepInput::Request(*from, request.clone()),
                Message::TimeoutNow(order) => StepInput::Order(*from, order.clone()),
                Message::Welcome(welcome) if Some(welcome.nonce) != self.nonce => StepInput::Void("D-10"),
                Message::Welcome(welcome) => StepInput::Welcome(*from, welcome.takes_part),
                _ => StepInput::Other,
            },
            _ => StepInput::Other,
        }
    }

    /// Checks a completed step. `after` is the engine's new status, and `takes` is whether it now accepts proposals.
    pub(super) fn on_step(
        &mut self,
        now: Tick,
        cause: &StepInput,
        outputs: &[Output<SimulatedBlock>],
        after: EngineStatus,
        takes: bool,
    ) {
        let before = std::mem::replace(&mut self.status, after);
        for output in outputs {
            match output {
                Output::Persist { operations, .. } => {
                    operations.iter().for_each(|done| self.track_configurations(done));
                }
                Output::Send {
                    message: Message::Hello(hello),
                    ..
                } => self.nonce = Some(hello.nonce),
                _ => {}
            }
        }
        let Some((_, members)) = self.members.last() else {
            return;
        };
        let step = EngineStep {
            now,
            settings: &self.settings,
            cause,
            first: !std::mem::replace(&mut self.begun, true),
            before: &before,
            after: &self.status,
            outputs,
            members,
            sessions: &self.sessions,
        };
        let verdict = (self.host.check_step(&step))
            .and_then(|()| responses::check_responses(&step))
            .and_then(|()| self.votes.check_step(&step))
            .and_then(|()| self.starts.check_step(&step))
            .and_then(|()| self.leading.check_step(&step, takes, self.host.full))
            .and_then(|()| self.stored.check_step(&step));
        self.record_result(verdict);
    }

    fn track_configurations(&mut self, done: &LogOperation<SimulatedBlock>) {
        match done {
            LogOperation::Truncate { from } => self.members.retain(|(height, _)| height < from),
            LogOperation::Append(blocks) => {
                let found = |block: &SimulatedBlock| Some((block.id.height, block.configuration.clone()?));
                self.members.extend(blocks.iter().filter_map(found));
            }
            _ => {}
        }
    }

    /// Runs the final checks for an event, and returns the first violation since the last call.
    pub(super) fn first_violation(&mut self) -> Option<Violation> {
        let verdict = self.host.check_after_event(&self.status, self.settings.window_bytes);
        self.record_result(verdict);
        self.first_violation.take()
    }

    fn record_result(&mut self, verdict: InvariantResult) {
        if let Err(violation) = verdict {
            self.first_violation.get_or_insert(violation);
        }
    }
}

fn contract_violation(invariant: &'static str, detail: String) -> InvariantResult {
    Err(Violation { invariant, detail })
}
