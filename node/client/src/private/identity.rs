//! An organisation's `age` keys: the secret identity file, and the public recipient.
#![expect(deprecated, reason = "format 1 uses X25519, which every `age` program reads")]

use std::collections::BTreeSet;
use std::fmt;
use std::fs::{self, OpenOptions};
use std::io::{self, Read as _, Write as _};
use std::os::unix::fs::MetadataExt as _;
use std::path::Path;
use std::sync::Arc;

use age::secrecy::ExposeSecret as _;
use age::x25519;
use quipu_crypto::key_file::{is_private_mode, pipe, redact};
use quipu_ledger::atomic_file;
use ring::agreement::{EphemeralPrivateKey, UnparsedPublicKey, X25519, agree_ephemeral};
use zeroize::Zeroizing;

use super::error::{PrivateError, Result};

pub(super) const SECRET_PREFIX: &str = "AGE-SECRET-KEY-";
const MAX_FILE_BYTES: u64 = 1024 * 1024;
/// `age` parses a header in quadratic time, and tries every key on every stanza. Ours have a few hundred bytes.
const MAX_HEADER_BYTES: usize = 4096;
const BECH32_DIGITS: &str = "qpzry9x8gf2tvdw0s3jn54khce6mua7l";

/// The keys that decrypt an organisation's vault files, from a file in the format of `age-keygen`. The last key is the
/// current one, and the others open older files. They cannot sign. Only X25519 keys count: post-quantum, plugin and SSH
/// keys in the file are skipped.
#[derive(Clone)]
pub struct Identity(Arc<Vec<x25519::Identity>>);

impl Identity {
    /// Reads an identity file or a pipe. The content of a pipe is kept, so a later call gives the same keys.
    ///
    /// # Errors
    /// [`PrivateError::Identity`], also if the file's mode gives other users access.
    pub fn load(path: &Path) -> Result<Self> {
        Self::load_after(path, || Ok(()))
    }

    /// Creates a file with mode 0600 and one new key.
    ///
    /// # Errors
    /// [`PrivateError::Identity`], also if the file exists.
    pub fn create(path: &Path) -> Result<Self> {
        Self::load_after(path, || atomic_file::create(path, new_key("").as_bytes(), 0o600))
    }

    /// Adds a new key to the file. Writers use it once it is [published](super::PrivateNamespace::publish).
    ///
    /// # Errors
    /// [`PrivateError::Identity`], also if `path` is a pipe.
    pub fn rotate(path: &Path) -> Result<Self> {
        Self::load_after(path, || {
            // A shell's here-document can be a file that is already deleted.
            let file = fs::metadata(path)?;
            if !file.is_file() || file.nlink() == 0 {
                let text = "a new key can be saved only in a regular file, not in a pipe; rotate a copy in a file";
                return Err(io::Error::other(text));
            }
            read_keys(path).and_then(|_| append_key(path))
        })
    }

    fn load_after(path: &Path, change: impl FnOnce() -> io::Result<()>) -> Result<Self> {
        let name = path.to_string_lossy();
        if name.to_uppercase().contains(SECRET_PREFIX) || redact::has_key(&name) {
            return Err(PrivateError::Identity("expected the path of an identity file, not a key".into()));
        }
        let cause = match change().and_then(|()| read_keys(path)) {
            Ok(keys) if keys.is_empty() => "it has no X25519 key; `quipu private init --rotate` adds one".to_owned(),
            Ok(keys) => return Ok(Self(Arc::new(keys))),
            Err(error) if error.kind() == io::ErrorKind::NotFound => {
                format!("{error}; check the path, or run `quipu private init`")
            }
            Err(error) => error.to_string(),
        };
        let name = redact::keys_and_seeds(&name);
        Err(PrivateError::Identity(format!("cannot use the identity file {name}: {cause}")))
    }

    /// The public half of the current key, as `age1...`.
    #[must_use]
    pub fn recipient(&self) -> String {
        self.0.last().expect("an identity has a key").to_public().to_string()
    }

    pub(super) fn has_key_of(&self, recipient: &Recipient) -> bool {
        self.0.iter().any(|key| key.to_public() == recipient.0)
    }

    /// `None` if the file is damaged, or is for none of the keys.
    pub(super) fn decrypt(&self, file: &[u8]) -> Option<Zeroizing<Vec<u8>>> {
        file.windows(5).take(MAX_HEADER_BYTES).find(|end| end == b"\n--- ")?;
        let keys = self.0.iter().rev().map(|key| key as _);
        let mut reader = age::Decryptor::new_buffered(file).ok()?.decrypt(keys).ok()?;
        // A buffer that grew would leave copies that are not zeroed.
        let mut plain = Zeroizing::new(Vec::with_capacity(file.len()));
        reader.read_to_end(&mut plain).ok().map(|_| plain)
    }
}

impl fmt::Debug for Identity {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "Identity({})", self.recipient())
    }
}

fn read_keys(path: &Path) -> io::Result<Vec<x25519::Identity>> {
    let unsuitable = || io::Error::other("expected a regular file or a pipe of at most 1 MiB");
    let bytes = match pipe::read(path)? {
        Some(bytes) if bytes.len() as u64 > MAX_FILE_BYTES => return Err(unsuitable()),
        Some(bytes) => bytes,
        None => {
            let metadata = fs::metadata(path)?;
            if !metadata.is_file() || metadata.len() > MAX_FILE_BYTES {
                return Err(unsuitable());
            }
            if !is_private_mode(metadata.mode()) {
                return Err(io::Error::other("other users have access to it; run `chmod 600` on it"));
            }
            Zeroizing::new(fs::read(path)?)
        }
    };
    // A comment may be in another encoding.
    parse_keys(&Zeroizing::new(String::from_utf8_lossy(&bytes).into_owned())).map_err(io::Error::other)
}

/// A retired key must not become the current one. So a damaged X25519 key is an error, and a repeated one, as from an
/// appended backup, counts where it first appears.
fn parse_keys(text: &str) -> std::result::Result<Vec<x25519::Identity>, String> {
    let lines = text.lines().map(|line| line.trim_start_matches('\u{feff}').trim());
    let mut lines = lines.zip(1_usize..);
    let mut keys = Vec::new();
    let mut has_pem_key = false;
    let mut seen = BTreeSet::new();
    while let Some((line, number)) = lines.next() {
        let is_other_type = line.starts_with("AGE-SECRET-KEY-PQ-") || line.starts_with("AGE-PLUGIN-");
        if line.starts_with("-----BEGIN ") && line.ends_with("PRIVATE KEY-----") {
            let end = lines.find(|(line, _)| line.starts_with("-----END ") || line.starts_with(SECRET_PREFIX));
            has_pem_key = end.is_some_and(|(line, _)| line.starts_with('-'));
            if !has_pem_key {
                return Err(format!("the key that starts in line {number} has no END line"));
            }
        } else if line.starts_with("age-encryption.org/") || line.starts_with("-----BEGIN AGE ENCRYPTED") {
            return Err("it is encrypted; pass it through a pipe, as in <(age --decrypt FILE)".to_owned());
        } else if !(line.is_empty() || line.starts_with('#') || is_other_type) && seen.insert(line) {
            let malformed = |_| format!("line {number} is not an X25519 key of `age-keygen`; repair or remove it");
            keys.push(line.parse().map_err(malformed)?);
        }
    }
    // This also keeps a rotation from appending to a signing key that was named by mistake.
    if has_pem_key && keys.is_empty() {
        return Err("it has a signing or SSH key, but no X25519 key of `age-keygen`".to_owned());
    }
    Ok(keys)
}

/// The lines of a new key, after `separator`.
fn new_key(separator: &str) -> Zeroizing<String> {
    let key = x25519::Identity::generate();
    let comment = format!("{separator}# public key: {}\n", key.to_public());
    Zeroizing::new([comment.as_str(), key.to_string().expose_secret(), "\n"].concat())
}

/// Appends in one write. Unlike a rename, that copies no key to a temporary file, and loses none to a concurrent call.
fn append_key(path: &Path) -> io::Result<()> {
    let mut file = OpenOptions::new().append(true).open(path)?;
    let length = file.metadata()?.len();
    let written = file.write_all(new_key("\n").as_bytes()).and_then(|()| file.sync_all());
    // A partial line, as on a full disk, would make the whole file unreadable.
    written.inspect_err(|_| drop(file.set_len(length)))
}

/// A public key to which it is safe to encrypt.
pub(super) struct Recipient(x25519::Recipient);

impl Recipient {
    /// Accepts only the form that `age-keygen` prints.
    pub(super) fn parse(record: &[u8]) -> Option<Self> {
        let text = str::from_utf8(record).ok()?;
        let recipient = Self(text.parse().ok()?);
        // Any member can publish a point of low order, on which `age` panics. It does not expose the point, so this
        // decodes it again for a trial key agreement.
        let digits = text.strip_prefix("age1")?.chars().filter_map(|digit| BECH32_DIGITS.find(digit));
        let bits = Vec::from_iter(digits.flat_map(|digit| [16, 8, 4, 2, 1].map(|bit| u8::from(digit & bit != 0))));
        let bytes = bits.chunks(8).map(|bits| bits.iter().fold(0_u8, |byte, bit| byte << 1 | bit));
        let point = UnparsedPublicKey::new(&X25519, Vec::from_iter(bytes.take(32)));
        let trial = EphemeralPrivateKey::generate(&X25519, &ring::rand::SystemRandom::new()).ok()?;
        agree_ephemeral(trial, &point, |_| ()).ok()?;
        (recipient.text() == text).then_some(recipient)
    }

    pub(super) fn text(&self) -> String {
        self.0.to_string()
    }

    pub(super) fn encrypt(&self, plain: &[u8]) -> io::Result<Vec<u8>> {
        age::encrypt(&self.0, plain).map_err(io::Error::other)
    }
}

#[cfg(test)]
mod tests;
