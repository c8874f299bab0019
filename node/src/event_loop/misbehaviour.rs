//! What a node does with signs of misbehaviour: it logs them, passes them to the evidence thread, or saves the evidence
//! and halts.

use std::collections::BTreeMap;
use std::time::{Duration, Instant};

use crossbeam_channel::Sender;
use quipu_consensus::output::ConflictEvidence;
use quipu_crypto::id::Slot;
use quipu_ledger::evidence::SignedHeader;
use quipu_ledger::store::Store;

use crate::diagnostics::peer_names;
use crate::evidence::divergence::Divergence;
use crate::evidence::equivocation::EvidenceCandidate;
use crate::evidence::fork::CertifiedFork;

/// The minimum time between two log lines about the misbehaviour of one peer.
const LOG_INTERVAL: Duration = Duration::from_secs(10);

/// Keeps a peer from filling the log. It holds the time of each peer's last line.
#[derive(Default)]
pub(super) struct LogThrottle(BTreeMap<Slot, Instant>);

impl LogThrottle {
    /// Returns whether the caller may log a line about `peer` now.
    pub(super) fn allows(&mut self, peer: Slot) -> bool {
        let is_due = self.0.get(&peer).is_none_or(|last| last.elapsed() >= LOG_INTERVAL);
        if is_due {
            self.0.insert(peer, Instant::now());
        }
        is_due
    }
}

/// A sign of misbehaviour. None occurs among honest nodes with intact state.
#[derive(Debug)]
pub(crate) enum Incident {
    /// The engine saw two different blocks with the same height and term. The message validator has already checked
    /// their signed headers for evidence.
    ConflictingBlocks(ConflictEvidence),
    /// The leader's header contains a different execution commitment than this node computed.
    WrongResult { leader: Slot, header: Option<Box<SignedHeader>> },
    /// A peer may have signed two statements that conflict.
    Suspicion(EvidenceCandidate),
    /// A quorum has certified a block that conflicts with one that this node committed.
    Fork(Box<CertifiedFork>),
    /// A quorum has certified a different execution result than this node computed.
    Divergence(Box<Divergence>),
}

/// Reports a node's incidents.
pub(crate) struct IncidentReporter {
    /// The queue of the evidence thread.
    candidates: Sender<EvidenceCandidate>,
    throttle: LogThrottle,
}

impl IncidentReporter {
    pub(crate) fn new(candidates: Sender<EvidenceCandidate>) -> Self {
        Self { candidates, throttle: LogThrottle::default() }
    }

    /// Returns the reason if the node must halt.
    pub(super) fn report(&mut self, store: &Store, incident: Incident) -> Option<String> {
        match incident {
            Incident::ConflictingBlocks(ConflictEvidence { held, shown, by }) => {
                if self.throttle.allows(by) {
                    tracing::error!(%held, %shown, %by, peer_name = peer_names::get(by),
                        "peer sent a block that conflicts with a local block of the same height and term");
                }
            }
            Incident::WrongResult { leader, header } => {
                if self.throttle.allows(leader) {
                    tracing::error!(%leader, leader_name = peer_names::get(leader),
                        "the leader's execution result differs from the one this node computed");
                }
                header.into_iter().for_each(|header| self.examine(EvidenceCandidate::Result(header)));
            }
            Incident::Suspicion(candidate) => self.examine(candidate),
            Incident::Fork(fork) => return fork.report(store),
            Incident::Divergence(divergence) => return Some(divergence.save_evidence(store)),
        }
        None
    }

    /// Passes a candidate to the evidence thread, or drops it if that thread's queue is full.
    fn examine(&self, candidate: EvidenceCandidate) {
        let _busy = self.candidates.try_send(candidate);
    }
}
