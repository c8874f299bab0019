//! Whether a node with a full disk may use the space that it keeps free, so that an administrator can revoke the member who
//! has filled it.

use std::time::{Duration, Instant};

use parking_lot::Mutex;

/// How long the reserve stays open after an administrator's last request.
const OPEN_TIME: Duration = Duration::from_secs(5);

/// Holds the time of that request.
#[derive(Debug, Default)]
pub(crate) struct DiskReserve(Mutex<Option<Instant>>);

impl DiskReserve {
    pub(crate) fn open(&self) {
        *self.0.lock() = Some(Instant::now());
    }

    pub(crate) fn is_open(&self) -> bool {
        self.0.lock().is_some_and(|opened| opened.elapsed() < OPEN_TIME)
    }
}
