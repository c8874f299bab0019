//! A one-shot handle for responding to a client from any thread.
//!
//! Invariant: every client gets a response. If the handle is dropped unused, for example with the thread or queue that
//! held it, it responds with `Unavailable::Stopping`.

use std::fmt;
use std::time::{Duration, Instant};

use quipu_client::protocol::{ResponseBody, Unavailable};

/// A handle that sends exactly one response to a waiting client.
pub struct Responder {
    callback: Option<Box<dyn FnOnce(ResponseBody) + Send>>,
    since: Instant,
}

impl Responder {
    /// Creates a handle and starts timing the request. `callback` is called once with the response, and must not block.
    #[must_use]
    pub fn new(callback: impl FnOnce(ResponseBody) + Send + 'static) -> Self {
        Self {
            callback: Some(Box::new(callback)),
            since: Instant::now(),
        }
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

    fn respond_once(&mut self, response: ResponseBody) {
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
        f.debug_struct("Responder")
            .field("since", &self.since)
            .finish_non_exhaustive()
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
        assert_eq!(
            answers.try_iter().collect::<Vec<_>>(),
            [ResponseBody::Pending, stopping]
        );
    }
}
