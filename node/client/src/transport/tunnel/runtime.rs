//! A runtime for quinn from which the task of an endpoint can be cancelled.
//!
//! quinn keeps a closed connection and its endpoint for three probe timeouts, which the other side can stretch to almost a
//! minute. Strangers could so fill the memory without holding a tunnel open.

use std::io;
use std::net::UdpSocket;
use std::pin::Pin;
use std::sync::{Arc, OnceLock};
use std::time::Instant;

use quinn::{AsyncTimer, AsyncUdpSocket, Runtime, TokioRuntime};
use tokio::task::AbortHandle;

/// The runtime of one endpoint.
#[derive(Debug, Default)]
pub(super) struct EndpointRuntime {
    /// The endpoint spawns its own task first, and then those of its connections.
    first_task: OnceLock<AbortHandle>,
}

impl EndpointRuntime {
    /// Ends the endpoint's task. Its connection then fails at once, and wakes its users.
    pub(super) fn cancel(&self) {
        self.first_task.get().inspect(|task| task.abort());
    }
}

impl Runtime for EndpointRuntime {
    fn spawn(&self, future: Pin<Box<dyn Future<Output = ()> + Send>>) {
        let task = tokio::spawn(future);
        self.first_task.get_or_init(|| task.abort_handle());
    }

    fn new_timer(&self, deadline: Instant) -> Pin<Box<dyn AsyncTimer>> {
        TokioRuntime.new_timer(deadline)
    }

    fn wrap_udp_socket(&self, socket: UdpSocket) -> io::Result<Arc<dyn AsyncUdpSocket>> {
        TokioRuntime.wrap_udp_socket(socket)
    }

    fn now(&self) -> Instant {
        TokioRuntime.now()
    }
}
