//! Keeps what an engine owes whatever the others do, and no oracle sees: what may leave it, given what came in and what
//! it said before. The codes that these checks report are defined in `docs/consensus.md`, "Codes".
//!
//! Invariants: it only looks, so an engine with and without it does the same; it holds for an engine that peers lie to.
//! `host` has what the host is owed, `answers` what a message may bring about, `votes` who gets a vote, `starts` what a
//! node that has forgotten something does, `leading` what a leader does in time, `stored` what is written and signed.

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
use super::checkers::{Verdict, Violation};
use super::engine_disk::EngineDisk;
use super::process::Event;
use crate::block::{Block, Configuration};
use crate::engine::{Engine, Proposal, Settings, Status};
use crate::input::{Input, SessionId, Tick};
use crate::message::{Message, Rejected, TimeoutNow, VoteRequest};
use crate::output::{LogOperation, Output};

/// What one process was asked, and what it did.
#[derive(Clone)]
pub(super) struct Duties {
    settings: Settings,
    /// The memberships of its chain; the last one is in force.
    members: Vec<(Height, Configuration)>,
    /// The live session of each peer.
    sessions: BTreeMap<Slot, SessionId>,
    /// From its last hello: names this process.
    nonce: Option<u64>,
    /// Whether it has taken a step: the first one also writes what the start itself has brought.
    begun: bool,
    /// As the last step left it.
    status: Status,
    host: io::Host,
    votes: votes::Votes,
    starts: startup::Starts,
    leading: leader::Leading,
    stored: storage::Stored,
    /// The first that it did not keep.
    broken: Option<Violation>,
}

/// Two hosts that differ in what is only looked at do the same: whoever tells them apart by what they show, as the
/// model checker does, must not see it.
impl fmt::Debug for Duties {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.host.fmt(out)
    }
}

/// What a step is about, as far as a duty needs it.
#[derive(Clone, Debug)]
pub(super) enum Cause {
    Tick,
    /// What must change nothing, and the number of the rule that says so.
    Void(&'static str),
    Append(Contact),
    Accepted(Slot, Term),
    /// A refusal, and whether the engine has the block that it shows.
    Rejected(Slot, Rejected, bool),
    /// A question for a vote, be it only whether there would be one.
    Request(Slot, VoteRequest),
    Order(Slot, TimeoutNow),
    /// The store has answered a question for blocks.
    Loaded,
    /// An answer to a hello of this process, and whether its sender takes part.
    Welcome(Slot, bool),
    Other,
}

/// What a leader sent, without the blocks.
#[derive(Clone, Debug)]
pub(super) struct Contact {
    from: Slot,
    term: Term,
    previous: BlockId,
    last: BlockId,
    /// What the engine has in memory at the height of `previous`.
    held: Option<BlockId>,
}

/// One step of an engine.
struct Step<'a> {
    now: Tick,
    settings: &'a Settings,
    cause: &'a Cause,
    first: bool,
    before: &'a Status,
    after: &'a Status,
    outputs: &'a [Output<SimulatedBlock>],
    members: &'a Configuration,
    sessions: &'a BTreeMap<Slot, SessionId>,
}

impl Step<'_> {
    /// What it writes, in order.
    fn written(&self) -> impl Iterator<Item = &LogOperation<SimulatedBlock>> {
        let writes = self.outputs.iter().filter_map(|output| match output {
            Output::Persist { operations, .. } => Some(operations),
            _ => None,
        });
        writes.flatten()
    }

    /// What it says, and to whom.
    fn said(&self) -> impl Iterator<Item = (Slot, &Message<SimulatedBlock>)> {
        self.outputs.iter().filter_map(|output| match output {
            Output::Send { to, message, .. } => Some((*to, message)),
            _ => None,
        })
    }
}

impl Duties {
    /// Those of a process that starts on `disk`; `founders` are in force where no block says otherwise.
    pub(super) fn new(settings: Settings, status: Status, disk: &EngineDisk, founders: &Configuration) -> Self {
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
            host: io::Host::default(),
            votes: votes::Votes::default(),
            starts: startup::Starts::new(disk.recovering.is_some()),
            leading: leader::Leading::default(),
            stored: storage::Stored::new(disk.signed),
            broken: None,
        }
    }

    /// The host tells the engine.
    pub(super) fn told<M>(&mut self, event: &Event<M>) {
        self.host.told(event);
    }

    /// The engine asks for a block.
    pub(super) fn asked(&mut self, place: &Proposal) {
        let verdict = self.host.asked(place);
        self.judge(verdict);
    }

    /// What the engine is about to be told.
    pub(super) fn cause(
        &mut self,
        input: &Input<SimulatedBlock>,
        engine: &impl Engine<Block = SimulatedBlock>,
    ) -> Cause {
        let id = |height| engine.block(height).map(Block::id);
        match input {
            Input::Tick => Cause::Tick,
            Input::PeerUp { peer, session } => {
                let live = self.sessions.entry(*peer).or_insert(*session);
                *live = (*live).max(*session);
                Cause::Other
            }
            Input::PeerDown { peer, session } => {
                self.sessions.retain(|slot, live| slot != peer || live != session);
                Cause::Other
            }
            Input::Loaded { blocks, .. } => {
                self.host.sends(blocks);
                Cause::Loaded
            }
            Input::Damaged { height, hash } => {
                self.stored.damaged(*height, *hash);
                Cause::Other
            }
            Input::Receive { from, session, .. } if self.sessions.get(from) != Some(session) => Cause::Void("H-9"),
            Input::Receive { from, message, .. } => match message {
                Message::Append(append) => Cause::Append(Contact {
                    from: *from,
                    term: append.term,
                    previous: append.previous,
                    last: append.blocks.last().map_or(append.previous, Block::id),
                    held: id(append.previous.height),
                }),
                Message::Accepted(accepted) => Cause::Accepted(*from, accepted.term),
                Message::Rejected(refusal) => {
                    let held = id(refusal.tip.height) == Some(refusal.tip);
                    Cause::Rejected(*from, refusal.clone(), held)
                }
                Message::PreVote(request) | Message::RequestVote(request) => Cause::Request(*from, request.clone()),
                Message::TimeoutNow(order) => Cause::Order(*from, order.clone()),
                Message::Welcome(welcome) if Some(welcome.nonce) != self.nonce => Cause::Void("D-10"),
                Message::Welcome(welcome) => Cause::Welcome(*from, welcome.takes_part),
                _ => Cause::Other,
            },
            _ => Cause::Other,
        }
    }

    /// The engine has taken a step, which left it in the status `after`; `takes` tells whether it would take a block
    /// now.
    pub(super) fn stepped(
        &mut self,
        now: Tick,
        cause: &Cause,
        outputs: &[Output<SimulatedBlock>],
        after: Status,
        takes: bool,
    ) {
        let before = std::mem::replace(&mut self.status, after);
        for output in outputs {
            match output {
                Output::Persist { operations, .. } => operations.iter().for_each(|done| self.follow_members(done)),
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
        let step = Step {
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
        let verdict = (self.host.judge(&step))
            .and_then(|()| responses::judge(&step))
            .and_then(|()| self.votes.judge(&step))
            .and_then(|()| self.starts.judge(&step))
            .and_then(|()| self.leading.judge(&step, takes, self.host.full))
            .and_then(|()| self.stored.judge(&step));
        self.judge(verdict);
    }

    fn follow_members(&mut self, done: &LogOperation<SimulatedBlock>) {
        match done {
            LogOperation::Truncate { from } => self.members.retain(|(height, _)| height < from),
            LogOperation::Append(blocks) => {
                let found = |block: &SimulatedBlock| Some((block.id.height, block.configuration.clone()?));
                self.members.extend(blocks.iter().filter_map(found));
            }
            _ => {}
        }
    }

    /// What is broken after everything that an event has brought.
    pub(super) fn broken(&mut self) -> Option<Violation> {
        let verdict = self.host.rests(&self.status, self.settings.window_bytes);
        self.judge(verdict);
        self.broken.take()
    }

    fn judge(&mut self, verdict: Verdict) {
        if let Err(violation) = verdict {
            self.broken.get_or_insert(violation);
        }
    }
}

fn broken(invariant: &'static str, detail: String) -> Verdict {
    Err(Violation { invariant, detail })
}
