//! State sync: fetching certified headers, a state snapshot and old blocks from peers.
//!
//! Peers are not trusted. Everything they send is verified, and invalid data is reported as [`InvalidSyncData`] so that
//! the node can ban the sender. The node's own store is not replaced until the new one is complete. A network without
//! certificates cannot use snapshots, because nothing would prove which chain is final.
//!
//! [`SnapshotDownload`] lists the steps. The node chooses the peers and does the network I/O.

mod backfill;
mod certified_tip;
mod chunk;
mod download;
mod header_batch;
mod restore;
mod source;

use std::io;
use std::path::PathBuf;

pub use backfill::Backfill;
pub use certified_tip::CertifiedTip;
pub use chunk::Chunk;
pub use download::{NextFetch, SnapshotDownload, finish_install};
pub use header_batch::{ChainExtension, HeaderBatchError};
use quipu_crypto::hash::Hash;
use quipu_crypto::id::Height;
pub use restore::RestoreOutcome;
pub use source::StateSnapshot;

#[doc(hidden)]
pub use crate::compat::in_snapshot::*;
use crate::storage::store::{OpenError, StoreError};

/// Invalid data from a sync peer. The node should not ask that peer again.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum InvalidSyncData {
    /// The headers are not a valid, certified continuation of this chain.
    #[error("the peer sent invalid headers: {0}")]
    Headers(#[from] HeaderBatchError),
    /// The manifest is not signed by its sender, or belongs to another network.
    #[error("the peer sent a manifest that it did not sign, or that belongs to another network")]
    Manifest,
    /// The chunk does not have the requested hash.
    #[error("the peer sent an invalid chunk: its contents do not have the hash {0}")]
    Chunk(Hash),
    /// The snapshot that the peer signed at this height is not the network's certified state.
    #[error("the peer signed an invalid manifest: its snapshot at height {0} does not match the certified state")]
    State(Height),
    /// The peer's manifest refers to a block outside the certified chain, perhaps one that a forced recovery discarded.
    #[error("the peer signed a manifest of another chain: its block {0} is not the certified one")]
    History(Height),
    /// The block does not match the verified header at its height.
    #[error("the peer sent a block {height} that does not match the certified chain")]
    Block {
        /// The height of the invalid block.
        height: Height,
    },
    /// The transaction results do not match the results chain in the certified headers.
    #[error("the peer sent invalid results for block {height}, or for a block shortly before it")]
    Results {
        /// The last height of the range in which the mismatch was detected.
        height: Height,
    },
}

/// An error during state sync or backfill.
#[derive(Debug, thiserror::Error)]
pub enum StateSyncError {
    /// A peer sent invalid data.
    #[error(transparent)]
    Deceit(#[from] InvalidSyncData),
    /// The network has certified a chain that conflicts with a block that this node knows to be committed.
    #[error(
        "the peers' certified chain contradicts block {0}, which this node knows to be committed. Nothing \
             was changed. One of the two chains is forged; run `quipu verify` on this directory and on a \
             peer's, and compare"
    )]
    Conflict(Height),
    /// The store failed.
    #[error(transparent)]
    Store(#[from] StoreError),
    /// A store could not be opened.
    #[error(transparent)]
    Open(#[from] OpenError),
    /// An operation on a file or directory failed.
    #[error("{}: {source}", path.display())]
    File {
        /// The file or directory.
        path: PathBuf,
        /// The I/O error.
        source: io::Error,
    },
}

impl StateSyncError {
    /// Whether the chain needs a later version of the program. No peer is to blame. See
    /// [`StoreError::is_upgrade_needed`].
    #[must_use]
    pub fn is_upgrade_needed(&self) -> bool {
        match self {
            Self::Store(error) => error.is_upgrade_needed(),
            Self::Open(error) => error.is_upgrade_needed(),
            Self::Deceit(_) | Self::Conflict(_) | Self::File { .. } => false,
        }
    }
}

fn file_error(path: &std::path::Path) -> impl FnOnce(io::Error) -> StateSyncError + use<> {
    let path = path.to_owned();
    move |source| StateSyncError::File { path, source }
}
