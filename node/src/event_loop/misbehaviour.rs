//! Keeps what the loop does about lies that do not stop the node: it says so, and hands them to whoever keeps evidence.

use quipu_consensus::output::Evidence;
use quipu_crypto::id::Slot;
use quipu_ledger::evidence::SignedHeader;

use super::Runner;
use crate::evidence::equivocation::Suspicion;

impl Runner {
    /// The engine was shown two blocks where one can be; the inspector has seen the headers, and who signed them.
    pub(super) fn told_of_two_blocks(evidence: &Evidence) {
        let Evidence { held, shown, by } = evidence;
        tracing::error!(%held, %shown, %by, "a peer shows another block of a height and term that is here already");
    }

    /// The leader named a result of execution that is not the one that was found here.
    pub(super) fn distrusted(&self, leader: Slot, said: Option<Box<SignedHeader>>) {
        tracing::error!(%leader, "the leader names another result of execution than was found here");
        said.into_iter().for_each(|said| self.suspect(Suspicion::Result(said)));
    }

    /// Whoever keeps evidence looks into it; one that is busy has enough.
    pub(super) fn suspect(&self, suspicion: Suspicion) {
        let _busy = self.hands.suspicions.try_send(suspicion);
    }
}
