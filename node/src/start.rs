//! Node startup: loads and cross-checks the configuration, genesis and store, rebuilds the consensus engine, and spawns
//! the threads.
//!
//! Startup truncates the log only at a corrupt block above the executed height, and never because of a transient I/O
//! error. The node durably increments its start counter before it votes or replicates. A lock file keeps a second
//! process out of the directory.

mod components;
pub mod force_recover;
mod identity;
pub mod index_space;
mod initial_status;
mod listen_address;
pub mod load;
pub mod reload;
mod rollback_check;
mod state_sync;
mod syncing_service;

use std::fs::{File, TryLockError};
use std::path::{Path, PathBuf};
use std::sync::{Arc, OnceLock};

use quipu_consensus::engine::EngineKind;
use quipu_crypto::id::{Height, Incarnation};
use quipu_crypto::key::{PublicKey, SecretKey};
use quipu_crypto::key_file;
use quipu_genesis::{Genesis, ceremony};
use quipu_ledger::membership::Node;
use quipu_ledger::quorum::QuorumRule;
use quipu_ledger::store::{ExecutionPool, Executor, LogChange, Store, StoreError};

use self::components::{Components, OpenedStore};
use self::listen_address::ListenAddress;
use self::rollback_check::LoadedWatermark;
use crate::api::admin::AdminServer;
use crate::api::admin::health::Health;
use crate::api::admin::systemd::SystemdNotifier;
use crate::api::http::HttpError;
use crate::clock::{MonotonicClock, SystemEntropy};
#[doc(hidden)]
pub use crate::compat::in_start::*;
use crate::config::node_dir::InitError;
use crate::config::{
    self, ConfigError, ConfigFile, DATA_DIR, ExtraSections, GENESIS_FILE, KEY_FILE, NEXT_KEY_FILE, node_dir,
};
use crate::diagnostics::slow_writes::SlowWriteThreshold;
use crate::inbox::ExitReason;
use crate::membership::deny::DenyList;
use crate::membership::key_choice::NextKeyFile;
use crate::network::NetworkError;
use crate::server::tls::Certificate;
use crate::start::reload::SharedCredentials;
use crate::storage::watermark::WatermarkError;
use crate::sync::abandoned;
use crate::sync::membership_query::MembershipQuery;
use crate::telemetry::access_log::{self, AccessLog};
use crate::telemetry::logging::LogFilter;

/// Name of the file that a running node holds a lock on.
pub const LOCK_FILE: &str = "LOCK";

/// Why a node failed to start, or stopped with an error.
#[derive(Debug, thiserror::Error)]
pub enum StartError {
    /// The configuration file is missing or invalid.
    #[error(transparent)]
    Config(#[from] ConfigError),
    /// The incarnation file or another file of the node directory cannot be used.
    #[error(transparent)]
    Init(#[from] InitError),
    /// A key file cannot be read or decrypted.
    #[error(transparent)]
    Key(#[from] key_file::KeyFileError),
    /// The genesis file is unreadable, invalid or not fully signed.
    #[error("{path}: {message}")]
    Genesis {
        /// The path of the genesis file.
        path: PathBuf,
        /// What is wrong with the file.
        message: String,
    },
    /// The genesis lists this node's key with a different incarnation.
    #[error(
        "the genesis lists incarnation {expected} for node '{node}', but this directory has {found}; use \
         the directory whose public file went into the genesis"
    )]
    WrongIncarnation {
        /// The node's name.
        node: String,
        /// The incarnation in the genesis.
        expected: Incarnation,
        /// The incarnation of the data directory.
        found: Incarnation,
    },
    /// The membership lists this node with a key that is not in its directory.
    #[error(
        "the network lists node '{node}' with key {expected}, but this directory has key {found}: restore \
         the matching key file, or change the key with `quipu node rotate`"
    )]
    OtherKey {
        /// The node's name.
        node: String,
        /// The public key in the membership.
        expected: PublicKey,
        /// The public key of the local key file.
        found: PublicKey,
    },
    /// A committed membership change has removed this node.
    #[error(
        "this node was removed from the network in block {height}. Its copy of the chain is unchanged and \
         can still be verified. To use this machine again, create a new node with `quipu-node init` and \
         have it added"
    )]
    Removed {
        /// The height of the membership block that removed the node.
        height: Height,
    },
    /// Another process holds the directory's lock.
    #[error("{dir} is in use by another process; only one node can run in a directory at a time")]
    InUse {
        /// The node directory.
        dir: PathBuf,
    },
    /// The store is missing, although the incarnation file says that one was created.
    #[error(
        "{data} has lost its chain: the store is missing, but this node has run before. A node cannot \
         restart empty under the same incarnation; create a new node with `quipu-node init` and have it \
         added to the network"
    )]
    LostStore {
        /// The data directory.
        data: PathBuf,
    },
    /// The store has lost acknowledged blocks, and there is no other voter to fetch them from.
    #[error(
        "the store in {data} ends at block {tip}; {missing} blocks or more that this node had stored and \
         acknowledged are missing or corrupt. As of that block it is the only voter, so no other node can \
         supply them. Restore a copy of the directory that has them. To continue without them and lose \
         acknowledged transactions, stop the learners that have them and remove {watermark}. Never do that if \
         those blocks may have added a voter"
    )]
    LostBlocks {
        /// The data directory.
        data: PathBuf,
        /// The height of the last intact block.
        tip: Height,
        /// A lower bound on the number of lost blocks.
        missing: u64,
        /// The path of the watermark file.
        watermark: PathBuf,
    },
    /// The watermark file cannot be used.
    #[error(transparent)]
    Watermark(#[from] WatermarkError),
    /// The store cannot be opened, read or written, or does not belong to this node.
    #[error("the store in {data}: {message}")]
    Store {
        /// The data directory.
        data: PathBuf,
        /// A description of the failure.
        message: String,
    },
    /// The QUIC listener could not be started.
    #[error(transparent)]
    Network(#[from] NetworkError),
    /// The HTTP API or the admin server could not be started.
    #[error(transparent)]
    Http(#[from] HttpError),
    /// A file system operation failed, or the state-sync thread could not be spawned.
    #[error("{path}: {source}")]
    File {
        /// The file or directory concerned.
        path: PathBuf,
        /// The operating system's error.
        source: std::io::Error,
    },
    /// The node halted after a fatal error, which the string describes.
    #[error("the node halted: {0}")]
    Halted(String),
}

/// The validated contents of a node directory, ready for [`run`]. The store has not been opened.
pub struct PreparedNode {
    /// The node directory.
    pub dir: PathBuf,
    /// The configuration from `node.toml`.
    pub config: ConfigFile,
    /// The sections of its configuration that `config` does not have.
    pub extra: ExtraSections,
    /// The network's genesis.
    pub genesis: Genesis,
    /// The incarnation of the data directory.
    pub incarnation: Incarnation,
    pub(crate) credentials: SharedCredentials,
    /// Opened by [`run`], if the node has one. A reload reopens it.
    access_log: Arc<OnceLock<AccessLog>>,
    listen_address: ListenAddress,
    deny: DenyList,
    slow_write: SlowWriteThreshold,
    key: SecretKey,
    /// The next key, if a key rotation has been prepared.
    next_key: Option<SecretKey>,
    next_key_file: NextKeyFile,
}

impl PreparedNode {
    /// Starts the runtime on which to [`run`] the node, and makes this process plan for the node's `cores`. Call it before
    /// opening a store.
    ///
    /// # Errors
    /// If the runtime's I/O driver cannot be created.
    pub fn start_runtime(&self) -> std::io::Result<tokio::runtime::Runtime> {
        crate::threads::pools::plan_and_start_runtime(self.extra.cores)
    }

    /// Messages about settings that are valid, but probably mistyped or unsuitable for this machine.
    #[must_use]
    pub fn warnings(&self) -> Vec<String> {
        [self.config.warnings(), self.extra.warnings(&self.dir.join(config::CONFIG_FILE))].concat()
    }

    /// The public keys of this node's key files.
    fn own_keys(&self) -> Vec<PublicKey> {
        self.next_key.iter().chain([&self.key]).map(SecretKey::public).collect()
    }

    fn membership_query(&self) -> MembershipQuery {
        MembershipQuery {
            genesis: self.genesis.block(),
            contacts: self.config.contacts.clone(),
            deny: self.deny.clone(),
            incarnation: self.incarnation,
            keys: self.next_key.iter().chain([&self.key]).cloned().collect(),
        }
    }

    fn quorum_rule(&self) -> QuorumRule {
        QuorumRule::of(self.genesis.block().header().version)
    }

    /// This node's record in the genesis, or `None` if it is not a founding node.
    #[must_use]
    pub fn founder(&self) -> Option<&Node> {
        let mut nodes = self.genesis.membership().nodes.iter();
        nodes.find(|node| node.incarnation == self.incarnation)
    }
}

/// Reads and validates a node directory, as `config check` does.
///
/// # Errors
/// A [`StartError`] that names the invalid file.
pub fn prepare(dir: &Path, passphrase: Option<&str>) -> Result<PreparedNode, StartError> {
    let (config, mut extra) = config::read_all(dir)?;
    if let Some(reason) = abandoned::saved_reason(dir) {
        return Err(StartError::Halted(reason));
    }
    // Check the certificates now: a new node starts its HTTP API only after state sync, which may take hours.
    let tls_settings = [
        config.http.as_ref().and_then(|http| http.tls.as_ref()),
        config.operations.listen.and(config.operations.tls.as_ref()),
    ];
    for tls in tls_settings.into_iter().flatten() {
        Certificate::load(dir, tls)?;
    }
    if let Some(path) = extra.access_log.as_ref().map(|config| config.path(dir)) {
        access_log::check(&path).map_err(|source| StartError::File { path, source })?;
    }
    let key_path = dir.join(KEY_FILE);
    let key = key_file::read(&key_path, passphrase)?;
    let genesis_path = dir.join(GENESIS_FILE);
    let genesis = ceremony::read_complete(&genesis_path)
        .map_err(|error| StartError::Genesis { path: genesis_path, message: error.to_string() })?;
    extra.engine = select_engine(dir, extra.engine, genesis.is_bft())?;
    let (incarnation, _) = node_dir::read_incarnation(&dir.join(DATA_DIR))?;
    let founder = genesis.membership().node_by_key(&key.public());
    if let Some(node) = founder.filter(|node| node.incarnation != incarnation) {
        return Err(StartError::WrongIncarnation {
            node: node.name.clone(),
            expected: node.incarnation,
            found: incarnation,
        });
    }
    let next_key_file = NextKeyFile::loading(dir.join(NEXT_KEY_FILE)).with_passphrase(passphrase);
    let next_path = next_key_file.path();
    let next_key = if next_path.exists() { Some(key_file::read(next_path, passphrase)?) } else { None };
    let prepared = PreparedNode {
        dir: dir.to_owned(),
        slow_write: SlowWriteThreshold::new(extra.timing.slow_write_ms),
        config,
        extra,
        genesis,
        incarnation,
        credentials: SharedCredentials::default(),
        access_log: Arc::default(),
        listen_address: ListenAddress::default(),
        deny: DenyList::default(),
        key,
        next_key,
        next_key_file,
    };
    check_deny(dir, &prepared.extra.deny, &prepared.own_keys())?;
    prepared.deny.replace(&prepared.extra.deny);
    Ok(prepared)
}

/// The engine that the node in `dir` runs. `raft` stands for the chain's own engine, because it is the default.
fn select_engine(dir: &Path, configured: EngineKind, is_bft_chain: bool) -> Result<EngineKind, ConfigError> {
    let founded = match (configured, is_bft_chain) {
        (EngineKind::Raft | EngineKind::Bft, true) => return Ok(EngineKind::Bft),
        (_, true) => "with",
        (EngineKind::Bft, false) => "without",
        (_, false) => return Ok(configured),
    };
    Err(ConfigError::Invalid {
        path: dir.join(config::CONFIG_FILE),
        message: format!(
            "engine = \"{configured}\": this network was founded {founded} the BFT engine, which cannot be changed; \
             remove the line"
        ),
    })
}

/// Fails if the node in `dir` would deny itself.
fn check_deny(dir: &Path, deny: &[PublicKey], own_keys: &[PublicKey]) -> Result<(), ConfigError> {
    deny.iter().find(|key| own_keys.contains(key)).map_or(Ok(()), |key| {
        Err(ConfigError::Invalid {
            path: dir.join(config::CONFIG_FILE),
            message: format!("deny: {key} is this node's own key; list only the keys of other nodes"),
        })
    })
}

/// Runs a node until `stop` resolves, the node halts, or it needs a restart. The admin server can change `logs`.
///
/// If `stop` resolves while the node migrates its store or builds its key index, that work continues on a thread of its
/// own and keeps the store open until it ends. The process may exit meanwhile.
///
/// # Errors
/// A [`StartError`] if the node fails to start or halts.
pub async fn run(
    prepared: PreparedNode,
    logs: LogFilter,
    stop: impl Future<Output = ()>,
) -> Result<ExitReason, StartError> {
    // A program that brings its own runtime has not done this yet.
    crate::threads::pools::plan(prepared.extra.cores);
    let lock = lock_directory(&prepared.dir)?;
    if let Some(path) = prepared.extra.access_log.as_ref().map(|config| config.path(&prepared.dir)) {
        let log = AccessLog::open(&path).map_err(|source| StartError::File { path, source })?;
        prepared.access_log.get_or_init(|| log);
    }
    prepared.extra.tcp.routes().install();
    prepared.listen_for_tunnels()?;
    let health = Health::default();
    let systemd = SystemdNotifier::begin(health.clone());
    let config = &prepared.config.operations;
    let credentials = prepared.credentials.operations.clone();
    let _admin_server = AdminServer::start_with(config, &prepared.dir, health.clone(), logs, credentials)?;
    let stop = async {
        stop.await;
        systemd.stopping();
    };
    let result = start_and_serve(&prepared, &health, &systemd, stop).await;
    if let Some(log) = prepared.access_log.get() {
        log.flush().await;
    }
    drop(lock);
    result
}

/// Opens the store, runs state sync if necessary, loads the replica and serves until the node stops.
async fn start_and_serve(
    prepared: &PreparedNode,
    health: &Health,
    systemd: &SystemdNotifier,
    stop: impl Future<Output = ()>,
) -> Result<ExitReason, StartError> {
    let data = prepared.dir.join(DATA_DIR);
    let store = open_store(prepared, &data)?;
    let store_error = |message: String| StartError::Store { data: data.clone(), message };
    let from_store = |error: StoreError| store_error(error.to_string());
    health.set_opened_format(store.format_version().map_err(from_store)?);
    let starts = store.starts().map_err(from_store)?;
    let mut watermark = LoadedWatermark::read(prepared, starts)?;
    repair_genesis_block(prepared, &store).map_err(from_store)?;
    let mut stop = std::pin::pin!(stop);
    let node_identity = tokio::select! {
        node_identity = systemd.ready_while("waiting to be added to the network", identity::find(prepared, &store)) => node_identity?,
        () = &mut stop => return Ok(ExitReason::Stopped),
    };
    prepared.choose_listen_address(node_identity.node.key);
    let own_tip = store.tip();
    let store = tokio::select! {
        store = systemd.ready_while("catching up with the network", state_sync::run(prepared, &node_identity, store)) => store?,
        () = &mut stop => return Ok(ExitReason::Stopped),
    };
    let has_synced = store.tip() != own_tip;
    let workers = ExecutionPool::new(prepared.config.execution.threads).map_err(from_store)?;
    let executor = tokio::select! {
        executor = open_executor(store.clone(), workers) => executor.map_err(store_error)?,
        () = &mut stop => return Ok(ExitReason::Stopped),
    };
    let clock = MonotonicClock::start();
    let options = load::LoadOptions {
        node: &node_identity.node,
        keys: &node_identity.keys,
        watermark: watermark.watermark,
        settings: prepared.extra.timing.engine_settings(),
    };
    let engine = prepared.extra.engine;
    let executed = executor.executed();
    let startup = load::read_with_engine(engine, &store, executed, &options, clock.now(), &mut SystemEntropy)
        .map_err(store_error)?;
    if store.had_corrupt_tail() {
        // Opening has removed that tail. Without this record, a start that is refused now would succeed when repeated.
        store.write_log(&[LogChange::Recover(startup.lacking)], true).map_err(from_store)?;
    }
    watermark.compare(prepared, &store, starts, &startup)?;
    if let Some(from) = startup.cut {
        tracing::error!(%from, "corrupt block above the executed height; truncating the log to fetch it again");
    }
    if startup.cut.is_some() || startup.lacking != store.recovering().map_err(from_store)? {
        // One atomic write: after the truncation, the recovery target may be the only record of the lost blocks.
        let truncation = startup.cut.map(|from| LogChange::Truncate { from });
        let changes: Vec<_> = truncation.into_iter().chain([LogChange::Recover(startup.lacking)]).collect();
        store.write_log(&changes, true).map_err(from_store)?;
    }
    let opened = OpenedStore { store: store.clone(), executor, has_synced };
    let components = Components::start(prepared, &node_identity, opened, startup, watermark, clock)?;
    health.set_key(node_identity.keys.in_use().clone());
    health.set_running(components.handles());
    systemd.ready(&node_identity.node.name);
    let reason = components.serve(stop).await?;
    // Derived data has no write-ahead log. Flushing it now saves re-executing blocks at the next start.
    match store.close() {
        // The node must come back by itself, and its next start recovers as after a crash.
        Err(error) if matches!(reason, ExitReason::BeginsAgain) => tracing::error!(%error, "cannot close the store"),
        closed => closed.map_err(from_store)?,
    }
    Ok(reason)
}

/// Building the key index can take minutes, so this uses a thread for which a stopping runtime does not wait.
async fn open_executor(store: Store, workers: ExecutionPool) -> Result<Executor, String> {
    let (sender, opened) = tokio::sync::oneshot::channel();
    components::spawn("open-executor", move || {
        drop(sender.send(Executor::open_with(&store, workers)));
    });
    let opened = opened.await.map_err(|_| "opening the executor panicked; see the log")?;
    opened.map_err(|error| error.to_string())
}

/// Rewrites block 0 if the stored copy is corrupt. It is derived from the genesis file, so no peer is needed.
fn repair_genesis_block(prepared: &PreparedNode, store: &Store) -> Result<(), StoreError> {
    match store.block(Height::ZERO) {
        Ok(_) => return Ok(()),
        Err(error) if error.is_environmental() && !matches!(error, StoreError::DamagedBlock { .. }) => {
            return Err(error);
        }
        Err(_) => {}
    }
    tracing::error!("stored block 0 is corrupt; rebuilding it from the genesis file");
    store.write_log(&[LogChange::Restore(prepared.genesis.block())], true)
}

fn lock_directory(dir: &Path) -> Result<File, StartError> {
    let path = dir.join(LOCK_FILE);
    let io_error = |source| StartError::File { path: path.clone(), source };
    let file = File::options().create(true).truncate(false).write(true).open(&path).map_err(io_error)?;
    match file.try_lock() {
        Ok(()) => Ok(file),
        Err(TryLockError::WouldBlock) => Err(StartError::InUse { dir: dir.to_owned() }),
        Err(TryLockError::Error(source)) => Err(io_error(source)),
    }
}

/// Fails if the store is that of another network or incarnation.
fn check_store_identity(prepared: &PreparedNode, store: &Store) -> Result<(), StartError> {
    let network = prepared.genesis.network_id();
    let incarnation = prepared.incarnation;
    let message = if store.network() != network {
        let found = store.network();
        format!("it belongs to network {found}, but the genesis file is for network {network}")
    } else if store.incarnation() != incarnation {
        let found = store.incarnation();
        format!("it was created by incarnation {found}, but this node is incarnation {incarnation}")
    } else {
        return Ok(());
    };
    let data = store.dir().to_owned();
    Err(StartError::Store { data, message })
}

/// Opens the store, or creates it at the first start.
fn open_store(prepared: &PreparedNode, data: &Path) -> Result<Store, StartError> {
    let store_error = |message: String| StartError::Store { data: data.to_owned(), message };
    let options = prepared.config.store();
    let network = prepared.genesis.network_id();
    let (incarnation, used) = node_dir::read_incarnation(data)?;
    quipu_ledger::snapshot::finish_install(data).map_err(|error| store_error(error.to_string()))?;
    let exists = data.join("CURRENT").try_exists();
    let exists = exists.map_err(|error| store_error(error.to_string()))?;
    if !exists && used {
        return Err(StartError::LostStore { data: data.to_owned() });
    }
    if used {
        index_space::check_before_opening(prepared)?;
        rollback_check::check_before_opening(prepared, data)?;
    }
    let store = if used {
        let opened = Store::open_with_min_free(data, &options, prepared.config.min_free());
        opened.map_err(|error| store_error(error.to_string()))?
    } else {
        match Store::create_with(data, network, &prepared.genesis.block(), incarnation, &options) {
            Err(quipu_ledger::store::OpenError::Exists { .. }) => Store::open_with(data, &options),
            other => other,
        }
        .map_err(|error| store_error(error.to_string()))?
    };
    store.set_index_memory(prepared.extra.index.memory());
    store.set_min_free(prepared.config.min_free(), false);
    check_store_identity(prepared, &store)?;
    index_space::check(prepared, &store)?;
    if !used {
        node_dir::mark_used(data, incarnation)?;
    }
    Ok(store)
}
