//! The node's configuration file, `node.toml`, and the names of the files in a node directory.
//!
//! Every field is validated before the node starts. A flag takes precedence over the environment, then the file, then
//! the default. Unknown fields are errors, so that a mistyped name is not silently ignored.

mod access_log;
mod admin;
mod archive;
mod deny;
mod extra;
pub mod http;
mod index;
mod inherit;
mod invalid;
pub mod node_dir;
pub mod owner;
mod proxy;
mod scrub;
pub mod staging;
pub(crate) mod tcp;
mod text;
mod timing;

use std::io::Read as _;
use std::net::SocketAddr;
use std::path::{Path, PathBuf};

use quipu_client::SeedNode;
use quipu_ledger::limits::MIN_FREE_BYTES;
use quipu_ledger::store::StoreOptions;
use serde::{Deserialize, Serialize};

pub use self::access_log::AccessLogConfig;
pub use self::admin::AdminConfig;
pub use self::archive::{ArchiveConfig, CredentialsKind};
pub use self::extra::ExtraSections;
pub use self::index::IndexConfig;
pub use self::inherit::{NewConfig, NodeSettings};
pub(crate) use self::invalid::InvalidSetting;
use self::invalid::check_range;
pub use self::proxy::Proxy;
pub use self::scrub::ScrubRate;
pub use self::tcp::TcpConfig;
pub use self::timing::Timing;
#[doc(hidden)]
pub use crate::compat::in_config::*;
/// Name of the configuration file in a node directory.
pub const CONFIG_FILE: &str = "node.toml";
/// Name of the file with the node's secret key.
pub const KEY_FILE: &str = "node.key";
/// Name of the file with the node's next secret key. It exists only during a key rotation.
pub const NEXT_KEY_FILE: &str = "node.next.key";
/// Name of the public file for the next key, which `quipu node rotate` takes.
pub const NEXT_PUBLIC_FILE: &str = "node.next.pub.toml";
/// Name of the network's genesis file.
pub const GENESIS_FILE: &str = "genesis.toml";
/// Name of the subdirectory that contains the store.
pub const DATA_DIR: &str = "data";
/// Name of the subdirectory for RocksDB's text log while the scrubber reads the tables.
pub(crate) const SCRUB_DIR: &str = "scrub";
/// Name of the subdirectory in which state sync downloads a snapshot.
pub(crate) const STATE_SYNC_DIR: &str = "arrival";
/// Name of the node's public file, which goes into the genesis or a membership change.
pub const PUBLIC_FILE: &str = "node.pub.toml";
/// Maximum size of the configuration file, in bytes.
const MAX_CONFIG_BYTES: u64 = 64 * 1024;
const HEADING: &str = "# Configuration of a Quipu node. Validate it with `quipu-node config check`.\n";
const MIB: usize = 1024 * 1024;
/// The upper limit of a setting in MiB.
const MAX_MIB: u64 = 1024 * 1024;

/// The contents of `node.toml`.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct ConfigFile {
    /// UDP address to listen on for peers and clients. `[::]:PORT` listens on every interface, with IPv4 and IPv6.
    pub listen: SocketAddr,
    /// Log filter, as in `RUST_LOG`. `run` and `config check` warn about a mistyped level such as `warning`.
    #[serde(default = "default_log")]
    pub log: String,
    /// Log format: `text` or `json`.
    #[serde(default)]
    pub log_format: LogFormat,
    /// Maximum number of concurrent client connections.
    #[serde(default = "default_max_clients")]
    pub max_clients: usize,
    /// Memory limits of the store.
    #[serde(default)]
    pub memory: MemoryConfig,
    /// Free-space limit and background checks for corruption.
    #[serde(default)]
    pub disk: DiskConfig,
    /// Parallelism of block execution.
    #[serde(default)]
    pub execution: ExecutionConfig,
    /// Addresses of other nodes, each as `KEY@host:port`. One with the key of a known node is dialled in addition to
    /// that node's address in the chain. All are asked for the membership if this node is new to the network.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub contacts: Vec<SeedNode>,
    /// Where backups are written.
    #[serde(default)]
    pub backup: BackupConfig,
    /// State sync and retention of old blocks.
    #[serde(default)]
    pub history: HistoryConfig,
    /// The HTTP API and the explorer. Both are disabled if the section is omitted.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub http: Option<http::HttpSettings>,
    /// The admin server, which serves health checks, metrics and the log filter over HTTP.
    #[serde(default)]
    pub operations: AdminConfig,
}

/// The format of log lines.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum LogFormat {
    /// Human-readable text.
    #[default]
    Text,
    /// One JSON object per line.
    Json,
}

/// Memory limits of the store (RocksDB).
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields, default)]
pub struct MemoryConfig {
    /// Size of the block cache, in MiB: 8 to 1048576.
    pub cache_mib: usize,
    /// Total size of the write buffers (memtables), which hold data not yet flushed to a table file, in MiB: 8 to
    /// 1048576.
    pub write_buffers_mib: usize,
}

impl Default for MemoryConfig {
    fn default() -> Self {
        Self { cache_mib: 96, write_buffers_mib: 128 }
    }
}

/// Free-space limit and background checks for corruption.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields, default)]
pub struct DiskConfig {
    /// Minimum free disk space, in MiB. Below it, the node accepts no blocks and does not act as leader. Must be at
    /// least `memory.write_buffers_mib`, so that buffered writes can still be flushed; 0 disables the limit.
    pub min_free_mib: u64,
    /// Rate at which all stored blocks are re-read to detect corruption, in MiB per second; 0 disables scrubbing.
    /// A block counts as at least 8 KiB, which bounds the CPU time.
    pub scrub_mib_per_second: u64,
}

impl Default for DiskConfig {
    fn default() -> Self {
        Self { min_free_mib: MIN_FREE_BYTES >> 20, scrub_mib_per_second: 4 }
    }
}

/// Block execution. Nodes may use different settings: the results are the same.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields, default)]
pub struct ExecutionConfig {
    /// Number of threads that execute a block in parallel, up to 256. 1 executes sequentially, without worker
    /// threads; 0 uses one thread for every two `cores`.
    pub threads: usize,
}

/// How much block history the node fetches and retains. Headers, certificates and the transaction index are always
/// retained.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields, default)]
pub struct HistoryConfig {
    /// If the node is this many blocks behind, it downloads a state snapshot and backfills the earlier blocks later. 0
    /// disables this: the node executes every block.
    pub snapshot_blocks: u64,
    /// Retain the transactions of this many most recent blocks, and of any block that `keep_hours` retains. 0 sets no
    /// limit by count; if both settings are 0, nothing is pruned.
    pub keep_blocks: u64,
    /// Retain the transactions of the blocks from this many most recent hours, and of any block that `keep_blocks`
    /// retains. 0 sets no limit by age; if both settings are 0, nothing is pruned.
    pub keep_hours: u64,
}

impl Default for HistoryConfig {
    fn default() -> Self {
        Self { snapshot_blocks: 10_000, keep_blocks: 0, keep_hours: 0 }
    }
}

/// Where backups are written. The client that requests a backup cannot choose the location.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields, default)]
pub struct BackupConfig {
    /// Directory for backups; a relative path is resolved against the node's directory. On the same file system as the
    /// store, a backup initially takes little space because it shares the store's files; elsewhere it is a full copy.
    pub dir: PathBuf,
}

impl Default for BackupConfig {
    fn default() -> Self {
        Self { dir: "backups".into() }
    }
}

fn default_log() -> String {
    "info".to_owned()
}

fn default_max_clients() -> usize {
    1024
}

/// Why a configuration cannot be used.
#[derive(Debug, thiserror::Error)]
pub enum ConfigError {
    /// The directory has no configuration file.
    #[error("{dir} is not a node's directory: it has no {CONFIG_FILE}; create one with `quipu-node init`")]
    NoConfig {
        /// The directory that was given.
        dir: PathBuf,
    },
    /// The configuration file cannot be read.
    #[error("{path}: {source}")]
    Read {
        /// The path of the file.
        path: PathBuf,
        /// The operating system's error.
        source: std::io::Error,
    },
    /// The configuration file exceeds the size limit.
    #[error("{path} is {length} bytes long, but a configuration file may have at most {MAX_CONFIG_BYTES}")]
    TooLong {
        /// The path of the file.
        path: PathBuf,
        /// The size of the file, in bytes.
        length: u64,
    },
    /// The file has a syntax error or an invalid field.
    #[error("{path}: {message}")]
    Invalid {
        /// The path of the file.
        path: PathBuf,
        /// The line or field, and what is wrong with it.
        message: String,
    },
}

/// Reads and checks all sections of the configuration in a node's directory.
///
/// # Errors
/// [`ConfigError`] names the file and the field.
pub fn read_all(dir: &Path) -> Result<(ConfigFile, ExtraSections), ConfigError> {
    let path = dir.join(CONFIG_FILE);
    match read_text(&path) {
        Err(ConfigError::Read { source, .. }) if source.kind() == std::io::ErrorKind::NotFound => {
            Err(ConfigError::NoConfig { dir: dir.to_owned() })
        }
        text => parse(&text?, &path, dir),
    }
}

fn read_text(path: &Path) -> Result<String, ConfigError> {
    let path = path.to_owned();
    let mut bytes = Vec::new();
    let length = std::fs::File::open(&path).and_then(|file| {
        // A pipe has no length in its metadata.
        let read = (&file).take(MAX_CONFIG_BYTES + 1).read_to_end(&mut bytes)?;
        Ok(file.metadata()?.len().max(read as u64))
    });
    match (length, text::decode(&bytes)) {
        (Err(source), _) => Err(ConfigError::Read { path, source }),
        (Ok(length), _) if length > MAX_CONFIG_BYTES => Err(ConfigError::TooLong { path, length }),
        (_, Err(error)) => Err(invalid(&path, error)),
        (_, Ok(text)) => Ok(text.to_owned()),
    }
}

/// Parses and checks the `text` of the file `path`, for a node in `dir`.
fn parse(text: &str, path: &Path, dir: &Path) -> Result<(ConfigFile, ExtraSections), ConfigError> {
    let (config, extra) = extra::parse(text).map_err(|error| invalid(path, tcp::hide_passwords(&error.to_string())))?;
    let checked = config.check().and_then(|()| extra.check(dir)).and_then(|()| extra.tcp.check(&config));
    checked.map_err(|error| invalid(path, error))?;
    Ok((config, extra))
}

fn invalid(path: &Path, message: impl std::fmt::Display) -> ConfigError {
    ConfigError::Invalid { path: path.to_owned(), message: message.to_string() }
}

impl ConfigFile {
    /// The default configuration for the UDP address `listen`, with the HTTP API and the admin server disabled.
    #[must_use]
    pub fn new(listen: SocketAddr) -> Self {
        Self {
            listen,
            log: default_log(),
            log_format: LogFormat::default(),
            max_clients: default_max_clients(),
            memory: MemoryConfig::default(),
            disk: DiskConfig::default(),
            execution: ExecutionConfig::default(),
            contacts: Vec::new(),
            backup: BackupConfig::default(),
            history: HistoryConfig::default(),
            http: None,
            operations: AdminConfig::default(),
        }
    }

    /// The minimum free disk space, in bytes.
    #[must_use]
    pub const fn min_free(&self) -> u64 {
        self.disk.min_free_mib << 20
    }

    /// The scrubber's rate limit.
    #[must_use]
    pub const fn scrub(&self) -> ScrubRate {
        ScrubRate::of(self.disk.scrub_mib_per_second << 20)
    }

    /// Reads and checks the configuration in a node's directory.
    ///
    /// # Errors
    /// [`ConfigError`] names the file and the field.
    pub fn read(dir: &Path) -> Result<Self, ConfigError> {
        read_all(dir).map(|(config, _)| config)
    }

    /// Messages about settings that are valid but probably mistyped.
    #[must_use]
    pub fn warnings(&self) -> Vec<String> {
        text::log_level_warning(&self.log).into_iter().collect()
    }

    /// Serialises the configuration as the text of `node.toml`.
    ///
    /// # Panics
    /// Never: every field has a TOML form.
    #[must_use]
    pub fn to_toml(&self) -> String {
        let body = toml::to_string(self).unwrap_or_default();
        format!("{HEADING}{body}")
    }

    /// The store options, with the configured memory limits.
    #[must_use]
    pub fn store(&self) -> StoreOptions {
        StoreOptions {
            block_cache: self.memory.cache_mib.saturating_mul(MIB),
            write_buffers: self.memory.write_buffers_mib.saturating_mul(MIB),
            ..StoreOptions::default()
        }
    }

    fn check(&self) -> Result<(), InvalidSetting> {
        if self.max_clients == 0 {
            return Err(InvalidSetting::NoClients);
        }
        let [cache, buffers] = [self.memory.cache_mib, self.memory.write_buffers_mib].map(|mib| mib as u64);
        check_range("memory.cache_mib", cache, 8..=MAX_MIB)?;
        check_range("memory.write_buffers_mib", buffers, 8..=MAX_MIB)?;
        if (1..buffers).contains(&self.disk.min_free_mib) {
            return Err(InvalidSetting::MinFreeBelowBuffers { buffers });
        }
        check_range("disk.min_free_mib", self.disk.min_free_mib, 0..=MAX_MIB)?;
        check_range("disk.scrub_mib_per_second", self.disk.scrub_mib_per_second, 0..=MAX_MIB)?;
        if self.backup.dir.as_os_str().is_empty() || self.backup.dir.starts_with(DATA_DIR) {
            return Err(InvalidSetting::BackupDir);
        }
        if self.execution.threads > 256 {
            return Err(InvalidSetting::TooManyThreads);
        }
        if let Some(http) = &self.http {
            http.validate()?;
        }
        self.operations.validate()?;
        let addresses = self.http.as_ref().map(|http| http.listen).zip(self.operations.listen);
        if let Some((http, operations)) = addresses
            && http == operations
            && http.port() != 0
        {
            return Err(InvalidSetting::AdminAddressInUse(operations));
        }
        tracing_subscriber::EnvFilter::try_new(&self.log)?;
        Ok(())
    }
}
