//! The state shared by all of a node's connection tasks.
//!
//! Only network tasks hold it, and [`super::Network::close`] waits until all of them have dropped it.

use std::collections::HashMap;
use std::sync::Arc;

use parking_lot::Mutex;
use quipu_client::protocol::CloseCode;
use quipu_client::transport::connect::OutgoingSockets;
use quipu_client::transport::quic::ConnectionTimeouts;
use quipu_client::transport::tls::TlsIdentity;
use quipu_crypto::id::Slot;
use quipu_crypto::key::PublicKey;
use tokio::sync::{mpsc, watch};

use super::dial::SourcePorts;
use super::peers::Peers;
use super::{ConnectionDirectory, InboundSender, NetworkSettings, PeerAddress, ReadLog, RequestHandler};

/// Maximum number of concurrent connections per client key.
const MAX_CONNECTIONS_PER_CLIENT: usize = 64;

/// The settings, sockets and channels that every connection task uses.
pub(crate) struct NetworkContext {
    pub(crate) settings: NetworkSettings,
    pub(crate) identity: TlsIdentity,
    /// The listening socket. Peers are usually dialled from it too.
    pub(crate) endpoint: quinn::Endpoint,
    /// Sockets for dialling peers that do not answer the listening socket, or whose IP version it lacks. It also
    /// keeps the endpoints of the authorised tunnels.
    pub(crate) outgoing: Arc<OutgoingSockets>,
    pub(crate) source_ports: SourcePorts,
    pub(crate) directory: watch::Receiver<Arc<ConnectionDirectory>>,
    pub(crate) events: InboundSender,
    pub(crate) peers: Peers,
    pub(crate) handler: Arc<dyn RequestHandler>,
    pub(crate) read_log: Option<ReadLog>,
    pub(crate) clients: Arc<ClientConnections>,
    /// The close code, once the network is closing.
    pub(crate) closing: watch::Receiver<Option<CloseCode>>,
    /// Dropped with the last task, which signals that all tasks have exited.
    pub(crate) _alive: mpsc::Sender<()>,
}

impl NetworkContext {
    /// The idle timeout and keep-alive interval from the settings.
    pub(crate) const fn timeouts(&self) -> ConnectionTimeouts {
        ConnectionTimeouts { idle: self.settings.idle_timeout, keep_alive: Some(self.settings.keep_alive) }
    }

    /// Waits until the network is closing, and returns the close code.
    pub(crate) async fn closed(&self) -> CloseCode {
        let mut closing = self.closing.clone();
        // The sender is gone if the network was dropped without being closed.
        let code = closing.wait_for(Option::is_some).await.ok().and_then(|code| *code);
        code.unwrap_or(CloseCode::Stopping)
    }

    /// Waits until the directory no longer satisfies `condition`.
    pub(crate) async fn wait_while(&self, condition: impl Fn(&ConnectionDirectory) -> bool + Send) {
        let mut directory = self.directory.clone();
        if directory.wait_for(|directory| !condition(directory)).await.is_err() {
            // The sender is gone, so the directory will never change again.
            std::future::pending::<()>().await;
        }
    }
}

impl ConnectionDirectory {
    /// The address to dial for `slot`. Successive attempts rotate through the slot's entries.
    pub(crate) fn peer(&self, slot: Slot, attempt: usize) -> Option<&PeerAddress> {
        let entries = || self.peers.iter().filter(|peer| peer.slot == slot);
        entries().nth(attempt.checked_rem(entries().count())?)
    }

    /// The slot of a peer's key.
    pub(crate) fn slot_of(&self, key: &PublicKey) -> Option<Slot> {
        self.peers.iter().find(|peer| peer.key == *key).map(|peer| peer.slot)
    }
}

/// The number of client connections, in total and per key.
#[derive(Debug, Default)]
pub(crate) struct ClientConnections(Mutex<ConnectionCounts>);

#[derive(Debug, Default)]
struct ConnectionCounts {
    total: usize,
    by_key: HashMap<PublicKey, usize>,
}

impl ClientConnections {
    /// The total number of client connections.
    pub(crate) fn count(&self) -> usize {
        self.0.lock().total
    }

    /// Counts a connection until the returned permit is dropped. Returns `None` if the total has reached `max`, or the
    /// key has reached its own limit.
    pub(crate) fn try_acquire(self: &Arc<Self>, key: PublicKey, max: usize) -> Option<ClientPermit> {
        let mut counts = self.0.lock();
        let key_count = counts.by_key.get(&key).copied().unwrap_or_default();
        if counts.total >= max || key_count >= MAX_CONNECTIONS_PER_CLIENT {
            return None;
        }
        counts.total = counts.total.saturating_add(1);
        counts.by_key.insert(key, key_count.saturating_add(1));
        Some(ClientPermit { clients: Arc::clone(self), key })
    }
}

/// One counted client connection, released on drop.
#[derive(Debug)]
pub(crate) struct ClientPermit {
    clients: Arc<ClientConnections>,
    key: PublicKey,
}

impl Drop for ClientPermit {
    fn drop(&mut self) {
        let mut counts = self.clients.0.lock();
        counts.total = counts.total.saturating_sub(1);
        let remaining = counts.by_key.get(&self.key).copied().unwrap_or_default().saturating_sub(1);
        if remaining == 0 {
            counts.by_key.remove(&self.key);
        } else {
            counts.by_key.insert(self.key, remaining);
        }
    }
}
