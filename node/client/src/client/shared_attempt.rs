//! One attempt that concurrent requests share, such as a handshake.
//!
//! A lock would not do. Its holder's deadline would cancel the attempt, and the next in line would start anew with only
//! the rest of its own time. Under steady requests, that rest stays shorter than a round trip for ever.

use std::fmt;

use futures_util::FutureExt as _;
use futures_util::future::{BoxFuture, WeakShared};
use parking_lot::Mutex;

use super::remote_node::AttemptError;

type Attempt<T> = BoxFuture<'static, Result<T, AttemptError>>;

/// Runs at most one attempt at a time, for as long as any caller waits for it.
pub(super) struct SharedAttempt<T>(Mutex<Option<WeakShared<Attempt<T>>>>);

impl<T: Clone> SharedAttempt<T> {
    /// Returns the result of the running attempt, or else that of `attempt`.
    pub(super) async fn join_or_run(&self, attempt: Attempt<T>) -> Result<T, AttemptError> {
        let shared = {
            let mut current = self.0.lock();
            let running = current.as_ref().and_then(WeakShared::upgrade);
            // An attempt that has ended stays until its last caller is polled, and its result may be outdated.
            let running = running.filter(|running| running.peek().is_none());
            let shared = running.unwrap_or_else(|| attempt.shared());
            *current = shared.downgrade();
            shared
        };
        shared.await
    }
}

impl<T> Default for SharedAttempt<T> {
    fn default() -> Self {
        Self(Mutex::new(None))
    }
}

impl<T> fmt::Debug for SharedAttempt<T> {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        formatter.write_str("SharedAttempt")
    }
}
