//! An organisation's identity: the file with its secret `age` keys.

use std::collections::BTreeSet;
use std::fmt;
use std::fs::{self, OpenOptions};
use std::io::{self, Read as _, Write as _};
use std::os::unix::fs::MetadataExt as _;
use std::path::Path;
use std::sync::Arc;

use age::secrecy::ExposeSecret as _;
use age::{pq, x25519};
use quipu_crypto::key_file::{is_private_mode, pipe, redact};
use quipu_ledger::atomic_file;
use zeroize::Zeroizing;

use super::error::{PrivateError, Result};
use super::recipient::{MAX_HEADER_BYTES, Recipient};

pub(super) const SECRET_PREFIX: &str = "AGE-SECRET-KEY-";
const HYBRID_PREFIX: &str = "AGE-SECRET-KEY-PQ-";
/// The comment after which a hybrid key can take the place of an X25519 key. Release 0.4 skipped hybrid keys, so a file
/// may have one for another purpose, and publishing that unasked would cut the organisation off from older writers.
const HYBRID_MARKER: &str = "# quipu: use post-quantum keys";
const MAX_FILE_BYTES: u64 = 1024 * 1024;

/// The keys that decrypt an organisation's vault files, from a file in the format of `age-keygen`. They cannot sign. The
/// last key is the current one, and the others open older files. Plugin and SSH keys are skipped.
///
/// A key is X25519, or the post-quantum hybrid of ML-KEM-768 and X25519. In a file with both kinds, a hybrid key can be
/// the current one only after the line `# quipu: use post-quantum keys`, which [`Self::rotate_post_quantum`] writes.
#[derive(Clone)]
pub struct Identity(Arc<Vec<Key>>);

enum Key {
    Classic(x25519::Identity),
    Hybrid(Box<pq::Identity>),
}

impl Identity {
    /// Reads an identity file or a pipe. The content of a pipe is kept, so a later call gives the same keys.
    ///
    /// # Errors
    /// [`PrivateError::Identity`], also if the file's mode gives other users access.
    pub fn load(path: &Path) -> Result<Self> {
        Self::load_after(path, || Ok(()))
    }

    /// Creates a file with mode 0600 and one new X25519 key. Prefer [`Self::create_post_quantum`].
    ///
    /// # Errors
    /// [`PrivateError::Identity`], also if the file exists.
    pub fn create(path: &Path) -> Result<Self> {
        Self::create_with(path, &Key::new_classic())
    }

    /// Like [`Self::create`], with a post-quantum key. Programs before release 0.5 cannot encrypt for it.
    ///
    /// # Errors
    /// As [`Self::create`].
    pub fn create_post_quantum(path: &Path) -> Result<Self> {
        Self::create_with(path, &Key::new_hybrid())
    }

    /// Adds a new key of the current key's kind to the file. Writers use it once it is
    /// [published](super::PrivateNamespace::publish).
    ///
    /// # Errors
    /// [`PrivateError::Identity`], also if `path` is a pipe.
    pub fn rotate(path: &Path) -> Result<Self> {
        Self::rotate_with(path, |current| match current {
            Some(Key::Hybrid(_)) => Key::new_hybrid(),
            Some(Key::Classic(_)) | None => Key::new_classic(),
        })
    }

    /// Like [`Self::rotate`], but the new key is always post-quantum. Once it is published, a
    /// [sync](super::PrivateNamespace::sync) encrypts the organisation's existing files for it.
    ///
    /// # Errors
    /// As [`Self::rotate`].
    pub fn rotate_post_quantum(path: &Path) -> Result<Self> {
        Self::rotate_with(path, |_| Key::new_hybrid())
    }

    fn create_with(path: &Path, key: &Key) -> Result<Self> {
        Self::load_after(path, || atomic_file::create(path, key.lines("").as_bytes(), 0o600))
    }

    fn rotate_with(path: &Path, successor: fn(Option<&Key>) -> Key) -> Result<Self> {
        Self::load_after(path, || {
            // A shell's here-document can be a file that is already deleted.
            let file = fs::metadata(path)?;
            if !file.is_file() || file.nlink() == 0 {
                let text = "a new key can be saved only in a regular file, not in a pipe; rotate a copy in a file";
                return Err(io::Error::other(text));
            }
            let keys = read_keys(path)?;
            append_key(path, &successor(keys.last()))
        })
    }

    fn load_after(path: &Path, change: impl FnOnce() -> io::Result<()>) -> Result<Self> {
        let name = path.to_string_lossy();
        if name.to_uppercase().contains(SECRET_PREFIX) || redact::has_key(&name) {
            return Err(PrivateError::Identity("expected the path of an identity file, not a key".into()));
        }
        let cause = match change().and_then(|()| read_keys(path)) {
            Ok(keys) if keys.is_empty() => "it has no age key; `quipu private init --rotate` adds one".to_owned(),
            Ok(keys) => return Ok(Self(Arc::new(keys))),
            Err(error) if error.kind() == io::ErrorKind::NotFound => {
                format!("{error}; check the path, or run `quipu private init`")
            }
            Err(error) => error.to_string(),
        };
        let name = redact::keys_and_seeds(&name);
        Err(PrivateError::Identity(format!("cannot use the identity file {name}: {cause}")))
    }

    /// The public half of the current key: `age1...`, or `age1pq1...` with 1,959 characters if it is post-quantum.
    #[must_use]
    pub fn recipient(&self) -> String {
        self.current().recipient().text()
    }

    /// Whether the current key is post-quantum.
    #[must_use]
    pub fn is_post_quantum(&self) -> bool {
        matches!(self.current(), Key::Hybrid(_))
    }

    fn current(&self) -> &Key {
        self.0.last().expect("an identity has a key")
    }

    pub(super) fn has_key_of(&self, recipient: &Recipient) -> bool {
        let text = recipient.text();
        self.0.iter().rev().any(|key| key.recipient().text() == text)
    }

    /// `None` if the file is damaged, or is for none of the keys.
    pub(super) fn decrypt(&self, file: &[u8]) -> Option<Zeroizing<Vec<u8>>> {
        file.windows(5).take(MAX_HEADER_BYTES).find(|end| end == b"\n--- ")?;
        let keys = self.0.iter().rev().map(Key::as_age);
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

impl Key {
    #[expect(deprecated, reason = "X25519 is the default, because release 0.4 cannot encrypt for a hybrid key")]
    fn new_classic() -> Self {
        Self::Classic(x25519::Identity::generate())
    }

    fn new_hybrid() -> Self {
        Self::Hybrid(Box::new(pq::Identity::generate()))
    }

    fn parse(line: &str) -> Option<Self> {
        if line.starts_with(HYBRID_PREFIX) {
            line.parse().ok().map(Box::new).map(Self::Hybrid)
        } else {
            line.parse().ok().map(Self::Classic)
        }
    }

    fn recipient(&self) -> Recipient {
        match self {
            Self::Classic(key) => Recipient::Classic(key.to_public()),
            Self::Hybrid(key) => Recipient::Hybrid(Box::new(key.to_public())),
        }
    }

    fn as_age(&self) -> &dyn age::Identity {
        match self {
            Self::Classic(key) => key,
            Self::Hybrid(key) => &**key,
        }
    }

    /// The key's lines in a file, after `separator`.
    fn lines(&self, separator: &str) -> Zeroizing<String> {
        let (marker, secret) = match self {
            Self::Classic(key) => (String::new(), key.to_string()),
            Self::Hybrid(key) => (format!("{HYBRID_MARKER}\n"), key.to_string()),
        };
        let comments = format!("{separator}{marker}# public key: {}\n", self.recipient().text());
        Zeroizing::new([comments.as_str(), secret.expose_secret(), "\n"].concat())
    }
}

fn read_keys(path: &Path) -> io::Result<Vec<Key>> {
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

/// Returns the keys, with the current one last. A retired key must not become the current one. So a damaged key that
/// could be current is an error, and a repeated one, as from an appended backup, counts where it first appears.
fn parse_keys(text: &str) -> std::result::Result<Vec<Key>, String> {
    let lines = text.lines().map(|line| line.trim_start_matches('\u{feff}').trim());
    let mut lines = lines.zip(1_usize..);
    let mut keys = Vec::new();
    let mut unmarked_hybrids = Vec::new();
    let mut has_marker = false;
    let mut has_pem_key = false;
    let mut seen = BTreeSet::new();
    while let Some((line, number)) = lines.next() {
        let is_skipped = line.is_empty() || line.starts_with('#') || line.starts_with("AGE-PLUGIN-");
        if line.starts_with("-----BEGIN ") && line.ends_with("PRIVATE KEY-----") {
            let end = lines.find(|(line, _)| line.starts_with("-----END ") || line.starts_with(SECRET_PREFIX));
            has_pem_key = end.is_some_and(|(line, _)| line.starts_with('-'));
            if !has_pem_key {
                return Err(format!("the key that starts in line {number} has no END line"));
            }
        } else if line.starts_with("age-encryption.org/") || line.starts_with("-----BEGIN AGE ENCRYPTED") {
            return Err("it is encrypted; pass it through a pipe, as in <(age --decrypt FILE)".to_owned());
        } else if line == HYBRID_MARKER {
            has_marker = true;
        } else if !is_skipped && seen.insert(line) {
            let malformed = || format!("line {number} is not a key of `age-keygen`; repair or remove it");
            let key = Key::parse(line).ok_or_else(malformed);
            if line.starts_with(HYBRID_PREFIX) && !has_marker {
                unmarked_hybrids.push(key);
            } else {
                keys.push(key?);
            }
        }
    }
    if !keys.is_empty() {
        return Ok(unmarked_hybrids.into_iter().flatten().chain(keys).collect());
    }
    // This also keeps a rotation from appending to a signing key that was named by mistake.
    if has_pem_key && unmarked_hybrids.is_empty() {
        return Err("it has a signing or SSH key, but no key of `age-keygen`".to_owned());
    }
    unmarked_hybrids.into_iter().collect()
}

/// Appends in one write. Unlike a rename, that copies no key to a temporary file, and loses none to a concurrent call.
fn append_key(path: &Path, key: &Key) -> io::Result<()> {
    let mut file = OpenOptions::new().append(true).open(path)?;
    let length = file.metadata()?.len();
    let lines = key.lines("\n");
    // A hybrid key takes 2 KB with its comment, and a file over the limit could no longer be loaded.
    if length.saturating_add(lines.len() as u64) > MAX_FILE_BYTES {
        return Err(io::Error::other("a new key would make it larger than 1 MiB; remove its `# public key` lines"));
    }
    let written = file.write_all(lines.as_bytes()).and_then(|()| file.sync_all());
    // A partial line, as on a full disk, would make the whole file unreadable.
    written.inspect_err(|_| drop(file.set_len(length)))
}

#[cfg(test)]
mod tests;
