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
        let timeout = sd_notify::watchdog_enabled();
        Self(timeout.map(|timeout| tokio::spawn(feed_watchdog(health, timeout.checked_div(3).unwrap_or(timeout)))))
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
        if let Some(task) = self.0.take() {
            task.abort();
        }
    }
}

async fn feed_watchdog(health: Health, period: Duration) {
    let mut ticker = tokio::time::interval(period.max(Duration::from_millis(10)));
    loop {
        ticker.tick().await;
        match health.alive() {
            Ok(()) => notify(&[NotifyState::Watchdog]),
            Err(failing) => tracing::error!(
                reason = failing.reason,
                "liveness check failed; withholding the systemd watchdog keep-alive"
            ),
        }
    }
}

pub(crate) fn notify(state: &[NotifyState<'_>]) {
    if let Err(error) = sd_notify::notify(state) {
        tracing::warn!(%error, "cannot notify systemd");
    }
}
