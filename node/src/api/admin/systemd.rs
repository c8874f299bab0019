//! Keeps the words with whoever supervises the process, in the manner of systemd: that the node is ready, that it
//! stops, and, again and again, that it is alive. Where nobody supervises it, nothing is said.
//!
//! Invariant: a node whose loop is stuck is not reported alive, so that the supervisor ends it and begins it again.

use std::time::Duration;

use sd_notify::NotifyState;
use tokio::task::JoinHandle;

use super::health::Health;

/// Tells of the node's life until it is dropped.
pub struct Supervised(Option<JoinHandle<()>>);

impl Supervised {
    /// Begins to tell that the process is alive, as often as the supervisor wants to hear it.
    #[must_use]
    pub fn begin(health: Health) -> Self {
        let patience = sd_notify::watchdog_enabled();
        Self(patience.map(|patience| tokio::spawn(feed(health, patience.checked_div(3).unwrap_or(patience)))))
    }

    /// The node takes part from now on.
    pub fn ready(&self, name: &str) {
        tell(&[NotifyState::Ready, NotifyState::Status(&format!("{name} takes part"))]);
    }

    /// The node ends: it hands over, and writes what is in memory.
    pub fn stops(&self) {
        tell(&[NotifyState::Stopping]);
    }
}

impl Drop for Supervised {
    fn drop(&mut self) {
        if let Some(feeding) = self.0.take() {
            feeding.abort();
        }
    }
}

async fn feed(health: Health, every: Duration) {
    let mut beat = tokio::time::interval(every.max(Duration::from_millis(10)));
    loop {
        beat.tick().await;
        match health.alive() {
            Ok(()) => tell(&[NotifyState::Watchdog]),
            Err(failing) => tracing::error!(
                reason = failing.reason,
                "the supervisor is not told that this node lives"
            ),
        }
    }
}

fn tell(state: &[NotifyState<'_>]) {
    if let Err(error) = sd_notify::notify(state) {
        tracing::warn!(%error, "the supervisor cannot be told of this node");
    }
}
