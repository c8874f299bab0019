//! Notifications to systemd (`sd_notify`): ready, stopping and watchdog keep-alives. Without a service manager, nothing
//! is sent.
//!
//! Keep-alives stop if the event loop is stuck, so that systemd restarts the node.

use std::time::Duration;

use sd_notify::NotifyState;
use tokio::task::JoinHandle;

use super::health::Health;

/// Sends watchdog keep-alives to the service manager until it is dropped.
pub struct SystemdNotifier(Option<JoinHandle<()>>);

impl SystemdNotifier {
    /// Starts sending keep-alives at a third of the watchdog timeout, if the watchdog is enabled.
    #[must_use]
    pub fn begin(health: Health) -> Self {
        let patience = sd_notify::watchdog_enabled();
        Self(patience.map(|patience| tokio::spawn(feed_watchdog(health, patience.checked_div(3).unwrap_or(patience)))))
    }

    /// Reports that the node called `name` has finished starting.
    pub fn ready(&self, name: &str) {
        notify(&[NotifyState::Ready, NotifyState::Status(&format!("{name} is running"))]);
    }

    /// Reports that the node has begun to shut down.
    pub fn stopping(&self) {
        notify(&[NotifyState::Stopping]);
    }
}

impl Drop for SystemdNotifier {
    fn drop(&mut self) {
        if let Some(feeding) = self.0.take() {
            feeding.abort();
        }
    }
}

async fn feed_watchdog(health: Health, every: Duration) {
    let mut beat = tokio::time::interval(every.max(Duration::from_millis(10)));
    loop {
        beat.tick().await;
        match health.alive() {
            Ok(()) => notify(&[NotifyState::Watchdog]),
            Err(failing) => tracing::error!(
                reason = failing.reason,
                "liveness check failed; withholding the systemd watchdog keep-alive"
            ),
        }
    }
}

fn notify(state: &[NotifyState<'_>]) {
    if let Err(error) = sd_notify::notify(state) {
        tracing::warn!(%error, "cannot notify systemd");
    }
}
