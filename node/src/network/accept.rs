//! The acceptor for incoming QUIC connections, which authorises each by the key proven in its TLS handshake.
//!
//! The number of concurrent handshakes is limited. Until its key is authorised, a connection can open no streams and
//! has only a minimal receive window. An unauthorised connection receives a close code and nothing else. A peer is
//! identified by its key, never by the contents of its messages.

use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use quinn::{Connecting, VarInt};
use quipu_client::protocol::{CLIENT_ALPNS, CloseCode};
use quipu_client::transport::close::close;
use quipu_client::transport::quic;
use quipu_client::transport::tls::{negotiated_protocol, proven_key};
use quipu_client::transport::tunnel::Tunnel;
use quipu_crypto::id::{Height, Slot};
use quipu_crypto::key::PublicKey;
use tokio::sync::{OwnedSemaphorePermit, Semaphore};
use tokio::time::timeout;

use super::context::NetworkContext;
use super::session::{self, RemotePeer};
use super::{bulk, client_connection, removed_node};
use crate::protocol::peer::{BULK_ALPN, PEER_ALPN};
use crate::protocol::peer_extension::PEER_ALPN_2;
use crate::protocol::peer_v3::PEER_ALPN_3;

/// The protocols that a node accepts. It picks the first one that the other side offers.
pub(crate) fn protocols() -> Vec<&'static [u8]> {
    [PEER_ALPN_3, PEER_ALPN_2, PEER_ALPN, BULK_ALPN].into_iter().chain(CLIENT_ALPNS).collect()
}

/// The QUIC application error code for a key that the node does not know, although a newer block may list it. It is none
/// of `CloseCode`, so every release tries again, and shows the reason that comes with it.
const KEY_NOT_KNOWN_YET: VarInt = VarInt::from_u32(7);
/// How long the node tries to catch up before it gives that code. A client waits a second to be accepted.
const CATCH_UP_TIMEOUT: Duration = Duration::from_millis(700);

/// Accepts connections until the network is closed.
pub(crate) async fn run(context: Arc<NetworkContext>) {
    let max = context.settings.max_handshakes;
    let handshakes = Arc::new(Semaphore::new(max));
    loop {
        let incoming = tokio::select! {
            Some(incoming) = context.endpoint.accept() => incoming,
            _ = context.closed() => return,
            else => return,
        };
        let Ok(permit) = Arc::clone(&handshakes).try_acquire_owned() else {
            // The caller sends its hello again. A refusal would end the caller's attempt at the hello's first packet,
            // and the second could then take a freed permit and hold it until the timeout.
            incoming.ignore();
            continue;
        };
        if handshakes.available_permits() < max / 2 && !incoming.remote_address_validated() {
            // Under load, require address validation (QUIC Retry), so that spoofed packets cost no handshake.
            let _ = incoming.retry();
            continue;
        }
        let context = Arc::clone(&context);
        tokio::spawn(async move {
            if let Ok(connecting) = incoming.accept() {
                handle_incoming(context, connecting, Transport::Udp(permit)).await;
            }
        });
    }
}

/// How a connection arrives, with what limits it until it is authorised.
pub(super) enum Transport {
    Udp(OwnedSemaphorePermit),
    Tunnel(Tunnel),
}

impl Transport {
    /// Ends those limits. It must come before the connection may open a stream.
    fn authorise(self, context: &NetworkContext) {
        match self {
            Self::Udp(permit) => drop(permit),
            Self::Tunnel(tunnel) => tunnel.authorise(&context.outgoing),
        }
    }
}

/// Completes the handshake, and dispatches the connection by its ALPN protocol.
pub(super) async fn handle_incoming(context: Arc<NetworkContext>, connecting: Connecting, transport: Transport) {
    // The handshake proves that the caller receives at this address. One to which it moves later is not proven at once.
    let from = connecting.remote_address();
    let connection = match timeout(context.settings.handshake_timeout, connecting).await {
        Ok(Ok(connection)) => connection,
        Ok(Err(error)) => {
            tracing::debug!(%from, %error, "handshake failed");
            return;
        }
        Err(_) => {
            tracing::debug!(%from, "handshake timed out");
            return;
        }
    };
    let (Some(key), Some(alpn)) = (proven_key(&connection), negotiated_protocol(&connection)) else {
        close(&connection, CloseCode::Protocol);
        return;
    };
    let is_client = CLIENT_ALPNS.contains(&alpn.as_slice());
    let is_outsider = is_client && !context.directory.borrow().members.contains(&key);
    let removed_at = is_outsider.then(|| context.handler.removing_recovery(key)).flatten();
    // The limit on handshakes also covers the unknown keys that wait here.
    if is_client && removed_at.is_none() && !authorise_client(&context, key, &connection).await {
        return;
    }
    match alpn.as_slice() {
        _ if is_client => serve_client(&context, key, from, connection, removed_at, transport).await,
        PEER_ALPN | PEER_ALPN_2 | PEER_ALPN_3 => {
            let tunnel = matches!(transport, Transport::Tunnel(_)).then(|| "incoming".to_owned());
            if let Some(slot) = authorise_peer(&context, key, &connection, transport) {
                let dialler = RemotePeer { slot, key, dialled: None, tunnel };
                session::run(&context, dialler, connection).await;
            }
        }
        BULK_ALPN => {
            if let Some(slot) = authorise_peer(&context, key, &connection, transport) {
                bulk::handshake_incoming(&context, slot, &connection).await;
            }
        }
        _ => close(&connection, CloseCode::Protocol),
    }
}

/// Returns the peer's slot and lets it open streams, if its key is known and it has a lower slot than this node.
/// Otherwise closes the connection.
fn authorise_peer(
    context: &NetworkContext,
    key: PublicKey,
    connection: &quinn::Connection,
    transport: Transport,
) -> Option<Slot> {
    let slot = context.directory.borrow().slot_of(&key);
    match slot {
        Some(slot) if slot < context.settings.slot => {
            transport.authorise(context);
            quic::allow_peer_streams(connection);
            Some(slot)
        }
        Some(_) => {
            close(connection, CloseCode::Protocol);
            None
        }
        None => {
            refuse_unknown_key(key, connection);
            None
        }
    }
}

/// Returns whether the key may connect as a client. Otherwise closes the connection. Clients take a refusal for final, so
/// a node that is behind must not refuse a key that it has not learned yet.
async fn authorise_client(context: &NetworkContext, key: PublicKey, connection: &quinn::Connection) -> bool {
    let is_member = || context.directory.borrow().members.contains(&key);
    if is_member() {
        return true;
    }
    let is_current = timeout(CATCH_UP_TIMEOUT, context.handler.can_judge(key)).await == Ok(true);
    if is_member() {
        return true;
    }
    if is_current {
        refuse_unknown_key(key, connection);
    } else {
        tracing::warn!(%key, from = %connection.remote_address(), "cannot tell yet whether an unknown key may connect");
        connection.close(KEY_NOT_KNOWN_YET, b"the node does not know this key, but it has no leader or is behind");
    }
    false
}

/// Serves an authorised client, or a node that a recovery has removed, if the connection limits allow it.
async fn serve_client(
    context: &Arc<NetworkContext>,
    key: PublicKey,
    from: SocketAddr,
    connection: quinn::Connection,
    removed_at: Option<Height>,
    transport: Transport,
) {
    let Some(permit) = context.clients.try_acquire(key, context.settings.max_clients) else {
        tracing::warn!(client = %key, %from, "too many clients; refused");
        close(&connection, CloseCode::Full);
        return;
    };
    transport.authorise(context);
    quic::allow_client_stream(&connection);
    if let Some(recovery) = removed_at {
        removed_node::run(context, key, from, recovery, connection).await;
    } else {
        client_connection::run(context, key, from, connection).await;
    }
    drop(permit);
}

fn refuse_unknown_key(key: PublicKey, connection: &quinn::Connection) {
    tracing::warn!(%key, from = %connection.remote_address(), "refused a connection from an unknown key or a denied node, or from a member with the role quipu.hosted");
    close(connection, CloseCode::Stranger);
}
