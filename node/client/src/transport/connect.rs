//! Outgoing connections of nodes and clients: their sockets, and a race between a name's addresses.

mod sockets;

use std::net::SocketAddr;
use std::time::Duration;

use futures_util::StreamExt as _;
use futures_util::stream::FuturesUnordered;
use tokio::time::timeout;

pub use self::sockets::OutgoingSockets;

/// Delay before the next address is tried in parallel (RFC 8305, section 5).
const NEXT_ADDRESS_DELAY: Duration = Duration::from_millis(100);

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
    first_to_succeed(addresses, connect).await
}

/// The same for any kind of target.
pub(crate) async fn first_to_succeed<A, T, E, F>(targets: Vec<A>, connect: impl Fn(A) -> F) -> Result<T, Vec<E>>
where
    F: Future<Output = Result<T, E>>,
{
    let mut untried = targets.into_iter();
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
