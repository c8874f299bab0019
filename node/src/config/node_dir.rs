//! Keeps how a node's directory begins: its key, its incarnation, its configuration, and the public file for the
//! genesis.
//!
//! Invariant: nothing that exists is replaced. The incarnation is marked as used once a store was made under it, so an
//! emptied data directory is never taken for the one that promised something before.

use std::fs::{self, File};
use std::io::Write as _;
use std::net::{Ipv4Addr, Ipv6Addr, SocketAddr};
use std::path::{Path, PathBuf};

use quipu_crypto::id::Incarnation;
use quipu_crypto::key::{PublicKey, SecretKey};
use quipu_crypto::{key_file, random};
use quipu_genesis::{NodeFile, ReadError};
use serde::{Deserialize, Serialize};

use crate::config::http::Settings;
use crate::config::staging::Staging;
use crate::config::{CONFIG_FILE, ConfigFile, DATA_DIR, KEY_FILE, NEXT_KEY_FILE, NEXT_PUBLIC_FILE, PUBLIC_FILE};

/// So far above its own port operators ask a node, where nothing else is wished.
const OPERATIONS_ABOVE: u16 = 100;
/// Name of the file with the incarnation, in the data directory.
pub const INCARNATION_FILE: &str = "incarnation.toml";

/// What `init` is told.
#[derive(Clone, Debug)]
pub struct Wish {
    /// The directory to make, or an existing one to fill.
    pub dir: PathBuf,
    /// The node's name, unique in the network.
    pub name: String,
    /// `host:port` under which the others reach it.
    pub address: String,
    /// Where it listens.
    pub listen: SocketAddr,
    /// Encrypts the key, if given.
    pub passphrase: Option<String>,
}

/// Why a directory could not be made, or is not what it should be.
#[derive(Debug, thiserror::Error)]
pub enum InitError {
    /// There is a node already.
    #[error("{dir} holds a node already; nothing was changed. Choose another directory")]
    Exists {
        /// The directory.
        dir: PathBuf,
    },
    /// A file could not be read or written.
    #[error("{path}: {source}")]
    File {
        /// Which.
        path: PathBuf,
        /// Why.
        source: std::io::Error,
    },
    /// No key could be drawn or written.
    #[error(transparent)]
    Key(#[from] key_file::KeyFileError),
    /// The system gave no randomness.
    #[error("the system gave no randomness: {0}")]
    Random(String),
    /// The public file could not be written.
    #[error("the public file could not be written: {0}")]
    Public(String),
    /// The incarnation cannot be read.
    #[error("{path} is not an incarnation file: {message}")]
    NotAnIncarnation {
        /// Which.
        path: PathBuf,
        /// Why.
        message: String,
    },
    /// The data directory was emptied, or never made by `init`.
    #[error(
        "{path} does not exist: this data directory was not made by `quipu-node init`, or was emptied. A node does not \
         begin again in an empty directory; make a new one with `quipu-node init` and have it added to the network"
    )]
    NoIncarnation {
        /// Which.
        path: PathBuf,
    },
}

/// The incarnation file.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
struct IncarnationFile {
    /// Version of this file.
    format: u32,
    /// Thirty-two hex digits.
    incarnation: String,
    /// Whether a store was made under it.
    used: bool,
}

/// The configuration of a node that listens there: people and programs of this machine reach it over HTTP as well.
#[must_use]
pub fn usual(listen: SocketAddr) -> ConfigFile {
    let port = listen.port();
    let mut config = ConfigFile::new(listen);
    // TCP has ports of its own: with the number of the UDP port, nodes on one machine do not meet there either.
    config.http = Some(Settings::local(port));
    let above = port.checked_add(OPERATIONS_ABOVE);
    config.operations.listen = above.map(|port| SocketAddr::from(([127, 0, 0, 1], port)));
    config
}

/// Makes a node's directory, with the usual configuration, and answers with its public half.
///
/// # Errors
/// [`InitError`]; an existing node is left as it is.
pub fn init(wish: &Wish) -> Result<NodeFile, InitError> {
    init_with(wish, &usual(wish.listen))
}

/// [`init`], with this configuration.
///
/// # Errors
/// As [`init`].
pub fn init_with(wish: &Wish, config: &ConfigFile) -> Result<NodeFile, InitError> {
    let dir = &wish.dir;
    let failed = |source| InitError::File {
        path: dir.clone(),
        source,
    };
    if dir.join(CONFIG_FILE).exists() {
        return Err(InitError::Exists { dir: dir.clone() });
    }
    // This takes back the key of an interrupted attempt.
    let staging = Staging::begin(dir).map_err(failed)?;
    if dir.join(KEY_FILE).exists() {
        return Err(InitError::Exists { dir: dir.clone() });
    }
    let public = stage(&staging, wish, config)?;
    staging.publish(CONFIG_FILE).map_err(failed)?;
    Ok(public)
}

/// Writes the files of a new node into `staging`.
pub(crate) fn stage(staging: &Staging, wish: &Wish, config: &ConfigFile) -> Result<NodeFile, InitError> {
    let Wish {
        name,
        address,
        passphrase,
        ..
    } = wish;
    staging.subdirectory(DATA_DIR).map_err(|source| match source.kind() {
        std::io::ErrorKind::AlreadyExists => InitError::Exists { dir: wish.dir.clone() },
        _ => InitError::File {
            path: wish.dir.join(DATA_DIR),
            source,
        },
    })?;
    let dir = staging.path();
    let data = dir.join(DATA_DIR);
    let key = SecretKey::generate().map_err(|error| InitError::Random(error.to_string()))?;
    let incarnation = Incarnation(random::bytes().map_err(|error| InitError::Random(error.to_string()))?);
    key_file::write(&dir.join(KEY_FILE), &key, passphrase.as_deref())?;
    write_incarnation(&data, incarnation, false)?;
    let public = public_half(name, address, key.public(), incarnation);
    public
        .write(&dir.join(PUBLIC_FILE))
        .map_err(|error| InitError::Public(error.to_string()))?;
    write_new(&dir.join(CONFIG_FILE), &config.to_toml())?;
    sync_dir(dir)?;
    Ok(public)
}

/// Makes the key that is to follow the one in use, and answers with the public half for `quipu node rotate`. The
/// address becomes `address`, where that is given.
///
/// # Errors
/// [`InitError`]; a next key that is there already is left as it is.
pub fn next_key(dir: &Path, address: Option<String>, passphrase: Option<&str>) -> Result<NodeFile, InitError> {
    let unreadable = |error: ReadError| InitError::Public(error.to_string());
    let now = NodeFile::read(&dir.join(PUBLIC_FILE)).map_err(unreadable)?;
    let key = SecretKey::generate().map_err(|error| InitError::Random(error.to_string()))?;
    let public = NodeFile {
        key: key.public(),
        address: address.unwrap_or(now.address),
        ..now
    };
    key_file::write(&dir.join(NEXT_KEY_FILE), &key, passphrase)?;
    public
        .write(&dir.join(NEXT_PUBLIC_FILE))
        .map_err(|error| InitError::Public(error.to_string()))?;
    Ok(public)
}

/// The chain knows this node by its next key: that becomes the key in use, and the old one is gone.
///
/// # Errors
/// Where the files cannot be moved; done again, it ends the same.
pub fn adopt_next_key(dir: &Path) -> Result<(), InitError> {
    for (from, to) in [(NEXT_KEY_FILE, KEY_FILE), (NEXT_PUBLIC_FILE, PUBLIC_FILE)] {
        let (from, to) = (dir.join(from), dir.join(to));
        match fs::rename(&from, &to) {
            Err(source) if source.kind() != std::io::ErrorKind::NotFound => {
                return Err(InitError::File { path: from, source });
            }
            _ => {}
        }
    }
    sync_dir(dir)
}

/// The default listen address of a node that is reached at `address`: its port on every interface, or only on loopback
/// for a loopback address. A host name may have addresses of both IP versions, so it gets the dual-stack `[::]`.
/// Returns `None` if `address` has no port.
#[must_use]
pub fn listen_on(address: &str) -> Option<SocketAddr> {
    let (host, port) = address.rsplit_once(':')?;
    let ip = match address.parse::<SocketAddr>().map(|address| address.ip()) {
        Ok(ip) if ip == Ipv4Addr::LOCALHOST || ip == Ipv6Addr::LOCALHOST => ip,
        Ok(ip) if ip.is_ipv4() => Ipv4Addr::UNSPECIFIED.into(),
        Err(_) if host == "localhost" => Ipv4Addr::LOCALHOST.into(),
        _ => Ipv6Addr::UNSPECIFIED.into(),
    };
    Some(SocketAddr::new(ip, port.parse().ok()?))
}

fn public_half(name: &str, address: &str, key: PublicKey, incarnation: Incarnation) -> NodeFile {
    NodeFile {
        name: name.to_owned(),
        key,
        incarnation,
        address: address.to_owned(),
    }
}

/// The incarnation of a data directory, and whether a store was made under it.
///
/// # Errors
/// Where there is none: the directory is not that of a node, or was emptied.
pub fn read_incarnation(data: &Path) -> Result<(Incarnation, bool), InitError> {
    let path = data.join(INCARNATION_FILE);
    let text = match fs::read_to_string(&path) {
        Ok(text) => text,
        Err(error) if error.kind() == std::io::ErrorKind::NotFound => return Err(InitError::NoIncarnation { path }),
        Err(source) => return Err(InitError::File { path, source }),
    };
    let not = |message: String| InitError::NotAnIncarnation {
        path: path.clone(),
        message,
    };
    let file: IncarnationFile = toml::from_str(&text).map_err(|error| not(error.to_string()))?;
    if file.format != 1 {
        return Err(not(format!("format {} is not known here", file.format)));
    }
    let mut bytes = [0; 16];
    hex::decode_to_slice(&file.incarnation, &mut bytes).map_err(|error| not(error.to_string()))?;
    Ok((Incarnation(bytes), file.used))
}

/// Marks the incarnation as used: from now on a missing store is a lost one.
///
/// # Errors
/// Where the file cannot be written.
pub fn mark_used(data: &Path, incarnation: Incarnation) -> Result<(), InitError> {
    write_incarnation(data, incarnation, true)
}

fn write_incarnation(data: &Path, incarnation: Incarnation, used: bool) -> Result<(), InitError> {
    let file = IncarnationFile {
        format: 1,
        incarnation: incarnation.to_string(),
        used,
    };
    let text = toml::to_string(&file).unwrap_or_default();
    let path = data.join(INCARNATION_FILE);
    let draft = data.join("incarnation.toml.new");
    let failed = |source| InitError::File {
        path: path.clone(),
        source,
    };
    // A leftover may belong to another user, and could not be opened for writing.
    let _leftover = fs::remove_file(&draft);
    let mut written = File::create(&draft).map_err(failed)?;
    written
        .write_all(text.as_bytes())
        .and_then(|()| written.sync_all())
        .map_err(failed)?;
    fs::rename(&draft, &path).map_err(failed)?;
    sync_dir(data)
}

fn write_new(path: &Path, text: &str) -> Result<(), InitError> {
    let failed = |source| InitError::File {
        path: path.to_owned(),
        source,
    };
    let mut file = File::create_new(path).map_err(failed)?;
    file.write_all(text.as_bytes())
        .and_then(|()| file.sync_all())
        .map_err(failed)
}

fn sync_dir(dir: &Path) -> Result<(), InitError> {
    let failed = |source| InitError::File {
        path: dir.to_owned(),
        source,
    };
    File::open(dir).and_then(|dir| dir.sync_all()).map_err(failed)
}
