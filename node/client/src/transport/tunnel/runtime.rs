//! A runtime for quinn whose clock can skip ahead, which is how the end of a tunnel reaches its QUIC connection.
//!
//! An open connection then times out. A closed one keeps the other side's close code, which a local close would overwrite.
//! It also frees its memory at once, and not after three probe timeouts, which a stranger can stretch to almost a minute.

use std::io;
use std::net::UdpSocket;
use std::pin::Pin;
use std::sync::Arc;
use std::sync::atomic::{AtomicU32, Ordering};
use std::time::{Duration, Instant};

use quinn::{AsyncTimer, AsyncUdpSocket, Runtime, TokioRuntime};
use tokio::sync::watch;

const SKIP: Duration = Duration::from_secs(24 * 60 * 60);

/// The runtime of one endpoint.
#[derive(Debug, Default)]
pub(super) struct EndpointRuntime {
    /// How far the clock is ahead, in units of [`SKIP`]. Unless it is zero, it grows with each reading, because a packet that
    /// quinn sends may start the idle timer again.
    skips: AtomicU32,
    /// Wakes quinn's tasks.
    expiry: watch::Sender<()>,
}

impl EndpointRuntime {
    /// Makes every timer of the endpoint expire, from now on.
    pub(super) fn expire_timers(&self) {
        self.skips.fetch_max(1, Ordering::Relaxed);
        self.expiry.send_replace(());
    }
}

impl Runtime for EndpointRuntime {
    fn now(&self) -> Instant {
        let next = |skips: u32| (skips > 0).then(|| skips.saturating_add(1));
        let skips = self.skips.fetch_update(Ordering::Relaxed, Ordering::Relaxed, next).unwrap_or(0);
        let now = TokioRuntime.now();
        now.checked_add(SKIP.saturating_mul(skips)).unwrap_or(now)
    }

    fn spawn(&self, mut task: Pin<Box<dyn Future<Output = ()> + Send>>) {
        let mut expiry = self.expiry.subscribe();
        tokio::spawn(async move {
            tokio::select! {
                () = &mut task => {}
                // quinn compares its timers with the clock whenever its task is polled.
                _ = expiry.changed() => task.await,
            }
        });
    }

    fn new_timer(&self, deadline: Instant) -> Pin<Box<dyn AsyncTimer>> {
        TokioRuntime.new_timer(deadline)
    }

    fn wrap_udp_socket(&self, socket: UdpSocket) -> io::Result<Arc<dyn AsyncUdpSocket>> {
        TokioRuntime.wrap_udp_socket(socket)
    }
}
