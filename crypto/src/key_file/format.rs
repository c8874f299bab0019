//! Detection and parsing of key file formats.
//!
//! PEM is read as leniently as OpenSSL reads it (see also the "lax" grammar in RFC 7468, section 3): text and other
//! blocks around the key, a byte order mark, any line ending and any line width are accepted.

use base64ct::{Base64, Encoding as _};
use pkcs8::{EncryptedPrivateKeyInfoRef, PrivateKeyInfoRef};
use zeroize::Zeroizing;

use crate::key::PublicKey;

const BYTE_ORDER_MARK: &[u8] = b"\xef\xbb\xbf";

/// Prefixes that identify the first line of an SSH public key.
const SSH_PUBLIC_PREFIXES: [&[u8]; 5] = [b"ssh-", b"ecdsa-sha2-", b"sk-ssh-", b"sk-ecdsa-", b"---- BEGIN SSH2 "];

/// The kind of key found in a file.
pub(super) enum KeyFileContent {
    /// A PKCS#8 private key in DER.
    Private { der: Zeroizing<Vec<u8>>, encrypted: bool },
    /// An Ed25519 public key.
    Public(PublicKey),
    /// A key of another algorithm.
    OtherAlgorithm,
    /// A private key as `ssh-keygen` writes it.
    OpenSshPrivate,
    /// A public key as `ssh-keygen` writes it. `None` unless the file has exactly one `ssh-ed25519` key.
    OpenSshPublic(Option<PublicKey>),
    /// No key.
    Unknown,
}

/// Returns the first private key in `bytes`, or else the first public key.
pub(super) fn parse(bytes: &[u8]) -> KeyFileContent {
    let lines: Vec<&[u8]> = lines(bytes).collect();
    let mut public = None;
    for (label, body) in pem_blocks(&lines) {
        match label {
            b"PRIVATE KEY" | b"ENCRYPTED PRIVATE KEY" => {
                let encrypted = label.starts_with(b"ENCRYPTED");
                return decode_base64(body)
                    .map_or(KeyFileContent::Unknown, |der| KeyFileContent::Private { der, encrypted });
            }
            b"OPENSSH PRIVATE KEY" => return KeyFileContent::OpenSshPrivate,
            b"PUBLIC KEY" => public = public.or_else(|| decode_base64(body).map(|der| parse_public_key(&der))),
            _ if label.ends_with(b" PRIVATE KEY") => return KeyFileContent::OtherAlgorithm,
            _ => {}
        }
    }
    public.unwrap_or_else(|| parse_non_pem(bytes, &lines))
}

/// The lines that are not blank, trimmed. Files that were concatenated can have a byte order mark on any line.
fn lines(bytes: &[u8]) -> impl Iterator<Item = &[u8]> {
    bytes
        .split(|byte| matches!(byte, b'\n' | b'\r'))
        .map(|line| line.strip_prefix(BYTE_ORDER_MARK).unwrap_or(line).trim_ascii())
        .filter(|line| !line.is_empty())
}

/// The label and the body lines of each complete PEM block.
fn pem_blocks<'a>(lines: &'a [&'a [u8]]) -> impl Iterator<Item = (&'a [u8], &'a [&'a [u8]])> {
    let label = |line: &'a [u8], prefix: &[u8]| line.strip_prefix(prefix)?.strip_suffix(b"-----");
    let sections = lines.chunk_by(|_, next| !next.starts_with(b"-----BEGIN "));
    sections.filter_map(move |section| {
        let (first, rest) = section.split_first()?;
        let name = label(first, b"-----BEGIN ")?;
        let end = rest.iter().position(|line| label(line, b"-----END ") == Some(name))?;
        Some((name, rest.get(..end)?))
    })
}

fn decode_base64(body: &[&[u8]]) -> Option<Zeroizing<Vec<u8>>> {
    let mut bytes = Zeroizing::new(body.concat());
    bytes.retain(|byte| !byte.is_ascii_whitespace());
    let length = Base64::decode_in_place(&mut bytes).ok()?.len();
    bytes.truncate(length);
    Some(bytes)
}

fn parse_public_key(der: &[u8]) -> KeyFileContent {
    PublicKey::from_spki_der(der).map_or(KeyFileContent::OtherAlgorithm, KeyFileContent::Public)
}

/// Recognises DER, a public key in hex, and an SSH public key.
fn parse_non_pem(bytes: &[u8], lines: &[&[u8]]) -> KeyFileContent {
    let encrypted = EncryptedPrivateKeyInfoRef::try_from(bytes).is_ok();
    if encrypted || PrivateKeyInfoRef::try_from(bytes).is_ok() {
        let der = Zeroizing::new(bytes.to_vec());
        return KeyFileContent::Private { der, encrypted };
    }
    if let Some(key) = PublicKey::from_spki_der(bytes) {
        return KeyFileContent::Public(key);
    }
    let mut key = [0; 32];
    match lines {
        [line] if hex::decode_to_slice(line, &mut key).is_ok() => KeyFileContent::Public(PublicKey::from_bytes(key)),
        [first, rest @ ..] if SSH_PUBLIC_PREFIXES.iter().any(|prefix| first.starts_with(prefix)) => {
            let key = PublicKey::from_openssh(&String::from_utf8_lossy(first));
            KeyFileContent::OpenSshPublic(key.filter(|_| rest.is_empty()))
        }
        _ => KeyFileContent::Unknown,
    }
}
