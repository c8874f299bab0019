//! The sockets from which a program dials.
//!
//! A NAT router or a firewall tracks each flow, which is a pair of addresses with their ports. It can keep a wrong or
//! dropped flow for as long as packets use it, so retries from one port may never arrive. A socket thus dials each address
//! once: a further dial follows an unanswered one or a lost connection, and comes from a new socket. Open connections stay
//! on their old one, because a server of release 0.5 or earlier drops their packets if these come from another port.

use std::collections::HashSet;
use std::io;
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr, UdpSocket};

use parking_lot::Mutex;
use quinn::udp::{Transmit, UdpSocketState};
use quinn::{ClientConfig, Connection, ConnectionError, Endpoint};

use crate::transport::quic;
use crate::transport::tls::SERVER_NAME;

/// The size of the datagrams with which QUIC begins a handshake (RFC 9000, section 14.1).
const HANDSHAKE_DATAGRAM_BYTES: usize = 1_200;

/// Sockets for outgoing connections only, bound when first needed.
#[derive(Debug, Default)]
pub struct OutgoingSockets {
    /// The local address for the sockets of its IP version. Without one, the system chooses.
    source: Option<IpAddr>,
    sockets: Mutex<Sockets>,
}

#[derive(Debug, Default)]
struct Sockets {
    ipv4: Option<Current>,
    ipv6: Option<Current>,
    /// Former sockets and tunnels that may still have connections.
    others: Vec<Endpoint>,
}

/// The socket for new connections of one IP version.
#[derive(Debug)]
struct Current {
    endpoint: Endpoint,
    /// The addresses that this socket has dialled.
    dialled: HashSet<SocketAddr>,
}

impl Sockets {
    const fn current(&mut self, to: SocketAddr) -> &mut Option<Current> {
        if to.is_ipv4() { &mut self.ipv4 } else { &mut self.ipv6 }
    }
}

impl OutgoingSockets {
    /// Sockets that send from `source`, unless the other side has the other IP version.
    #[must_use]
    pub fn from_ip(source: IpAddr) -> Self {
        Self { source: Some(source), sockets: Mutex::default() }
    }

    /// The socket that can reach `address`. Prefer [`Self::connect`], which does not reuse a flow.
    pub fn socket_for(&self, address: SocketAddr) -> io::Result<Endpoint> {
        Ok(self.bind(self.sockets.lock().current(address), address)?.endpoint.clone())
    }

    /// Makes a handshake with `address`.
    ///
    /// # Errors
    /// The outer error is this machine's, and the inner one that of the handshake.
    pub async fn connect(
        &self,
        config: ClientConfig,
        address: SocketAddr,
    ) -> io::Result<Result<Connection, ConnectionError>> {
        let socket = self.socket_for_dial(address)?;
        Ok(socket.connect_with(config, address, SERVER_NAME).map_err(io::Error::other)?.await)
    }

    /// Keeps the endpoint of a tunnel for [`Self::take`], as long as it has a connection.
    pub(crate) fn keep(&self, endpoint: Endpoint) {
        let mut sockets = self.sockets.lock();
        sockets.others.retain(|socket| socket.open_connections() > 0);
        sockets.others.push(endpoint);
    }

    fn socket_for_dial(&self, address: SocketAddr) -> io::Result<Endpoint> {
        let mut sockets = self.sockets.lock();
        sockets.others.retain(|socket| socket.open_connections() > 0);
        // The old socket stays open until the new one is bound, so the system cannot choose the same port.
        let old = sockets.current(address).take_if(|current| current.dialled.contains(&address));
        sockets.others.extend(old.map(|old| old.endpoint));
        let current = self.bind(sockets.current(address), address)?;
        current.dialled.insert(address);
        Ok(current.endpoint.clone())
    }

    fn bind<'s>(&self, slot: &'s mut Option<Current>, to: SocketAddr) -> io::Result<&'s mut Current> {
        let current = match slot.take() {
            Some(current) => current,
            None => {
                let runtime = quinn::default_runtime().ok_or_else(|| io::Error::other("no tokio runtime"))?;
                let endpoint = Endpoint::new(quic::client_endpoint(), None, quic::socket(self.local(to))?, runtime)?;
                Current { endpoint, dialled: HashSet::new() }
            }
        };
        Ok(slot.insert(current))
    }

    fn local(&self, to: SocketAddr) -> SocketAddr {
        let any = if to.is_ipv4() { Ipv4Addr::UNSPECIFIED.into() } else { Ipv6Addr::UNSPECIFIED.into() };
        SocketAddr::new(self.source.filter(|source| source.is_ipv4() == to.is_ipv4()).unwrap_or(any), 0)
    }

    /// Why this machine cannot send a handshake to `address`, if it cannot. Call it after an unanswered dial, because
    /// QUIC takes a failed send for a lost packet.
    #[must_use]
    pub fn send_error(&self, address: SocketAddr) -> Option<String> {
        let socket = UdpSocket::bind(self.local(address)).ok()?;
        // This sets the options of a QUIC socket, among them the one against fragments.
        let state = UdpSocketState::new((&socket).into()).ok()?;
        // A long header with version 0 is a version negotiation packet, which a server ignores.
        let mut contents = [0; HANDSHAKE_DATAGRAM_BYTES];
        contents[0] = 0xc0;
        let probe = Transmit { destination: address, ecn: None, contents: &contents, segment_size: None, src_ip: None };
        let error = state.try_send((&socket).into(), &probe).err()?;
        let advice = match error.kind() {
            io::ErrorKind::WouldBlock => return None,
            io::ErrorKind::PermissionDenied => {
                "check its own firewall, unless that is meant to pass only a node's listening port"
            }
            _ if error.raw_os_error() == Some(libc::EMSGSIZE) => {
                "QUIC needs an MTU of at least 1,228 bytes, or 1,280 with IPv6"
            }
            _ => "check its routes, and the address from which it sends",
        };
        Some(format!("this machine cannot send to {address}: {error}; {advice}"))
    }

    /// Takes out the sockets that were bound, so that the caller can close them.
    pub fn take(&self) -> Vec<Endpoint> {
        let Sockets { ipv4, ipv6, others } = std::mem::take(&mut *self.sockets.lock());
        ipv4.into_iter().chain(ipv6).map(|current| current.endpoint).chain(others).collect()
    }
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use quipu_crypto::key::SecretKey;

    use super::*;
    use crate::transport::tls::TlsIdentity;

    #[tokio::test]
    async fn a_connection_that_was_answered_is_made_again_from_another_port() {
        let key = SecretKey::from_seed([1; 32]);
        let identity = TlsIdentity::new(&key).unwrap();
        let config = quinn::ServerConfig::with_crypto(Arc::new(identity.server(&[b"test"]).unwrap()));
        let server = Endpoint::server(config, (Ipv4Addr::LOCALHOST, 0).into()).unwrap();
        let sockets = OutgoingSockets::default();
        let dial = async || {
            let config = ClientConfig::new(Arc::new(identity.client(key.public(), b"test").unwrap().0));
            let accept = async { server.accept().await.unwrap().await.unwrap() };
            let (dialled, accepted) = tokio::join!(sockets.connect(config, server.local_addr().unwrap()), accept);
            (dialled.unwrap().unwrap(), accepted)
        };
        let (first, accepted) = dial().await;
        assert_ne!(dial().await.1.remote_address(), accepted.remote_address());

        // The first connection still works on its own socket.
        first.open_uni().await.unwrap().finish().unwrap();
        accepted.accept_uni().await.unwrap();
    }
}
