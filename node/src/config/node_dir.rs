//! Creation of a node directory: the key, incarnation, configuration and public file. Also the files of a key rotation.
//!
//! Creating a directory never replaces an existing file. The incarnation is marked as used once a store exists for it,
//! so a node that has lost its store cannot start empty under an identity that has already voted or acknowledged
//! blocks.

use std::fs::{self, File};
use std::io::Write as _;
use std::net::{Ipv4Addr, Ipv6Addr, SocketAddr};
use std::path::{Path, PathBuf};

use quipu_crypto::id::Incarnation;
use quipu_crypto::key::SecretKey;
use quipu_crypto::{key_file, random};
use quipu_genesis::NodeFile;
use quipu_ledger::atomic_file::{self, WriteOptions};
use serde::{Deserialize, Serialize};

use crate::config::http::HttpSettings;
use crate::config::staging::Staging;
use crate::config::{
    CONFIG_FILE, ConfigFile, DATA_DIR, KEY_FILE, NEXT_KEY_FILE, NEXT_PUBLIC_FILE, NewConfig, PUBLIC_FILE,
};

/// The default port of the admin server is the node's port plus this offset.
const ADMIN_PORT_OFFSET: u16 = 100;
/// Name of the file with the incarnation, in the data directory.
pub const INCARNATION_FILE: &str = "incarnation.toml";

/// The arguments of [`init`].
#[derive(Clone, Debug)]
pub struct InitOptions {
    /// The directory to create, or an existing one to fill.
    pub dir: PathBuf,
    /// The node's name, unique in the network.
    pub name: String,
    /// The `host:port` at which other nodes reach this node.
    pub address: String,
    /// The UDP address to listen on.
    pub listen: SocketAddr,
    /// The passphrase that encrypts the key file. Without one, the key is stored unencrypted.
    pub passphrase: Option<String>,
}

/// Why a node directory could not be created, updated or read.
#[derive(Debug, thiserror::Error)]
pub enum InitError {
    /// The directory already contains a node.
    #[error("{dir} already contains a node; nothing was changed. Choose another directory")]
    Exists {
        /// The target directory.
        dir: PathBuf,
    },
    /// A file could not be read or written.
    #[error("{path}: {source}")]
    File {
        /// The file or directory concerned.
        path: PathBuf,
        /// The operating system's error.
        source: std::io::Error,
    },
    /// The key file could not be written.
    #[error(transparent)]
    Key(#[from] key_file::KeyFileError),
    /// The operating system's random number generator failed.
    #[error("cannot get random bytes from the operating system: {0}")]
    Random(String),
    /// The public file could not be read or written.
    #[error("cannot read or write the public file: {0}")]
    Public(String),
    /// The incarnation file is malformed.
    #[error("{path} is not an incarnation file: {message}")]
    NotAnIncarnation {
        /// The path of the incarnation file.
        path: PathBuf,
        /// What is wrong with its contents.
        message: String,
    },
    /// The data directory was emptied, or was not created by `init`.
    #[error(
        "{path} does not exist: this data directory was emptied, or was not created by `quipu-node init`. If \
         it is on another volume, mount that. A node cannot restart with an empty data directory; create a new \
         node with `quipu-node init` and have it added to the network"
    )]
    NoIncarnation {
        /// The path of the missing incarnation file.
        path: PathBuf,
    },
}

/// The contents of the incarnation file.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
struct IncarnationFile {
    /// The file format version.
    format: u32,
    /// The incarnation, as 32 hex digits.
    incarnation: String,
    /// Whether a store has been created for this incarnation.
    used: bool,
}

/// The configuration that `init` writes: the defaults, plus the HTTP API and the admin server on loopback.
#[must_use]
pub fn default_config(listen: SocketAddr) -> ConfigFile {
    let port = listen.port();
    let mut config = ConfigFile::new(listen);
    // TCP and UDP ports are separate. Reusing the UDP port number avoids clashes between nodes on one machine.
    config.http = Some(HttpSettings::local(port));
    let admin_port = port.checked_add(ADMIN_PORT_OFFSET);
    config.operations.listen = admin_port.map(|port| SocketAddr::from(([127, 0, 0, 1], port)));
    config
}

/// Creates a node directory with the default configuration, and returns the node's public file.
///
/// # Errors
/// Returns an [`InitError`]. An existing node is left unchanged.
pub fn init(options: &InitOptions) -> Result<NodeFile, InitError> {
    init_with(options, &default_config(options.listen))
}

/// Like [`init`], but writes the given configuration.
///
/// # Errors
/// The same as for [`init`].
pub fn init_with(options: &InitOptions, config: &ConfigFile) -> Result<NodeFile, InitError> {
    init_from(options, &config.into())
}

/// Like [`init`], but writes a configuration that can have every section, such as an inherited one.
///
/// # Errors
/// The same as for [`init`].
pub fn init_from(options: &InitOptions, config: &NewConfig) -> Result<NodeFile, InitError> {
    let dir = &options.dir;
    if dir.join(CONFIG_FILE).exists() {
        return Err(InitError::Exists { dir: dir.clone() });
    }
    // This rolls back an interrupted attempt, so its key file does not fail the check below.
    let staging = Staging::create(dir).map_err(file_error(dir))?;
    if dir.join(KEY_FILE).exists() {
        return Err(InitError::Exists { dir: dir.clone() });
    }
    let public = stage(&staging, options, config)?;
    staging.publish(CONFIG_FILE).map_err(file_error(dir))?;
    Ok(public)
}

/// Writes the files of a new node into `staging`.
pub(crate) fn stage(staging: &Staging, options: &InitOptions, config: &NewConfig) -> Result<NodeFile, InitError> {
    staging.subdirectory(DATA_DIR).map_err(|source| match source.kind() {
        std::io::ErrorKind::AlreadyExists => InitError::Exists { dir: options.dir.clone() },
        _ => file_error(&options.dir.join(DATA_DIR))(source),
    })?;
    let dir = staging.path();
    let data = dir.join(DATA_DIR);
    let key = SecretKey::generate().map_err(|error| InitError::Random(error.to_string()))?;
    let incarnation = Incarnation(random::bytes().map_err(|error| InitError::Random(error.to_string()))?);
    key_file::write(&dir.join(KEY_FILE), &key, options.passphrase.as_deref())?;
    write_incarnation(&data, incarnation, false)?;
    let public =
        NodeFile { name: options.name.clone(), key: key.public(), incarnation, address: options.address.clone() };
    public.write(&dir.join(PUBLIC_FILE)).map_err(public_error)?;
    write_new(&dir.join(CONFIG_FILE), &config.text)?;
    atomic_file::sync_dir(dir).map_err(file_error(dir))?;
    Ok(public)
}

/// Generates the node's next key, and returns the public file for `quipu node rotate`. If `address` is given, it
/// replaces the node's address in that file. If an earlier call was killed before it wrote the public file, this one
/// keeps that call's key.
///
/// # Errors
/// Returns an [`InitError`]. An existing next key is left unchanged.
pub fn generate_next_key(dir: &Path, address: Option<String>, passphrase: Option<&str>) -> Result<NodeFile, InitError> {
    let current = NodeFile::read(&dir.join(PUBLIC_FILE)).map_err(public_error)?;
    let key_path = dir.join(NEXT_KEY_FILE);
    let public_path = dir.join(NEXT_PUBLIC_FILE);
    let key = if key_path.exists() {
        let key = key_file::read(&key_path, passphrase).ok().filter(|_| !public_path.exists());
        // The current public file has this key if an adoption was interrupted.
        let key = key.filter(|key| key.public() != current.key);
        key.ok_or(key_file::KeyFileError::Exists { path: key_path })?
    } else {
        let key = SecretKey::generate().map_err(|error| InitError::Random(error.to_string()))?;
        // A public file without its key must not be taken for the new key's.
        if public_path.exists() {
            fs::remove_file(&public_path).map_err(file_error(&public_path))?;
        }
        key_file::write(&key_path, &key, passphrase)?;
        key
    };
    let public = NodeFile { key: key.public(), address: address.unwrap_or(current.address), ..current };
    public.write(&public_path).map_err(public_error)?;
    Ok(public)
}

/// Replaces the current key and public file with the next ones. Call it once the membership lists the next key.
///
/// # Errors
/// If the files cannot be renamed. The function is idempotent, so it can be retried.
pub fn adopt_next_key(dir: &Path) -> Result<(), InitError> {
    // The key is last, because a node repeats the adoption for as long as it has a next key.
    for (from, to) in [(NEXT_PUBLIC_FILE, PUBLIC_FILE), (NEXT_KEY_FILE, KEY_FILE)] {
        let from = dir.join(from);
        let to = dir.join(to);
        if move_through_link(&from, &to) {
            continue;
        }
        match fs::rename(&from, &to) {
            Err(source) if source.kind() != std::io::ErrorKind::NotFound => {
                return Err(InitError::File { path: from, source });
            }
            _ => {}
        }
    }
    atomic_file::sync_dir(dir).map_err(file_error(dir))
}

/// If `to` is a symbolic link, moves the file `from` into its target, which may be on another volume. Returns whether it
/// has. A target that cannot be written must not keep the node from its key, so the caller then replaces the link.
fn move_through_link(from: &Path, to: &Path) -> bool {
    if !to.is_symlink() || from.is_symlink() || !from.exists() {
        return false;
    }
    let moved = fs::canonicalize(to).and_then(|target| {
        let directory = target.parent().unwrap_or(&target);
        // The copy has the mode 0600 until it gets that of the original.
        let copy = tempfile::NamedTempFile::new_in(directory)?;
        fs::copy(from, copy.path())?;
        copy.as_file().sync_all()?;
        copy.persist(&target)?;
        atomic_file::sync_dir(directory)?;
        fs::remove_file(from)
    });
    if let Err(error) = &moved {
        tracing::warn!(link = %to.display(), %error,
            "cannot write the next key's file through this link, so it replaces the link; delete the retired file");
    }
    moved.is_ok()
}

/// The default listen address of a node that is reached at `address`: its port on every interface, or only on loopback
/// for a loopback address. A host name may have addresses of both IP versions, so it gets the dual-stack `[::]`.
/// Returns `None` if `address` has no port.
#[must_use]
pub fn default_listen_address(address: &str) -> Option<SocketAddr> {
    let (host, port) = address.rsplit_once(':')?;
    let ip = match address.parse::<SocketAddr>().map(|address| address.ip()) {
        Ok(ip) if ip == Ipv4Addr::LOCALHOST || ip == Ipv6Addr::LOCALHOST => ip,
        Ok(ip) if ip.is_ipv4() => Ipv4Addr::UNSPECIFIED.into(),
        Err(_) if host == "localhost" => Ipv4Addr::LOCALHOST.into(),
        _ => Ipv6Addr::UNSPECIFIED.into(),
    };
    Some(SocketAddr::new(ip, port.parse().ok()?))
}

/// Reads the incarnation of a data directory, and whether a store has been created for it.
///
/// # Errors
/// If the incarnation file is missing, unreadable or malformed.
pub fn read_incarnation(data: &Path) -> Result<(Incarnation, bool), InitError> {
    let path = data.join(INCARNATION_FILE);
    let text = match fs::read_to_string(&path) {
        Ok(text) => text,
        Err(error) if error.kind() == std::io::ErrorKind::NotFound => return Err(InitError::NoIncarnation { path }),
        Err(source) => return Err(InitError::File { path, source }),
    };
    let malformed = |message: String| InitError::NotAnIncarnation { path: path.clone(), message };
    let file: IncarnationFile = toml::from_str(&text).map_err(|error| malformed(error.to_string()))?;
    if file.format != 1 {
        return Err(malformed(format!("unsupported format version {}", file.format)));
    }
    let mut bytes = [0; 16];
    hex::decode_to_slice(&file.incarnation, &mut bytes).map_err(|error| malformed(error.to_string()))?;
    Ok((Incarnation(bytes), file.used))
}

/// Marks the incarnation as used. From then on, a missing store is treated as data loss.
///
/// # Errors
/// If the file cannot be written.
pub fn mark_used(data: &Path, incarnation: Incarnation) -> Result<(), InitError> {
    write_incarnation(data, incarnation, true)
}

fn write_incarnation(data: &Path, incarnation: Incarnation, used: bool) -> Result<(), InitError> {
    let file = IncarnationFile { format: 1, incarnation: incarnation.to_string(), used };
    let text = toml::to_string(&file).unwrap_or_default();
    let path = data.join(INCARNATION_FILE);
    atomic_file::write(&path, text.as_bytes(), WriteOptions::default()).map_err(file_error(&path))
}

fn write_new(path: &Path, text: &str) -> Result<(), InitError> {
    let mut file = File::create_new(path).map_err(file_error(path))?;
    let written = file.write_all(text.as_bytes()).and_then(|()| file.sync_all());
    written.map_err(file_error(path))
}

fn public_error(error: impl std::fmt::Display) -> InitError {
    InitError::Public(error.to_string())
}

fn file_error(path: &Path) -> impl FnOnce(std::io::Error) -> InitError {
    let path = path.to_owned();
    |source| InitError::File { path, source }
}
