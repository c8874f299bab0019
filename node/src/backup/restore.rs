//! Keeps how a backup becomes the directory of a new node.
//!
//! Invariants: the directory gets a whole node or nothing, and nothing is overwritten; the new node has a key and an
//! incarnation of its own, and has promised nothing. So nobody can take it for the one that made the backup, which may
//! have promised more since, and the others refuse it until a change of membership brings it in.

use std::fs::{self, File};
use std::io;
use std::path::{Path, PathBuf};

use quipu_crypto::id::NetworkId;
use quipu_genesis::{NodeFile, ceremony};
use quipu_ledger::backup::{BackupError, Manifest, Progress};
use quipu_ledger::store::{OpenError, Store};

use crate::config::node_dir::{InitError, Wish};
use crate::config::staging::Staging;
use crate::config::{CONFIG_FILE, DATA_DIR, GENESIS_FILE, node_dir};

/// What was made.
#[derive(Clone, Debug)]
pub struct Restored {
    /// The public half of the new node, for the change of membership.
    pub public: NodeFile,
    /// What the backup held.
    pub manifest: Manifest,
}

/// Why no directory was made.
#[derive(Debug, thiserror::Error)]
pub enum RestoreError {
    /// Something is there.
    #[error("{} is there already and not empty; nothing was changed. Choose another directory", dir.display())]
    Exists {
        /// The directory.
        dir: PathBuf,
    },
    /// Never returned: any path to a directory is accepted.
    #[error("{} is no name for a new directory", dir.display())]
    NoName {
        /// The path.
        dir: PathBuf,
    },
    /// Never returned: a restore removes what an interrupted one has left.
    #[error("{} is left from a restore that did not end: remove it, and begin again", draft.display())]
    Left {
        /// What it left.
        draft: PathBuf,
    },
    /// The genesis cannot be used.
    #[error("{}: {message}", path.display())]
    Genesis {
        /// The file.
        path: PathBuf,
        /// Why.
        message: String,
    },
    /// The backup is of another network.
    #[error("the backup is of network {found}, the genesis file makes network {expected}")]
    WrongNetwork {
        /// In the manifest.
        found: NetworkId,
        /// That of the genesis.
        expected: NetworkId,
    },
    /// The backup is wrong, or could not be copied.
    #[error(transparent)]
    Backup(#[from] BackupError),
    /// The directory could not be begun.
    #[error(transparent)]
    Init(#[from] InitError),
    /// The copied store could not be made the new node's.
    #[error(transparent)]
    Store(#[from] OpenError),
    /// The system failed.
    #[error("{}: {source}", path.display())]
    System {
        /// The file or folder.
        path: PathBuf,
        /// What it said.
        source: io::Error,
    },
}

/// Makes a node from the backup in `backup`, in the directory that `wish` names. If that exists, it may hold only
/// `lost+found`, an empty `data` directory and a copy of the genesis file, and it keeps its owner and mode.
///
/// # Errors
/// [`RestoreError`]; the directory is then as it was before.
pub fn restore(backup: &Path, genesis: &Path, wish: &Wish, progress: Progress<'_>) -> Result<Restored, RestoreError> {
    let manifest = Manifest::read(backup)?;
    let document = ceremony::read_complete(genesis).map_err(|error| RestoreError::Genesis {
        path: genesis.to_owned(),
        message: error.to_string(),
    })?;
    let (found, expected) = (manifest.standing.network, document.network_id());
    if found != expected {
        return Err(RestoreError::WrongNetwork { found, expected });
    }
    let dir = &wish.dir;
    if dir.is_file() {
        return Err(RestoreError::Exists { dir: dir.clone() });
    }
    let staging = Staging::begin(dir).map_err(failed(dir))?;
    let genesis_bytes = fs::read(genesis).map_err(failed(genesis))?;
    let has_genesis = fs::read(dir.join(GENESIS_FILE)).is_ok_and(|there| there == genesis_bytes);
    let allowed: &[&str] = if has_genesis {
        &[DATA_DIR, GENESIS_FILE]
    } else {
        &[DATA_DIR]
    };
    if !staging.is_vacant(allowed).map_err(failed(dir))? {
        return Err(RestoreError::Exists { dir: dir.clone() });
    }
    let public = node_dir::stage(&staging, wish, &node_dir::usual(wish.listen)).map_err(|error| match error {
        InitError::Exists { dir } => RestoreError::Exists { dir },
        other => other.into(),
    })?;
    let data = staging.path().join(DATA_DIR);
    manifest.copy_store(backup, &data, progress)?;
    Store::renew(&data, public.incarnation)?;
    node_dir::mark_used(&data, public.incarnation)?;
    if !has_genesis {
        let copy = staging.path().join(GENESIS_FILE);
        fs::write(&copy, genesis_bytes)
            .and_then(|()| File::open(&copy)?.sync_all())
            .map_err(failed(&copy))?;
    }
    staging.publish(CONFIG_FILE).map_err(failed(dir))?;
    Ok(Restored { public, manifest })
}

fn failed(path: &Path) -> impl FnOnce(io::Error) -> RestoreError + use<> {
    let path = path.to_owned();
    move |source| RestoreError::System { path, source }
}
