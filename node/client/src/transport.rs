//! The QUIC transport that clients and nodes share: TLS with raw public keys, framing, DNS, outgoing connections,
//! and tunnels through TCP.
//!
//! It is public only because `quipu-node` builds on it. Applications should use [`Client`](crate::Client).

pub mod close;
pub mod connect;
pub mod connector;
pub mod frame;
pub mod quic;
pub mod resolve;
#[doc(hidden)]
pub mod roots;
mod runtime;
pub mod tls;
pub mod tunnel;

pub use self::runtime::runtime;
