//! The algorithms of every TLS and QUIC connection of Quipu: those of `ring`, and a post-quantum key exchange.
//!
//! Every rustls configuration starts from [`provider`], which `cargo xtask tidy` checks. This is not a module of
//! `quipu-crypto`, so that the ledger and the consensus engines do not depend on TLS.
//!
//! rustls has its own post-quantum key exchange only with AWS-LC, which is a large C build. This crate combines the
//! `ml-kem` crate, which `age` uses too, with the X25519 of `ring`. Signatures are not post-quantum.
#![forbid(unsafe_code)]

mod hybrid;
#[cfg(test)]
mod tests;

use rustls::crypto::CryptoProvider;

/// Returns rustls's `ring` provider, with X25519MLKEM768 as its first key exchange.
///
/// A client also sends a plain X25519 share, so a server without the hybrid needs no further round trip. A server takes
/// the first of the client's groups that it supports. TLS 1.2 never uses the hybrid.
///
/// `reqwest` uses the default provider of the process, so install this one before building such a client. An
/// application that has installed its own keeps it.
#[must_use]
pub fn provider() -> CryptoProvider {
    let mut provider = rustls::crypto::ring::default_provider();
    provider.kx_groups.insert(0, &hybrid::X25519MlKem768);
    provider
}
