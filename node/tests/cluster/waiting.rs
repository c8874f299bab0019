//! Waiting for a condition that another process brings about.

use std::time::{Duration, Instant};

/// Polls until `condition` holds, and fails the test after a minute.
#[track_caller]
pub(crate) fn eventually(what: &str, mut condition: impl FnMut() -> bool) {
    let started = Instant::now();
    while !condition() {
        assert!(started.elapsed() < Duration::from_secs(60), "timed out until {what}");
        std::thread::sleep(Duration::from_millis(20));
    }
}
