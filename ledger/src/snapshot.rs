//! Keeps how a node gets what it did not see: certified headers, an image of the state, and what happened before.
//!
//! Invariants: nobody who sends something is believed, and whoever sends what is false is named ([`Deceit`]); a node's
//! own store stays as it is until the new one is whole. A network without certificates has no snapshots: nothing would
//! show which chain is final. [`Arrival`] has the order of the steps. Leaves whom to ask to the node.

mod backfill;
mod certified_tip;
mod chunk;
mod download;
mod header_batch;
mod install;
mod restore;
mod source;

use std::io;
use std::path::PathBuf;

pub use backfill::Past;
pub use certified_tip::Outlook;
pub use chunk::Chunk;
pub use download::{Arrival, Wanted};
pub use header_batch::RunFault;
use quipu_crypto::hash::Hash;
use quipu_crypto::id::Height;
pub use restore::Assembled;
pub use source::Image;

use crate::store::{OpenError, StoreError};

/// What somebody sent that is not true: whoever it was is not to be asked again.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum Deceit {
    /// Headers that are not those of this chain.
    #[error("it sent false headers: {0}")]
    Headers(#[from] RunFault),
    /// A manifest that its signer did not sign, or of another network.
    #[error("it sent a manifest that is not its own, or of another network")]
    Manifest,
    /// Bytes without the hash that was asked for.
    #[error("it sent a false chunk: its bytes do not have the hash {0}")]
    Chunk(Hash),
    /// The manifest that it signed leads to another state than the network has.
    #[error("it signed a false manifest: its image of height {0} is not the state that a certified header names")]
    State(Height),
    /// The manifest that it signed is of another history than the certified one, which a recovery may have given up.
    #[error("it signed a manifest of another history: its block {0} is not the certified one")]
    History(Height),
    /// A block that is not the one in the chain.
    #[error("it sent a false block {height}")]
    Block {
        /// Which.
        height: Height,
    },
    /// Results that are not those that the chain names.
    #[error("it sent false results of block {height}, or of one shortly before it")]
    Results {
        /// Which.
        height: Height,
    },
}

/// Why something was not taken in.
#[derive(Debug, thiserror::Error)]
pub enum ArrivalError {
    /// It is false.
    #[error(transparent)]
    Deceit(#[from] Deceit),
    /// The network has certified a chain that contradicts what this node knows to be committed.
    #[error(
        "the certified chain of the others contradicts block {0}, which this node knows to be committed: nothing was \
         changed. One of the two is forged; compare `quipu verify` of this directory with that of the others"
    )]
    Conflict(Height),
    /// The store failed.
    #[error(transparent)]
    Store(#[from] StoreError),
    /// A store could not be opened.
    #[error(transparent)]
    Open(#[from] OpenError),
    /// A file or folder.
    #[error("{}: {source}", path.display())]
    File {
        /// Which.
        path: PathBuf,
        /// Why.
        source: io::Error,
    },
}

fn failed(path: &std::path::Path) -> impl FnOnce(io::Error) -> ArrivalError + use<> {
    let path = path.to_owned();
    move |source| ArrivalError::File { path, source }
}
