//! A one-shot handle for responding to a client from any thread.
//!
//! Invariant: every client gets a response. If the handle is dropped unused, for example with the thread or queue that
//! held it, it responds with `Unavailable::Stopping`.

use std::fmt;
use std::time::{Duration, Instant};

use quipu_client::protocol::{ResponseBody, Unavailable};

use crate::diagnostics::request_ids::RequestIds;
use crate::diagnostics::slow_writes::WriteTrace;

/// A handle that sends exactly one response to a waiting client.
pub struct Responder {
    callback: Option<Box<dyn FnOnce(ResponseBody) + Send>>,
    since: Instant,
    ids: RequestIds,
    /// Set once the request has been decoded as a transaction.
    pub(crate) trace: Option<Box<WriteTrace>>,
}

impl Responder {
    /// Creates a handle and starts timing the request. `callback` is called once with the response, and must not block.
    #[must_use]
    pub fn new(callback: impl FnOnce(ResponseBody) + Send + 'static) -> Self {
        Self { callback: Some(Box::new(callback)), since: Instant::now(), ids: RequestIds::default(), trace: None }
    }

    /// Sets the ids that the log shows if the request is slow.
    pub(crate) fn with_ids(mut self, ids: RequestIds) -> Self {
        self.ids = ids;
        self
    }

    /// When the request arrived.
    pub(crate) const fn since(&self) -> Instant {
        self.since
    }

    /// How long the client has waited.
    #[must_use]
    pub fn age(&self) -> Duration {
        self.since.elapsed()
    }

    /// Sends the response.
    pub fn respond(mut self, response: ResponseBody) {
        self.respond_once(response);
    }

    /// See [`WriteTrace::finish`]. If the caller has nothing to add, responding is enough.
    pub(crate) fn finish_trace(&mut self, response: &ResponseBody, complete: impl FnOnce(&mut WriteTrace)) {
        if let Some(mut trace) = self.trace.take() {
            trace.finish(self.since, &self.ids, response, complete);
        }
    }

    fn respond_once(&mut self, response: ResponseBody) {
        self.finish_trace(&response, |_| {});
        if let Some(callback) = self.callback.take() {
            callback(response);
        }
    }
}

impl Drop for Responder {
    fn drop(&mut self) {
        self.respond_once(ResponseBody::Unavailable(Unavailable::Stopping));
    }
}

impl fmt::Debug for Responder {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Responder").field("since", &self.since).finish_non_exhaustive()
    }
}

#[cfg(test)]
mod tests {
    use std::sync::mpsc;

    use super::*;

    #[test]
    fn every_client_is_answered_once_also_by_who_forgets_it() {
        let (heard, answers) = mpsc::channel();
        let reply = || {
            let heard = heard.clone();
            Responder::new(move |answer| heard.send(answer).unwrap())
        };
        reply().respond(ResponseBody::Pending);
        drop(reply());
        let stopping = ResponseBody::Unavailable(Unavailable::Stopping);
        assert_eq!(answers.try_iter().collect::<Vec<_>>(), [ResponseBody::Pending, stopping]);
    }
}
