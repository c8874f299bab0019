//! How a script treats the heartbeats of Paxos, so that the same commands drive both engines.
//!
//! The heartbeats of a pre-candidate take the place of Raft's pre-vote. They and their replies appear in the
//! transcript, and wait on the wire for the script. All other heartbeats run in the background: they are not shown, and
//! arrive at once unless the link is cut or the receiver is paused.

use quipu_consensus::engine::{EngineKind, Role};
use quipu_consensus::input::SessionId;
use quipu_consensus::paxos::BallotRules;
use quipu_consensus::paxos_message::PaxosMessage;
use quipu_consensus::simulator::any_engine_host::AnyHostMessage;
use quipu_consensus::simulator::process::ProcessEvent;
use quipu_crypto::id::Slot;

use super::Script;

/// The round of the request that introduces a node. An engine's own rounds start at 1.
const INTRODUCTION: u64 = 0;

impl<R: BallotRules + Clone> Script<R> {
    /// Lets `to` know if `from` runs Paxos. A real node sends a heartbeat at its first tick in a session, but a script
    /// may start an election without any tick, and the candidate would then use Raft's messages.
    pub(super) fn introduce(&mut self, from: Slot, to: Slot, session: SessionId) {
        if self.nodes[&from].engine == EngineKind::Paxos {
            let request = AnyHostMessage::Paxos(PaxosMessage::HeartbeatRequest { round: INTRODUCTION });
            self.event(to, ProcessEvent::Receive(from, session, request));
        }
    }

    /// Whether a message that is being sent is a background heartbeat.
    pub(super) fn is_background(&mut self, from: Slot, to: Slot, message: &AnyHostMessage) -> bool {
        match message {
            AnyHostMessage::Paxos(PaxosMessage::HeartbeatRequest { round }) => {
                let node = self.node(from);
                if node.status.as_ref().is_some_and(|status| status.role == Role::PreCandidate) {
                    node.election_rounds.insert(*round);
                }
                !node.election_rounds.contains(round)
            }
            AnyHostMessage::Paxos(PaxosMessage::HeartbeatReply(reply)) => {
                !self.nodes[&to].election_rounds.contains(&reply.round)
            }
            _ => false,
        }
    }

    pub(super) fn deliver_background(&mut self) {
        for (from, to, session, message) in std::mem::take(&mut self.background) {
            let answers_introduction = matches!(
                message,
                AnyHostMessage::Paxos(PaxosMessage::HeartbeatReply(reply)) if reply.round == INTRODUCTION
            );
            if !answers_introduction && !self.paused.contains(&to) {
                self.event(to, ProcessEvent::Receive(from, session, message));
            }
        }
    }
}
