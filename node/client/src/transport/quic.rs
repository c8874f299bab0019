//! QUIC transport parameters and UDP socket setup.
//!
//! Between peers, a stream's window is less than half of the connection's in both directions, so a full log stream
//! never blocks the control stream. An accepted connection allows no streams until its key is authorised. The stateless
//! reset key is derived from the node's key, so peers detect a restart with their first packet.

use std::io;
use std::net::{Ipv4Addr, Ipv6Addr, SocketAddr, UdpSocket};
use std::sync::Arc;
use std::time::Duration;

use quinn::congestion::CubicConfig;
use quinn::{EndpointConfig, IdleTimeout, MtuDiscoveryConfig, TransportConfig, VarInt};
use quipu_crypto::key::SecretKey;
use socket2::{Domain, SockRef, Socket, Type};

/// Receive window of one stream, in bytes.
const STREAM_WINDOW: u32 = 4 * 1024 * 1024;
/// Receive window of a peer connection, in bytes: two stream windows plus headroom.
pub const PEER_WINDOW: u32 = 9 * 1024 * 1024;
/// Receive window of a client's connection to this node, in bytes.
pub const CLIENT_WINDOW: u32 = 1024 * 1024;
/// Receive window of a connection whose key is not authorised yet, in bytes.
const UNAUTHORISED_WINDOW: u32 = 16 * 1024;
/// Limit on unacknowledged bytes per connection. It exceeds two stream windows, so that streams do not block each
/// other.
const SEND_WINDOW: u64 = 10 * 1024 * 1024;
/// The round-trip time assumed until it is measured. It suits one site; quinn's default of 333 ms is for the internet.
const INITIAL_RTT: Duration = Duration::from_millis(20);
/// Initial congestion window, in bytes. The usual ten packets would delay the first blocks.
const INITIAL_WINDOW: u64 = 64 * 1024;
/// How many later packets may overtake one before it counts as lost. Bundled links reorder packets, and with the usual
/// three, each such packet would cut the rate. A packet still counts as lost if it is late by an eighth of the round
/// trip. quinn discards one that is later than this anyway, as a possible duplicate.
const REORDERING_PACKETS: u32 = 128;
/// Upper bound for path MTU discovery, in bytes. On a path with a smaller MTU, only the probes are lost.
///
/// quinn passes up to [`MAX_GSO_SEGMENTS`] packets to the kernel as one segmented datagram (GSO). The kernel rejects a
/// datagram above the UDP size limit, and quinn mistakes that for an oversized probe and drops it silently. With jumbo
/// packets of 8,900 bytes, a burst could therefore stall a connection for seconds.
pub(super) const MAX_PACKET_BYTES: u16 = 6_500;
/// `MAX_TRANSMIT_SEGMENTS` of quinn 0.11.
const MAX_GSO_SEGMENTS: u32 = 10;
/// Requested size of the socket's receive buffer, in bytes.
const RECEIVE_BUFFER: usize = 4 * 1024 * 1024;
/// Maximum payload of a UDP datagram over IPv4, in bytes.
const MAX_DATAGRAM_BYTES: u32 = 65_507;
/// Maximum number of streams that a peer may open on a connection: control and log, or bulk.
pub const PEER_STREAMS: u8 = 2;

const _: () = assert!(MAX_GSO_SEGMENTS * (MAX_PACKET_BYTES as u32) < MAX_DATAGRAM_BYTES);
const _: () = assert!(2 * STREAM_WINDOW < PEER_WINDOW);
const _: () = assert!(2 * (STREAM_WINDOW as u64) < SEND_WINDOW);

/// The timeouts of a connection.
#[derive(Clone, Copy, Debug)]
pub struct ConnectionTimeouts {
    /// The connection is closed if nothing is received for this long.
    pub idle: Duration,
    /// The keep-alive interval. `None` leaves keep-alives to the other side.
    pub keep_alive: Option<Duration>,
}

fn base_config(timeouts: ConnectionTimeouts) -> TransportConfig {
    let mut mtu = MtuDiscoveryConfig::default();
    mtu.upper_bound(MAX_PACKET_BYTES);
    let mut congestion = CubicConfig::default();
    congestion.initial_window(INITIAL_WINDOW);
    let mut config = TransportConfig::default();
    config
        .max_idle_timeout(IdleTimeout::try_from(timeouts.idle).ok())
        .keep_alive_interval(timeouts.keep_alive)
        .initial_rtt(INITIAL_RTT)
        .packet_threshold(REORDERING_PACKETS)
        .stream_receive_window(VarInt::from_u32(STREAM_WINDOW))
        .send_window(SEND_WINDOW)
        .max_concurrent_bidi_streams(VarInt::from_u32(0))
        .max_concurrent_uni_streams(VarInt::from_u32(0))
        .datagram_receive_buffer_size(None)
        .mtu_discovery_config(Some(mtu))
        .congestion_controller_factory(Arc::new(congestion));
    config
}

/// The parameters of accepted connections: no streams and a small window, until the key is authorised.
pub fn accept_config(timeouts: ConnectionTimeouts) -> TransportConfig {
    let mut config = base_config(timeouts);
    config.receive_window(VarInt::from_u32(UNAUTHORISED_WINDOW));
    config
}

/// The parameters of connections that this node dials to a peer.
pub fn dial_config(timeouts: ConnectionTimeouts) -> TransportConfig {
    let mut config = base_config(timeouts);
    config.receive_window(VarInt::from_u32(PEER_WINDOW)).max_concurrent_uni_streams(VarInt::from(PEER_STREAMS));
    config
}

/// The parameters of a client's connection to a node. Responses arrive on the client's only stream, which may therefore
/// use the whole window of the connection.
pub fn client_config(timeouts: ConnectionTimeouts) -> TransportConfig {
    let mut config = base_config(timeouts);
    config.receive_window(VarInt::from_u32(PEER_WINDOW)).stream_receive_window(VarInt::from_u32(PEER_WINDOW));
    config
}

/// Adapts parameters to a tunnel, in which the largest packets always pass.
///
/// Congestion control stays on. It never sees a loss there, so its window only grows, and the kernel sets the rate.
pub fn for_tunnel(mut config: TransportConfig) -> TransportConfig {
    config.initial_mtu(MAX_PACKET_BYTES).min_mtu(MAX_PACKET_BYTES).mtu_discovery_config(None);
    config
}

/// Lets an accepted peer open its streams.
pub fn allow_peer_streams(connection: &quinn::Connection) {
    connection.set_receive_window(VarInt::from_u32(PEER_WINDOW));
    connection.set_max_concurrent_uni_streams(VarInt::from(PEER_STREAMS));
}

/// Lets an accepted client open its stream.
pub fn allow_client_stream(connection: &quinn::Connection) {
    connection.set_receive_window(VarInt::from_u32(CLIENT_WINDOW));
    connection.set_max_concurrent_bi_streams(VarInt::from_u32(1));
}

/// The endpoint parameters of a node.
///
/// A restarted node has the same stateless reset key and treats any connection id as its own, so it can immediately
/// reset the connections that it has lost.
pub fn endpoint(secret: &SecretKey) -> EndpointConfig {
    let seed = ring::hmac::Key::new(ring::hmac::HMAC_SHA256, &secret.to_pkcs8_der());
    let derived = ring::hmac::sign(&seed, b"quipu v1 stateless reset");
    let reset = ring::hmac::Key::new(ring::hmac::HMAC_SHA256, derived.as_ref());
    let mut config = EndpointConfig::new(Arc::new(reset));
    config.cid_generator(|| Box::new(RandomIds));
    allow_large_packets(&mut config);
    config
}

/// The endpoint parameters of a client.
pub fn client_endpoint() -> EndpointConfig {
    let mut config = EndpointConfig::default();
    allow_large_packets(&mut config);
    config
}

/// Binds a UDP socket with a large receive buffer.
///
/// The usual 208 KiB overflow when many clients send at once, and the dropped packets delay both clients and peers. The
/// kernel may cap the size (`net.core.rmem_max`).
pub fn socket(address: SocketAddr) -> io::Result<UdpSocket> {
    let socket = bind(address)?;
    if let Err(error) = SockRef::from(&socket).set_recv_buffer_size(RECEIVE_BUFFER) {
        tracing::debug!(%error, "cannot enlarge the UDP receive buffer; keeping the default size");
    }
    Ok(socket)
}

/// Binds a UDP socket. `[::]` means every interface with both IP versions, or with IPv4 on a machine without IPv6.
pub fn bind(address: SocketAddr) -> io::Result<UdpSocket> {
    if address.ip() != Ipv6Addr::UNSPECIFIED {
        return UdpSocket::bind(address);
    }
    let Ok(socket) = Socket::new(Domain::IPV6, Type::DGRAM, None) else {
        return UdpSocket::bind((Ipv4Addr::UNSPECIFIED, address.port()));
    };
    // The system's default depends on `net.ipv6.bindv6only`.
    socket.set_only_v6(false)?;
    socket.bind(&address.into())?;
    Ok(socket.into())
}

fn allow_large_packets(config: &mut EndpointConfig) {
    if let Err(error) = config.max_udp_payload_size(MAX_PACKET_BYTES) {
        tracing::debug!(%error, "keeping the default packet size");
    }
}

/// Generates connection ids of eight random bytes. It accepts any id, because it may have been issued before a restart.
struct RandomIds;

impl quinn::ConnectionIdGenerator for RandomIds {
    fn generate_cid(&mut self) -> quinn::ConnectionId {
        let bytes = quipu_crypto::random::bytes::<8>().unwrap_or_default();
        quinn::ConnectionId::new(&bytes)
    }

    fn cid_len(&self) -> usize {
        8
    }

    fn cid_lifetime(&self) -> Option<Duration> {
        None
    }
}

#[cfg(test)]
mod tests;
