//! The node's use of its archive: copying blocks to it, checking them before pruning, and reading them back.
//!
//! Any call to the storage may take minutes. Only the archiver, the pruner and the reader's own threads make such
//! calls, and neither startup nor shutdown waits for them.

mod archiver;
pub(crate) mod known_place;
mod prune_check;
mod reader;
mod ring;

use std::path::PathBuf;
use std::sync::Arc;

use quipu_archive::{Archive, ArchiveError, Backend};
use quipu_crypto::id::{Height, NetworkId};
use quipu_ledger::store::StoreError;

pub(crate) use self::archiver::Archiver;
pub(crate) use self::reader::{CachingReader, MAX_WAITING_READS};
pub(crate) use self::ring::{NodeRing, OwnLedger};
use crate::config::ArchiveConfig;
use crate::telemetry::archive::ArchiveStats;

/// The configured archive of a node. Cheap to clone.
#[derive(Clone)]
pub(crate) struct NodeArchive {
    pub(crate) config: Arc<ArchiveConfig>,
    /// The node's directory, against which relative paths are resolved.
    pub(crate) dir: PathBuf,
    pub(crate) network: NetworkId,
    pub(crate) stats: Arc<ArchiveStats>,
    /// If the place is a ring, its client or why there is none.
    pub(crate) ring: Option<Result<Arc<NodeRing>, String>>,
}

impl NodeArchive {
    /// Prepares access to the place, with freshly read credentials.
    fn connect(&self) -> Result<Arc<dyn Backend>, ArchiveError> {
        match self.ring.clone() {
            Some(ring) => Ok(ring.map_err(ArchiveError::Settings)?.client.clone()),
            None => self.config.connect(&self.dir),
        }
    }

    /// Opens the existing archive.
    fn open(&self) -> Result<Archive, ArchiveError> {
        let opened = Archive::open(self.connect()?)?;
        if opened.network() != self.network {
            let archive = opened.network();
            let blocks = self.network;
            return Err(ArchiveError::OtherNetwork { archive, blocks });
        }
        Ok(opened)
    }
}

/// Why blocks could not be archived, or their copies not be confirmed.
#[derive(Debug, thiserror::Error)]
pub(crate) enum ArchivingError {
    #[error("{0}{advice}", advice = advice(.0))]
    Archive(#[from] ArchiveError),
    #[error("cannot read this node's own chain: {0}")]
    Store(#[from] StoreError),
    #[error(
        "block {0} in the archive differs from this node's; if the chain has forked, as after a forced recovery, set \
         another archive.place"
    )]
    Differs(Height),
    #[error(
        "the archive lacks block {0}, which this node has pruned; mount or restore the archive, or add the blocks \
         with `quipu archive create` from a node or a copy that has them"
    )]
    Pruned(Height),
    #[error(
        "the archive lacks block {0}, which this node has not backfilled yet; if no other node has it, add it with \
         `quipu archive create` from a copy"
    )]
    NotBackfilled(Height),
    #[error(
        "the archive that was at archive.place is gone; mount or restore it. If it is lost, delete {} to have this node \
         start a new one",
        .0.display()
    )]
    Vanished(PathBuf),
    #[error("the archive has lost the blocks from {0} on; the node stores them again if it still has them")]
    Lost(Height),
    #[error(
        "block {height} was read back from {} peer(s) of {} organisation(s), and pruning needs {} of {}; see `quipu \
         archive status`, and add peers or room, or lower archive.ring_copies",
        found.0, found.1, required.0, required.1
    )]
    TooFewCopies {
        height: Height,
        /// The numbers of copies and of their organisations.
        found: (usize, usize),
        required: (usize, usize),
    },
}

fn advice(error: &ArchiveError) -> &'static str {
    match error {
        ArchiveError::Damaged(_) => {
            "; restore the file from a copy, or move a damaged segment away if a node still has all its blocks"
        }
        ArchiveError::OtherNetwork { .. } | ArchiveError::Refused(_) => "; check archive.place in node.toml",
        ArchiveError::OtherLength(_) => "; remove archive.segment_blocks from node.toml",
        _ => "",
    }
}
