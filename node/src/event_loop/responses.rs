//! The event loop's responses to clients that have submitted a transaction or a membership change.

use quipu_client::protocol::{ResponseBody, Unavailable};
use quipu_crypto::id::TransactionId;

use super::EventLoop;
use crate::diagnostics::slow_writes::WriteTrace;
use crate::limits::SUBMIT_WAIT;
use crate::mempool::admission;
use crate::replica::Ticket;

impl EventLoop {
    /// Builds the response for a transaction from the transaction index.
    pub(super) fn response_from_index(&self, id: TransactionId) -> ResponseBody {
        match admission::find_transaction_status(&self.handles.store, id) {
            Ok(Some(receipt)) => ResponseBody::Executed(receipt),
            Ok(None) => ResponseBody::Pending,
            Err(error) => ResponseBody::Unavailable(Unavailable::Store(error.to_string())),
        }
    }

    pub(super) fn respond(&mut self, ticket: Ticket, response: ResponseBody) {
        if let Some(mut reply) = self.submitters.remove(&ticket) {
            if matches!(response, ResponseBody::Executed(_)) {
                self.handles.stages.node.service.record(reply.age(), 1);
            }
            reply.finish_trace(&response, |trace| self.complete_trace(trace, &response));
            reply.respond(response);
        }
    }

    /// Adds the block and the leader to the trace of a slow write.
    fn complete_trace(&self, trace: &mut WriteTrace, response: &ResponseBody) {
        let status = self.replica.status();
        trace.last_term = Some(status.term);
        trace.leader = status.leader;
        trace.height = match response {
            ResponseBody::Executed(receipt) => Some(receipt.version.height),
            _ => self.replica.find_unexecuted(trace.id),
        };
        let times = trace.height.and_then(|height| self.timestamps.block_times(height));
        trace.block = times.unwrap_or_default();
    }

    /// Responds with *pending* to the submissions that have waited for `SUBMIT_WAIT`. Tickets increase over time, so
    /// the oldest come first.
    pub(super) fn time_out_submissions(&mut self) {
        while let Some((ticket, oldest)) = self.submitters.first_key_value()
            && oldest.age() >= SUBMIT_WAIT
        {
            self.respond(*ticket, ResponseBody::Pending);
        }
    }

    /// Tells the waiting clients that the node is stopping, while their slow writes can still be explained.
    pub(super) fn abandon_submissions(&mut self) {
        while let Some((ticket, _)) = self.submitters.first_key_value() {
            self.respond(*ticket, ResponseBody::Unavailable(Unavailable::Stopping));
        }
        self.report_suppressed_writes(true);
    }

    pub(super) fn report_suppressed_writes(&self, is_stopping: bool) {
        if let Some(log) = &self.handles.status.slow_writes {
            log.report_suppressed(is_stopping);
        }
    }
}
