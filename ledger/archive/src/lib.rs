//! The archive: a chain's blocks and their outcomes, cut into self-verifying segments in a directory or in S3.
//!
//! A *segment* is an aligned range of final blocks in one file. It has a compressed frame for each block, and an index
//! with the context before its first block and a *seal*: the later headers and the certificate that cover its outcomes.
//! Only the last segment can be shorter than the others, and a longer one then replaces it. `FORMAT.md` has the bytes.
//!
//! - [`Location`] names a place and opens its [`Backend`].
//! - [`Archive`] lists the segments there and opens one. A [`Segment`] reads a single block by its offset.
//! - [`SegmentReader`] checks one segment alone, and [`ArchiveReader`] also checks that neighbours fit.
//! - [`ArchiveWriter`] appends blocks, and reads back what it has stored.
//! - [`ArchiveSource`] feeds an archive to the ledger's verifier.
//!
//! Storage is not trusted: every byte is under a checksum, every length has a limit, and damage is reported as a
//! finding of the verifier. All calls block, so they must not be made on a thread of an async runtime. Several writers
//! of the same chain may share an archive, because they produce the same segments.
#![forbid(unsafe_code)]

mod archive;
mod backend;
mod error;
mod manifest;
mod name;
mod reader;
mod repair;
mod seal;
mod segment;
#[cfg(feature = "store")]
mod source;
mod writer;

pub use archive::{Archive, Listing, SegmentEntry};
pub use backend::{
    Backend, Location, S3Addressing, S3Credentials, S3Encryption, S3Settings, SegmentUpload, StoredObject,
    TEMPORARY_PREFIX, directory_backend, directory_backend_with_timeout,
};
pub use error::ArchiveError;
pub use manifest::{MANIFEST_FILE, initial_manifest};
pub use name::{SegmentLength, SegmentName};
pub use reader::{ArchiveReader, SegmentReader, check_neighbours};
pub use seal::wrong_results_chain;
pub use segment::{MAX_SEGMENT_BYTES, Segment};
#[cfg(feature = "store")]
pub use source::ArchiveSource;
pub use writer::{ArchiveWriter, WriterTotals};
