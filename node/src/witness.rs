//! A witness: a server outside the membership that follows one chain of certified headers, and cosigns its blocks.
//!
//! Its head is a lock, which only moves to a descendant. One thread owns the `store` and answers all requests in turn
//! (`cosigner`), so no response can precede the write that it depends on. The `server` limits what callers may use.
//!
//! There is deliberately no way to reset or repair a witness. One that has lost its state needs a new key.

mod cosigner;
mod metrics;
mod server;
mod store;

use std::io;
use std::net::SocketAddr;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use quipu_client::protocol::CloseCode;
use quipu_crypto::id::NetworkId;
use quipu_crypto::key::{KeyError, PublicKey, SecretKey};
use quipu_crypto::key_file::{self, KeyFileError};
use quipu_ledger::block::Block;
use sd_notify::NotifyState;

use self::cosigner::Cosigner;
pub use self::metrics::{CATALOGUE, WitnessMetric};
use self::store::WitnessStore;
use crate::api::admin::systemd::notify;
#[doc(hidden)]
pub use crate::compat::in_witness::*;
use crate::config::staging::Staging;
use crate::server::metrics::MetricsServer;

/// The witness's secret key, in its directory.
pub const KEY_FILE: &str = "witness.key";
/// The witness's public key in hex, for its operator. The witness does not read it.
pub const PUBLIC_FILE: &str = "witness.pub";

/// Why a witness cannot be created, cannot start, or has stopped.
#[derive(Debug, thiserror::Error)]
#[non_exhaustive]
pub enum WitnessError {
    /// The directory for a new witness has files.
    #[error("{0} is not empty; run an existing witness without --init, or give a new one its own directory")]
    NotEmpty(PathBuf),
    /// The directory has no key.
    #[error("{0} has no {KEY_FILE}; check --dir, or create a witness with --init")]
    NoWitness(PathBuf),
    /// The network does not certify its blocks.
    #[error("this genesis turns certificates off, and a witness can follow only certified blocks")]
    NoCertificates,
    /// Another process has locked the directory.
    #[error("{0} is in use by another process; only one witness may run with a key")]
    InUse(PathBuf),
    /// The directory was created for this other network.
    #[error("{0} belongs to network {1}; check --genesis and --dir")]
    OtherNetwork(PathBuf, NetworkId),
    /// A file is missing or fails verification.
    #[error(
        "{0} is damaged: {1}. Do not restore a backup, because the witness would forget what it has signed; \
         create a witness with a new key in another directory (--init), and have the verifiers update their policies"
    )]
    Damaged(PathBuf, String),
    /// The operating system refused an action.
    #[error("cannot {0}: {1}")]
    Io(String, io::Error),
    /// No key could be generated.
    #[error(transparent)]
    Key(#[from] KeyError),
    /// The key file cannot be read or written.
    #[error(transparent)]
    KeyFile(#[from] KeyFileError),
}

fn cannot(action: &str, path: &Path) -> impl Fn(io::Error) -> WitnessError {
    move |error| WitnessError::Io(format!("{action} {}", path.display()), error)
}

/// Creates a witness at block 0, and returns its public key. The key and the state appear together or not at all.
///
/// # Errors
/// If `dir` is not empty or cannot be written, or the network has no certificates.
pub fn init(dir: &Path, genesis: &Block, passphrase: Option<&str>) -> Result<PublicKey, WitnessError> {
    if !genesis.membership().is_some_and(|founded| founded.parameters.certificates) {
        return Err(WitnessError::NoCertificates);
    }
    let failed = cannot("create a witness in", dir);
    let staging = Staging::create(dir).map_err(&failed)?;
    if !staging.is_vacant(&[crate::config::GENESIS_FILE]).map_err(&failed)? {
        return Err(WitnessError::NotEmpty(dir.to_owned()));
    }
    let key = SecretKey::generate()?;
    let public = key.public();
    WitnessStore::create(staging.path(), genesis, public)?;
    store::write_file(&staging.path().join(PUBLIC_FILE), format!("{public}\n").as_bytes())?;
    key_file::write(&staging.path().join(KEY_FILE), &key, passphrase)?;
    staging.publish(KEY_FILE).map_err(failed)?;
    Ok(public)
}

/// A witness whose directory is locked and verified.
pub struct WitnessServer {
    key: SecretKey,
    store: WitnessStore,
}

impl WitnessServer {
    /// Opens the witness in `dir`. This reads all its headers.
    ///
    /// # Errors
    /// If the directory is in use, belongs to another network, or lacks the key or intact state.
    pub fn open(dir: &Path, network: NetworkId, passphrase: Option<&str>) -> Result<Self, WitnessError> {
        let key = key_file::read(&dir.join(KEY_FILE), passphrase).map_err(|error| match error {
            KeyFileError::Missing { .. } => WitnessError::NoWitness(dir.to_owned()),
            other => other.into(),
        })?;
        let store = WitnessStore::open(dir, key.public())?;
        match store.tip().network() {
            own if own == network => Ok(Self { key, store }),
            own => Err(WitnessError::OtherNetwork(dir.to_owned(), own)),
        }
    }

    /// Serves requests at `listen`, and metrics at `operations`, until `stop` resolves. The caller must then drop the
    /// runtime, which waits for a write in progress and unlocks the directory.
    ///
    /// # Errors
    /// If an address cannot be bound, or the store fails.
    pub async fn serve(
        self,
        listen: SocketAddr,
        operations: Option<SocketAddr>,
        feeders: &[PublicKey],
        stop: impl Future<Output = ()>,
    ) -> Result<(), WitnessError> {
        let failed = |error| WitnessError::Io(format!("listen on UDP {listen} (--listen)"), error);
        let endpoint = server::bind(&self.key, listen).map_err(failed)?;
        let address = endpoint.local_addr().map_err(failed)?;
        let key = self.key.public();
        let height = self.store.tip().id().height;
        let metrics = metrics::Metrics::new(self.store.tip().header(), endpoint.clone());
        let cosigner = Cosigner::new(self.key, self.store, Arc::clone(&metrics));
        let admin = operations.map(|listen| {
            MetricsServer::start(listen, move || metrics.lock().render())
                .map_err(|error| WitnessError::Io(format!("listen on TCP {listen} (--operations)"), error))
        });
        let _admin = admin.transpose()?;
        let (calls, queue) = tokio::sync::mpsc::channel(1);
        let cosigning = tokio::task::spawn_blocking(move || cosigner.run(queue));
        tracing::info!(%address, %key, %height, "witness listening");
        notify(&[NotifyState::Ready]);
        let result = tokio::select! {
            ended = cosigning => ended.map_err(|panic| WitnessError::Io("answer a request".to_owned(), panic.into()))?,
            () = server::accept(&endpoint, feeders, calls) => Err(failed(io::Error::other("the socket has failed"))),
            () = stop => Ok(()),
        };
        notify(&[NotifyState::Stopping]);
        endpoint.close(CloseCode::Stopping.number(), b"the witness is shutting down");
        // Lets the connections send their close frames.
        tokio::task::yield_now().await;
        result
    }
}
