//! The key exchange on QUIC, between today's identities and those of releases without the hybrid.

use std::net::{Ipv4Addr, SocketAddr};
use std::sync::Arc;

use quinn::Endpoint;
use quinn::crypto::rustls::QuicClientConfig;
use quipu_crypto::key::SecretKey;
use rustls::NamedGroup;
use rustls::client::{ClientSessionMemoryCache, ClientSessionStore as _, Resumption};

use super::{SERVER_NAME, TlsIdentity, UnexpectedKey};

const ALPN: &[u8] = b"test";

async fn negotiated_group(key: &SecretKey, client: &TlsIdentity, server: &TlsIdentity) -> Option<NamedGroup> {
    let loopback = SocketAddr::from((Ipv4Addr::LOCALHOST, 0));
    let server = quinn::ServerConfig::with_crypto(Arc::new(server.server(&[ALPN]).unwrap()));
    let server = Endpoint::server(server, loopback).unwrap();

    // quinn does not report the group, but rustls notes it in the session store.
    let sessions = Arc::new(ClientSessionMemoryCache::new(64));
    let mut tls = client.client_tls(key.public(), ALPN, UnexpectedKey::default()).unwrap();
    tls.resumption = Resumption::store(Arc::<ClientSessionMemoryCache>::clone(&sessions));
    let config = quinn::ClientConfig::new(Arc::new(QuicClientConfig::try_from(tls).unwrap()));
    let client = Endpoint::client(loopback).unwrap();

    let connecting = client.connect_with(config, server.local_addr().unwrap(), SERVER_NAME).unwrap();
    let accepting = async { server.accept().await.unwrap().await };
    let _connections = tokio::try_join!(connecting, accepting).unwrap();
    sessions.kx_hint(&SERVER_NAME.try_into().unwrap())
}

#[tokio::test]
async fn quic_uses_the_hybrid_unless_one_side_lacks_it() {
    let key = SecretKey::from_seed([1; 32]);
    let current = TlsIdentity::new(&key).unwrap();
    let released = TlsIdentity { provider: Arc::new(rustls::crypto::ring::default_provider()), ..current.clone() };
    assert_eq!(negotiated_group(&key, &current, &current).await, Some(NamedGroup::X25519MLKEM768));
    assert_eq!(negotiated_group(&key, &current, &released).await, Some(NamedGroup::X25519));
    assert_eq!(negotiated_group(&key, &released, &current).await, Some(NamedGroup::X25519));
}
