//! QUIC through TCP. A *tunnel* is a TCP connection that carries the packets of one QUIC connection.
//!
//! | Module | Job |
//! | --- | --- |
//! | `routes` | Says which addresses are dialled through a tunnel, and opens its TCP connection |
//! | `proxy` | Asks an HTTP or SOCKS5 proxy for that connection |
//! | `wire` | The greeting, and the framing of packets |
//! | `socket` | Presents the TCP connection to quinn as a UDP socket |
//! | `runtime` | Ends the QUIC connection when the TCP connection has ended |
//!
//! This module ties a tunnel to the life of its QUIC connection: when either ends, so does the other. It holds no handle
//! of that connection, because dropping the last handle must close it. The connection must have an idle timeout.
//!
//! Each tunnel has an endpoint of its own, with a random reset key. With the node's key, it would hand out the tokens that
//! reset the node's other connections.

#[cfg(feature = "proxy")]
mod proxy;
mod routes;
mod runtime;
mod socket;
mod wire;

use std::future::pending;
use std::io;
use std::sync::Arc;
use std::time::Duration;

use quinn::{ClientConfig, Connecting, Endpoint, ServerConfig};
use tokio::io::AsyncWriteExt as _;
use tokio::net::TcpStream;
use tokio::net::tcp::OwnedWriteHalf;
use tokio::time::sleep;

pub use self::routes::{Route, TcpRouteError, TcpRoutes};
use self::runtime::EndpointRuntime;
use self::socket::TunnelSocket;
use super::connect::OutgoingSockets;
use super::quic;
use super::tls::SERVER_NAME;

/// After the QUIC connection has ended, how long the tunnel waits for the other side to close too. Closing with unread
/// data resets TCP, which can lose the last packet.
const LINGER_TIME: Duration = Duration::from_secs(1);

/// Begins a handshake through `stream`, which is from [`Route::open`]. `sockets` gets the endpoint, to close it.
///
/// # Errors
/// If the stream has already ended.
pub fn connect(stream: TcpStream, config: ClientConfig, sockets: &OutgoingSockets) -> io::Result<Connecting> {
    let peer = stream.peer_addr()?;
    let (tunnel, writer) = Tunnel::new(stream, None)?;
    let connecting = tunnel.endpoint.connect_with(config, peer, SERVER_NAME).map_err(io::Error::other)?;
    tunnel.authorise(sockets);
    tunnel.start(writer);
    Ok(connecting)
}

/// Answers the greeting on an accepted `stream`, and waits for the start of a handshake. The `Connecting` is `None` if
/// quinn has refused the handshake. The caller must limit the time.
///
/// # Errors
/// If the stream ends first, or is no tunnel.
pub async fn accept(mut stream: TcpStream, mut config: ServerConfig) -> io::Result<(Tunnel, Option<Connecting>)> {
    wire::read_greeting(&mut stream).await?;
    stream.write_all(wire::GREETING).await?;
    // A second handshake takes this one place, and is never accepted.
    config.max_incoming(1).incoming_buffer_size(socket::UNAUTHORISED_BYTES);
    // The endpoint comes after the greeting, because it allocates about 200 kB.
    let (tunnel, writer) = Tunnel::new(stream, Some(config))?;
    let incoming = tokio::select! {
        incoming = tunnel.endpoint.accept() => incoming,
        () = tunnel.socket.ended() => None,
    };
    let connecting = incoming.ok_or(io::ErrorKind::UnexpectedEof)?.accept().ok();
    tunnel.start(writer);
    Ok((tunnel, connecting))
}

/// A handle of a tunnel. Dropping it closes nothing.
#[derive(Clone, Debug)]
pub struct Tunnel {
    endpoint: Endpoint,
    socket: Arc<TunnelSocket>,
    runtime: Arc<EndpointRuntime>,
}

impl Tunnel {
    fn new(stream: TcpStream, server: Option<ServerConfig>) -> io::Result<(Self, OwnedWriteHalf)> {
        let (socket, writer) = TunnelSocket::new(stream)?;
        let runtime = Arc::<EndpointRuntime>::default();
        let endpoint =
            Endpoint::new_with_abstract_socket(quic::client_endpoint(), server, socket.clone(), runtime.clone())?;
        Ok((Self { endpoint, socket, runtime }, writer))
    }

    /// Lifts the limit on the bytes that the other side may send, because its key is known. `sockets` gets the
    /// endpoint, to close it.
    pub fn authorise(&self, sockets: &OutgoingSockets) {
        if self.socket.lift_limit() {
            sockets.keep(self.endpoint.clone());
        }
    }

    /// Waits until the tunnel is authorised, or its TCP connection is closed.
    pub async fn authorised_or_closed(&self) {
        self.socket.limit_lifted().await;
    }

    /// Closes the tunnel without telling the other side why, unless it is authorised.
    pub fn close_unauthorised(&self) {
        if self.socket.lift_limit() {
            self.socket.stop_reading();
        }
    }

    /// Call this once the endpoint has its connection, because the tunnel ends as soon as that has none.
    fn start(&self, writer: OwnedWriteHalf) {
        tokio::spawn(RunningTunnel(self.clone()).run(writer));
    }
}

/// Dropping this closes the TCP connection, although handles of the QUIC connection may keep the socket for long.
struct RunningTunnel(Tunnel);

impl RunningTunnel {
    async fn run(self, writer: OwnedWriteHalf) {
        let Tunnel { endpoint, socket, .. } = &self.0;
        let write = async {
            // After an error, the reading side ends by itself, once it has read what has arrived.
            let _failed = socket.write_to(writer).await;
            socket.finish();
            pending::<()>().await;
        };
        let linger = async {
            endpoint.wait_idle().await;
            socket.finish();
            sleep(LINGER_TIME).await;
        };
        tokio::select! {
            () = socket.ended() => {}
            () = linger => {}
            () = write => {}
        }
    }
}

impl Drop for RunningTunnel {
    fn drop(&mut self) {
        let Tunnel { socket, runtime, .. } = &self.0;
        socket.stop_reading();
        socket.lift_limit();
        runtime.expire_timers();
    }
}

#[cfg(test)]
mod tests {
    use quipu_crypto::key::SecretKey;
    use tokio::net::TcpListener;
    use tokio::time::timeout;

    use super::*;
    use crate::transport::tls::TlsIdentity;

    #[tokio::test]
    async fn a_strangers_endpoint_is_freed_without_waiting_for_the_probe_timeouts() {
        let key = SecretKey::from_seed([1; 32]);
        let identity = TlsIdentity::new(&key).unwrap();
        let mut server = ServerConfig::with_crypto(Arc::new(identity.server(&[b"test"]).unwrap()));
        let mut slow = quinn::TransportConfig::default();
        slow.initial_rtt(Duration::from_secs(3_600));
        server.transport_config(Arc::new(slow));
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        // The stranger never reads, so the listener measures no shorter round trip.
        let mut stranger = TcpStream::connect(listener.local_addr().unwrap()).await.unwrap();
        let capture = tokio::net::UdpSocket::bind("127.0.0.1:0").await.unwrap();
        let client = ClientConfig::new(Arc::new(identity.client(key.public(), b"test").unwrap().0));
        let dialler = Endpoint::client(([127, 0, 0, 1], 0).into()).unwrap();
        let _connecting = dialler.connect_with(client, capture.local_addr().unwrap(), SERVER_NAME).unwrap();
        let mut hello = Vec::with_capacity(2_000);
        capture.recv_buf(&mut hello).await.unwrap();
        let mut bytes = wire::GREETING.to_vec();
        wire::push_packet(&mut bytes, &hello);
        stranger.write_all(&bytes).await.unwrap();

        let (tunnel, connecting) = accept(listener.accept().await.unwrap().0, server).await.unwrap();
        let socket = Arc::downgrade(&tunnel.socket);
        drop((tunnel, stranger));
        connecting.unwrap().await.unwrap_err();
        let freed = async {
            while socket.strong_count() > 0 {
                sleep(Duration::from_millis(10)).await;
            }
        };
        timeout(Duration::from_secs(60), freed).await.unwrap();
    }
}
