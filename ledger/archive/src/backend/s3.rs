//! The backend for S3 and compatible servers, through `object_store`.

mod http;
mod settings;

use std::fmt;
use std::io::{self, ErrorKind, Read};
use std::ops::Range;

use object_store::aws::AmazonS3;
use object_store::list::{PaginatedListOptions, PaginatedListStore as _};
use object_store::path::Path;
use object_store::{GetOptions, GetRange, ObjectStore as _, ObjectStoreExt as _};
use tokio::runtime::Runtime;

pub use self::settings::{S3Credentials, S3Settings};
use super::{Backend, Location, StoredObject, add_listed};
use crate::error::ArchiveError;

/// The size of a part of a multipart upload. S3 requires at least 5 MiB.
const PART_BYTES: u64 = 8 * 1024 * 1024;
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
    let (bucket, prefix) = (bucket.to_owned(), prefix.to_string());
    Ok(Location::S3 { bucket, prefix })
}

pub(super) struct S3 {
    store: AmazonS3,
    location: Location,
    /// The start of every key: empty, or the prefix and a slash.
    folder: String,
    /// `None` only while the backend is dropped.
    runtime: Option<Runtime>,
}

impl S3 {
    pub(super) fn connect(bucket: &str, prefix: &str, settings: S3Settings) -> Result<Self, ArchiveError> {
        // A caller can build a location without parsing it.
        let location = parse_location(&format!("{bucket}/{prefix}"))?;
        let store = settings.client(bucket)?;
        let mut runtime = tokio::runtime::Builder::new_multi_thread();
        let runtime = runtime.worker_threads(1).thread_name("s3").enable_all().build();
        let runtime = runtime.map_err(|error| ArchiveError::Settings(format!("cannot set up S3: {error}")))?;
        let prefix = prefix.trim_matches('/');
        let separator = if prefix.is_empty() { "" } else { "/" };
        Ok(Self {
            store,
            location,
            folder: format!("{prefix}{separator}"),
            runtime: Some(runtime),
        })
    }

    fn path(&self, name: &str) -> io::Result<Path> {
        Path::parse(format!("{}{name}", self.folder)).map_err(io::Error::other)
    }

    /// Runs a request. `action` names it in an error.
    fn wait<T>(&self, action: &str, request: impl Future<Output = object_store::Result<T>>) -> io::Result<T> {
        let runtime = self.runtime.as_ref().ok_or(ErrorKind::NotConnected)?;
        runtime.block_on(request).map_err(|error| http::explain(action, &error))
    }

    /// Reads a range of at most `limit` bytes, however many the server sends. Also returns the object's size, or zero
    /// if the object ends before the range.
    fn get(&self, name: &str, range: GetRange, limit: u64) -> io::Result<(Vec<u8>, u64)> {
        let path = self.path(name)?;
        let read = self.wait(&format!("read {name}"), async {
            let options = GetOptions::new().with_range(Some(range));
            let result = self.store.get_opts(&path, options).await?;
            let (size, mut bytes) = (result.meta.size, Vec::from(result.bytes().await?));
            bytes.truncate(usize::try_from(limit).unwrap_or(usize::MAX));
            Ok((bytes, size))
        });
        match read {
            Err(error) if error.kind() == http::EMPTY_RANGE => Ok((Vec::new(), 0)),
            read => read,
        }
    }
}

impl Backend for S3 {
    fn list(&self, prefix: &str) -> io::Result<Vec<StoredObject>> {
        let (prefix, mut objects, mut page_token) = (format!("{}{prefix}", self.folder), Vec::new(), None);
        for number in 0_usize.. {
            let options = PaginatedListOptions {
                delimiter: Some("/".into()),
                page_token: page_token.clone(),
                ..PaginatedListOptions::default()
            };
            let page = self.wait("list the files", self.store.list_paginated(Some(&prefix), options))?;
            for object in page.result.objects {
                // Some tools create an empty object for the folder itself.
                if let Some(name) = object.location.as_ref().strip_prefix(&self.folder) {
                    add_listed(&mut objects, name.to_owned(), object.size)?;
                }
            }
            let Some(next) = page.page_token.filter(|token| !token.is_empty()) else {
                return Ok(objects);
            };
            let is_slow = number.saturating_sub(SPARE_PAGES).saturating_mul(FILES_PER_PAGE) > objects.len();
            if is_slow || next.len() > MAX_TOKEN_BYTES || page_token.as_ref() == Some(&next) {
                break;
            }
            page_token = Some(next);
        }
        Err(io::Error::other(
            "cannot list the files: the server's listing does not end",
        ))
    }

    fn read(&self, name: &str, range: Range<u64>) -> io::Result<Vec<u8>> {
        // HTTP has no empty range.
        let length = range.end.saturating_sub(range.start);
        let end = range.start.saturating_add(length.max(1));
        Ok(self.get(name, GetRange::Bounded(range.start..end), length)?.0)
    }

    fn read_tail(&self, name: &str, length: u64) -> io::Result<(Vec<u8>, u64)> {
        self.get(name, GetRange::Suffix(length.max(1)), length)
    }

    fn write(&self, name: &str, contents: &mut dyn Read) -> io::Result<()> {
        let (path, action) = (self.path(name)?, &format!("write {name}"));
        let mut next_part = || {
            let mut part = Vec::new();
            (&mut *contents).take(PART_BYTES).read_to_end(&mut part).map(|_| part)
        };
        let mut part = next_part()?;
        if u64::try_from(part.len()).is_ok_and(|length| length < PART_BYTES) {
            return self.wait(action, self.store.put(&path, part.into())).map(drop);
        }
        let mut upload = self.wait(action, self.store.put_multipart(&path))?;
        let send = || {
            while !part.is_empty() {
                self.wait(action, upload.put_part(part.into()))?;
                part = next_part()?;
            }
            self.wait(action, upload.complete()).map(drop)
        };
        send().inspect_err(|_| drop(self.wait(action, upload.abort())))
    }

    fn delete(&self, name: &str) -> io::Result<()> {
        self.wait(&format!("delete {name}"), self.store.delete(&self.path(name)?))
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
