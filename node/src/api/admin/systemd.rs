//! Notifications to systemd (`sd_notify`): ready, stopping and watchdog keep-alives. Without a service manager, nothing
//! is sent.
//!
//! Keep-alives stop if the event loop is stuck, so that systemd restarts the node.

use std::pin::pin;
use std::time::Duration;

use sd_notify::NotifyState;
use tokio::task::JoinHandle;
use tokio::time::timeout;

use super::health::Health;

/// How long a step of the start may wait for other machines before the node reports itself as started.
const START_PATIENCE: Duration = Duration::from_secs(10);

/// Sends watchdog keep-alives to the service manager until it is dropped.
pub struct SystemdNotifier(Option<JoinHandle<()>>);

impl SystemdNotifier {
    /// Starts sending keep-alives at a third of the watchdog timeout, if the watchdog is enabled.
    #[must_use]
    pub fn begin(health: Health) -> Self {
        let limit = sd_notify::watchdog_enabled();
        Self(limit.map(|limit| tokio::spawn(feed_watchdog(health, limit.checked_div(3).unwrap_or(limit)))))
    }

    /// Reports that the node called `name` has finished starting.
    pub fn ready(&self, name: &str) {
        notify(&[NotifyState::Ready, NotifyState::Status(&format!("{name} is running"))]);
    }

    /// Runs a step of the start that depends on other machines. If it takes long, reports the node as started, with
    /// `status`, because systemd holds back the units that come after it, and the end of the boot.
    pub(crate) async fn ready_while<T>(&self, status: &str, step: impl Future<Output = T>) -> T {
        let mut step = pin!(step);
        if let Ok(result) = timeout(START_PATIENCE, &mut step).await {
            return result;
        }
        notify(&[NotifyState::Ready, NotifyState::Status(status)]);
        step.await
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
