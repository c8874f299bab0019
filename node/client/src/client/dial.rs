//! Connection setup for one node: its routes, name resolution, racing its addresses, and the QUIC handshake.

use std::net::SocketAddr;

use quinn::ConnectionError;
use quipu_crypto::key::PublicKey;
use tokio::time::timeout;

use super::connection::NodeConnection;
use super::remote_node::AttemptError;
use crate::ClientSettings;
use crate::protocol::{CLIENT_ALPNS, CloseCode};
use crate::transport::connect::{first_to_connect, first_to_succeed};
use crate::transport::connector::{Carrier, Connector, HandshakeError};
use crate::transport::quic;
use crate::transport::quic::ConnectionTimeouts;
use crate::transport::resolve::resolve;
use crate::transport::tls::TlsIdentity;
use crate::transport::tunnel::Route;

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
    /// accept the client. A slower DNS lookup continues in the background, and a later attempt uses its result. Opening a
    /// tunnel has a timeout of its own.
    pub(crate) async fn connect(&self, names: &[String], key: PublicKey) -> Result<NodeConnection, AttemptError> {
        let connected = first_to_succeed(ways_to(names), |way| self.connect_by(way, key)).await;
        let (connection, is_tunnel) = connected.map_err(|failures| self.best_of(failures))?;
        // A node that does not know the client's key completes the handshake and then closes the connection.
        let limit = self.settings.connect_timeout.max(connection.rtt().saturating_mul(4));
        let opened = timeout(limit, connection.open_bi()).await.map_err(|_| self.timed_out())?;
        let (send_stream, recv_stream) = opened.map_err(|error| to_attempt_error(&error))?;
        Ok(NodeConnection::new(connection, is_tunnel, send_stream, recv_stream, self.settings.silence_timeout))
    }

    /// Also returns whether the connection is in a tunnel.
    async fn connect_by(&self, way: Way, key: PublicKey) -> Result<(quinn::Connection, bool), AttemptError> {
        match way {
            Way::Udp(names) => {
                let addresses = resolve(&names, self.settings.connect_timeout).await.map_err(unreachable)?;
                let handshake = |address: SocketAddr| self.handshake(Carrier::Udp(address), address.to_string(), key);
                let connected = first_to_connect(addresses, handshake).await;
                connected.map(|connection| (connection, false)).map_err(|failures| self.best_of(failures))
            }
            Way::Tunnel(name, route) => {
                let stream =
                    Box::pin(route.open()).await.map_err(AttemptError::Tunnel)?.into_std().map_err(unreachable)?;
                Ok((self.handshake(Carrier::Tunnel(stream), name, key).await?, true))
            }
        }
    }

    /// `address` is what to dial for the same server.
    async fn handshake(
        &self,
        carrier: Carrier,
        address: String,
        key: PublicKey,
    ) -> Result<quinn::Connection, AttemptError> {
        let mut transport = quic::client_config(ConnectionTimeouts {
            idle: self.settings.idle_timeout,
            keep_alive: Some(self.settings.keep_alive),
        });
        if matches!(carrier, Carrier::Tunnel(_)) {
            transport = quic::for_tunnel(transport);
        }
        let limit = self.settings.connect_timeout;
        let result = self.connector.connect_over(carrier, key, &CLIENT_ALPNS, transport, limit).await;
        result.map_err(|error| match error {
            HandshakeError::Signer(error) => AttemptError::Signer(error),
            HandshakeError::KeyMismatch(key) => AttemptError::KeyMismatch(address, key),
            HandshakeError::Connection(error) => to_attempt_error(&error),
            HandshakeError::TimedOut(_) | HandshakeError::Setup(_) => unreachable(error),
        })
    }

    /// Prefers an error that came from a node: it explains more than an unreachable address.
    fn best_of(&self, failures: Vec<AttemptError>) -> AttemptError {
        // Of the others, the DNS error of an address that this machine cannot use must not hide that of a tunnel.
        let rank = |failure: &AttemptError| match failure {
            AttemptError::Tunnel(_) => 1,
            AttemptError::Unreachable(_) => 2,
            _ => 0,
        };
        failures.into_iter().min_by_key(rank).unwrap_or_else(|| self.timed_out())
    }

    fn timed_out(&self) -> AttemptError {
        AttemptError::Unreachable(format!("no connection within {:?}", self.settings.connect_timeout))
    }

    /// Closes the sockets, and waits up to the connect timeout for them to notify their peers.
    pub(crate) async fn close(&self) {
        self.connector.close(self.settings.connect_timeout).await;
    }
}

/// One way to a node.
enum Way {
    /// All of its addresses that have no route.
    Udp(Vec<String>),
    /// An address, and its route.
    Tunnel(String, Route),
}

/// The ways to a node with the addresses `names`, in their order.
fn ways_to(names: &[String]) -> Vec<Way> {
    let mut ways = Vec::new();
    for name in names {
        let udp = ways.iter_mut().find(|way| matches!(way, Way::Udp(_)));
        match (Route::of(name), udp) {
            (Some(route), _) => ways.push(Way::Tunnel(name.clone(), route)),
            (None, Some(Way::Udp(names))) => names.push(name.clone()),
            (None, _) => ways.push(Way::Udp(vec![name.clone()])),
        }
    }
    ways
}

/// The address that this machine looks up when it dials `name`.
pub(super) fn first_hop(name: &str) -> String {
    Route::of(name).map_or_else(|| name.to_owned(), |route| route.first_hop().to_owned())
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
