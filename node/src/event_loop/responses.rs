//! The event loop's responses to clients that have submitted a transaction or a membership change.

use std::time::Duration;

use quipu_client::protocol::{ResponseBody, Unavailable};
use quipu_consensus::input::Tick;
use quipu_crypto::id::TransactionId;

use super::ReplicaLoop;
use super::environment::Environment;
use crate::diagnostics::slow_writes::WriteTrace;
use crate::limits::SUBMIT_WAIT;
use crate::protocol::responder::Responder;
use crate::replica::Ticket;

/// A client that waits for a response.
pub(super) struct WaitingClient {
    reply: Responder,
    arrived_at: Tick,
}

impl<E: Environment> ReplicaLoop<E> {
    /// Keeps `reply` until the replica responds under the returned ticket.
    pub(super) fn await_response(&mut self, reply: Responder) -> Ticket {
        let ticket = self.issue_ticket();
        let arrived_at = self.environment.arrival_of(&reply);
        self.submitters.insert(ticket, WaitingClient { reply, arrived_at });
        ticket
    }

    /// Builds the response for a transaction from the transaction index.
    pub(super) fn response_from_index(&self, id: TransactionId) -> ResponseBody {
        match self.environment.find_result(id) {
            Ok(Some(receipt)) => ResponseBody::Executed(receipt),
            Ok(None) => ResponseBody::Pending,
            Err(error) => ResponseBody::Unavailable(Unavailable::Store(error.to_string())),
        }
    }

    pub(super) fn respond(&mut self, ticket: Ticket, response: ResponseBody) {
        #[cfg(test)]
        assert!(
            self.submitters.contains_key(&ticket) || ticket <= self.given_up,
            "the replica responds to a client once"
        );
        if let Some(WaitingClient { mut reply, .. }) = self.submitters.remove(&ticket) {
            if matches!(response, ResponseBody::Executed(_)) {
                self.stages.node.service.record(reply.age(), 1);
            }
            reply.finish_trace(&response, |trace| self.complete_trace(trace, &response));
            reply.respond(response);
        }
    }

    /// Responds before the replica does. The replica's own response is then dropped.
    fn give_up(&mut self, ticket: Ticket, response: ResponseBody) {
        self.respond(ticket, response);
        #[cfg(test)]
        {
            self.given_up = ticket;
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
        let now = self.environment.now();
        while let Some((ticket, oldest)) = self.submitters.first_key_value()
            && Duration::from_millis(now.since(oldest.arrived_at)) >= SUBMIT_WAIT
        {
            self.give_up(*ticket, ResponseBody::Pending);
        }
    }

    /// Tells the waiting clients that the node is stopping, while their slow writes can still be explained.
    pub(super) fn abandon_submissions(&mut self) {
        while let Some((ticket, _)) = self.submitters.first_key_value() {
            self.give_up(*ticket, ResponseBody::Unavailable(Unavailable::Stopping));
        }
    }
}
