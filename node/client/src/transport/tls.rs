//! Mutual TLS authentication with raw Ed25519 public keys (RFC 7250), without host names, certificates or a CA.
//!
//! Only TLS 1.3 is allowed, without session tickets, resumption or early data. Each side signs the handshake with the
//! key that it presents. The dialling side accepts only the pinned key. The accepting side authenticates any key and
//! leaves authorisation to the acceptor, so that an unknown key gets a close code instead of a TLS alert.
//!
//! The key exchange is that of [`quipu_tls::provider`]. With its post-quantum share, a hello takes two packets.

#[cfg(test)]
mod tests;

use std::fmt;
use std::sync::{Arc, OnceLock};

use quinn::crypto::rustls::{HandshakeData, QuicClientConfig, QuicServerConfig};
use quipu_crypto::key::{PublicKey, SecretKey};
use quipu_crypto::signer::KeySigner;
use rustls::client::danger::{HandshakeSignatureValid, ServerCertVerified, ServerCertVerifier};
use rustls::client::{AlwaysResolvesClientRawPublicKeys, Resumption};
use rustls::crypto::{CryptoProvider, WebPkiSupportedAlgorithms, verify_tls13_signature_with_raw_key};
use rustls::pki_types::{
    CertificateDer, PrivateKeyDer, PrivatePkcs8KeyDer, ServerName, SubjectPublicKeyInfoDer, UnixTime,
};
use rustls::server::danger::{ClientCertVerified, ClientCertVerifier};
use rustls::server::{AlwaysResolvesServerRawPublicKeys, NoServerSessionStorage};
use rustls::sign::{CertifiedKey, Signer, SigningKey};
use rustls::{
    CertificateError, ClientConfig, DigitallySignedStruct, DistinguishedName, Error, PeerIncompatible, ServerConfig,
    SignatureAlgorithm, SignatureScheme,
};

/// A placeholder for the server name that rustls requires. It is neither sent nor checked.
pub const SERVER_NAME: &str = "node.quipu";

/// Set if a dialled node presented an unexpected key. The node has not proven that it holds this key.
pub type UnexpectedKey = Arc<OnceLock<PublicKey>>;

/// The key of this node or client, in the form that rustls signs with.
#[derive(Clone)]
pub struct TlsIdentity {
    provider: Arc<CryptoProvider>,
    key: Arc<CertifiedKey>,
    external: Option<Arc<dyn KeySigner>>,
}

impl fmt::Debug for TlsIdentity {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("Identity")
    }
}

impl TlsIdentity {
    /// Converts a secret key for use with rustls.
    pub fn new(secret: &SecretKey) -> Result<Self, Error> {
        let provider = Arc::new(quipu_tls::provider());
        let der = PrivateKeyDer::Pkcs8(PrivatePkcs8KeyDer::from(secret.to_pkcs8_der().to_vec()));
        let signer = provider.key_provider.load_private_key(der)?;
        let public = CertificateDer::from(secret.public().spki_der().to_vec());
        Ok(Self { provider, key: Arc::new(CertifiedKey::new(vec![public], signer)), external: None })
    }

    /// Like [`Self::new`], with any signer. rustls calls it synchronously, so async code must connect through a
    /// [`Connector`](super::connector::Connector).
    pub fn new_with(signer: Arc<dyn KeySigner>) -> Result<Self, Error> {
        if let Some(secret) = signer.as_secret_key() {
            return Self::new(secret);
        }
        let public = CertificateDer::from(signer.public().spki_der().to_vec());
        let key = Arc::new(ExternalKey(Arc::clone(&signer)));
        Ok(Self {
            provider: Arc::new(quipu_tls::provider()),
            key: Arc::new(CertifiedKey::new(vec![public], key)),
            external: Some(signer),
        })
    }

    /// The signer, unless the key is in memory.
    pub(super) fn external_signer(&self) -> Option<Arc<dyn KeySigner>> {
        self.external.clone()
    }

    /// The TLS configuration of the accepting side, for the given ALPN protocols.
    pub fn server(&self, alpn: &[&[u8]]) -> Result<QuicServerConfig, Error> {
        let mut config = ServerConfig::builder_with_provider(Arc::clone(&self.provider))
            .with_protocol_versions(&[&rustls::version::TLS13])?
            .with_client_cert_verifier(Arc::new(AnyKey(self.provider.signature_verification_algorithms)))
            .with_cert_resolver(Arc::new(AlwaysResolvesServerRawPublicKeys::new(Arc::clone(&self.key))));
        config.alpn_protocols = alpn.iter().map(|name| name.to_vec()).collect();
        config.session_storage = Arc::new(NoServerSessionStorage {});
        config.send_tls13_tickets = 0;
        config.max_early_data_size = 0;
        QuicServerConfig::try_from(config).map_err(|error| Error::General(error.to_string()))
    }

    /// The TLS configuration of the dialling side, which accepts only the key `expected` and the protocol `alpn`.
    pub fn client(&self, expected: PublicKey, alpn: &[u8]) -> Result<(QuicClientConfig, UnexpectedKey), Error> {
        self.client_offering(expected, &[alpn])
    }

    /// Like [`Self::client`], but the other side chooses one of several protocols.
    pub fn client_offering(
        &self,
        expected: PublicKey,
        alpns: &[&[u8]],
    ) -> Result<(QuicClientConfig, UnexpectedKey), Error> {
        let unexpected_key = UnexpectedKey::default();
        let mut config = self.client_tls(expected, &[], Arc::clone(&unexpected_key))?;
        config.alpn_protocols = alpns.iter().map(|name| name.to_vec()).collect();
        let config = QuicClientConfig::try_from(config).map_err(|error| Error::General(error.to_string()))?;
        Ok((config, unexpected_key))
    }

    /// The underlying rustls configuration, exposed so that tests can build a misbehaving client from it.
    pub fn client_tls(
        &self,
        expected: PublicKey,
        alpn: &[u8],
        unexpected_key: UnexpectedKey,
    ) -> Result<ClientConfig, Error> {
        let verifier =
            PinnedKey { unexpected_key, expected, algorithms: self.provider.signature_verification_algorithms };
        let mut config = ClientConfig::builder_with_provider(Arc::clone(&self.provider))
            .with_protocol_versions(&[&rustls::version::TLS13])?
            .dangerous()
            .with_custom_certificate_verifier(Arc::new(verifier))
            .with_client_cert_resolver(Arc::new(AlwaysResolvesClientRawPublicKeys::new(Arc::clone(&self.key))));
        config.alpn_protocols = vec![alpn.to_vec()];
        config.resumption = Resumption::disabled();
        config.enable_early_data = false;
        config.enable_sni = false;
        Ok(config)
    }
}

/// Adapts a [`KeySigner`] to rustls.
#[derive(Clone, Debug)]
struct ExternalKey(Arc<dyn KeySigner>);

impl SigningKey for ExternalKey {
    fn choose_scheme(&self, offered: &[SignatureScheme]) -> Option<Box<dyn Signer>> {
        offered.contains(&self.scheme()).then(|| Box::new(self.clone()) as _)
    }

    fn algorithm(&self) -> SignatureAlgorithm {
        SignatureAlgorithm::ED25519
    }
}

impl Signer for ExternalKey {
    fn sign(&self, message: &[u8]) -> Result<Vec<u8>, Error> {
        match self.0.sign_handshake(message) {
            Ok(signature) => Ok(signature.as_bytes().to_vec()),
            // quinn sends this text to the other side, so it omits the detail.
            Err(error) => Err(Error::General(error.kind().to_string())),
        }
    }

    fn scheme(&self) -> SignatureScheme {
        SignatureScheme::ED25519
    }
}

/// The key that the other side of a connection has proven to hold.
pub fn proven_key(connection: &quinn::Connection) -> Option<PublicKey> {
    let identity = connection.peer_identity()?.downcast::<Vec<CertificateDer<'static>>>().ok()?;
    match identity.as_slice() {
        [only] => PublicKey::from_spki_der(only),
        _ => None,
    }
}

/// The protocol that both sides agreed on.
pub fn negotiated_protocol(connection: &quinn::Connection) -> Option<Vec<u8>> {
    let data = connection.handshake_data()?.downcast::<HandshakeData>().ok()?;
    data.protocol
}

/// Checks that a certificate message is one raw Ed25519 key and nothing else.
fn raw_key(end_entity: &CertificateDer<'_>, intermediates: &[CertificateDer<'_>]) -> Result<PublicKey, Error> {
    if !intermediates.is_empty() {
        return Err(Error::InvalidCertificate(CertificateError::BadEncoding));
    }
    PublicKey::from_spki_der(end_entity).ok_or(Error::InvalidCertificate(CertificateError::BadEncoding))
}

fn verify_tls13(
    message: &[u8],
    end_entity: &CertificateDer<'_>,
    signed: &DigitallySignedStruct,
    algorithms: &WebPkiSupportedAlgorithms,
) -> Result<HandshakeSignatureValid, Error> {
    let spki = SubjectPublicKeyInfoDer::from(end_entity.as_ref());
    verify_tls13_signature_with_raw_key(message, &spki, signed, algorithms)
}

fn no_tls12() -> Result<HandshakeSignatureValid, Error> {
    Err(Error::PeerIncompatible(PeerIncompatible::Tls12NotOffered))
}

/// The accepting side's verifier, which accepts any Ed25519 key. The key is authorised after the handshake.
#[derive(Debug)]
struct AnyKey(WebPkiSupportedAlgorithms);

impl ClientCertVerifier for AnyKey {
    fn root_hint_subjects(&self) -> &[DistinguishedName] {
        &[]
    }

    fn verify_client_cert(
        &self,
        end_entity: &CertificateDer<'_>,
        intermediates: &[CertificateDer<'_>],
        _now: UnixTime,
    ) -> Result<ClientCertVerified, Error> {
        raw_key(end_entity, intermediates).map(|_| ClientCertVerified::assertion())
    }

    fn verify_tls12_signature(
        &self,
        _message: &[u8],
        _certificate: &CertificateDer<'_>,
        _signed: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, Error> {
        no_tls12()
    }

    fn verify_tls13_signature(
        &self,
        message: &[u8],
        certificate: &CertificateDer<'_>,
        signed: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, Error> {
        verify_tls13(message, certificate, signed, &self.0)
    }

    fn supported_verify_schemes(&self) -> Vec<SignatureScheme> {
        vec![SignatureScheme::ED25519]
    }

    fn requires_raw_public_keys(&self) -> bool {
        true
    }
}

/// The dialling side's verifier, which accepts only the expected key.
#[derive(Debug)]
struct PinnedKey {
    expected: PublicKey,
    unexpected_key: UnexpectedKey,
    algorithms: WebPkiSupportedAlgorithms,
}

impl ServerCertVerifier for PinnedKey {
    fn verify_server_cert(
        &self,
        end_entity: &CertificateDer<'_>,
        intermediates: &[CertificateDer<'_>],
        _server_name: &ServerName<'_>,
        _ocsp_response: &[u8],
        _now: UnixTime,
    ) -> Result<ServerCertVerified, Error> {
        let presented = raw_key(end_entity, intermediates)?;
        if presented == self.expected {
            Ok(ServerCertVerified::assertion())
        } else {
            self.unexpected_key.get_or_init(|| presented);
            Err(Error::InvalidCertificate(CertificateError::ApplicationVerificationFailure))
        }
    }

    fn verify_tls12_signature(
        &self,
        _message: &[u8],
        _certificate: &CertificateDer<'_>,
        _signed: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, Error> {
        no_tls12()
    }

    fn verify_tls13_signature(
        &self,
        message: &[u8],
        certificate: &CertificateDer<'_>,
        signed: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, Error> {
        verify_tls13(message, certificate, signed, &self.algorithms)
    }

    fn supported_verify_schemes(&self) -> Vec<SignatureScheme> {
        vec![SignatureScheme::ED25519]
    }

    fn requires_raw_public_keys(&self) -> bool {
        true
    }
}
