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

/// The environment variable that turns the post-quantum key exchange off, for a firewall that drops its large hello.
const VARIABLE: &str = "QUIPU_KEY_EXCHANGE";

/// Checks the variable `QUIPU_KEY_EXCHANGE`. A program calls this at its start, because [`provider`] takes an invalid
/// value for the default.
///
/// # Errors
/// A message for the user.
pub fn check_setting() -> Result<(), String> {
    let value = std::env::var_os(VARIABLE).unwrap_or_default();
    if matches!(value.to_str(), Some("" | "hybrid" | "classical")) {
        return Ok(());
    }
    Err(format!("{VARIABLE} must be `hybrid`, which is post-quantum and the default, or `classical`"))
}

/// Returns rustls's `ring` provider, with X25519MLKEM768 as its first key exchange, unless the environment has
/// `QUIPU_KEY_EXCHANGE=classical`. There is no automatic fallback, because anyone on the path could force one.
///
/// A client also sends a plain X25519 share, so a server without the hybrid needs no further round trip. A server takes
/// the first of the client's groups that it supports. TLS 1.2 never uses the hybrid.
///
/// `reqwest` uses the default provider of the process, so install this one before building such a client. An
/// application that has installed its own keeps it.
#[must_use]
pub fn provider() -> CryptoProvider {
    let mut provider = rustls::crypto::ring::default_provider();
    if std::env::var_os(VARIABLE).is_none_or(|value| value != "classical") {
        provider.kx_groups.insert(0, &hybrid::X25519MlKem768);
    }
    provider
}
