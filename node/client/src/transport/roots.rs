//! TLS settings for servers that have X.509 certificates, such as a node's HTTP API or a database.

use std::sync::Arc;

use rustls::CertificateError::{NotValidForName, NotValidForNameContext};
use rustls::client::danger::{HandshakeSignatureValid, ServerCertVerified, ServerCertVerifier};
use rustls::client::{VerifierBuilderError, WebPkiServerVerifier, verify_server_name};
use rustls::pki_types::{CertificateDer, ServerName, UnixTime};
use rustls::{ClientConfig, DigitallySignedStruct, Error, RootCertStore, SignatureScheme};

/// Settings that accept no server, for a library that needs some even if it connects without TLS.
#[must_use]
pub fn trusting_none() -> ClientConfig {
    ClientConfig::builder_with_provider(Arc::new(quipu_tls::provider()))
        .with_safe_default_protocol_versions()
        .expect("ring supports the default versions")
        .with_root_certificates(RootCertStore::empty())
        .with_no_client_auth()
}

/// Settings that accept `roots`, and the certificates that they have issued.
///
/// # Errors
/// If none of `roots` is a valid certificate.
pub fn trusting(roots: Vec<CertificateDer<'static>>) -> Result<ClientConfig, VerifierBuilderError> {
    verifying(roots, true)
}

/// Like [`trusting`], whichever host a certificate names. That is safe only with roots that sign for no one else.
///
/// # Errors
/// If none of `roots` is a valid certificate.
pub fn trusting_any_name(roots: Vec<CertificateDer<'static>>) -> Result<ClientConfig, VerifierBuilderError> {
    verifying(roots, false)
}

fn verifying(roots: Vec<CertificateDer<'static>>, checks_name: bool) -> Result<ClientConfig, VerifierBuilderError> {
    let mut config = trusting_none();
    let mut store = RootCertStore::empty();
    store.add_parsable_certificates(roots.clone());
    let provider = Arc::clone(config.crypto_provider());
    let standard = WebPkiServerVerifier::builder_with_provider(store.into(), provider).build()?;
    let verifier = Arc::new(RootsVerifier { standard, roots, checks_name });
    config.dangerous().set_certificate_verifier(verifier);
    Ok(config)
}

/// The standard verifier, except that the server may present one of the roots itself, as it may to `psql`.
/// `openssl req -x509` marks a self-signed certificate as an authority, which the standard verifier refuses for a server.
#[derive(Debug)]
struct RootsVerifier {
    standard: Arc<WebPkiServerVerifier>,
    roots: Vec<CertificateDer<'static>>,
    checks_name: bool,
}

impl ServerCertVerifier for RootsVerifier {
    fn verify_server_cert(
        &self,
        certificate: &CertificateDer<'_>,
        intermediates: &[CertificateDer<'_>],
        name: &ServerName<'_>,
        ocsp: &[u8],
        now: UnixTime,
    ) -> Result<ServerCertVerified, Error> {
        let verdict = match self.standard.verify_server_cert(certificate, intermediates, name, ocsp, now) {
            // rustls has no variant for this error. It is found after the validity period has been checked.
            Err(error) if error.to_string().contains("CaUsedAsEndEntity") => {
                if !self.roots.contains(certificate) {
                    return Err(rustls::CertificateError::UnknownIssuer.into());
                }
                verify_server_name(&certificate.try_into()?, name).map(|()| ServerCertVerified::assertion())
            }
            verdict => verdict,
        };
        match verdict {
            // The name is checked last, after the chain.
            Err(Error::InvalidCertificate(NotValidForName | NotValidForNameContext { .. })) if !self.checks_name => {
                Ok(ServerCertVerified::assertion())
            }
            verdict => verdict,
        }
    }

    fn verify_tls12_signature(
        &self,
        message: &[u8],
        certificate: &CertificateDer<'_>,
        signature: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, Error> {
        self.standard.verify_tls12_signature(message, certificate, signature)
    }

    fn verify_tls13_signature(
        &self,
        message: &[u8],
        certificate: &CertificateDer<'_>,
        signature: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, Error> {
        self.standard.verify_tls13_signature(message, certificate, signature)
    }

    fn supported_verify_schemes(&self) -> Vec<SignatureScheme> {
        self.standard.supported_verify_schemes()
    }
}
