//! The signals of a running node: SIGTERM and SIGINT stop it, and SIGHUP reloads its settings.

use anyhow::Context as _;
use quipu_node::server::Shutdown;
use quipu_node::start::reload::Reloader;
use tokio::signal::unix::{Signal, SignalKind, signal};

/// Ignores SIGHUP until a handler is installed. Also ignores SIGXFSZ, which is raised when a log file reaches the size
/// limit (`ulimit -f`).
///
/// A signal that is ignored stays ignored across `exec`, whereas a handler is reset to the default action.
#[expect(unsafe_code, reason = "neither the standard library nor rustix can ignore a signal")]
pub(super) fn ignore_harmless() {
    for number in [libc::SIGHUP, libc::SIGXFSZ] {
        // SAFETY: both signals may be ignored, and `SIG_IGN` runs no code of ours.
        unsafe { libc::signal(number, libc::SIG_IGN) };
    }
}

/// Starts to record SIGHUP.
pub(super) fn listen_for_sighup() -> anyhow::Result<Signal> {
    signal(SignalKind::hangup()).context("cannot handle SIGHUP")
}

/// Reloads after each SIGHUP. Signals that arrive during a reload cause one more.
pub(super) async fn reload_on(mut hangups: Signal, reloader: Reloader) {
    while hangups.recv().await.is_some() {
        let reloader = reloader.clone();
        // Reloading reads files, which must not block the network threads.
        if let Ok(Err(error)) = tokio::task::spawn_blocking(move || reloader.reload()).await {
            tracing::error!(%error, "reload failed; the previous settings stay in force");
        }
    }
}

/// Resolves at the first SIGTERM or SIGINT.
pub(super) fn shutdown_signal() -> anyhow::Result<impl Future<Output = ()>> {
    Ok(Shutdown::listen().context("cannot handle SIGTERM and SIGINT")?.requested())
}
