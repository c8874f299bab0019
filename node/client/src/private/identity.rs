//! An organisation's `age` keys: the secret identity file, and the public recipient.
#![expect(deprecated, reason = "format 1 uses X25519, which every `age` program reads")]

use std::fmt;
use std::fs::{self, File, OpenOptions};
use std::io::{self, Read as _, Write as _};
use std::os::unix::fs::{MetadataExt as _, OpenOptionsExt as _};
use std::path::Path;
use std::sync::Arc;

use age::secrecy::ExposeSecret as _;
use age::x25519;
use quipu_ledger::atomic_file::sync_dir_if_possible;
use ring::agreement::{EphemeralPrivateKey, UnparsedPublicKey, X25519, agree_ephemeral};
use zeroize::Zeroizing;

use super::error::{PrivateError, Result};

pub(super) const SECRET_PREFIX: &str = "AGE-SECRET-KEY-";
const MAX_FILE_BYTES: u64 = 1024 * 1024;
/// `age` parses a header in quadratic time, and tries every key on every stanza. Ours have a few hundred bytes.
const MAX_HEADER_BYTES: usize = 4096;
const BECH32_DIGITS: &str = "qpzry9x8gf2tvdw0s3jn54khce6mua7l";

/// The keys that decrypt an organisation's vault files, from a file in the format of `age-keygen`. The last key is the
/// current one, and the others open older files. They cannot sign.
#[derive(Clone)]
pub struct Identity(Arc<Vec<x25519::Identity>>);

impl Identity {
    /// Reads an identity file.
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
        Self::load_after(path, || append_key(path, true))
    }

    /// Adds a new key to the file. Writers use it once it is [published](super::PrivateNamespace::publish).
    ///
    /// # Errors
    /// [`PrivateError::Identity`].
    pub fn rotate(path: &Path) -> Result<Self> {
        Self::load_after(path, || read_keys(path).and_then(|_| append_key(path, false)))
    }

    fn load_after(path: &Path, change: impl FnOnce() -> io::Result<()>) -> Result<Self> {
        let name = path.to_string_lossy();
        if name.to_uppercase().contains(SECRET_PREFIX) {
            return Err(PrivateError::Identity(
                "expected the path of an identity file, not a key".into(),
            ));
        }
        let cause = match change().and_then(|()| read_keys(path)) {
            Ok(keys) if keys.is_empty() => "it has no key; `quipu private init --rotate` adds one".to_owned(),
            Ok(keys) => return Ok(Self(Arc::new(keys))),
            Err(error) if error.kind() == io::ErrorKind::NotFound => {
                format!("{error}; check the path, or run `quipu private init`")
            }
            Err(error) => error.to_string(),
        };
        Err(PrivateError::Identity(format!(
            "cannot use the identity file {name}: {cause}"
        )))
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
    let metadata = fs::metadata(path)?;
    if !metadata.is_file() || metadata.len() > MAX_FILE_BYTES {
        return Err(io::Error::other("expected a regular file of at most 1 MiB"));
    }
    // As for signing keys, the group may have access: Kubernetes mounts secrets in that way.
    if metadata.mode() & 0o017 != 0 {
        return Err(io::Error::other("other users have access to it; run `chmod 600` on it"));
    }
    let mut text = Zeroizing::new(String::new());
    File::open(path)?.read_to_string(&mut text)?;
    let malformed = |number| io::Error::other(format!("line {number} is not an X25519 key of `age-keygen`"));
    let lines = text
        .trim_start_matches('\u{feff}')
        .lines()
        .map(str::trim)
        .zip(1_usize..);
    let keys = lines.filter(|(line, _)| !line.is_empty() && !line.starts_with('#'));
    keys.map(|(line, number)| line.parse().map_err(|_| malformed(number)))
        .collect()
}

/// Appends in one write. Unlike a rename, that puts no key into a temporary file, and loses none to a concurrent call.
fn append_key(path: &Path, is_new: bool) -> io::Result<()> {
    let (key, separator) = (x25519::Identity::generate(), if is_new { "" } else { "\n" });
    let comment = format!("{separator}# public key: {}\n", key.to_public());
    let text = Zeroizing::new([comment.as_str(), key.to_string().expose_secret(), "\n"].concat());
    let mut file = OpenOptions::new()
        .append(true)
        .create_new(is_new)
        .mode(0o600)
        .open(path)?;
    file.write_all(text.as_bytes())?;
    file.sync_all()?;
    sync_dir_if_possible(path.parent().unwrap_or(path))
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
        let digits = text
            .strip_prefix("age1")?
            .chars()
            .filter_map(|digit| BECH32_DIGITS.find(digit));
        let bits = Vec::from_iter(digits.flat_map(|digit| [16, 8, 4, 2, 1].map(|bit| u8::from(digit & bit != 0))));
        let bytes = bits
            .chunks(8)
            .map(|bits| bits.iter().fold(0_u8, |byte, bit| byte << 1 | bit));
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
