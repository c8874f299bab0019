//! Verification of a PostgreSQL server's certificate.

use std::fmt::Display;
use std::sync::Arc;

use rustls::client::danger::{HandshakeSignatureValid, ServerCertVerified, ServerCertVerifier};
use rustls::client::{WebPkiServerVerifier, verify_server_name};
use rustls::pki_types::pem::PemObject;
use rustls::pki_types::{CertificateDer, ServerName, UnixTime};
use rustls::{ClientConfig, DigitallySignedStruct, Error, RootCertStore, SignatureScheme};
use tokio_postgres::config::SslMode;
use tokio_postgres_rustls::MakeRustlsConnect;

use crate::error::MirrorError;
use crate::target::{Server, read_file};

const MAX_ROOTS_BYTES: u64 = 4 * 1024 * 1024;

pub(super) fn connector(server: &Server) -> Result<MakeRustlsConnect, MirrorError> {
    let unusable = |cause: &dyn Display| {
        MirrorError::Refused(format!(
            "no usable root certificate: {cause}; name a PEM file with sslrootcert=FILE"
        ))
    };
    let provider = Arc::new(rustls::crypto::ring::default_provider());
    let config = ClientConfig::builder_with_provider(Arc::clone(&provider)).with_safe_default_protocol_versions();
    let (config, mut store) = (
        config.expect("ring supports the default versions"),
        RootCertStore::empty(),
    );
    if server.config.get_ssl_mode() == SslMode::Disable {
        return Ok(MakeRustlsConnect::new(
            config.with_root_certificates(store).with_no_client_auth(),
        ));
    }
    let roots = match &server.root_certificates {
        Some(path) => {
            let pem = read_file(path, "sslrootcert", MAX_ROOTS_BYTES)?;
            CertificateDer::pem_slice_iter(&pem).filter_map(Result::ok).collect()
        }
        None => rustls_native_certs::load_native_certs().certs,
    };
    store.add_parsable_certificates(roots.clone());
    let standard = WebPkiServerVerifier::builder_with_provider(store.into(), provider).build();
    let standard = standard.map_err(|error| unusable(&error))?;
    let config = config
        .dangerous()
        .with_custom_certificate_verifier(Arc::new(RootsVerifier { standard, roots }));
    Ok(MakeRustlsConnect::new(config.with_no_client_auth()))
}

/// The standard verifier, except that the server may present one of the roots itself, as it may to `psql`.
/// `openssl req -x509` marks a self-signed certificate as an authority, which the standard verifier refuses for a server.
#[derive(Debug)]
struct RootsVerifier {
    standard: Arc<WebPkiServerVerifier>,
    roots: Vec<CertificateDer<'static>>,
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
        match self
            .standard
            .verify_server_cert(certificate, intermediates, name, ocsp, now)
        {
            // rustls has no variant for this error. It is found after the validity period has been checked.
            Err(error) if error.to_string().contains("CaUsedAsEndEntity") => {
                if !self.roots.contains(certificate) {
                    return Err(rustls::CertificateError::UnknownIssuer.into());
                }
                verify_server_name(&certificate.try_into()?, name).map(|()| ServerCertVerified::assertion())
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
