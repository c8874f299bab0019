//! Whole handshakes in memory, between this provider and those without the hybrid.

use std::sync::Arc;

use rustls::NamedGroup::{X25519, X25519MLKEM768, secp256r1};
use rustls::crypto::CryptoProvider;
use rustls::crypto::ring::{default_provider, kx_group};
use rustls::pki_types::pem::PemObject as _;
use rustls::pki_types::{CertificateDer, PrivateKeyDer};
use rustls::version::TLS12;
use rustls::{
    ALL_VERSIONS, ClientConfig, ClientConnection, Connection, HandshakeKind, NamedGroup, RootCertStore, ServerConfig,
    ServerConnection, SupportedProtocolVersion,
};

use crate::provider;

const PEM: &[u8] = include_bytes!("../tests/data/localhost.pem");

fn client(provider: CryptoProvider, versions: &[&'static SupportedProtocolVersion]) -> Connection {
    let mut roots = RootCertStore::empty();
    roots.add(CertificateDer::from_pem_slice(PEM).unwrap()).unwrap();
    let config = ClientConfig::builder_with_provider(Arc::new(provider)).with_protocol_versions(versions).unwrap();
    let config = config.with_root_certificates(roots).with_no_client_auth();
    ClientConnection::new(Arc::new(config), "localhost".try_into().unwrap()).unwrap().into()
}

fn server(provider: CryptoProvider, versions: &[&'static SupportedProtocolVersion]) -> Connection {
    let chain = vec![CertificateDer::from_pem_slice(PEM).unwrap()];
    let key = PrivateKeyDer::from_pem_slice(PEM).unwrap();
    let config = ServerConfig::builder_with_provider(Arc::new(provider)).with_protocol_versions(versions).unwrap();
    let config = config.with_no_client_auth().with_single_cert(chain, key).unwrap();
    ServerConnection::new(Arc::new(config)).unwrap().into()
}

fn deliver(from: &mut Connection, to: &mut Connection) {
    let mut flight = Vec::new();
    while from.wants_write() {
        from.write_tls(&mut flight).unwrap();
    }
    let mut unread = flight.as_slice();
    while !unread.is_empty() {
        to.read_tls(&mut unread).unwrap();
        to.process_new_packets().unwrap();
    }
}

/// Completes a handshake. Returns its group, and whether the server had to ask for another share.
fn handshake(mut client: Connection, mut server: Connection) -> (NamedGroup, bool) {
    for _round_trip in 0..3 {
        deliver(&mut client, &mut server);
        deliver(&mut server, &mut client);
    }
    assert!(!client.is_handshaking() && !server.is_handshaking());
    let group = server.negotiated_key_exchange_group().unwrap().name();
    (group, client.handshake_kind() == Some(HandshakeKind::FullWithHelloRetryRequest))
}

fn negotiate(of_client: CryptoProvider, of_server: CryptoProvider) -> (NamedGroup, bool) {
    handshake(client(of_client, ALL_VERSIONS), server(of_server, ALL_VERSIONS))
}

#[test]
fn the_hybrid_is_preferred() {
    assert_eq!(negotiate(provider(), provider()), (X25519MLKEM768, false));
}

#[test]
fn a_peer_without_the_hybrid_costs_no_round_trip() {
    assert_eq!(negotiate(provider(), default_provider()), (X25519, false));
    assert_eq!(negotiate(default_provider(), provider()), (X25519, false));
}

#[test]
fn a_server_without_x25519_asks_for_another_share() {
    let nist_only = CryptoProvider { kx_groups: vec![kx_group::SECP256R1], ..default_provider() };
    assert_eq!(negotiate(provider(), nist_only), (secp256r1, true));
}

#[test]
fn tls_1_2_uses_x25519() {
    assert_eq!(handshake(client(provider(), ALL_VERSIONS), server(provider(), &[&TLS12])), (X25519, false));
    assert_eq!(handshake(client(provider(), &[&TLS12]), server(provider(), ALL_VERSIONS)), (X25519, false));
}
