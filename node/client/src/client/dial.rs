//! Connection setup for one node: name resolution, racing its addresses, and the QUIC handshake.

use std::net::SocketAddr;

use quinn::ConnectionError;
use quipu_crypto::key::PublicKey;
use tokio::time::timeout;

use super::connection::NodeConnection;
use super::remote_node::AttemptError;
use crate::ClientSettings;
use crate::protocol::{CLIENT_ALPNS, CloseCode};
use crate::transport::connect::first_to_connect;
use crate::transport::connector::{Connector, HandshakeError};
use crate::transport::quic;
use crate::transport::quic::ConnectionTimeouts;
use crate::transport::resolve::resolve;
use crate::transport::tls::TlsIdentity;

/// What a client needs to connect to any node: its key, its sockets and its timeouts.
#[derive(Debug)]
pub(crate) struct Dialler {
    pub(crate) settings: ClientSettings,
    pub(super) connector: Connector,
}

impl Dialler {
    pub(crate) fn new(settings: ClientSettings, identity: TlsIdentity) -> Self {
        Self { settings, connector: Connector::new(identity) }
    }

    /// Connects to the node with `key` at any address of `names`.
    ///
    /// The connect timeout applies separately to name resolution, to the handshake, and to the wait for the node to
    /// accept the client. A slower DNS lookup continues in the background, and a later attempt uses its result.
    pub(crate) async fn connect(&self, names: &[String], key: PublicKey) -> Result<NodeConnection, AttemptError> {
        let limit = self.settings.connect_timeout;
        let timed_out = || AttemptError::Unreachable(format!("no connection within {limit:?}"));
        let addresses = resolve(names, limit).await.map_err(unreachable)?;
        let handshake = |address| self.handshake(address, key);
        let connection = first_to_connect(addresses, handshake).await.map_err(|failures| {
            // Prefer an error that came from a node: it explains more than an unreachable address.
            let is_unreachable = |failure: &AttemptError| matches!(failure, AttemptError::Unreachable(_));
            failures.into_iter().min_by_key(is_unreachable).unwrap_or_else(timed_out)
        })?;
        // A node that does not know the client's key completes the handshake and then closes the connection.
        let opened = timeout(limit.max(connection.rtt().saturating_mul(4)), connection.open_bi()).await;
        let (send_stream, recv_stream) = opened.map_err(|_| timed_out())?.map_err(|error| to_attempt_error(&error))?;
        Ok(NodeConnection::new(connection, send_stream, recv_stream, self.settings.silence_timeout))
    }

    async fn handshake(&self, address: SocketAddr, key: PublicKey) -> Result<quinn::Connection, AttemptError> {
        let transport = quic::client_config(ConnectionTimeouts {
            idle: self.settings.idle_timeout,
            keep_alive: Some(self.settings.keep_alive),
        });
        let limit = self.settings.connect_timeout;
        let result = self.connector.connect(address, key, &CLIENT_ALPNS, transport, limit).await;
        result.map_err(|error| match error {
            HandshakeError::Signer(error) => AttemptError::Signer(error),
            HandshakeError::KeyMismatch(key) => AttemptError::KeyMismatch(address, key),
            HandshakeError::Connection(error) => to_attempt_error(&error),
            HandshakeError::TimedOut(_) | HandshakeError::Setup(_) => unreachable(error),
        })
    }

    /// Closes the sockets, and waits up to the connect timeout for them to notify their peers.
    pub(crate) async fn close(&self) {
        self.connector.close(self.settings.connect_timeout).await;
    }
}

fn unreachable(reason: impl std::fmt::Display) -> AttemptError {
    AttemptError::Unreachable(reason.to_string())
}

/// Converts the reason why a connection closed into an attempt error.
pub(super) fn to_attempt_error(error: &ConnectionError) -> AttemptError {
    match (CloseCode::from_error(error), error) {
        (Some(CloseCode::Protocol), _) => {
            AttemptError::Protocol("the node reported a protocol violation by this client".to_owned())
        }
        (Some(code), _) => AttemptError::Closed(code),
        // While requests are pending, only the liveness monitor closes a connection locally.
        (None, ConnectionError::TimedOut | ConnectionError::LocallyClosed) => {
            AttemptError::Unreachable("the node stopped responding".to_owned())
        }
        (None, ConnectionError::Reset) => {
            AttemptError::Unreachable("the connection was reset, probably by a restart".to_owned())
        }
        (None, ConnectionError::VersionMismatch) => {
            AttemptError::Protocol("the node uses another QUIC version".to_owned())
        }
        (None, other) => AttemptError::Unreachable(other.to_string()),
    }
}
