//! Limits for each client address: connections, memory for request and response bodies, and request rate.
//!
//! Invariants:
//! - A client that floods the node always leaves capacity for a new client.
//! - A response counts against its client's memory quota until its last byte has been written, so a client that does
//!   not read uses up only its own quota.
//! - Small bodies are not counted, because the connection limit already bounds them. A client that shares its address
//!   with one that does not read can therefore still submit and read.

use std::net::{IpAddr, Ipv6Addr};
use std::sync::Arc;
use std::time::{Duration, Instant};

use axum::body::{Body, Bytes};
use axum::extract::FromRequestParts;
use axum::http::request::Parts;
use axum::http::{HeaderName, HeaderValue, header};
use axum::response::{IntoResponse as _, Response};
use parking_lot::Mutex;
use quipu_client::protocol::{Entry, Unavailable};
use quipu_crypto::id::Height;
use quipu_ledger::intent::IntentId;
use serde::Serialize;

use super::RateLimiter;
use super::problem::{self, Problem};
use crate::collections::fair::{Capacity as Limit, Quotas};

/// The memory limit for all bodies larger than [`SMALL_BODY_BYTES`] together.
const MEMORY_LIMIT: Limit = Limit { items: 65_536, bytes: 128 * 1024 * 1024 };
/// Bodies up to this many bytes do not count against the memory quota.
pub(crate) const SMALL_BODY_BYTES: usize = 16 * 1024;
/// The burst allowance: an idle client may send this much time's worth of requests at once.
const BURST: Duration = Duration::from_secs(2);

/// The address that quotas apply to: an IPv4 address, or an IPv6 /64, which is usually assigned to one customer.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub(crate) struct ClientAddr(IpAddr);

impl From<IpAddr> for ClientAddr {
    fn from(address: IpAddr) -> Self {
        Self(match address.to_canonical() {
            IpAddr::V6(address) if !address.is_loopback() => {
                let [a, b, c, d, ..] = address.segments();
                Ipv6Addr::new(a, b, c, d, 0, 0, 0, 0).into()
            }
            address => address,
        })
    }
}

impl ClientAddr {
    pub(crate) const fn address(self) -> IpAddr {
        self.0
    }
}

/// The connection, memory and rate limits of one listener.
pub(crate) struct ClientLimits {
    connections: Mutex<Quotas<ClientAddr>>,
    memory: Mutex<Quotas<ClientAddr>>,
    rate_limiter: Mutex<RateLimiter<ClientAddr>>,
    /// The inverse of the allowed request rate, or `None` if there is no limit.
    request_cost: Option<Duration>,
}

/// One connection, counted against a client's quota until it is dropped.
pub(crate) struct ConnectionPermit {
    limits: Arc<ClientLimits>,
    client: ClientAddr,
}

/// Memory for a request and its response, reserved from a client's quota until it is dropped. Routes build every
/// response that can be large through this type.
pub struct MemoryReservation {
    limits: Arc<ClientLimits>,
    client: ClientAddr,
    /// The reserved bytes; 0 while the body is small.
    bytes: usize,
}

/// A response body that holds its memory reservation until it has been sent.
struct ReservedBody {
    bytes: Vec<u8>,
    _reservation: MemoryReservation,
}

impl AsRef<[u8]> for ReservedBody {
    fn as_ref(&self) -> &[u8] {
        &self.bytes
    }
}

impl ClientLimits {
    pub(crate) fn new(connections: usize, requests_per_second: u32) -> Self {
        let limit = Limit { items: connections, bytes: 0 };
        Self {
            connections: Mutex::new(Quotas::new(limit)),
            memory: Mutex::new(Quotas::new(MEMORY_LIMIT)),
            rate_limiter: Mutex::default(),
            request_cost: Duration::from_secs(1).checked_div(requests_per_second),
        }
    }

    /// Counts a new connection, or returns `None` if the client's quota is exhausted.
    pub(crate) fn acquire_connection(self: &Arc<Self>, client: ClientAddr) -> Option<ConnectionPermit> {
        let mut quotas = self.connections.lock();
        quotas.has_room(&client, 0).then(|| {
            quotas.acquire(client, 0);
            ConnectionPermit { limits: Arc::clone(self), client }
        })
    }

    /// Counts a request, and fails with 429 if the client exceeds its rate limit.
    pub(crate) fn check_rate(&self, client: ClientAddr) -> Result<(), Problem> {
        self.required_wait(client, Instant::now()).map_or(Ok(()), |wait| {
            let text = format!("{} has sent too many requests", client.0);
            let ms = u64::try_from(wait.as_millis()).unwrap_or(u64::MAX).max(1);
            Err(Problem::new(problem::TOO_MANY_REQUESTS, text).with_retry_after(ms))
        })
    }

    /// Counts a request. If the client is over its limit, returns how long it must wait instead.
    fn required_wait(&self, client: ClientAddr, now: Instant) -> Option<Duration> {
        let cost = self.request_cost?;
        self.rate_limiter.lock().admit(client, cost, BURST, now).err()
    }

    pub(crate) fn new_reservation(self: &Arc<Self>, client: ClientAddr) -> MemoryReservation {
        MemoryReservation { limits: Arc::clone(self), client, bytes: 0 }
    }
}

impl Drop for MemoryReservation {
    fn drop(&mut self) {
        if self.bytes > 0 {
            self.limits.memory.lock().release(&self.client, self.bytes);
        }
    }
}

impl ConnectionPermit {
    /// Counts the connection against `client` from now on, unless that would exceed its quota.
    pub(crate) fn transfer(&mut self, client: ClientAddr) -> Result<(), Problem> {
        if client != self.client {
            let mut quotas = self.limits.connections.lock();
            quotas.release(&self.client, 0);
            let has_capacity = quotas.has_room(&client, 0);
            if has_capacity {
                self.client = client;
            }
            quotas.acquire(self.client, 0);
            if !has_capacity {
                let text = format!("{} has too many open requests; see `max_connections` in [http]", client.0);
                return Err(Problem::new(problem::TOO_MANY_REQUESTS, text).with_retry_after(1000));
            }
        }
        Ok(())
    }
}

impl Drop for ConnectionPermit {
    fn drop(&mut self) {
        self.limits.connections.lock().release(&self.client, 0);
    }
}

impl<S: Sync> FromRequestParts<S> for ClientAddr {
    type Rejection = Problem;

    async fn from_request_parts(parts: &mut Parts, _: &S) -> Result<Self, Problem> {
        // The listener always sets this extension. Requests without it would share the quota of one address.
        Ok(parts.extensions.get().copied().unwrap_or(Self(IpAddr::V6(Ipv6Addr::UNSPECIFIED))))
    }
}

impl MemoryReservation {
    /// Resizes the reservation to `bytes`. If the quota does not allow that, it fails and keeps the old size.
    pub fn resize(&mut self, bytes: usize) -> Result<(), Problem> {
        let bytes = if bytes > SMALL_BODY_BYTES { bytes } else { 0 };
        let mut quotas = self.limits.memory.lock();
        if bytes > self.bytes && !quotas.has_room(&self.client, bytes.saturating_sub(self.bytes)) {
            return Err(Unavailable::Busy.into());
        }
        // Acquire before releasing, because the entry of a client that holds nothing is removed.
        if bytes > 0 {
            quotas.acquire(self.client, bytes);
        }
        if self.bytes > 0 {
            quotas.release(&self.client, self.bytes);
        }
        self.bytes = bytes;
        Ok(())
    }

    /// Builds a JSON response.
    pub fn json(self, value: &impl Serialize) -> Result<Response, Problem> {
        let bytes = serde_json::to_vec(value).map_err(|error| Problem::new(problem::INTERNAL, error.to_string()))?;
        self.into_response_with(bytes, "application/json")
    }

    /// Builds an `application/octet-stream` response with additional `headers`.
    pub fn raw<const N: usize>(
        self,
        bytes: Vec<u8>,
        headers: [(&'static str, String); N],
    ) -> Result<Response, Problem> {
        let mut response = self.into_response_with(bytes, "application/octet-stream")?;
        for (name, value) in headers {
            if let Ok(value) = HeaderValue::try_from(value) {
                response.headers_mut().insert(HeaderName::from_static(name), value);
            }
        }
        Ok(response)
    }

    /// Like [`Self::raw`] for a state proof, with a header that says what else it shows.
    ///
    /// # Errors
    /// As for [`Self::raw`].
    pub fn raw_proof<const N: usize>(
        self,
        proof: Vec<u8>,
        headers: [(&'static str, String); N],
    ) -> Result<Response, Problem> {
        const DISCLOSES: &str = "neighbouring keys, and unsalted hashes of other records";
        let mut response = self.raw(proof, headers)?;
        response.headers_mut().insert("quipu-discloses", HeaderValue::from_static(DISCLOSES));
        Ok(response)
    }

    /// Builds the raw response for a value that was read at `height`. `holder` is the intent that has locked its key.
    pub fn raw_value(self, entry: Entry, height: Height, holder: Option<IntentId>) -> Result<Response, Problem> {
        let height = ("quipu-height", height.to_string());
        let version = ("quipu-version", entry.version.to_string());
        match holder {
            Some(id) => self.raw(entry.value, [height, version, ("quipu-in-doubt", id.to_string())]),
            None => self.raw(entry.value, [height, version]),
        }
    }

    fn into_response_with(self, bytes: Vec<u8>, content_type: &'static str) -> Result<Response, Problem> {
        Ok(([(header::CONTENT_TYPE, content_type)], Body::from(self.hold(bytes)?)).into_response())
    }

    /// Resizes the reservation to `bytes`, and keeps it until they are dropped.
    pub(crate) fn hold(mut self, bytes: Vec<u8>) -> Result<Bytes, Problem> {
        self.resize(bytes.len())?;
        Ok(Bytes::from_owner(ReservedBody { bytes, _reservation: self }))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn visitor(address: &str) -> ClientAddr {
        address.parse::<IpAddr>().unwrap().into()
    }

    #[test]
    fn a_customer_is_one_visitor_however_many_addresses_it_has() {
        assert_eq!(visitor("2001:db8:1:2::1"), visitor("2001:db8:1:2:ffff::9"));
        assert_ne!(visitor("2001:db8:1:2::1"), visitor("2001:db8:1:3::1"));
        assert_eq!(visitor("::ffff:10.0.0.1"), visitor("10.0.0.1"));
        assert_ne!(visitor("10.0.0.1"), visitor("10.0.0.2"));
    }

    #[test]
    fn a_greedy_client_leaves_room_for_others() {
        let visitors = Arc::new(ClientLimits::new(8, 0));
        let greedy = visitor("10.0.0.1");
        let modest = visitor("10.0.0.2");
        let seats: Vec<_> = std::iter::from_fn(|| visitors.acquire_connection(greedy)).collect();
        assert_eq!(seats.len(), 4);
        assert!(visitors.acquire_connection(modest).is_some());
        let room = |visitor, bytes| {
            let mut room = visitors.new_reservation(visitor);
            room.resize(bytes).is_ok().then_some(room)
        };
        let unread: Vec<_> = std::iter::from_fn(|| room(greedy, 1024 * 1024)).collect();
        assert_eq!(unread.len(), 64);
        assert!(room(modest, 1024 * 1024).is_some());
        assert!(room(greedy, SMALL_BODY_BYTES).is_some(), "there is always room for a little");
        let mut grows = room(modest, 1024 * 1024).unwrap();
        assert!(grows.resize(MEMORY_LIMIT.bytes).is_err());
        drop((seats, unread, grows));
        assert!(room(greedy, MEMORY_LIMIT.bytes).is_some(), "all is given back");
    }

    #[test]
    fn a_client_above_its_rate_is_told_when_to_retry_and_others_are_served() {
        let pace = ClientLimits::new(8, 10);
        let fast = visitor("10.0.0.1");
        let other = visitor("10.0.0.2");
        let now = Instant::now();
        let served = (0..100).take_while(|_| pace.required_wait(fast, now).is_none()).count();
        assert_eq!(served, 21, "two seconds' worth at once, and the one that reaches it");
        let wait = pace.required_wait(fast, now).unwrap();
        assert_eq!(wait, Duration::from_millis(100));
        assert_eq!(pace.required_wait(other, now), None);
        assert_eq!(pace.required_wait(fast, now + wait), None);
    }
}
