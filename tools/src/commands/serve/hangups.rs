//! SIGHUP in the daemons that have nothing to reload.

use tokio::runtime::Builder;
use tokio::signal::unix::{SignalKind, signal};

use crate::error::CliError;
use crate::output::Output;

/// Answers each SIGHUP with a warning. By default the signal ends the process, which systemd takes for a clean exit and
/// does not restart.
///
/// It has its own thread, so that the caller is also covered before it starts a runtime.
pub(super) fn survive_hangups(output: Output) -> Result<(), CliError> {
    let listen = || {
        let runtime = Builder::new_current_thread().enable_io().build()?;
        let mut hangups = runtime.block_on(async { signal(SignalKind::hangup()) })?;
        std::thread::Builder::new().spawn(move || {
            while runtime.block_on(hangups.recv()).is_some() {
                output.warn("SIGHUP is ignored; restart this command to apply changed files");
            }
        })
    };
    let failed = |error| CliError::general("system", format!("cannot handle SIGHUP: {error}"));
    listen().map(drop).map_err(failed)
}
