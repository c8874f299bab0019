//! Key files: a secret key as PKCS#8 version 1 in PEM, plain or encrypted with a passphrase, and public key files.
//!
//! A file is created with mode 0600 and never overwritten. A secret key is refused if [its mode](is_private_mode) is
//! too open. Version 1 carries no public key; OpenSSL cannot read version 2. Encrypted files use PBES2 with scrypt and
//! AES-256-CBC. Sources: RFC 8410, section 7; RFC 8018; RFC 7914. Asking for the passphrase is up to the caller.
//!
//! A key can also be read from a [`pipe`], whose mode is not checked.

mod format;
pub mod pipe;
pub mod redact;

use std::fs::{self, File};
use std::io::{self, Read, Write};
use std::os::unix::fs::{MetadataExt, OpenOptionsExt, PermissionsExt};
use std::path::{Path, PathBuf};

use ed25519_dalek::pkcs8::KeypairBytes;
use pkcs8::der::pem::PemLabel;
use pkcs8::pkcs5::{self, pbes2};
use pkcs8::{
    DecodePrivateKey, EncodePrivateKey, EncryptedPrivateKeyInfoRef, LineEnding, PrivateKeyInfoRef, SecretDocument,
};
use zeroize::Zeroizing;

use self::format::KeyFileContent;
use crate::key::{PublicKey, SecretKey};
use crate::random::{self, RandomError};

/// The maximum size of a key file in bytes. A key takes 119 bytes (about 420 if encrypted), but the file may also
/// contain certificates.
const MAX_FILE: usize = 256 * 1024;

/// Mode bits that a secret key file must not have: execute for the group, and any for other users.
const FORBIDDEN_MODE_BITS: u32 = 0o017;

/// The scrypt parameters (N, r, p) for new files: 16 MiB and five passes, one of OWASP's equivalent recommendations.
/// OpenSSL refuses to use more than 32 MiB, so the cost comes from extra passes instead of more memory.
const SCRYPT_PARAMS: (u64, u16, u16) = (1 << 14, 8, 5);

/// The scrypt limits for reading a file: memory in bytes, and work as memory times passes.
const MAX_SCRYPT_MEMORY: u64 = 256 * 1024 * 1024;
const MAX_SCRYPT_WORK: u64 = 4 * MAX_SCRYPT_MEMORY;

/// The PBKDF2 iteration limit for reading a file. OpenSSL defaults to 2048, and OWASP recommends 600,000.
const MAX_PBKDF2_ITERATIONS: u32 = 10_000_000;

/// An error from reading or writing a key file. The messages name the file and suggest a fix.
#[derive(Debug, thiserror::Error)]
#[non_exhaustive]
pub enum KeyFileError {
    /// The file does not exist.
    #[error("{}: no such key file; check the path, or create a key with `quipu key generate FILE`", shown(path))]
    Missing {
        /// The path of the key file.
        path: PathBuf,
    },
    /// The file already exists, and key files are never overwritten.
    #[error(
        "{}: already exists and will not be overwritten; choose another name, or move the existing file",
        path.display()
    )]
    Exists {
        /// The path of the existing file.
        path: PathBuf,
    },
    /// The path is neither a regular file nor a pipe: it is a directory or a device, for example.
    #[error("{}: is not a regular file or a pipe; give the path of a key file", path.display())]
    NotAFile {
        /// The rejected path.
        path: PathBuf,
    },
    /// Other users have access, or the group may execute the file.
    #[error(
        "{}: key file permissions are too open (mode {mode:04o}); run: chmod 600 {} \
         (for a Kubernetes secret, set defaultMode: 0440 and an fsGroup)",
        path.display(), path.display()
    )]
    OpenToOthers {
        /// The path of the key file.
        path: PathBuf,
        /// The file's permission bits.
        mode: u32,
    },
    /// An I/O operation failed.
    #[error("{}: cannot {action} the key file: {source}", shown(path))]
    Io {
        /// The path of the key file.
        path: PathBuf,
        /// The failed operation: "read" or "write".
        action: &'static str,
        /// The underlying I/O error.
        source: io::Error,
    },
    /// The file contains no well-formed PKCS#8 private key.
    #[error("{}: is not a PKCS#8 key file; expected a line `-----BEGIN PRIVATE KEY-----` or `-----BEGIN ENCRYPTED \
         PRIVATE KEY-----`", path.display())]
    NotAKeyFile {
        /// The path of the rejected file.
        path: PathBuf,
    },
    /// The file contains neither a public key nor a secret key.
    #[error(
        "{}: contains no key; expected a public key as PEM (`-----BEGIN PUBLIC KEY-----`) or as 64 hex digits, or a \
         PKCS#8 private key",
        path.display()
    )]
    NotAPublicKeyFile {
        /// The path of the rejected file.
        path: PathBuf,
    },
    /// The file is larger than the limit of 256 KiB.
    #[error("{}: is larger than {MAX_FILE} bytes, so it is not a key file; check the path", path.display())]
    TooLarge {
        /// The path of the rejected file.
        path: PathBuf,
    },
    /// The file contains a private key in OpenSSH format, which is not supported.
    #[error(
        "{}: is a private key in OpenSSH format, and Quipu reads PKCS#8; create a separate key with \
         `quipu key generate FILE` or `openssl genpkey -algorithm ed25519 -out FILE`, or load it with `ssh-add` and \
         pass agent:FILE.pub",
        path.display()
    )]
    OpenSshPrivateKey {
        /// The path of the key file.
        path: PathBuf,
    },
    /// The file contains a public key in OpenSSH format, but a secret key is needed or it is not one Ed25519 key.
    #[error(
        "{}: is a public key in OpenSSH format, and cannot be used here; Quipu takes a single ssh-ed25519 key (not \
         ECDSA, RSA or FIDO), and signs with it only as agent:FILE; create a key with `ssh-keygen -t ed25519` or \
         `quipu key generate FILE`",
        path.display()
    )]
    OpenSshPublicKey {
        /// The path of the key file.
        path: PathBuf,
    },
    /// The key is for another algorithm, or its embedded public key does not match its secret key.
    #[error(
        "{}: contains no usable Ed25519 key; create one, for example with `openssl genpkey -algorithm ed25519`",
        path.display()
    )]
    NotEd25519 {
        /// The path of the key file.
        path: PathBuf,
    },
    /// The file is encrypted, and the caller passed no passphrase.
    #[error("{}: is encrypted; a passphrase is required", path.display())]
    PassphraseNeeded {
        /// The path of the key file.
        path: PathBuf,
    },
    /// The passphrase does not decrypt the file.
    #[error("{}: wrong passphrase; check for typing errors and try again", path.display())]
    WrongPassphrase {
        /// The path of the key file.
        path: PathBuf,
    },
    /// The encryption scheme is not supported, or its key derivation cost exceeds the limits.
    #[error("{}: is encrypted in a way that is not supported; convert it: \
             openssl pkcs8 -topk8 -v2 aes-256-cbc -scrypt -in FILE -out NEW", path.display())]
    UnsupportedEncryption {
        /// The path of the key file.
        path: PathBuf,
    },
    /// The caller asked to encrypt a key with an empty passphrase.
    #[error(
        "{}: not written because the passphrase is empty; enter a passphrase, or create an unencrypted key file",
        path.display()
    )]
    EmptyPassphrase {
        /// The path that was not written.
        path: PathBuf,
    },
    /// The operating system's random number generator failed to provide the salt or IV.
    #[error(transparent)]
    Random(#[from] RandomError),
}

/// A path that could not be opened, and so may be the key itself.
fn shown(path: &Path) -> String {
    redact::keys_and_seeds(&path.to_string_lossy())
}

/// Reads the secret key in `path`. The passphrase is ignored if the file is not encrypted.
///
/// Decryption is deliberately slow: it takes about a third of a second.
///
/// # Errors
/// Returns a [`KeyFileError`] if the file cannot be read or decrypted, its mode is too open, or it contains no Ed25519
/// secret key.
pub fn read(path: &Path, passphrase: Option<&str>) -> Result<SecretKey, KeyFileError> {
    let (der, encrypted) = read_private(path)?;
    let document = if encrypted {
        let passphrase = passphrase.ok_or_else(|| KeyFileError::PassphraseNeeded { path: path.to_owned() })?;
        decrypt(path, &der, passphrase)?
    } else {
        SecretDocument::try_from(der.as_slice()).map_err(|_| KeyFileError::NotAKeyFile { path: path.to_owned() })?
    };
    decode(document.as_bytes()).ok_or_else(|| KeyFileError::NotEd25519 { path: path.to_owned() })
}

/// Returns whether the key file in `path` needs a passphrase. It also checks the file's mode and format as [`read`]
/// does, so the caller can fail before prompting.
///
/// # Errors
/// If the file cannot be read, is too open, or contains no PKCS#8 key.
pub fn is_encrypted(path: &Path) -> Result<bool, KeyFileError> {
    read_private(path).map(|(_, encrypted)| encrypted)
}

/// Reads a public key file: PEM, DER, OpenSSH or 64 hex digits, with any mode. Returns `None` if the file contains a
/// secret key, which [`read`] opens.
///
/// # Errors
/// If the file cannot be read, or contains neither kind of key.
pub fn read_public(path: &Path) -> Result<Option<PublicKey>, KeyFileError> {
    let (content, _) = read_content(path)?;
    let path = path.to_owned();
    match content {
        KeyFileContent::Public(key) => Ok(Some(key)),
        KeyFileContent::Private { .. } => Ok(None),
        KeyFileContent::OtherAlgorithm => Err(KeyFileError::NotEd25519 { path }),
        KeyFileContent::OpenSshPrivate => Err(KeyFileError::OpenSshPrivateKey { path }),
        KeyFileContent::OpenSshPublic(key) => key.map(Some).ok_or(KeyFileError::OpenSshPublicKey { path }),
        KeyFileContent::Unknown => Err(KeyFileError::NotAPublicKeyFile { path }),
    }
}

/// Whether a file with this mode may contain a secret key: its group may read and write it, and other users have no
/// access. If a pod has an `fsGroup`, Kubernetes turns 0400 into 0440 in a secret, and 0600 into 0660 on a volume.
#[must_use]
pub const fn is_private_mode(mode: u32) -> bool {
    mode & FORBIDDEN_MODE_BITS == 0
}

/// Writes `key` to a new file at `path` and fsyncs it. The key is encrypted if a passphrase is given.
///
/// The file is created with mode 0600. An existing file is never overwritten. The file gets its name only when it is
/// complete, so a killed write leaves at most a hidden `.quipu-*.tmp`.
///
/// # Errors
/// Returns the `Exists`, `EmptyPassphrase`, `Io` or `Random` variant of [`KeyFileError`].
pub fn write(path: &Path, key: &SecretKey, passphrase: Option<&str>) -> Result<(), KeyFileError> {
    if passphrase.is_some_and(str::is_empty) {
        return Err(KeyFileError::EmptyPassphrase { path: path.to_owned() });
    }
    let text = encode(path, key, passphrase)?;
    let temporary = path.with_file_name(format!(".quipu-{}.tmp", hex::encode(random::bytes::<8>()?)));
    create_through(&temporary, path, text.as_bytes()).map_err(|source| match path.symlink_metadata() {
        Ok(_) => KeyFileError::Exists { path: path.to_owned() },
        Err(_) => KeyFileError::Io { path: path.to_owned(), action: "write", source },
    })
}

/// Creates `path` only once `temporary` is complete. The ledger crate's `atomic_file` is out of this crate's reach.
fn create_through(temporary: &Path, path: &Path, bytes: &[u8]) -> io::Result<()> {
    let mut file = File::options().write(true).create_new(true).mode(0o600).open(temporary)?;
    // Unlike a rename, a hard link never replaces a file. FAT and some network file systems have none.
    let link = || match fs::hard_link(temporary, path) {
        Err(_) if path.symlink_metadata().is_err() => fs::rename(temporary, path),
        linked => linked,
    };
    let created = file.write_all(bytes).and_then(|()| file.sync_all()).and_then(|()| link());
    let _best_effort = fs::remove_file(temporary);
    created?;
    sync_parent_dir(path).inspect_err(|_| drop(fs::remove_file(path)))
}

/// Fsyncs the parent directory so that the new file's directory entry is durable.
fn sync_parent_dir(path: &Path) -> io::Result<()> {
    let parent = path.parent().filter(|parent| !parent.as_os_str().is_empty()).unwrap_or(Path::new("."));
    match File::open(parent)?.sync_all() {
        // CIFS and some FUSE file systems cannot fsync a directory.
        Err(error) if matches!(error.kind(), io::ErrorKind::InvalidInput | io::ErrorKind::Unsupported) => Ok(()),
        synced => synced,
    }
}

/// Returns the PKCS#8 document in a file and whether it is encrypted. Fails if the file's mode is too open.
fn read_private(path: &Path) -> Result<(Zeroizing<Vec<u8>>, bool), KeyFileError> {
    let (content, mode) = read_content(path)?;
    let path = path.to_owned();
    match content {
        KeyFileContent::Private { der, encrypted } if is_private_mode(mode) => Ok((der, encrypted)),
        KeyFileContent::Private { .. } => Err(KeyFileError::OpenToOthers { path, mode }),
        KeyFileContent::OtherAlgorithm => Err(KeyFileError::NotEd25519 { path }),
        KeyFileContent::OpenSshPrivate => Err(KeyFileError::OpenSshPrivateKey { path }),
        KeyFileContent::OpenSshPublic(_) => Err(KeyFileError::OpenSshPublicKey { path }),
        KeyFileContent::Public(_) | KeyFileContent::Unknown => Err(KeyFileError::NotAKeyFile { path }),
    }
}

/// Adds a file's mode and owner to a "permission denied" error.
fn explain_denial(error: io::Error, file: &fs::Metadata) -> io::Error {
    if error.kind() != io::ErrorKind::PermissionDenied {
        return error;
    }
    let mode = file.mode() & 0o7777;
    let user = file.uid();
    let group = file.gid();
    let text = format!(
        "{error}; it has mode {mode:04o}, user {user} and group {group}; let this process's user or group read it \
         (in Kubernetes, set an fsGroup)"
    );
    io::Error::new(error.kind(), text)
}

/// Returns the parsed content of a file and its permission bits.
fn read_content(path: &Path) -> Result<(KeyFileContent, u32), KeyFileError> {
    let io = |source: io::Error| match source.kind() {
        io::ErrorKind::NotFound => KeyFileError::Missing { path: path.to_owned() },
        _ => KeyFileError::Io { path: path.to_owned(), action: "read", source },
    };
    let parse = |bytes: &[u8], mode| match bytes.len() {
        0..=MAX_FILE => Ok((format::parse(bytes), mode)),
        _ => Err(KeyFileError::TooLarge { path: path.to_owned() }),
    };
    if let Some(bytes) = pipe::read(path).map_err(io)? {
        return parse(&bytes, 0o600);
    }
    // Check the file type before opening, because a device can block. The mode is read from the open handle, so it
    // belongs to the file that is actually read.
    let metadata = fs::metadata(path).map_err(io)?;
    if !metadata.is_file() {
        return Err(KeyFileError::NotAFile { path: path.to_owned() });
    }
    let file = File::open(path).map_err(|error| io(explain_denial(error, &metadata)))?;
    let mode = file.metadata().map_err(io)?.permissions().mode() & 0o7777;
    // Allocate the full capacity up front: reallocation would leave copies of the key in freed memory.
    let mut bytes = Zeroizing::new(Vec::with_capacity(MAX_FILE + 1));
    let limit = u64::try_from(MAX_FILE + 1).unwrap_or(u64::MAX);
    file.take(limit).read_to_end(&mut bytes).map_err(io)?;
    parse(&bytes, mode)
}

fn decrypt(path: &Path, der: &[u8], passphrase: &str) -> Result<SecretDocument, KeyFileError> {
    let not_a_key_file = || KeyFileError::NotAKeyFile { path: path.to_owned() };
    let unsupported = || KeyFileError::UnsupportedEncryption { path: path.to_owned() };
    let document = SecretDocument::try_from(der).map_err(|_| not_a_key_file())?;
    let encrypted = EncryptedPrivateKeyInfoRef::try_from(document.as_bytes()).map_err(|_| unsupported())?;
    if !is_kdf_within_limits(&encrypted.encryption_algorithm) {
        return Err(unsupported());
    }
    let plain = encrypted.encryption_algorithm.decrypt(passphrase, encrypted.encrypted_data.as_bytes());
    let wrong_passphrase = || KeyFileError::WrongPassphrase { path: path.to_owned() };
    match plain.map(Zeroizing::new) {
        // About one wrong passphrase in 256 passes the padding check and yields bytes that are not valid DER.
        Ok(plain) => SecretDocument::try_from(plain.as_slice()).map_err(|_| wrong_passphrase()),
        Err(pkcs5::Error::DecryptFailed) => Err(wrong_passphrase()),
        Err(_) => Err(unsupported()),
    }
}

/// Returns whether the file uses a supported key derivation function with a cost within the limits.
fn is_kdf_within_limits(scheme: &pkcs5::EncryptionScheme) -> bool {
    match scheme.pbes2().map(|parameters| &parameters.kdf) {
        Some(pbes2::Kdf::Scrypt(scrypt)) => {
            let memory = scrypt.cost_parameter.saturating_mul(u64::from(scrypt.block_size)).saturating_mul(128);
            scrypt.cost_parameter.is_power_of_two()
                && memory <= MAX_SCRYPT_MEMORY
                && memory.saturating_mul(u64::from(scrypt.parallelization)) <= MAX_SCRYPT_WORK
        }
        Some(pbes2::Kdf::Pbkdf2(pbkdf2)) => pbkdf2.iteration_count <= MAX_PBKDF2_ITERATIONS,
        _ => false,
    }
}

/// Decodes a PKCS#8 document of version 1 or 2. If it includes a public key, that key must match the secret key.
fn decode(document: &[u8]) -> Option<SecretKey> {
    let pair = KeypairBytes::from_pkcs8_der(document).ok()?;
    let key = SecretKey::from_seed(pair.secret_key);
    match &pair.public_key {
        Some(public) if public.as_ref() != key.public().as_bytes() => None,
        _ => Some(key),
    }
}

fn encode(path: &Path, key: &SecretKey, passphrase: Option<&str>) -> Result<Zeroizing<String>, KeyFileError> {
    // Sizes and algorithms are fixed, so encoding should not fail. If it does, no file has been created yet.
    let failed = |error: pkcs8::Error| KeyFileError::Io {
        path: path.to_owned(),
        action: "write",
        source: io::Error::other(error.to_string()),
    };
    let pair = KeypairBytes { secret_key: *key.seed(), public_key: None };
    let Some(passphrase) = passphrase else {
        return pair.to_pkcs8_pem(LineEnding::LF).map_err(failed);
    };
    let document = pair.to_pkcs8_der().map_err(failed)?;
    let parameters = encryption_parameters()?.map_err(|error| failed(error.into()))?;
    let plain = PrivateKeyInfoRef::try_from(document.as_bytes()).map_err(failed)?;
    let encrypted = plain.encrypt_with_params(parameters, passphrase).map_err(failed)?;
    encrypted.to_pem(EncryptedPrivateKeyInfoRef::PEM_LABEL, LineEnding::LF).map_err(|error| failed(error.into()))
}

fn encryption_parameters() -> Result<Result<pbes2::Parameters, pkcs8::der::Error>, RandomError> {
    let salt = random::bytes::<16>()?;
    let iv = random::bytes::<16>()?;
    let (cost_parameter, block_size, parallelization) = SCRYPT_PARAMS;
    Ok(salt.as_slice().try_into().map(|salt| pbes2::Parameters {
        kdf: pbes2::Kdf::Scrypt(pbes2::ScryptParams {
            salt,
            cost_parameter,
            block_size,
            parallelization,
            key_length: None,
        }),
        encryption: pbes2::EncryptionScheme::Aes256Cbc { iv },
    }))
}
