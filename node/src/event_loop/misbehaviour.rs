//! The event loop's handling of peer misbehaviour that does not halt the node. It is logged, and candidates are passed
//! to the evidence thread.

use std::collections::BTreeMap;
use std::time::{Duration, Instant};

use quipu_consensus::output::ConflictEvidence;
use quipu_crypto::id::Slot;
use quipu_ledger::evidence::SignedHeader;

use super::EventLoop;
use crate::diagnostics::peer_names;
use crate::evidence::equivocation::EvidenceCandidate;

/// The minimum time between two log lines about the misbehaviour of one peer.
const LOG_INTERVAL: Duration = Duration::from_secs(10);

/// Keeps a peer from filling the log. It holds the time of each peer's last line.
#[derive(Default)]
pub(crate) struct LogThrottle(BTreeMap<Slot, Instant>);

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

impl EventLoop {
    /// Logs that the engine saw two different blocks with the same height and term. The message validator has already
    /// checked their signed headers for evidence.
    pub(super) fn log_conflicting_blocks(&mut self, evidence: &ConflictEvidence) {
        let ConflictEvidence { held, shown, by } = evidence;
        if self.misbehaviour_log.allows(*by) {
            tracing::error!(%held, %shown, %by, peer_name = peer_names::get(*by),
                "peer sent a block that conflicts with a local block of the same height and term");
        }
    }

    /// Reports that the leader's header contains a different execution commitment than this node computed.
    pub(super) fn report_wrong_result(&mut self, leader: Slot, header: Option<Box<SignedHeader>>) {
        if self.misbehaviour_log.allows(leader) {
            tracing::error!(%leader, leader_name = peer_names::get(leader),
                "the leader's execution result differs from the one this node computed");
        }
        header.into_iter().for_each(|header| self.send_evidence_candidate(EvidenceCandidate::Result(header)));
    }

    /// Passes a candidate to the evidence thread, or drops it if that thread's queue is full.
    pub(super) fn send_evidence_candidate(&self, candidate: EvidenceCandidate) {
        let _busy = self.handles.suspicions.try_send(candidate);
    }
}
