//! Restoring a backup into the directory of a new node.
//!
//! The directory receives a complete node or nothing, and no file is overwritten. The new node has its own key and
//! incarnation, and has acknowledged nothing. It therefore cannot be mistaken for the node that created the backup,
//! which may have acknowledged more blocks since. Peers refuse it until a membership change adds it.

use std::fs::{self, File};
use std::io;
use std::path::{Path, PathBuf};

use quipu_crypto::id::NetworkId;
use quipu_genesis::{NodeFile, ceremony};
use quipu_ledger::backup::{BackupError, BackupManifest, BackupProgress};
use quipu_ledger::store::{OpenError, Store};

use crate::config::node_dir::{InitError, InitOptions};
use crate::config::staging::Staging;
use crate::config::{CONFIG_FILE, DATA_DIR, GENESIS_FILE, NewConfig, NodeSettings, node_dir};

/// The result of a successful restore.
#[derive(Clone, Debug)]
pub struct RestoredNode {
    /// The new node's public file, for the membership change that adds it.
    pub public: NodeFile,
    /// The manifest of the restored backup.
    pub manifest: BackupManifest,
}

/// Why a restore failed.
#[derive(Debug, thiserror::Error)]
pub enum RestoreError {
    /// The target exists and is not an empty directory.
    #[error("{} already exists and is not empty; nothing was changed. Choose another directory", dir.display())]
    Exists {
        /// The target directory.
        dir: PathBuf,
    },
    /// Never returned: any path to a directory is accepted.
    #[error("{} is not a valid name for a new directory", dir.display())]
    NoName {
        /// The rejected path.
        dir: PathBuf,
    },
    /// Never returned: a restore removes what an interrupted one has left.
    #[error("{} is left over from an interrupted restore: remove it and try again", draft.display())]
    Left {
        /// The leftover temporary directory.
        draft: PathBuf,
    },
    /// The genesis file is unreadable, invalid or not fully signed.
    #[error("{}: {message}", path.display())]
    Genesis {
        /// The path of the genesis file.
        path: PathBuf,
        /// What is wrong with the file.
        message: String,
    },
    /// The backup and the genesis file belong to different networks.
    #[error("the backup belongs to network {found}, but the genesis file is for network {expected}")]
    WrongNetwork {
        /// The network id in the backup's manifest.
        found: NetworkId,
        /// The network id of the genesis file.
        expected: NetworkId,
    },
    /// The backup is invalid, or could not be copied.
    #[error(transparent)]
    Backup(#[from] BackupError),
    /// The new node's key or configuration could not be created.
    #[error(transparent)]
    Init(#[from] InitError),
    /// The copied store could not be assigned to the new node's incarnation.
    #[error(transparent)]
    Store(#[from] OpenError),
    /// A file system operation failed.
    #[error("{}: {source}", path.display())]
    System {
        /// The file or directory concerned.
        path: PathBuf,
        /// The operating system's error.
        source: io::Error,
    },
}

/// Creates a node from the backup in `backup`, in the directory `options.dir`. If that exists, it may hold only
/// `lost+found`, an empty `data` directory and a copy of the genesis file, and it keeps its owner and mode. The node
/// gets the settings in the backup, if that has any.
///
/// # Errors
/// Returns a [`RestoreError`], and leaves the directory as it was.
pub fn restore(
    backup: &Path,
    genesis: &Path,
    options: &InitOptions,
    progress: BackupProgress<'_>,
) -> Result<RestoredNode, RestoreError> {
    let config = NodeSettings::of_backup(backup).and_then(|settings| match settings {
        Some(settings) => settings.for_node(&options.dir, options.listen, None),
        None => Ok((&node_dir::default_config(options.listen)).into()),
    });
    let config = config.map_err(io::Error::other).map_err(io_error(backup))?;
    restore_with(backup, genesis, options, &config, progress)
}

/// Like [`restore()`], but the node gets `config` instead of the settings in the backup.
///
/// # Errors
/// The same as for [`restore()`].
pub fn restore_with(
    backup: &Path,
    genesis: &Path,
    options: &InitOptions,
    config: &NewConfig,
    progress: BackupProgress<'_>,
) -> Result<RestoredNode, RestoreError> {
    let manifest = BackupManifest::read(backup)?;
    let document = ceremony::read_complete(genesis)
        .map_err(|error| RestoreError::Genesis { path: genesis.to_owned(), message: error.to_string() })?;
    let found = manifest.standing.network;
    let expected = document.network_id();
    if found != expected {
        return Err(RestoreError::WrongNetwork { found, expected });
    }
    let dir = &options.dir;
    if dir.is_file() {
        return Err(RestoreError::Exists { dir: dir.clone() });
    }
    let staging = Staging::create(dir).map_err(io_error(dir))?;
    let genesis_bytes = fs::read(genesis).map_err(io_error(genesis))?;
    let has_genesis = fs::read(dir.join(GENESIS_FILE)).is_ok_and(|existing| existing == genesis_bytes);
    let allowed: &[&str] = if has_genesis { &[DATA_DIR, GENESIS_FILE] } else { &[DATA_DIR] };
    if !staging.is_vacant(allowed).map_err(io_error(dir))? {
        return Err(RestoreError::Exists { dir: dir.clone() });
    }
    let public = node_dir::stage(&staging, options, config).map_err(|error| match error {
        InitError::Exists { dir } => RestoreError::Exists { dir },
        other => other.into(),
    })?;
    let data = staging.path().join(DATA_DIR);
    manifest.copy_store(backup, &data, progress)?;
    Store::reset_incarnation(&data, public.incarnation)?;
    node_dir::mark_used(&data, public.incarnation)?;
    if !has_genesis {
        let copy = staging.path().join(GENESIS_FILE);
        fs::write(&copy, genesis_bytes).and_then(|()| File::open(&copy)?.sync_all()).map_err(io_error(&copy))?;
    }
    staging.publish(CONFIG_FILE).map_err(io_error(dir))?;
    Ok(RestoredNode { public, manifest })
}

fn io_error(path: &Path) -> impl FnOnce(io::Error) -> RestoreError + use<> {
    let path = path.to_owned();
    move |source| RestoreError::System { path, source }
}
