//! The backend for S3 and compatible servers, through `object_store`.

mod failure;
mod http;
mod listing;
mod range;
mod request;
mod settings;
mod upload;
mod versions;

use std::fmt;
use std::io::{self, ErrorKind, Read};
use std::ops::Range;
use std::sync::OnceLock;

use object_store::aws::{AmazonS3, AmazonS3Builder, Checksum};
use object_store::list::{PaginatedListOptions, PaginatedListStore as _};
use object_store::path::Path;
use object_store::{GetOptions, GetRange, ObjectStore as _, ObjectStoreExt as _};
use tokio::runtime::Runtime;

use self::http::Expected;
use self::listing::Page;
use self::range::AssumedSize;
pub use self::settings::{S3Addressing, S3Credentials, S3Encryption, S3Settings};
use super::{Backend, Location, StoredObject, add_listed};
use crate::error::ArchiveError;

/// How often a range is requested if the answer contradicts the listing.
const READ_ATTEMPTS: u32 = 3;
/// The maximum length of a prefix. A key has at most 1,024 bytes.
const MAX_PREFIX_BYTES: usize = 960;
/// The maximum length of the token with which a listing continues.
const MAX_TOKEN_BYTES: usize = 8 * 1024;
/// A page of a listing normally has 1,000 files, but may have none. A listing gets this many pages, and one more for
/// every [`FILES_PER_PAGE`] files, so that it ends whatever the server sends.
const SPARE_PAGES: usize = 1000;
const FILES_PER_PAGE: usize = 100;

/// Parses what follows `s3://`.
pub(super) fn parse_location(path: &str) -> Result<Location, ArchiveError> {
    let (bucket, prefix) = path.split_once('/').unwrap_or((path, ""));
    let is_allowed = |c: char| c.is_ascii_alphanumeric() || matches!(c, '.' | '-' | '_');
    if !(3..=255).contains(&bucket.len()) || !bucket.chars().all(is_allowed) {
        let text = "expected s3://BUCKET/PREFIX, where BUCKET has 3 to 255 letters, digits, dots or hyphens";
        return Err(ArchiveError::Settings(text.to_owned()));
    }
    let Some(prefix) = Path::parse(prefix).ok().filter(|_| prefix.len() <= MAX_PREFIX_BYTES) else {
        return Err(ArchiveError::Settings(format!(
            "an S3 prefix has at most {MAX_PREFIX_BYTES} bytes, no control character, and no part that is empty, . or .."
        )));
    };
    let bucket = bucket.to_owned();
    let prefix = prefix.to_string();
    Ok(Location::S3 { bucket, prefix })
}

/// Whether a listing must be given up after its page `number`, when it has `listed` entries and continues at `token`.
const fn is_endless(number: usize, listed: usize, token: &str) -> bool {
    number.saturating_sub(SPARE_PAGES).saturating_mul(FILES_PER_PAGE) > listed || token.len() > MAX_TOKEN_BYTES
}

pub(super) struct S3 {
    /// A client that sends a checksum with each upload, as Object Lock requires.
    store: AmazonS3,
    /// The settings of that client, except for the checksum.
    builder: AmazonS3Builder,
    /// The client for uploads, once the server has refused one with a checksum and taken it without.
    without_checksums: OnceLock<AmazonS3>,
    location: Location,
    /// The start of every key: empty, or the prefix and a slash.
    folder: String,
    is_unversioned: bool,
    /// `None` only while the backend is dropped.
    runtime: Option<Runtime>,
}

impl S3 {
    pub(super) fn connect(bucket: &str, prefix: &str, settings: S3Settings) -> Result<Self, ArchiveError> {
        // A caller can build a location without parsing it.
        let location = parse_location(&format!("{bucket}/{prefix}"))?;
        let is_unversioned = settings.is_unversioned;
        let builder = settings.into_builder(bucket)?;
        let store = builder.clone().with_checksum_algorithm(Checksum::SHA256).build();
        let store = store
            .map_err(|error| ArchiveError::Settings(format!("cannot set up S3: {}", failure::root_cause(&error))))?;
        let mut runtime = tokio::runtime::Builder::new_multi_thread();
        let runtime = runtime.worker_threads(1).thread_name("s3").enable_all().build();
        let runtime = runtime.map_err(|error| ArchiveError::Settings(format!("cannot set up S3: {error}")))?;
        let prefix = prefix.trim_matches('/');
        let separator = if prefix.is_empty() { "" } else { "/" };
        Ok(Self {
            store,
            builder,
            without_checksums: OnceLock::new(),
            location,
            folder: format!("{prefix}{separator}"),
            is_unversioned,
            runtime: Some(runtime),
        })
    }

    fn path(&self, name: &str) -> io::Result<Path> {
        Path::parse(format!("{}{name}", self.folder)).map_err(io::Error::other)
    }

    /// The name of the file with this key, if it is directly in the folder.
    fn name_of<'k>(&self, key: &'k str) -> Option<&'k str> {
        // Some tools create an empty object for each folder, including the archive's own.
        let name = key.strip_prefix(&self.folder)?;
        (!name.is_empty() && !name.contains('/')).then_some(name)
    }

    fn page(&self, prefix: &str, mut options: PaginatedListOptions) -> io::Result<Page> {
        options.extensions.insert(Expected::Listing);
        let listed = self.wait("list the files", self.store.list_paginated(Some(prefix), options));
        let mut listed = listed.map_err(|error| failure::name_permission(error, "s3:ListBucket"))?;
        Ok(listed.result.extensions.remove().ok_or(ErrorKind::InvalidData)?)
    }

    /// Runs a request. `action` names it in an error.
    fn wait<T>(&self, action: &str, request: impl Future<Output = object_store::Result<T>>) -> io::Result<T> {
        let runtime = self.runtime.as_ref().ok_or(ErrorKind::NotConnected)?;
        runtime.block_on(request).map_err(|error| failure::explain(action, &error))
    }

    /// Reads a range, and returns at most `limit` bytes of it and the object's size.
    ///
    /// An answer that is empty or does not state the size counts only if the listing agrees with it. Otherwise a fault
    /// of the server would look like a truncated file.
    fn get(&self, name: &str, range: &GetRange, limit: u64) -> io::Result<(Vec<u8>, u64)> {
        let path = self.path(name)?;
        let listed_size = || {
            let listed = self.list(name)?.into_iter().find(|object| object.name == name);
            io::Result::Ok(listed.map(|object| object.bytes))
        };
        let ends_before_range = |size: &u64| range.as_range(*size).unwrap_or_default().is_empty();
        for _ in 0..READ_ATTEMPTS {
            let read = self.wait(&format!("read {name}"), async {
                let mut options = GetOptions::new().with_range(Some(range.clone()));
                options.extensions.insert(Expected::Range(range.clone()));
                let result = self.store.get_opts(&path, options).await?;
                let is_stated = result.extensions.get::<AssumedSize>().is_none();
                let size = result.meta.size;
                let mut bytes = Vec::from(result.bytes().await?);
                bytes.truncate(usize::try_from(limit).unwrap_or(usize::MAX));
                Ok((bytes, size, is_stated))
            });
            let confirmed = match read {
                Ok((bytes, size, is_stated)) => (is_stated || listed_size()? == Some(size)).then_some((bytes, size)),
                Err(error) if error.kind() == failure::EMPTY_RANGE => {
                    listed_size()?.filter(ends_before_range).map(|size| (Vec::new(), size))
                }
                Err(error) => return Err(error),
            };
            if let Some(read) = confirmed {
                return Ok(read);
            }
        }
        let text = format!("cannot read {name}: the server's answer to a range request contradicts its listing");
        Err(io::Error::new(ErrorKind::InvalidData, text))
    }
}

impl Backend for S3 {
    fn list(&self, prefix: &str) -> io::Result<Vec<StoredObject>> {
        let prefix = format!("{}{prefix}", self.folder);
        let mut objects = Vec::new();
        let mut page_token = None;
        for number in 0_usize.. {
            let options = PaginatedListOptions {
                delimiter: Some("/".into()),
                page_token: page_token.clone(),
                ..PaginatedListOptions::default()
            };
            let page = self.page(&prefix, options)?;
            for object in page.contents {
                if let Some(name) = self.name_of(&object.key) {
                    add_listed(&mut objects, name.to_owned(), object.size)?;
                }
            }
            let Some(next) = page.next_continuation_token else {
                return Ok(objects);
            };
            if is_endless(number, objects.len(), &next) || page_token.as_ref() == Some(&next) {
                break;
            }
            page_token = Some(next);
        }
        Err(io::Error::other("cannot list the files: the server's listing does not end"))
    }

    fn read(&self, name: &str, range: Range<u64>) -> io::Result<Vec<u8>> {
        // HTTP has no empty range.
        let length = range.end.saturating_sub(range.start);
        let end = range.start.saturating_add(length.max(1));
        Ok(self.get(name, &GetRange::Bounded(range.start..end), length)?.0)
    }

    fn read_tail(&self, name: &str, length: u64) -> io::Result<(Vec<u8>, u64)> {
        self.get(name, &GetRange::Suffix(length.max(1)), length)
    }

    fn write(&self, name: &str, contents: &mut dyn Read) -> io::Result<()> {
        self.upload(name, contents)
    }

    fn delete(&self, name: &str) -> io::Result<()> {
        let deletion = self.wait(&format!("delete {name}"), self.store.delete(&self.path(name)?));
        deletion.map_err(|error| failure::name_permission(error, "s3:DeleteObject"))
    }

    fn erase(&self, name: &str) -> io::Result<()> {
        self.erase_versions(name)
    }

    fn erase_old_versions(&self, name: &str) -> io::Result<()> {
        self.keep_only_current_version(name)
    }

    fn list_versioned(&self, prefix: &str) -> io::Result<Vec<String>> {
        Ok(self.versions(prefix)?.into_iter().map(|version| version.name).collect())
    }

    fn exists(&self) -> io::Result<bool> {
        let options = PaginatedListOptions { max_keys: Some(1), ..PaginatedListOptions::default() };
        let page = self.page(&self.folder, options)?;
        let shows_objects = !page.contents.is_empty() || page.next_continuation_token.is_some();
        Ok(self.folder.is_empty() || shows_objects || self.has_versions()?)
    }
}

impl fmt::Display for S3 {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.location.fmt(f)
    }
}

/// Dropping a runtime in the usual way blocks, which panics if the last owner is an async task.
impl Drop for S3 {
    fn drop(&mut self) {
        self.runtime.take().into_iter().for_each(Runtime::shutdown_background);
    }
}
