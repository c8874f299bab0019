//! The Paxos engine: Sequence Paxos with ballot leader election, after Ng, Haridi and Carbone, "Omni-Paxos: Breaking
//! the Barriers of Partial Connectivity", EuroSys 2023.
//!
//! Any voter that reaches a quorum can become leader, however old its log is. A ballot is a term, and has these steps:
//!
//! 1. **Ballot leader election** (`heartbeat`). A node stands once a quorum replies that it has no live leader.
//! 2. **Prepare and promise** (`ballot`). Voters promise whatever the candidate's log is, and report their tips.
//! 3. **Adopt** (`download`, `serve`). The candidate fetches the best chain that a quorum of promises reports.
//! 4. **Ratify** (`ballot`). The voters sign the same vote as in Raft, over the adopted tip. If the candidate's log was
//!    good enough, the votes come with the promises and nothing is adopted.
//! 5. **Accept and decide** are the replication and commit that this engine shares with [`crate::raft`].
//!
//! No node leads without the signed votes of a quorum whose logs are no better than its own. The chain, its
//! certificates and all verifiers are therefore the same for both engines, and a network may mix them. With a peer
//! that sends no Paxos messages, this engine uses Raft's pre-vote and vote.
//!
//! A node that cannot reach the leader fetches the committed blocks from a peer (`download`). A voter that reaches
//! more nodes than the leader does replaces it (`takeover`). A starting node that reaches no quorum completes its
//! handshake through a peer that does (`relay`).
//!
//! The host drives it like the Raft engine, and also uses [`Engine::receive_paxos`] and
//! [`Engine::take_paxos_outputs`].

mod ballot;
mod download;
mod heartbeat;
mod relay;
mod safety;
mod serve;
mod takeover;

use std::collections::BTreeMap;

use quipu_crypto::id::{Height, Slot};

use self::ballot::Ballot;
use self::download::Download;
use self::heartbeat::Heartbeats;
pub use self::safety::{BallotRules, PaxosRules};
use self::takeover::Takeover;
use crate::block::Block;
use crate::engine::{Engine, EngineKind, EngineSettings, EngineStatus, Proposal, RestoredState, Role};
use crate::input::{Entropy, FetchId, Input, PaxosInput, Tick};
use crate::output::{Output, PaxosOutput, StreamClass};
use crate::paxos_message::{PaxosMessage, SuffixRequest};
use crate::shared::{ElectionEvent, SharedCore};
use crate::step_down::StepDown;

/// The Paxos engine. It stores nothing that the Raft engine does not, so a node may change engines at any restart.
#[derive(Clone, Debug)]
pub struct Paxos<B, R> {
    core: SharedCore<B, R>,
    heartbeats: Heartbeats,
    /// This node's ballot. Invariant: between steps, the node is a candidate in that term.
    ballot: Option<Ballot>,
    /// The chain being fetched: for adoption if there is a ballot, and otherwise to catch up without the leader.
    download: Option<Download>,
    /// The peers' requests that wait for the store. Limited to one per peer, to bound the reads that a peer can cause.
    loading: BTreeMap<Slot, (FetchId, SuffixRequest)>,
    takeover: Takeover,
    outbox: Vec<PaxosOutput<B>>,
}

impl<B: Block, R: BallotRules> Paxos<B, R> {
    /// Creates an engine from the state that the host loaded from disk.
    pub fn new(
        settings: EngineSettings,
        restored: RestoredState<B>,
        rules: R,
        now: Tick,
        entropy: &mut dyn Entropy,
    ) -> Self {
        Self {
            core: SharedCore::new(settings, restored, rules, now, entropy),
            heartbeats: Heartbeats::default(),
            ballot: None,
            download: None,
            loading: BTreeMap::new(),
            takeover: Takeover::default(),
            outbox: Vec::new(),
        }
    }

    fn dispatch(&mut self, input: Input<B>) {
        let input = match input {
            Input::Loaded { fetch, previous, blocks } if self.is_loading(fetch) => {
                return self.on_suffix_loaded(fetch, previous, blocks);
            }
            input => input,
        };
        let is_tick = matches!(input, Input::Tick);
        let changes_sessions = matches!(input, Input::PeerUp { .. } | Input::PeerDown { .. });
        let event = self.core.dispatch(input);
        self.drop_outdated_work();
        if changes_sessions {
            self.on_sessions_changed();
        }
        match event {
            // An adoption has its own timeouts.
            Some(ElectionEvent::TimedOut) if self.is_adopting() => {}
            Some(ElectionEvent::TimedOut) => self.begin_leader_election(),
            Some(ElectionEvent::Supported) => self.begin_ballot(false),
            None => {}
        }
        if is_tick {
            self.tick_heartbeats();
            self.tick_download();
            self.tick_takeover();
        }
    }

    fn on_message(&mut self, from: Slot, message: PaxosMessage<B>) {
        self.record_paxos_peer(from);
        match message {
            PaxosMessage::HeartbeatRequest { round } => self.on_heartbeat_request(from, round),
            PaxosMessage::HeartbeatReply(reply) => self.on_heartbeat_reply(from, reply),
            PaxosMessage::Prepare(request) => self.on_prepare(from, &request),
            PaxosMessage::Promise(promise) => self.on_promise(from, promise),
            PaxosMessage::SuffixRequest(request) => self.on_suffix_request(from, request),
            PaxosMessage::Suffix(suffix) => self.on_suffix(from, suffix),
            PaxosMessage::RelayedHello { origin, nonce } => self.on_relayed_hello(from, origin, nonce),
            PaxosMessage::RelayedWelcome { origin, responder, welcome } => {
                self.on_relayed_welcome(from, origin, responder, welcome);
            }
        }
    }

    /// Drops a ballot that has been won or lost, and a download that is no longer allowed.
    fn drop_outdated_work(&mut self) {
        self.drop_ended_ballot();
        // Catching up may have committed this node's removal.
        if self.core.role() == Role::PreCandidate {
            self.core.abort_campaign_if_ineligible();
        }
        if self.ballot.is_none() && self.download.is_some() && !self.may_catch_up() {
            self.download = None;
        }
    }

    /// Runs `handle` as one step of the engine.
    fn run_step(
        &mut self,
        now: Tick,
        entropy: &mut dyn Entropy,
        out: &mut Vec<Output<B>>,
        handle: impl FnOnce(&mut Self),
    ) {
        if self.core.begin_step(now) {
            handle(self);
            self.drop_outdated_work();
            // Many inputs can complete the quorum of promises: a promise, a vote, or the write of this node's own vote.
            self.try_begin_adoption();
        }
        self.core.finish_step(entropy, out);
        if self.core.is_halted() {
            self.outbox.clear();
        }
    }

    /// Outputs `message`, to be sent once the vote record is durable (P1). Drops it if the peer is not connected.
    fn send(&mut self, to: Slot, class: StreamClass, message: PaxosMessage<B>) {
        if let Some(session) = self.core.sessions.get(&to).copied() {
            let after = self.core.vote_barrier();
            self.outbox.push(PaxosOutput { to, session, class, message, after });
        }
    }
}

impl<B: Block, R: BallotRules> Engine for Paxos<B, R> {
    type Block = B;

    fn step(&mut self, now: Tick, entropy: &mut dyn Entropy, input: Input<B>, out: &mut Vec<Output<B>>) {
        self.run_step(now, entropy, out, |engine| engine.dispatch(input));
    }

    fn receive_paxos(&mut self, now: Tick, entropy: &mut dyn Entropy, input: PaxosInput<B>, out: &mut Vec<Output<B>>) {
        self.run_step(now, entropy, out, |engine| {
            if engine.core.is_live_session(input.from, input.session) {
                engine.on_message(input.from, input.message);
            }
        });
    }

    fn take_paxos_outputs(&mut self) -> Vec<PaxosOutput<B>> {
        std::mem::take(&mut self.outbox)
    }

    fn kind(&self) -> EngineKind {
        EngineKind::Paxos
    }

    fn status(&self) -> EngineStatus {
        self.core.status()
    }

    fn proposal(&self) -> Option<Proposal> {
        self.core.proposal()
    }

    fn block(&self, height: Height) -> Option<&B> {
        self.core.log.block(height)
    }

    fn last_step_down(&self) -> Option<&StepDown> {
        self.core.step_downs.last.as_ref()
    }

    fn link_is_busy(&mut self, now: Tick, peer: Slot) {
        self.core.link_is_busy(now, peer);
        self.heartbeats.record_busy_link(peer, now);
    }
}
