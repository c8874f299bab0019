//! Where an archive is stored: the interface to storage, and the names by which users choose it.

mod directory;
mod s3;

use std::fmt;
use std::io::{self, Read};
use std::ops::Range;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

pub use directory::TEMPORARY_PREFIX;
use quipu_crypto::hash::Hash;
pub use s3::{S3Addressing, S3Credentials, S3Encryption, S3Settings};

use crate::error::ArchiveError;
use crate::name::SegmentName;

/// The maximum number of files in a listing. That many full segments hold ten billion blocks.
pub(crate) const MAX_LISTED: usize = 10_000_000;
/// How long a file system may take to answer before it counts as hung.
const DIRECTORY_TIMEOUT: Duration = Duration::from_secs(60);

/// A flat set of named files. A call about a file that does not exist fails with [`io::ErrorKind::NotFound`], and no
/// other failure has that kind. It is displayed as the name of the place.
pub trait Backend: fmt::Display + Send + Sync {
    /// Lists the files whose names start with `prefix`, in any order.
    ///
    /// # Errors
    /// If the storage fails.
    fn list(&self, prefix: &str) -> io::Result<Vec<StoredObject>>;

    /// Reads a range of a file. The result is shorter if the file ends inside the range.
    ///
    /// # Errors
    /// If the storage fails.
    fn read(&self, name: &str, range: Range<u64>) -> io::Result<Vec<u8>>;

    /// Reads the last `length` bytes of a file, or all of a shorter one. Also returns the file's size. Of a
    /// segment, it is enough to return the part of those bytes that belongs to the index and the trailer.
    ///
    /// # Errors
    /// If the storage fails.
    fn read_tail(&self, name: &str, length: u64) -> io::Result<(Vec<u8>, u64)>;

    /// Creates or replaces a file, atomically and durably.
    ///
    /// # Errors
    /// If `contents` or the storage fails. The file is then either unchanged or complete.
    fn write(&self, name: &str, contents: &mut dyn Read) -> io::Result<()>;

    /// Like [`Self::write`], for a segment. Storage that makes several copies can read the segment once for each, and
    /// needs no temporary file.
    ///
    /// # Errors
    /// Like [`Self::write`].
    fn write_segment(&self, segment: &SegmentUpload<'_>) -> io::Result<()> {
        self.write(&segment.name.to_string(), &mut (segment.contents)()?)
    }

    /// Deletes a file. Some storage also succeeds if the file does not exist.
    ///
    /// # Errors
    /// If the storage fails.
    fn delete(&self, name: &str) -> io::Result<()>;

    /// Like [`Self::delete`], and also deletes every version that the storage keeps of the file.
    ///
    /// # Errors
    /// If a version may remain. The kind is [`io::ErrorKind::PermissionDenied`] if the storage refuses.
    fn erase(&self, name: &str) -> io::Result<()> {
        self.delete(name)
    }

    /// Deletes every version that the storage keeps of a file, except the current one. A backend that has
    /// [versions](Self::list_versioned) must implement this.
    ///
    /// # Errors
    /// As [`Self::erase`].
    fn erase_old_versions(&self, name: &str) -> io::Result<()> {
        if self.list_versioned(name)?.iter().filter(|listed| *listed == name).count() > 1 {
            return Err(io::Error::new(io::ErrorKind::PermissionDenied, "this storage cannot delete old versions"));
        }
        Ok(())
    }

    /// Lists the names that start with `prefix` and of which the storage keeps versions, including those of deleted
    /// files. A name is repeated for each of its versions and delete markers.
    ///
    /// # Errors
    /// As [`Self::erase`].
    fn list_versioned(&self, _prefix: &str) -> io::Result<Vec<String>> {
        Ok(Vec::new())
    }

    /// Whether the place exists. A prefix in S3 does only while it has an object, or an old version of one.
    ///
    /// # Errors
    /// If the storage fails.
    fn exists(&self) -> io::Result<bool> {
        Ok(true)
    }
}

/// A segment that a writer is storing.
#[non_exhaustive]
pub struct SegmentUpload<'a> {
    /// The segment's range.
    pub name: SegmentName,
    /// The size of its file in bytes.
    pub bytes: u64,
    /// The same as [`Segment::index_checksum`](crate::Segment::index_checksum).
    pub index_checksum: Hash,
    /// Starts to read the file from its beginning. An earlier reader must not be used afterwards.
    pub contents: &'a dyn Fn() -> io::Result<Box<dyn Read + 'a>>,
}

/// A file in a listing.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct StoredObject {
    /// The name within the archive.
    pub name: String,
    /// The size in bytes.
    pub bytes: u64,
}

/// The place of an archive.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub enum Location {
    /// A directory, which may be a mounted network file system.
    Directory(PathBuf),
    /// The objects under a prefix in an S3 bucket.
    S3 {
        /// The bucket's name.
        bucket: String,
        /// The prefix, without a slash at either end. It may be empty.
        prefix: String,
    },
    /// The ring of archive peers, which the crate `quipu-ring` connects to.
    Ring {
        /// The `host:port` of some of its peers. They are not validated here.
        peers: Vec<String>,
    },
}

impl Location {
    /// Parses `s3://BUCKET/PREFIX`, `ring://HOST:PORT,...` or the path of a directory.
    ///
    /// # Errors
    /// If the text is empty, is a URL of another kind, or has no valid bucket name.
    pub fn parse(text: &str) -> Result<Self, ArchiveError> {
        let expected = "the place of an archive is a directory, s3://BUCKET/PREFIX or ring://HOST:PORT";
        match text.split_once("://") {
            Some(("s3", path)) => s3::parse_location(path),
            Some(("ring", peers)) => Ok(Self::Ring {
                peers: peers.trim_end_matches('/').split(',').map(|peer| peer.trim().to_owned()).collect(),
            }),
            Some((scheme, _)) if !scheme.contains('/') => Err(ArchiveError::Settings(format!(
                "{expected}, not a URL that starts with {}://",
                scheme.escape_debug()
            ))),
            // Otherwise a mistyped URL would silently become a local directory.
            _ if text.starts_with("s3:") || text.starts_with("ring:") => {
                Err(ArchiveError::Settings(format!("{expected}, with two slashes")))
            }
            _ if text.is_empty() => Err(ArchiveError::Settings(format!("{expected}, and cannot be empty"))),
            _ => Ok(Self::Directory(text.into())),
        }
    }

    /// Prepares access to the place, without contacting it. `s3` is called only for a place in S3. A directory gets a
    /// [time limit](directory_backend_with_timeout) of one minute.
    ///
    /// # Errors
    /// If the settings are not usable, or the place is a ring.
    pub fn connect(
        &self,
        s3: impl FnOnce() -> Result<S3Settings, ArchiveError>,
    ) -> Result<Arc<dyn Backend>, ArchiveError> {
        Ok(match self {
            Self::Directory(path) => directory_backend_with_timeout(path, DIRECTORY_TIMEOUT),
            Self::S3 { bucket, prefix } => Arc::new(s3::S3::connect(bucket, prefix, s3()?)?),
            Self::Ring { .. } => return Err(ArchiveError::Settings(format!("{self} needs a member's key"))),
        })
    }
}

impl fmt::Display for Location {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Directory(path) => path.display().fmt(f),
            Self::S3 { bucket, prefix } if prefix.is_empty() => write!(f, "s3://{bucket}"),
            Self::S3 { bucket, prefix } => write!(f, "s3://{bucket}/{prefix}"),
            Self::Ring { peers } => write!(f, "ring://{}", peers.join(",")),
        }
    }
}

/// The backend for the files in a directory, without a time limit.
#[must_use]
pub fn directory_backend(path: &Path) -> Arc<dyn Backend> {
    Arc::new(directory::Directory::new(path, None))
}

/// The backend for a directory on a mount that may hang. A call fails with [`io::ErrorKind::TimedOut`] if the file system
/// takes longer than `timeout` for one read, for writing 8 MiB, or for listing 256 files.
#[must_use]
pub fn directory_backend_with_timeout(path: &Path, timeout: Duration) -> Arc<dyn Backend> {
    Arc::new(directory::Directory::new(path, Some(timeout)))
}

/// Adds a file to a listing, unless that has reached its limit.
fn add_listed(objects: &mut Vec<StoredObject>, name: String, bytes: u64) -> io::Result<()> {
    if objects.len() >= MAX_LISTED {
        return Err(io::Error::other(format!("it lists more than {MAX_LISTED} files")));
    }
    objects.push(StoredObject { name, bytes });
    Ok(())
}
