//! The replica's released events, actions and methods.

use std::sync::Arc;

use bytes::Bytes;
use quipu_client::protocol::{ChangeRejection, Rejection, TransactionStatus};
use quipu_consensus::bft_message::QuorumCertificate;
use quipu_consensus::input::{FetchId, PersistSeq, SessionId, Tick};
use quipu_consensus::output::{ConflictEvidence, LogOperation, StreamClass};
use quipu_crypto::id::{Height, Slot, TimeMs, TransactionId};
use quipu_ledger::block::Block;
use quipu_ledger::certificate::Certificate;
use quipu_ledger::evidence::SignedHeader;
use quipu_ledger::governance::Level;
use quipu_ledger::membership::Membership;
use quipu_ledger::rules::ChainTip;

use crate::clock::SystemEntropy;
use crate::evidence::divergence::Divergence;
use crate::evidence::fork::CertifiedFork;
use crate::membership::MembershipAt;
use crate::protocol::block::ChainBlock;
use crate::protocol::peer_extension::ExtendedPeerFrame;
use crate::protocol::peer_v3::PeerFrameV3;
use crate::replica::{Event, Input, Output, Replica, StepContext, Ticket};
pub use crate::replica::{InitialState as Beginning, StepContext as Moment};

/// The replica's `Output`, without the lock in a write.
#[derive(Debug)]
pub enum Action {
    Persist { seq: PersistSeq, operations: Vec<LogOperation<ChainBlock>>, sync: bool },
    Send { to: Slot, session: SessionId, class: StreamClass, frame: Bytes, after: Option<PersistSeq> },
    Recall(Arc<ChainTip>),
    Execute { height: Height, block: Option<Block> },
    Fetch { fetch: FetchId, first: Height, last: Height, max_bytes: u64 },
    Answer { ticket: Ticket, receipt: TransactionStatus },
    AnswerFromIndex { ticket: Ticket, id: TransactionId },
    Reject { ticket: Ticket, rejection: Rejection },
    Changed { ticket: Ticket, outcome: Result<Height, ChangeRejection> },
    Members { committed: MembershipAt, next: Option<Arc<Membership>> },
    ReadNow { ticket: Ticket, confirmed: bool },
    Certify(Certificate),
    Evidence(ConflictEvidence),
    Contradicted(Box<CertifiedFork>),
    Distrusted { leader: Slot, said: Option<Box<SignedHeader>> },
    Diverged(Box<Divergence>),
    Halt(String),
}

impl Replica {
    #[doc(hidden)]
    pub fn handle(&mut self, context: &mut StepContext<'_>, event: Event, out: &mut Vec<Action>) {
        self.step_released(context, event.into(), out);
    }

    #[doc(hidden)]
    pub fn on_frame_v3(
        &mut self,
        context: &mut StepContext<'_>,
        from: Slot,
        session: SessionId,
        frame: PeerFrameV3<ChainBlock>,
        out: &mut Vec<Action>,
    ) {
        match frame {
            PeerFrameV3::Paxos(message) => {
                self.step_released(context, Input::Paxos { from, session, message }, out);
            }
            PeerFrameV3::Bft(message) => self.step_released(context, Input::Bft { from, session, message }, out),
            PeerFrameV3::Links(_) => {}
        }
    }

    #[doc(hidden)]
    pub fn on_extended_frame(
        &mut self,
        from: Slot,
        session: SessionId,
        frame: ExtendedPeerFrame,
        out: &mut Vec<Action>,
    ) {
        let ExtendedPeerFrame::UpgradeRefused(id, blockers) = frame;
        self.step_without_wall_clock(Tick(0), Input::UpgradeRefused { from, session, id, blockers }, out);
    }

    #[doc(hidden)]
    pub fn set_peer_level(&mut self, peer: Slot, session: SessionId, level: Level) {
        self.step_without_wall_clock(Tick(0), Input::PeerLevel { peer, session, level }, &mut Vec::new());
    }

    #[doc(hidden)]
    pub fn link_is_busy(&mut self, now: Tick, peer: Slot) {
        self.step_without_wall_clock(now, Input::LinkBusy { peer }, &mut Vec::new());
    }

    #[doc(hidden)]
    pub fn advance(&mut self, context: &mut StepContext<'_>, out: &mut Vec<Action>) {
        self.step_released(context, Input::Advance, out);
    }

    #[doc(hidden)]
    pub fn sign(&mut self, out: &mut Vec<Action>) {
        self.step_without_wall_clock(Tick(0), Input::Sign, out);
    }

    /// Removes and returns the locks to store. Call it before performing the actions, and write each lock
    /// atomically with the [`Action::Persist`] of its number.
    #[doc(hidden)]
    pub fn take_locks(&mut self) -> Vec<(PersistSeq, QuorumCertificate)> {
        std::mem::take(&mut self.released_locks)
    }

    /// For the inputs that use neither the wall clock nor randomness. Of those, only `LinkBusy` uses `now`.
    fn step_without_wall_clock(&mut self, now: Tick, input: Input, out: &mut Vec<Action>) {
        self.step_released(&mut StepContext { now, wall: TimeMs::ZERO, entropy: &mut SystemEntropy }, input, out);
    }

    fn step_released(&mut self, context: &mut StepContext<'_>, input: Input, out: &mut Vec<Action>) {
        let mut outputs = Vec::new();
        self.step(context, input, &mut outputs);
        for output in outputs {
            out.push(match output {
                Output::Persist { seq, operations, lock, sync } => {
                    self.released_locks.extend(lock.map(|lock| (seq, lock)));
                    Action::Persist { seq, operations, sync }
                }
                Output::Send { to, session, class, frame, after } => Action::Send { to, session, class, frame, after },
                Output::Recall(tip) => Action::Recall(tip),
                // It only saves the validator some work.
                Output::QuorumReached { .. } => continue,
                Output::Execute { height, block } => Action::Execute { height, block },
                Output::Fetch { fetch, first, last, max_bytes } => Action::Fetch { fetch, first, last, max_bytes },
                Output::Answer { ticket, receipt } => Action::Answer { ticket, receipt },
                Output::AnswerFromIndex { ticket, id } => Action::AnswerFromIndex { ticket, id },
                Output::Reject { ticket, rejection } => Action::Reject { ticket, rejection },
                Output::Changed { ticket, outcome } => Action::Changed { ticket, outcome },
                Output::Members { committed, next } => Action::Members { committed, next },
                // The released loop has no such action. A retired key's grace period ends by itself there.
                Output::RetireKeys => continue,
                Output::ReadNow { ticket, confirmed } => Action::ReadNow { ticket, confirmed },
                Output::Certify(certificate) => Action::Certify(certificate),
                Output::Evidence(evidence) => Action::Evidence(evidence),
                Output::Contradicted(fork) => Action::Contradicted(fork),
                Output::Distrusted { leader, said } => Action::Distrusted { leader, said },
                Output::Diverged(divergence) => Action::Diverged(divergence),
                Output::Halt(reason) => Action::Halt(reason),
            });
        }
    }
}
