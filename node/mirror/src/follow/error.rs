//! Why a mirror stops or retries.

use quipu_archive::ArchiveError;
use quipu_client::linked::LinkedError;
use quipu_client::{ClientError, ReadError};
use quipu_crypto::id::Height;

use crate::{MirrorError, VerifyError};

/// Why a ledger could not be copied further. The blocks that are in the database are verified and whole.
#[derive(Debug, thiserror::Error)]
#[non_exhaustive]
pub enum FollowError {
    /// The database failed or refused.
    #[error(transparent)]
    Database(#[from] MirrorError),
    /// The data of the node or archive with this name did not pass verification.
    #[error("{0}: {1}")]
    Verify(String, VerifyError),
    /// No node served a request.
    #[error(transparent)]
    Nodes(#[from] ReadError),
    /// The genesis and the nodes of a shard were not found.
    #[error(transparent)]
    Shard(Box<LinkedError>),
    /// An archive could not be read.
    #[error(transparent)]
    Archive(#[from] ArchiveError),
    /// The nodes have pruned the next block, and no archive has it.
    #[error(
        "block {height} is in no given archive of this network, and the nodes have pruned it or not fetched it \
         yet ({silent} did not answer)"
    )]
    NotWhole {
        /// The height of that block.
        height: Height,
        /// The number of nodes that did not answer, and so may have it.
        silent: usize,
    },
}

impl FollowError {
    /// Whether a source failed in a way that says nothing against its data.
    pub(super) const fn is_source_unavailable(&self) -> bool {
        matches!(
            self,
            Self::Nodes(_)
                | Self::Shard(_)
                | Self::Verify(_, VerifyError::NotCertified(_))
                | Self::Archive(ArchiveError::Unavailable { .. })
        )
    }

    /// Whether a node does not know the reader's key.
    pub(super) const fn is_refusal(&self) -> bool {
        matches!(self, Self::Nodes(ReadError::Client(ClientError::Refused { .. })))
    }
}
