//! The acceptor for tunnels, which are TCP connections that carry one QUIC connection each.
//!
//! Anyone can open one. So until its key is authorised, a tunnel has a deadline, may send little, and holds one of a few
//! slots, which UDP does not share. A refused tunnel holds its slot until it is closed. If none is free, an old tunnel
//! loses its own, so that idle ones lock nobody out. No address has a cap, because a load balancer's tunnels share one.

use std::pin::pin;
use std::sync::Arc;
use std::time::Duration;

use quinn::ServerConfig;
use quipu_client::transport::tunnel;
use tokio::net::{TcpListener, TcpStream};
use tokio::sync::oneshot;
use tokio::time::sleep;

use super::accept::{Transport, handle_incoming};
use super::context::NetworkContext;
use crate::server::slots::Slots;

/// How much longer than a QUIC handshake a tunnel may take from its `accept` to its authorisation.
const EXTRA_TIME: Duration = Duration::from_secs(3);
/// The pause after a failed `accept`, which usually lacks a file descriptor.
const ACCEPT_PAUSE: Duration = Duration::from_millis(100);

/// Accepts tunnels until the network is closed.
pub(super) async fn run(context: Arc<NetworkContext>, listener: Arc<TcpListener>, config: ServerConfig) {
    let slots = Slots::new(context.settings.max_handshakes);
    let mut has_failed = false;
    loop {
        let accepted = tokio::select! {
            accepted = listener.accept() => accepted,
            _ = context.closed() => return,
        };
        let had_failed = std::mem::replace(&mut has_failed, accepted.is_err());
        match accepted {
            Ok((stream, from)) => {
                tokio::spawn(admit(Arc::clone(&context), stream, config.clone(), slots.take(from.ip().into())));
                // The evicted tunnel must close before the next one takes a file descriptor.
                tokio::task::yield_now().await;
            }
            Err(error) => {
                if !had_failed {
                    tracing::warn!(%error, "cannot accept a tunnel; retrying");
                }
                sleep(ACCEPT_PAUSE).await;
            }
        }
    }
}

/// Holds the tunnel's slot, and applies its deadline. `evicted` resolves if it loses the slot.
async fn admit(context: Arc<NetworkContext>, stream: TcpStream, config: ServerConfig, evicted: oneshot::Receiver<()>) {
    let mut must_end = pin!(async {
        tokio::select! {
            _ = evicted => {}
            () = sleep(context.settings.handshake_timeout.saturating_add(EXTRA_TIME)) => {}
            _ = context.closed() => {}
        }
    });
    let accepted = tokio::select! {
        accepted = tunnel::accept(stream, config) => accepted,
        () = &mut must_end => return,
    };
    let Ok((tunnel, connecting)) = accepted.inspect_err(|error| tracing::debug!(%error, "a tunnel did not open"))
    else {
        return;
    };
    if let Some(connecting) = connecting {
        tokio::spawn(handle_incoming(Arc::clone(&context), connecting, Transport::Tunnel(tunnel.clone())));
    }
    tokio::select! {
        () = tunnel.authorised_or_closed() => {}
        () = must_end => tunnel.close_unauthorised(),
    }
}
