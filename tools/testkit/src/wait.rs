//! Waiting for a condition that another process or thread brings about.

use std::fmt::Debug;
use std::thread;
use std::time::{Duration, Instant};

/// Only a test that fails waits this long, so the limit allows for a heavily loaded machine.
const LIMIT: Duration = Duration::from_secs(120);
const MIN_PAUSE: Duration = Duration::from_millis(5);
const MAX_PAUSE: Duration = Duration::from_millis(100);

/// Polls until `condition` holds. `what` completes the sentence "timed out waiting until ...".
///
/// # Panics
/// After two minutes.
#[track_caller]
pub fn wait_until(what: &str, mut condition: impl FnMut() -> bool) {
    wait_for(what, || condition().then_some(()).ok_or(false));
}

/// Polls until `attempt` succeeds, and returns its value.
///
/// # Panics
/// After two minutes, with the last error.
#[track_caller]
pub fn wait_for<T, E: Debug>(what: &str, mut attempt: impl FnMut() -> Result<T, E>) -> T {
    let start = Instant::now();
    loop {
        match attempt() {
            Ok(value) => return value,
            Err(last) => thread::sleep(next_pause(start, what, &last)),
        }
    }
}

/// Like [`wait_for`], but lets the other tasks of a tokio runtime run meanwhile.
///
/// # Panics
/// After two minutes, with the last error.
#[cfg(feature = "tokio")]
pub async fn wait_for_async<T, E: Debug, F>(what: &str, mut attempt: impl FnMut() -> F) -> T
where
    // With `AsyncFnMut`, the compiler cannot prove that the wait is `Send`.
    F: Future<Output = Result<T, E>>,
{
    let start = Instant::now();
    loop {
        let pause = match attempt().await {
            Ok(value) => return value,
            Err(last) => next_pause(start, what, &last),
        };
        tokio::time::sleep(pause).await;
    }
}

/// The pause grows with the time waited, so that a short wait ends promptly and a long one uses little CPU time.
#[track_caller]
fn next_pause(start: Instant, what: &str, last: &dyn Debug) -> Duration {
    let waited = start.elapsed();
    assert!(waited < LIMIT, "timed out waiting until {what}; last seen: {last:?}");
    waited.checked_div(8).unwrap_or_default().clamp(MIN_PAUSE, MAX_PAUSE)
}
