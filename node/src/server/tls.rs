//! Loading of a listener's TLS certificate chain and private key.

use std::fs::{self, File};
use std::io::{self, Read as _};
use std::os::unix::fs::MetadataExt as _;
use std::path::Path;
use std::sync::Arc;

use quipu_crypto::key_file;
use rustls::ServerConfig;
use rustls::pki_types::pem::{self, PemObject as _};
use rustls::pki_types::{CertificateDer, PrivateKeyDer};
use tokio_rustls::TlsAcceptor;

use super::HttpError;
use crate::config::http::Tls;

/// Largest certificate or key file, in bytes.
const MAX_FILE_BYTES: u64 = 1024 * 1024;

/// Why a certificate or key file cannot be used. The message follows the path of the file.
#[derive(Debug, thiserror::Error)]
enum TlsFileError {
    #[error("cannot read the file: {0}")]
    Read(#[from] io::Error),
    #[error("expected a regular file of at most {MAX_FILE_BYTES} bytes")]
    NotASmallFile,
    #[error("no certificate in PEM: expected `-----BEGIN CERTIFICATE-----`")]
    NoCertificate,
    #[error("no certificate in PEM: {0}")]
    InvalidCertificate(pem::Error),
    #[error("is a key in OpenSSH format; give the PEM key that the certificate was issued for")]
    OpenSshKey,
    #[error("is encrypted; remove the passphrase with `openssl pkey -in FILE -out NEW`")]
    EncryptedKey,
    #[error("no private key in PEM: {0}")]
    InvalidKey(pem::Error),
}

/// Reads the files that `tls` names, relative to `dir`, and checks that the key belongs to the certificate.
pub(crate) fn load_tls_acceptor(dir: &Path, tls: &Tls) -> Result<TlsAcceptor, HttpError> {
    let (certificate, key) = (dir.join(&tls.certificate), dir.join(&tls.key));
    let failed = |path: &Path, message: String| HttpError::Tls {
        path: path.to_owned(),
        message,
    };
    let chain = read(&certificate).and_then(|bytes| parse_chain(&bytes));
    let chain = chain.map_err(|error| failed(&certificate, error.to_string()))?;
    let secret = read(&key).and_then(|bytes| parse_key(&bytes));
    let secret = secret.map_err(|error| failed(&key, error.to_string()))?;
    // Only a warning, because released versions accept any mode.
    if fs::metadata(&key).is_ok_and(|file| !key_file::is_private_mode(file.mode())) {
        tracing::warn!(path = %key.display(), "other users have access to the TLS key; run chmod 640 on it");
    }
    let provider = Arc::new(rustls::crypto::ring::default_provider());
    // The default would include TLS 1.2, which the S3 client compiles in.
    let config = ServerConfig::builder_with_provider(provider)
        .with_protocol_versions(&[&rustls::version::TLS13])
        .and_then(|config| config.with_no_client_auth().with_single_cert(chain, secret))
        .map_err(|error| {
            failed(
                &certificate,
                format!("cannot be used with the key {}: {error}", key.display()),
            )
        })?;
    Ok(TlsAcceptor::from(Arc::new(config)))
}

fn read(path: &Path) -> Result<Vec<u8>, TlsFileError> {
    // Checked first, because opening a pipe would block.
    let metadata = fs::metadata(path)?;
    if !metadata.is_file() || metadata.len() > MAX_FILE_BYTES {
        return Err(TlsFileError::NotASmallFile);
    }
    let mut bytes = Vec::new();
    let file = File::open(path)?;
    file.take(MAX_FILE_BYTES).read_to_end(&mut bytes)?;
    Ok(bytes)
}

/// Removes byte order marks and the white space around lines, which the PEM parser of rustls does not accept.
fn normalise(bytes: &[u8]) -> String {
    let text = String::from_utf8_lossy(bytes);
    let lines = text.lines().map(|line| line.trim_start_matches('\u{feff}').trim());
    lines.flat_map(|line| [line, "\n"]).collect()
}

fn parse_chain(bytes: &[u8]) -> Result<Vec<CertificateDer<'static>>, TlsFileError> {
    match CertificateDer::pem_slice_iter(normalise(bytes).as_bytes()).collect::<Result<Vec<_>, _>>() {
        Ok(chain) if chain.is_empty() => Err(TlsFileError::NoCertificate),
        Ok(chain) => Ok(chain),
        Err(error) => Err(TlsFileError::InvalidCertificate(error)),
    }
}

fn parse_key(bytes: &[u8]) -> Result<PrivateKeyDer<'static>, TlsFileError> {
    let text = normalise(bytes);
    PrivateKeyDer::from_pem_slice(text.as_bytes()).map_err(|error| {
        if text.contains("BEGIN OPENSSH PRIVATE KEY") || text.starts_with("ssh-") {
            TlsFileError::OpenSshKey
        } else if text.contains("ENCRYPTED") {
            TlsFileError::EncryptedKey
        } else {
            TlsFileError::InvalidKey(error)
        }
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_key_that_cannot_be_used_is_described() {
        for (label, expected) in [("OPENSSH", "OpenSSH format"), ("ENCRYPTED", "remove the passphrase")] {
            let text = format!("-----BEGIN {label} PRIVATE KEY-----\nAAAA\n-----END {label} PRIVATE KEY-----\n");
            assert!(parse_key(text.as_bytes()).unwrap_err().to_string().contains(expected));
        }
    }

    proptest::proptest! {
        #[test]
        fn no_bytes_around_a_certificate_change_it(before: Vec<u8>, after: Vec<u8>) {
            let pem = b"\n\xef\xbb\xbf-----BEGIN CERTIFICATE-----\t\r\nAQID\r\n-----END CERTIFICATE-----\r\n";
            let file = [&before[..], pem, &after].concat();
            assert_eq!(parse_chain(&file).unwrap(), [CertificateDer::from(vec![1, 2, 3])]);
            assert!(parse_key(&file).is_err());
        }
    }
}
