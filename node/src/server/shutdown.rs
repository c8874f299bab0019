//! The signals that stop a daemon.

use std::io;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, LazyLock};

use signal_hook::consts::{SIGHUP, SIGINT, SIGTERM};
use signal_hook::flag;
use tokio::signal::unix::{Signal, SignalKind, signal};

/// True until the process waits for [`Shutdown::requested`].
static IS_STARTING: LazyLock<Arc<AtomicBool>> = LazyLock::new(|| Arc::new(AtomicBool::new(true)));

/// The handlers of SIGTERM and SIGINT. Once they are installed, these signals do not kill the process.
pub struct Shutdown {
    terminate: Signal,
    interrupt: Signal,
}

impl Shutdown {
    /// Covers the start of a daemon, which has no work to finish yet. Until it waits for [`Self::requested`], SIGTERM and
    /// SIGINT end the process at once, with exit code 0. SIGHUP never ends it.
    ///
    /// Without a handler, process 1 of a container would lose these signals, and any other would be killed by them.
    #[doc(hidden)] // For the two programs.
    pub fn cover_start() -> io::Result<()> {
        flag::register(SIGHUP, Arc::default())?;
        for number in [SIGTERM, SIGINT] {
            flag::register_conditional_shutdown(number, 0, Arc::clone(&IS_STARTING))?;
        }
        Ok(())
    }

    /// Installs the handlers. It must be called on a Tokio runtime, and records every signal from then on.
    pub fn listen() -> io::Result<Self> {
        Ok(Self { terminate: signal(SignalKind::terminate())?, interrupt: signal(SignalKind::interrupt())? })
    }

    /// Resolves at the first signal.
    pub async fn requested(mut self) {
        IS_STARTING.store(false, Ordering::SeqCst);
        tokio::select! {
            _ = self.terminate.recv() => {}
            _ = self.interrupt.recv() => {}
        }
    }

    /// Runs `work` until it ends. If a signal comes first, this drops `work` and returns `None`.
    pub async fn run_until<T>(self, work: impl Future<Output = T>) -> Option<T> {
        tokio::select! {
            result = work => Some(result),
            () = self.requested() => None,
        }
    }
}
