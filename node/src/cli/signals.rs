//! The signals of a running node: SIGTERM and SIGINT stop it, and SIGHUP reloads its settings.

use std::mem::MaybeUninit;
use std::os::fd::{FromRawFd as _, OwnedFd};
use std::thread;

use anyhow::Context as _;
use quipu_node::server::Shutdown;
use quipu_node::start::reload::Reloader;
use rustix::event::{PollFd, PollFlags, Timespec, poll};
use tokio::runtime::Builder;
use tokio::signal::unix::{Signal, SignalKind, signal};
use tokio::sync::oneshot;

const CANNOT_WATCH: &str = "cannot handle SIGTERM and SIGINT";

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

/// Starts to record SIGHUP. Tokio's handler belongs to the process, so any later runtime delivers what it has recorded.
pub(super) fn listen_for_sighup() -> anyhow::Result<Signal> {
    let runtime = Builder::new_current_thread().enable_io().build();
    runtime.and_then(|runtime| runtime.block_on(async { signal(SignalKind::hangup()) })).context("cannot handle SIGHUP")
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

/// SIGTERM and SIGINT, which the process blocks and only watches. A blocked signal stays pending across `exec`, so a node
/// that is restarting itself cannot lose it, as it would lose one that a handler has recorded in memory.
pub(super) struct StopSignals(OwnedFd);

impl StopSignals {
    /// Call this before any thread is spawned, because threads inherit the blocked signals.
    #[expect(unsafe_code, reason = "neither the standard library nor rustix has signalfd")]
    pub(super) fn block() -> anyhow::Result<Self> {
        let mut set = MaybeUninit::<libc::sigset_t>::uninit();
        // SAFETY: `sigemptyset` initialises the set before the other calls read it, and the old mask may be null.
        let descriptor = unsafe {
            libc::sigemptyset(set.as_mut_ptr());
            libc::sigaddset(set.as_mut_ptr(), libc::SIGTERM);
            libc::sigaddset(set.as_mut_ptr(), libc::SIGINT);
            libc::pthread_sigmask(libc::SIG_BLOCK, set.as_ptr(), std::ptr::null_mut());
            libc::signalfd(-1, set.as_ptr(), libc::SFD_CLOEXEC | libc::SFD_NONBLOCK)
        };
        if descriptor < 0 {
            return Err(std::io::Error::last_os_error()).context(CANNOT_WATCH);
        }
        // SAFETY: the descriptor is new and open, and has no other owner.
        Ok(Self(unsafe { OwnedFd::from_raw_fd(descriptor) }))
    }

    /// Resolves once a signal is pending.
    pub(super) fn arrival(&self) -> anyhow::Result<impl Future<Output = ()> + use<>> {
        let signals = Self(self.0.try_clone().context(CANNOT_WATCH)?);
        let (sender, arrived) = oneshot::channel();
        let watch = move || {
            // Another signal can interrupt the wait.
            while !signals.wait(None) {}
            let _node_has_ended = sender.send(());
        };
        thread::Builder::new().name("signals".to_owned()).spawn(watch).context(CANNOT_WATCH)?;
        Ok(async { drop(arrived.await) })
    }

    pub(super) fn has_arrived(&self) -> bool {
        self.wait(Some(&Timespec::default()))
    }

    /// Whether a signal is pending within `timeout`. This only polls, because a read would consume the signal.
    fn wait(&self, timeout: Option<&Timespec>) -> bool {
        poll(&mut [PollFd::new(&self.0, PollFlags::IN)], timeout).is_ok_and(|ready| ready > 0)
    }
}

/// Handles the signals of a starting process, until it awaits [`shutdown_signal`] or blocks them.
pub(super) fn cover_start() -> anyhow::Result<()> {
    ignore_harmless();
    Shutdown::cover_start().context(CANNOT_WATCH)
}

/// Resolves at the first SIGTERM or SIGINT, in a process that never restarts itself.
pub(super) fn shutdown_signal() -> anyhow::Result<impl Future<Output = ()>> {
    Ok(Shutdown::listen().context(CANNOT_WATCH)?.requested())
}
