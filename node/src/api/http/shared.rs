//! The parts of the HTTP API that the gateway builds on. They are not a stable interface.

use std::net::SocketAddr;
use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use axum::Router;
use axum::http::request::Parts;
use tokio::net::TcpListener;
use tokio::sync::watch;

pub use super::body::{BodyFormat, body_format, read as read_body};
use super::credentials::Credentials;
pub use super::json::{Digest, Number};
use super::listener::{ListenerContext, serve_and_drain};
pub use super::openapi::document as node_document;
pub use super::params::Params;
pub use super::problem::{NO_ROUTE, NOT_FOUND, Problem, ProblemType, TOO_LARGE, WRONG_MEDIA_TYPE, WRONG_METHOD};
use super::rate_limit::ClientLimits;
pub use super::rate_limit::MemoryReservation;
use super::{HttpError, bind_listener, connection_limit, load_tls_acceptor};
use crate::config::Proxy;
use crate::config::http::{HttpSettings, Tls};

/// The node's listener for another router: its timeouts, TLS, and quotas of connections and memory for each address.
pub struct Listener {
    address: SocketAddr,
    credentials: Credentials,
    limits: Arc<ClientLimits>,
}

impl Listener {
    /// Binds `address`, and also returns the socket for [`Self::serve`].
    pub fn bind(address: SocketAddr, max_connections: usize) -> Result<(Self, TcpListener), HttpError> {
        let (address, socket) = bind_listener(address)?;
        let listener = Self {
            address,
            credentials: Credentials::load(Path::new(""), &HttpSettings::local(0))?,
            limits: Arc::new(ClientLimits::new(connection_limit(max_connections), 0)),
        };
        Ok((listener, socket))
    }

    /// The bound address.
    pub const fn address(&self) -> SocketAddr {
        self.address
    }

    /// Uses these files for new connections. After an error, nothing has changed.
    pub fn load_tls(&self, tls: &Tls) -> Result<(), HttpError> {
        self.credentials
            .replace(Some(load_tls_acceptor(Path::new(""), tls)?), &[]);
        Ok(())
    }

    /// An empty reservation from the quota of the request's client.
    pub fn reserve(&self, request: &Parts) -> MemoryReservation {
        let client = request.extensions.get().copied();
        self.limits
            .new_reservation(client.unwrap_or_else(|| self.address.ip().into()))
    }

    /// Serves until `stop` changes, and then waits up to `drain` for responses in progress.
    pub async fn serve(&self, socket: TcpListener, router: Router, stop: watch::Receiver<bool>, drain: Duration) {
        let context = ListenerContext {
            credentials: self.credentials.clone(),
            proxy: Proxy::default(),
            limits: Arc::clone(&self.limits),
            router,
        };
        serve_and_drain(socket, context, stop, drain).await;
    }
}
