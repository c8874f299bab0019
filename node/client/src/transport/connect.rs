//! Outgoing connections of nodes and clients: a socket for each IP version, and a race between a name's addresses.

use std::io;
use std::net::{Ipv4Addr, Ipv6Addr, SocketAddr};
use std::time::Duration;

use futures_util::StreamExt as _;
use futures_util::stream::FuturesUnordered;
use parking_lot::Mutex;
use tokio::time::timeout;

use super::quic;

/// Delay before the next address is tried in parallel (RFC 8305, section 5).
const NEXT_ADDRESS_DELAY: Duration = Duration::from_millis(100);

/// Sockets for outgoing connections only, bound when first needed.
#[derive(Debug, Default)]
pub struct OutgoingSockets {
    ipv4: Mutex<Option<quinn::Endpoint>>,
    ipv6: Mutex<Option<quinn::Endpoint>>,
}

impl OutgoingSockets {
    /// The socket that can reach `address`.
    pub fn socket_for(&self, address: SocketAddr) -> io::Result<quinn::Endpoint> {
        let (slot, any) = match address {
            SocketAddr::V4(_) => (&self.ipv4, SocketAddr::from((Ipv4Addr::UNSPECIFIED, 0))),
            SocketAddr::V6(_) => (&self.ipv6, SocketAddr::from((Ipv6Addr::UNSPECIFIED, 0))),
        };
        let mut slot = slot.lock();
        if let Some(socket) = &*slot {
            return Ok(socket.clone());
        }
        let runtime = quinn::default_runtime().ok_or_else(|| io::Error::other("no tokio runtime"))?;
        let socket = quinn::Endpoint::new(quic::client_endpoint(), None, quic::socket(any)?, runtime)?;
        Ok(slot.insert(socket).clone())
    }

    /// Takes out the sockets that were bound, so that the caller can close them.
    pub fn take(&self) -> Vec<quinn::Endpoint> {
        let take = |slot: &Mutex<Option<quinn::Endpoint>>| slot.lock().take();
        [&self.ipv4, &self.ipv6].into_iter().filter_map(take).collect()
    }
}

/// Connects to the first of `addresses` that works. Each is tried when the previous one has failed or is slow, and slow
/// attempts continue in parallel. `connect` must have its own timeout.
///
/// # Errors
/// The error of each address, in the order in which they failed.
pub async fn first_to_connect<T, E, F>(
    addresses: Vec<SocketAddr>,
    connect: impl Fn(SocketAddr) -> F,
) -> Result<T, Vec<E>>
where
    F: Future<Output = Result<T, E>>,
{
    let mut untried = addresses.into_iter();
    let mut running = FuturesUnordered::new();
    let mut errors = Vec::new();
    loop {
        running.extend(untried.next().map(&connect));
        match timeout(NEXT_ADDRESS_DELAY, running.next()).await {
            Ok(Some(Ok(connected))) => return Ok(connected),
            Ok(Some(Err(error))) => errors.push(error),
            Ok(None) => return Err(errors),
            Err(_slow) => {}
        }
    }
}

/// A random duration between half of `delay` and all of it, so that nodes do not retry in lockstep.
pub fn jittered(delay: Duration) -> Duration {
    let random_byte = quipu_crypto::random::bytes::<1>().unwrap_or([u8::MAX]);
    let fraction = f64::from(u8::from_be_bytes(random_byte)) / f64::from(u8::MAX);
    delay.mul_f64(fraction.midpoint(1.0))
}
