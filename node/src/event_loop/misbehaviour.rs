//! The event loop's handling of peer misbehaviour that does not halt the node. It is logged, and candidates are passed
//! to the evidence thread.

use quipu_consensus::output::ConflictEvidence;
use quipu_crypto::id::Slot;
use quipu_ledger::evidence::SignedHeader;

use super::EventLoop;
use crate::evidence::equivocation::EvidenceCandidate;

impl EventLoop {
    /// Logs that the engine saw two different blocks with the same height and term. The message validator has already
    /// checked their signed headers for evidence.
    pub(super) fn log_conflicting_blocks(evidence: &ConflictEvidence) {
        let ConflictEvidence { held, shown, by } = evidence;
        tracing::error!(%held, %shown, %by,
            "peer sent a block that conflicts with a local block of the same height and term");
    }

    /// Reports that the leader's header contains a different execution commitment than this node computed.
    pub(super) fn report_wrong_result(&self, leader: Slot, header: Option<Box<SignedHeader>>) {
        tracing::error!(%leader, "the leader's execution result differs from the one this node computed");
        header
            .into_iter()
            .for_each(|header| self.send_evidence_candidate(EvidenceCandidate::Result(header)));
    }

    /// Passes a candidate to the evidence thread, or drops it if that thread's queue is full.
    pub(super) fn send_evidence_candidate(&self, candidate: EvidenceCandidate) {
        let _busy = self.handles.suspicions.try_send(candidate);
    }
}
