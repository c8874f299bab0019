//! Two QUIC endpoints with our parameters, on a simulated link with a virtual clock.

#![allow(clippy::arithmetic_side_effects, clippy::indexing_slicing, reason = "a panic is a failed test")]

use std::collections::BTreeMap;
use std::time::Instant;

use quinn_proto::{ClientConfig, Connection, ConnectionHandle, DatagramEvent, Dir, Endpoint, ServerConfig};

use super::*;
use crate::transport::tls::{SERVER_NAME, TlsIdentity};

const ONE_WAY: Duration = Duration::from_millis(25);
/// The time in which 50 Mbit/s carry one byte.
const BYTE_TIME: Duration = Duration::from_nanos(160);
const STEP: Duration = Duration::from_micros(250);
const MTU: usize = 1_472;

/// What happens to every hundredth packet of the sender.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Fault {
    None,
    Late,
    Lost,
}

struct Side {
    address: SocketAddr,
    endpoint: Endpoint,
    connection: Option<(ConnectionHandle, Connection)>,
    /// The datagrams on their way to this side, by their time of arrival and their number.
    incoming: BTreeMap<(Instant, u64), Vec<u8>>,
    sent: u64,
    busy_until: Instant,
}

impl Side {
    fn new(port: u16, server: Option<ServerConfig>, now: Instant) -> Self {
        Self {
            address: (Ipv4Addr::LOCALHOST, port).into(),
            endpoint: Endpoint::new(Arc::new(client_endpoint()), server.map(Arc::new), true, None),
            connection: None,
            incoming: BTreeMap::new(),
            sent: 0,
            busy_until: now,
        }
    }

    /// Handles what is due, and sends to `other`.
    fn step(&mut self, other: &mut Self, now: Instant, fault: Fault) {
        let mut buffer = Vec::new();
        while let Some(datagram) = self.incoming.first_entry().filter(|first| first.key().0 <= now) {
            match self.endpoint.handle(now, other.address, None, None, datagram.remove()[..].into(), &mut buffer) {
                Some(DatagramEvent::NewConnection(incoming)) => {
                    self.connection = self.endpoint.accept(incoming, now, &mut buffer, None).ok();
                }
                Some(DatagramEvent::ConnectionEvent(_, event)) => {
                    self.connection.as_mut().unwrap().1.handle_event(event);
                }
                _ => {}
            }
        }
        let Some((handle, connection)) = &mut self.connection else { return };
        connection.handle_timeout(now);
        while let Some(event) = connection.poll_endpoint_events() {
            self.endpoint.handle_event(*handle, event).into_iter().for_each(|event| connection.handle_event(event));
        }
        buffer.clear();
        while connection.poll_transmit(now, 1, &mut buffer).is_some() {
            let datagram = std::mem::take(&mut buffer);
            self.sent += 1;
            self.busy_until = self.busy_until.max(now) + BYTE_TIME * u32::try_from(datagram.len()).unwrap();
            let fault = if self.sent.is_multiple_of(100) { fault } else { Fault::None };
            let delay = ONE_WAY + Duration::from_millis(if fault == Fault::Late { 3 } else { 0 });
            if fault != Fault::Lost && datagram.len() <= MTU {
                other.incoming.insert((self.busy_until + delay, self.sent), datagram);
            }
        }
    }
}

/// The bytes that arrive in five seconds, with the parameters of a peer as `change` leaves them.
fn transferred(fault: Fault, change: fn(&mut TransportConfig)) -> usize {
    let timeouts = ConnectionTimeouts { idle: Duration::from_secs(3), keep_alive: None };
    let transport = || {
        let mut config = dial_config(timeouts);
        change(&mut config);
        Arc::new(config)
    };
    let key = SecretKey::from_seed([1; 32]);
    let identity = TlsIdentity::new(&key).unwrap();
    let mut server = ServerConfig::with_crypto(Arc::new(identity.server(&[b"test"]).unwrap()));
    server.transport_config(transport());
    let mut client = ClientConfig::new(Arc::new(identity.client(key.public(), b"test").unwrap().0));
    client.transport_config(transport());

    let start = Instant::now();
    let mut receiver = Side::new(1, Some(server), start);
    let mut sender = Side::new(2, None, start);
    sender.connection = sender.endpoint.connect(start, client, receiver.address, SERVER_NAME).ok();
    let mut outgoing = None;
    let mut incoming = None;
    let mut bytes = 0;
    for step in 0..20_000 {
        let now = start + STEP * step;
        sender.step(&mut receiver, now, fault);
        receiver.step(&mut sender, now, Fault::None);
        let (_, connection) = sender.connection.as_mut().unwrap();
        outgoing = outgoing.or_else(|| connection.streams().open(Dir::Uni));
        while outgoing.is_some_and(|id| connection.send_stream(id).write(&[0; 16_384]).is_ok()) {}
        let Some((_, connection)) = &mut receiver.connection else { continue };
        incoming = incoming.or_else(|| connection.streams().accept(Dir::Uni));
        let Some(id) = incoming else { continue };
        let mut stream = connection.recv_stream(id);
        let mut chunks = stream.read(true).unwrap();
        while let Ok(Some(chunk)) = chunks.next(usize::MAX) {
            bytes += chunk.bytes.len();
        }
        let _sent_at_the_next_step = chunks.finalize();
    }
    bytes
}

#[test]
fn late_packets_do_not_cut_the_rate_and_lost_ones_cut_it_no_more_than_usual() {
    let ours: fn(&mut TransportConfig) = |_| {};
    let usual: fn(&mut TransportConfig) = |config| _ = config.packet_threshold(3);
    let in_order = transferred(Fault::None, ours);
    let late = [ours, usual].map(|change| transferred(Fault::Late, change));
    let lost = [ours, usual].map(|change| transferred(Fault::Lost, change));
    println!("in order {in_order}, late {late:?}, lost {lost:?}");
    assert!(late[0] > in_order * 9 / 10);
    assert!(late[1] < in_order / 2, "the simulated fault is harmless");
    assert!(lost[0] > lost[1] * 9 / 10);
}
