//! The signals of the daemons that have nothing to reload.

use quipu_node::server::Shutdown;
use tokio::runtime::Builder;
use tokio::signal::unix::{SignalKind, signal};

use crate::error::CliError;
use crate::output::Output;

/// Covers the daemon's start, and answers each SIGHUP with a warning. By default that signal ends the process, which
/// systemd takes for a clean exit and does not restart.
///
/// It has its own thread, so that the caller is also covered before it starts a runtime.
pub(super) fn handle_signals(output: Output) -> Result<(), CliError> {
    let listen = || {
        Shutdown::cover_start()?;
        let runtime = Builder::new_current_thread().enable_io().build()?;
        let mut hangups = runtime.block_on(async { signal(SignalKind::hangup()) })?;
        std::thread::Builder::new().spawn(move || {
            while runtime.block_on(hangups.recv()).is_some() {
                output.warn("SIGHUP is ignored; restart this command to apply changed files");
            }
        })
    };
    let failed = |error| CliError::general("system", format!("cannot handle signals: {error}"));
    listen().map(drop).map_err(failed)
}
