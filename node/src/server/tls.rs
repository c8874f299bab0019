//! Loads a listener's TLS certificate chain and private key, and loads them again when they change.

use std::fs::{self, File};
use std::io::{self, Read as _};
use std::mem::replace;
use std::os::unix::fs::MetadataExt as _;
use std::path::Path;
use std::sync::Arc;

use parking_lot::Mutex;
use quipu_crypto::key_file;
use rustls::pki_types::pem::{self, PemObject as _};
use rustls::pki_types::{CertificateDer, PrivateKeyDer};
use rustls::version::{TLS12, TLS13};
use rustls::{ServerConfig, SupportedProtocolVersion};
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

/// The contents of a certificate file and of its key file, or why they cannot be read.
#[derive(Clone, PartialEq)]
struct Contents {
    chain: Result<Vec<u8>, String>,
    key: Result<Vec<u8>, String>,
}

/// One certificate for both choices of protocol versions.
struct Acceptors {
    tls13: TlsAcceptor,
    tls12_and_13: TlsAcceptor,
}

/// A listener's certificate, which follows its files.
///
/// Changes are found by content, so it does not matter whether a file is rewritten, renamed or reached through another
/// symbolic link, nor what its modification time is.
pub(crate) struct Certificate {
    files: Tls,
    state: Mutex<State>,
}

struct State {
    /// From the last usable contents.
    acceptors: Acceptors,
    /// What the last refresh has read.
    seen: Contents,
    /// The contents that were last loaded or refused.
    tried: Contents,
    is_stale: bool,
}

impl Certificate {
    /// Reads the files that `tls` names, relative to `dir`, and checks that the key belongs to the certificate.
    pub(crate) fn load(dir: &Path, tls: &Tls) -> Result<Arc<Self>, HttpError> {
        let files = Tls { certificate: dir.join(&tls.certificate), key: dir.join(&tls.key) };
        let contents = Contents::read(&files);
        let state = Mutex::new(State {
            acceptors: contents.parse(&files)?,
            seen: contents.clone(),
            tried: contents,
            is_stale: false,
        });
        Ok(Arc::new(Self { files, state }))
    }

    pub(crate) fn acceptor(&self, allow_tls12: bool) -> TlsAcceptor {
        let acceptors = &self.state.lock().acceptors;
        if allow_tls12 { acceptors.tls12_and_13.clone() } else { acceptors.tls13.clone() }
    }

    /// Whether the files cannot be used, so that an earlier certificate is served.
    pub(crate) fn is_stale(&self) -> bool {
        self.state.lock().is_stale
    }

    /// Reads the files, and uses them if they have changed. It blocks, and calls must not overlap.
    ///
    /// Two calls in a row must read the same contents, so that a pair or a chain that is being written is left alone.
    pub(crate) fn refresh(&self) {
        let contents = Contents::read(&self.files);
        {
            let mut state = self.state.lock();
            if replace(&mut state.seen, contents.clone()) != contents || state.tried == contents {
                return;
            }
            state.tried = contents.clone();
        }
        let parsed = contents.parse(&self.files);
        self.state.lock().is_stale = parsed.is_err();
        match parsed {
            Ok(acceptors) => {
                self.state.lock().acceptors = acceptors;
                tracing::info!(path = %self.files.certificate.display(), "loaded a changed TLS certificate");
            }
            Err(error) => {
                tracing::warn!(%error, "the changed TLS files are unusable; keeping the previous certificate");
            }
        }
    }
}

impl Contents {
    fn read(files: &Tls) -> Self {
        let [chain, key] = [&files.certificate, &files.key].map(|path| read(path).map_err(|error| error.to_string()));
        Self { chain, key }
    }

    fn parse(&self, Tls { certificate, key }: &Tls) -> Result<Acceptors, HttpError> {
        let failed = |path: &Path, message: String| HttpError::Tls { path: path.to_owned(), message };
        let chain = self.chain.as_ref().map_err(|error| failed(certificate, error.clone()))?;
        let chain = parse_chain(chain).map_err(|error| failed(certificate, error.to_string()))?;
        let secret = self.key.as_ref().map_err(|error| failed(key, error.clone()))?;
        let secret = parse_key(secret).map_err(|error| failed(key, error.to_string()))?;
        // Only a warning, because released versions accept any mode.
        if fs::metadata(key).is_ok_and(|file| !key_file::is_private_mode(file.mode())) {
            tracing::warn!(path = %key.display(), "other users have access to the TLS key; run chmod 640 on it");
        }
        let acceptor = |versions: &[&'static SupportedProtocolVersion]| {
            ServerConfig::builder_with_provider(Arc::new(quipu_tls::provider()))
                .with_protocol_versions(versions)
                .and_then(|config| config.with_no_client_auth().with_single_cert(chain.clone(), secret.clone_key()))
                .map(|config| TlsAcceptor::from(Arc::new(config)))
                .map_err(|error| failed(certificate, format!("cannot be used with the key {}: {error}", key.display())))
        };
        Ok(Acceptors { tls13: acceptor(&[&TLS13])?, tls12_and_13: acceptor(&[&TLS13, &TLS12])? })
    }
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
    use std::os::unix::fs::symlink;
    use std::process::Command;

    use quipu_testkit::{find_program, skip};

    use super::*;

    #[test]
    fn a_certificate_follows_its_files_whenever_they_are_a_usable_pair() {
        if find_program("openssl").is_none() {
            return skip("openssl is not installed");
        }
        let dir = tempfile::tempdir().unwrap();
        let path = |name: &str| dir.path().join(name);
        for name in ["old", "new"] {
            fs::create_dir(path(name)).unwrap();
            let args = "req -x509 -newkey ed25519 -nodes -subj /CN=test -keyout key -out crt".split(' ');
            let made = Command::new("openssl").args(args).current_dir(path(name)).output();
            assert!(made.unwrap().status.success());
        }
        symlink("old", path("data")).unwrap();
        let files = Tls { certificate: "data/crt".into(), key: "data/key".into() };
        let certificate = Certificate::load(dir.path(), &files).unwrap();
        // Whether the certificate is replaced, and whether it is stale afterwards.
        let refresh = || {
            let before = certificate.acceptor(false);
            let is_replaced = || !Arc::ptr_eq(before.config(), certificate.acceptor(false).config());
            certificate.refresh();
            assert!(!is_replaced(), "the files may still be changing");
            certificate.refresh();
            (is_replaced(), certificate.is_stale())
        };
        assert_eq!(refresh(), (false, false));

        symlink("new", path("next")).unwrap();
        fs::rename(path("next"), path("data")).unwrap();
        assert_eq!(refresh(), (true, false));
        assert_eq!(refresh(), (false, false));

        fs::copy(path("old/crt"), path("data/crt")).unwrap();
        assert_eq!(refresh(), (false, true));
        fs::remove_file(path("data/key")).unwrap();
        assert_eq!(refresh(), (false, true));
        fs::copy(path("old/key"), path("data/key")).unwrap();
        assert_eq!(refresh(), (true, false));
    }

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
