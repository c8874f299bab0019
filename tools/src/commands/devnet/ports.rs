//! Allocation of free ports, so that several development networks can run at once.
//!
//! A port is free for both UDP and TCP when it is chosen, and stays bound until just before its node starts. Ports are
//! below the ephemeral range, so that no outgoing connection takes the port of a stopped node.

use std::net::{Ipv4Addr, SocketAddr, TcpListener, UdpSocket};

use quipu_crypto::random;

use crate::error::CliError;

/// Start of the port range. Linux uses 32768 and above for ephemeral ports.
const FIRST_PORT: u16 = 20_000;
const PORT_COUNT: u16 = 12_000;
/// Number of random ports to try before giving up.
const MAX_ATTEMPTS: usize = 1_000;

/// A port that stays bound for UDP and TCP until it is dropped.
pub(super) struct ReservedPort {
    address: SocketAddr,
    _udp: UdpSocket,
    _tcp: TcpListener,
}

impl ReservedPort {
    /// Reserves a random free port on 127.0.0.1.
    pub(super) fn reserve() -> Result<Self, CliError> {
        for _ in 0..MAX_ATTEMPTS {
            let drawn = u16::from_le_bytes(random::bytes::<2>()?);
            let port = FIRST_PORT.saturating_add(drawn.checked_rem(PORT_COUNT).unwrap_or(0));
            let address = SocketAddr::from((Ipv4Addr::LOCALHOST, port));
            if let (Ok(udp), Ok(tcp)) = (UdpSocket::bind(address), TcpListener::bind(address)) {
                return Ok(Self { address, _udp: udp, _tcp: tcp });
            }
        }
        let last = FIRST_PORT.saturating_add(PORT_COUNT).saturating_sub(1);
        Err(CliError::general("no_port", format!("no free port was found from {FIRST_PORT} to {last} on 127.0.0.1"))
            .hint("stop networks that are no longer needed: quipu network down --dir DIR"))
    }

    pub(super) fn address(&self) -> SocketAddr {
        self.address
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn ports_are_held_and_differ() {
        let ports: Vec<ReservedPort> = (0..20).map(|_| ReservedPort::reserve().unwrap()).collect();
        for port in &ports {
            assert!(UdpSocket::bind(port.address()).is_err());
            assert!(ports.iter().filter(|other| other.address() == port.address()).count() == 1);
        }
        let address = ports[0].address();
        drop(ports);
        assert!(UdpSocket::bind(address).is_ok());
    }
}
