//! Keeps how a node starts: configuration, genesis, store and engine are read and checked against each other, then the
//! threads are begun, the replica's loop among them.
//!
//! Invariants: of what is stored only a damaged end of the chain is cut at start, above what is executed, and nothing
//! where the disk did not answer; a node claims its start before it takes part; a second process on the same directory
//! is refused.

mod components;
pub mod force_recover;
mod identity;
pub mod load;
pub mod reload;
mod rollback_check;
mod state_sync;
mod syncing_service;

use std::fs::{File, TryLockError};
use std::path::{Path, PathBuf};

use quipu_crypto::id::{Height, Incarnation};
use quipu_crypto::key::{PublicKey, SecretKey};
use quipu_crypto::key_file;
use quipu_genesis::{Genesis, ceremony};
use quipu_ledger::membership::Node;
use quipu_ledger::store::{Executor, LogChange, Store, StoreError, Workers};

use self::components::Parts;
use self::rollback_check::Kept;
use crate::api::admin::Server;
use crate::api::admin::health::Health;
use crate::api::admin::systemd::Supervised;
use crate::api::http;
use crate::api::http::HttpError;
use crate::clock::{SystemEntropy, Ticks};
use crate::config::node_dir::InitError;
use crate::config::{
    self, ConfigError, ConfigFile, DATA_DIR, ExtraSections, GENESIS_FILE, KEY_FILE, NEXT_KEY_FILE, node_dir,
};
use crate::inbox::Ended;
use crate::network::NetworkError;
use crate::start::reload::SharedCredentials;
use crate::storage::watermark::WatermarkError;
use crate::telemetry::logging::LogFilter;

/// Name of the file that a running node holds a lock on.
pub const LOCK_FILE: &str = "LOCK";

/// Why a node did not start, or stopped.
#[derive(Debug, thiserror::Error)]
pub enum StartError {
    /// The configuration.
    #[error(transparent)]
    Config(#[from] ConfigError),
    /// The directory.
    #[error(transparent)]
    Init(#[from] InitError),
    /// The key.
    #[error(transparent)]
    Key(#[from] key_file::KeyFileError),
    /// The genesis.
    #[error("{path}: {message}")]
    Genesis {
        /// Which file.
        path: PathBuf,
        /// What is wrong.
        message: String,
    },
    /// This node's key is in the genesis, with another directory.
    #[error(
        "the genesis names incarnation {expected} for node '{node}', this directory has {found}: it is another \
         directory than the one whose public file went into the genesis"
    )]
    WrongIncarnation {
        /// Name of the node.
        node: String,
        /// In the genesis.
        expected: Incarnation,
        /// Here.
        found: Incarnation,
    },
    /// The network knows this node by a key that is not here.
    #[error(
        "the network knows node '{node}' by the key {expected}, here is {found}: put the key file back whose public \
         half that is, or have the key changed with `quipu node rotate`"
    )]
    OtherKey {
        /// Name of the node.
        node: String,
        /// In the membership.
        expected: PublicKey,
        /// In the directory.
        found: PublicKey,
    },
    /// The network goes on without this node.
    #[error(
        "this node was removed from the network in block {height}. Its copy of the chain stays as it is and can be \
         verified; to bring the machine back, make a new node with `quipu-node init` and have it added"
    )]
    Removed {
        /// The membership block without it.
        height: Height,
    },
    /// Another process runs on the directory.
    #[error("{dir} is in use by another process; a directory serves one node at a time")]
    InUse {
        /// The directory.
        dir: PathBuf,
    },
    /// The chain was there once.
    #[error(
        "{data} has lost its chain, but its incarnation was used before. A node does not begin again under the same \
         incarnation; make a new directory with `quipu-node init` and have it added to the network"
    )]
    LostStore {
        /// The data directory.
        data: PathBuf,
    },
    /// The store has lost its end, and there is no other voter.
    #[error(
        "the store in {data} ends at block {tip}; {missing} blocks or more that this node had stored and acknowledged \
         are missing or damaged. It is the only voter, so no other node can bring them back. Nothing was changed. Put \
         back a copy of the directory that has them. To go on without them, knowing that acknowledged transactions \
         are lost, remove {watermark}"
    )]
    LostBlocks {
        /// The data directory.
        data: PathBuf,
        /// The last block that is left.
        tip: Height,
        /// How many are missing.
        missing: u64,
        /// The watermark file.
        watermark: PathBuf,
    },
    /// What is kept beside the store.
    #[error(transparent)]
    Watermark(#[from] WatermarkError),
    /// The store.
    #[error("the store in {data}: {message}")]
    Store {
        /// The data directory.
        data: PathBuf,
        /// What is wrong.
        message: String,
    },
    /// The network.
    #[error(transparent)]
    Network(#[from] NetworkError),
    /// What listens for HTTP.
    #[error(transparent)]
    Http(#[from] HttpError),
    /// A file.
    #[error("{path}: {source}")]
    File {
        /// Which.
        path: PathBuf,
        /// Why.
        source: std::io::Error,
    },
    /// The node ran and halted.
    #[error("the node halted: {0}")]
    Halted(String),
}

/// Everything that a node's directory says, read and checked; nothing started.
pub struct Prepared {
    /// The directory.
    pub dir: PathBuf,
    /// Its configuration.
    pub config: ConfigFile,
    /// The sections of its configuration that `config` does not have.
    pub extra: ExtraSections,
    /// The network.
    pub genesis: Genesis,
    /// The data directory's.
    pub incarnation: Incarnation,
    pub(crate) credentials: SharedCredentials,
    key: SecretKey,
    /// The one that is to follow it, where it was made already.
    next_key: Option<SecretKey>,
}

impl Prepared {
    /// This node in the genesis; none for one that was added later.
    #[must_use]
    pub fn founder(&self) -> Option<&Node> {
        let mut nodes = self.genesis.membership().nodes.iter();
        nodes.find(|node| node.incarnation == self.incarnation)
    }
}

/// Reads and checks a node's directory: what `config check` does.
///
/// # Errors
/// [`StartError`] says which file is wrong and what to do.
pub fn prepare(dir: &Path, passphrase: Option<&str>) -> Result<Prepared, StartError> {
    let (config, extra) = config::read_all(dir)?;
    // Now: a new node serves HTTP only once it has joined, which may take hours.
    let served = [
        config.http.as_ref().and_then(|http| http.tls.as_ref()),
        config.operations.listen.and(config.operations.tls.as_ref()),
    ];
    for tls in served.into_iter().flatten() {
        http::acceptor(dir, tls)?;
    }
    let key_path = dir.join(KEY_FILE);
    let key = key_file::read(&key_path, passphrase)?;
    let genesis_path = dir.join(GENESIS_FILE);
    let genesis = ceremony::read_complete(&genesis_path).map_err(|error| StartError::Genesis {
        path: genesis_path,
        message: error.to_string(),
    })?;
    let (incarnation, _) = node_dir::read_incarnation(&dir.join(DATA_DIR))?;
    let founder = genesis.membership().node_by_key(&key.public());
    if let Some(node) = founder.filter(|node| node.incarnation != incarnation) {
        return Err(StartError::WrongIncarnation {
            node: node.name.clone(),
            expected: node.incarnation,
            found: incarnation,
        });
    }
    let next_path = dir.join(NEXT_KEY_FILE);
    let next_key = if next_path.exists() {
        Some(key_file::read(&next_path, passphrase)?)
    } else {
        None
    };
    Ok(Prepared {
        dir: dir.to_owned(),
        config,
        extra,
        genesis,
        incarnation,
        credentials: SharedCredentials::default(),
        key,
        next_key,
    })
}

/// Runs a node until `stop` resolves, it halts, or it must begin again. `logs` can be changed by its operators.
///
/// # Errors
/// [`StartError`]; after a halt the reason.
pub async fn run(prepared: Prepared, logs: LogFilter, stop: impl Future<Output = ()>) -> Result<Ended, StartError> {
    let lock = lock(&prepared.dir)?;
    let health = Health::default();
    let supervised = Supervised::begin(health.clone());
    let (config, credentials) = (&prepared.config.operations, prepared.credentials.operations.clone());
    let _answers = Server::start_with(config, &prepared.dir, health.clone(), logs, credentials)?;
    let stop = async {
        stop.await;
        supervised.stops();
    };
    let ended = take_part(&prepared, &health, &supervised, stop).await;
    drop(lock);
    ended
}

/// Brings the node to where it can take part, and lets it.
async fn take_part(
    prepared: &Prepared,
    health: &Health,
    supervised: &Supervised,
    stop: impl Future<Output = ()>,
) -> Result<Ended, StartError> {
    let data = prepared.dir.join(DATA_DIR);
    let store = open_store(prepared, &data)?;
    let failed = |message: String| StartError::Store {
        data: data.clone(),
        message,
    };
    let wrong = |error: StoreError| failed(error.to_string());
    let starts = store.starts().map_err(wrong)?;
    let mut kept = Kept::read(prepared, starts)?;
    restore_genesis(prepared, &store).map_err(wrong)?;
    let mut stop = std::pin::pin!(stop);
    let place = tokio::select! {
        place = identity::find(prepared, &store) => place?,
        () = &mut stop => return Ok(Ended::Stopped),
    };
    let store = tokio::select! {
        store = state_sync::run(prepared, &place, store) => store?,
        () = &mut stop => return Ok(Ended::Stopped),
    };
    let workers = Workers::new(prepared.config.execution.threads).map_err(wrong)?;
    let executor = Executor::open_with(&store, workers).map_err(wrong)?;
    let ticks = Ticks::start();
    let begins = load::Start {
        node: &place.node,
        keys: &place.keys,
        watermark: kept.watermark,
        settings: prepared.extra.timing.engine_settings(),
    };
    let restart = load::read(&store, executor.executed(), &begins, ticks.now(), &mut SystemEntropy).map_err(failed)?;
    kept.compare(prepared, &store, starts, &restart)?;
    if let Some(from) = restart.cut {
        tracing::error!(%from, "the chain is damaged there, above what is executed: it is cut, and fetched again");
    }
    if restart.cut.is_some() || restart.lacking != store.recovering().map_err(wrong)? {
        // In one piece: once the blocks are gone, nothing else here may say that they are missed.
        let cut = restart.cut.map(|from| LogChange::Truncate { from });
        let changes: Vec<_> = cut.into_iter().chain([LogChange::Recover(restart.lacking)]).collect();
        store.write_log(&changes, true).map_err(wrong)?;
    }
    let parts = Parts::begin(prepared, &place, store.clone(), executor, restart, kept, ticks)?;
    health.takes_part(parts.running());
    supervised.ready(&place.node.name);
    let ended = parts.serve(stop).await;
    if ended.is_ok() {
        // Derived records are written without a log of their own: on disk now, they need not be derived again.
        store.close().map_err(|error| failed(error.to_string()))?;
    }
    ended
}

/// Block 0 follows from the genesis file: where its copy is damaged no peer is needed.
fn restore_genesis(prepared: &Prepared, store: &Store) -> Result<(), StoreError> {
    match store.block(Height::ZERO) {
        Ok(_) => return Ok(()),
        Err(error) if error.is_environmental() && !matches!(error, StoreError::DamagedBlock { .. }) => {
            return Err(error);
        }
        Err(_) => {}
    }
    tracing::error!("the stored copy of block 0 is damaged; it is made again from the genesis");
    store.write_log(&[LogChange::Restore(prepared.genesis.block())], true)
}

fn lock(dir: &Path) -> Result<File, StartError> {
    let path = dir.join(LOCK_FILE);
    let failed = |source| StartError::File {
        path: path.clone(),
        source,
    };
    let file = File::options()
        .create(true)
        .truncate(false)
        .write(true)
        .open(&path)
        .map_err(failed)?;
    match file.try_lock() {
        Ok(()) => Ok(file),
        Err(TryLockError::WouldBlock) => Err(StartError::InUse { dir: dir.to_owned() }),
        Err(TryLockError::Error(source)) => Err(failed(source)),
    }
}

/// Opens the store, or makes it at the very first start.
fn open_store(prepared: &Prepared, data: &Path) -> Result<Store, StartError> {
    let failed = |message: String| StartError::Store {
        data: data.to_owned(),
        message,
    };
    let options = prepared.config.store();
    let network = prepared.genesis.network_id();
    let (incarnation, used) = node_dir::read_incarnation(data)?;
    let exists = data.join("CURRENT").try_exists();
    let exists = exists.map_err(|error| failed(error.to_string()))?;
    if !exists && used {
        return Err(StartError::LostStore { data: data.to_owned() });
    }
    if used {
        rollback_check::look_before_opening(prepared, data)?;
    }
    let store = if used {
        Store::open_with(data, &options).map_err(|error| failed(error.to_string()))?
    } else {
        match Store::create_with(data, network, &prepared.genesis.block(), incarnation, &options) {
            Err(quipu_ledger::store::OpenError::Exists { .. }) => Store::open_with(data, &options),
            other => other,
        }
        .map_err(|error| failed(error.to_string()))?
    };
    if store.network() != network {
        return Err(failed(format!(
            "it holds network {}, the genesis is that of {network}",
            store.network()
        )));
    }
    if store.incarnation() != incarnation {
        return Err(failed(format!(
            "it was made by incarnation {}, this is {incarnation}",
            store.incarnation()
        )));
    }
    if !used {
        node_dir::mark_used(data, incarnation)?;
    }
    Ok(store)
}
