//! Leadership transfers, and the log line that says why this node stopped leading. `docs/logs.md` lists the reasons.

use quipu_consensus::input::Input as EngineInput;
use quipu_consensus::step_down::StepDownReason;
use quipu_crypto::id::Slot;

use super::{Output, Replica, StepContext};
use crate::diagnostics::peer_names;

/// Why the replica asks its engine for a transfer.
#[derive(Clone, Copy)]
pub(super) enum TransferCause {
    /// An administrator asked for it, and may have named the successor.
    Requested(Option<Slot>),
    Shutdown,
    WrongClock,
    /// A quorum has computed other execution results than this node.
    ResultsDiffer,
}

impl Replica {
    /// Asks the engine to transfer leadership. Repeated calls without a successor try one target after another.
    pub(super) fn transfer_leadership(
        &mut self,
        context: &mut StepContext<'_>,
        cause: TransferCause,
        out: &mut Vec<Output>,
    ) {
        self.transfer_cause = Some(cause);
        let to = match cause {
            TransferCause::Requested(to) => to,
            _ => None,
        };
        self.step_engine(context, EngineInput::Transfer { to }, out);
    }

    pub(super) fn log_step_down(&mut self) {
        let Some(step_down) = self.engine.last_step_down() else {
            return;
        };
        // The cause may be left over from a transfer that failed, so it counts only if a transfer ended the leadership.
        let reason = match (step_down.reason, self.transfer_cause.take()) {
            (StepDownReason::Transfer, Some(TransferCause::Shutdown)) => "shutdown",
            (StepDownReason::Transfer, Some(TransferCause::WrongClock)) => "wrong_clock",
            (StepDownReason::Transfer, Some(TransferCause::ResultsDiffer)) => "results_differ",
            (reason, _) => reason.name(),
        };
        let silent_peers = peer_names::list(step_down.silent.iter().copied());
        tracing::info!(term = %step_down.term, reason, silent_peers, "stepped down as leader");
    }
}
