//! The backend for S3 and compatible servers, through `object_store`.

use std::io::{self, ErrorKind, Read};
use std::ops::Range;
use std::time::Duration;
use std::{env, fmt};

use futures_util::TryStreamExt as _;
use object_store::aws::{AmazonS3, AmazonS3Builder};
use object_store::list::{PaginatedListOptions, PaginatedListStore as _};
use object_store::path::Path;
use object_store::{ClientOptions, GetOptions, GetRange, ObjectStore as _, ObjectStoreExt as _, RetryConfig};
use tokio::runtime::Runtime;

use super::{Backend, Location, StoredObject, add_listed};
use crate::error::ArchiveError;

/// The size of a part of a multipart upload. S3 requires at least 5 MiB.
const PART_BYTES: u64 = 8 * 1024 * 1024;

/// How to reach an S3 server.
#[derive(Clone, Debug)]
#[non_exhaustive]
pub struct S3Settings {
    /// The server's URL, or `None` for Amazon S3.
    pub endpoint: Option<String>,
    /// The bucket's region.
    pub region: String,
    /// How requests are signed.
    pub credentials: S3Credentials,
    /// The time limit of one request. A failed request is repeated only within this time.
    pub timeout: Duration,
}

/// How requests to S3 are signed.
#[derive(Clone)]
#[non_exhaustive]
pub enum S3Credentials {
    /// With an access key.
    Key {
        /// The access key id.
        id: String,
        /// The secret access key.
        secret: String,
        /// The session token of a temporary key.
        token: Option<String>,
    },
    /// Not at all, for a public bucket.
    Anonymous,
    /// With the role of the instance, container or pod. This contacts the cloud's metadata service.
    Role,
}

impl fmt::Debug for S3Credentials {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Self::Key { .. } => "Key",
            Self::Anonymous => "Anonymous",
            Self::Role => "Role",
        })
    }
}

fn variable(name: &str) -> Option<String> {
    env::var(name).ok().filter(|value| !value.is_empty())
}

impl S3Credentials {
    /// The access key in `AWS_ACCESS_KEY_ID`, `AWS_SECRET_ACCESS_KEY` and `AWS_SESSION_TOKEN`.
    ///
    /// # Errors
    /// If one of the first two is not set.
    pub fn from_env() -> Result<Self, ArchiveError> {
        let (Some(id), Some(secret)) = (variable("AWS_ACCESS_KEY_ID"), variable("AWS_SECRET_ACCESS_KEY")) else {
            let text = "no credentials for S3: set AWS_ACCESS_KEY_ID and AWS_SECRET_ACCESS_KEY";
            return Err(ArchiveError::Settings(text.to_owned()));
        };
        let token = variable("AWS_SESSION_TOKEN");
        Ok(Self::Key { id, secret, token })
    }
}

impl S3Settings {
    /// The default of [`Self::timeout`].
    pub const DEFAULT_TIMEOUT: Duration = Duration::from_secs(30);

    /// Settings with the endpoint in `AWS_ENDPOINT_URL` and the region in `AWS_REGION`, if those are set.
    #[must_use]
    pub fn new(credentials: S3Credentials) -> Self {
        let region = variable("AWS_REGION").or_else(|| variable("AWS_DEFAULT_REGION"));
        Self {
            endpoint: variable("AWS_ENDPOINT_URL_S3").or_else(|| variable("AWS_ENDPOINT_URL")),
            region: region.unwrap_or_else(|| "us-east-1".to_owned()),
            credentials,
            timeout: Self::DEFAULT_TIMEOUT,
        }
    }
}

/// Parses what follows `s3://`.
pub(super) fn parse_location(path: &str) -> Result<Location, ArchiveError> {
    let (bucket, prefix) = path.split_once('/').unwrap_or((path, ""));
    let is_allowed = |c: char| c.is_ascii_alphanumeric() || matches!(c, '.' | '-' | '_');
    if !(3..=255).contains(&bucket.len()) || !bucket.chars().all(is_allowed) {
        let text = "expected s3://BUCKET/PREFIX, where BUCKET has 3 or more letters, digits, dots or hyphens";
        return Err(ArchiveError::Settings(text.to_owned()));
    }
    let prefix = Path::parse(prefix).map_err(|error| ArchiveError::Settings(format!("invalid S3 prefix: {error}")))?;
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
        let unusable = |error: &dyn fmt::Display| ArchiveError::Settings(format!("cannot set up S3: {error}"));
        let _already_installed = rustls::crypto::ring::default_provider().install_default();
        let mut builder = match settings.credentials {
            S3Credentials::Key { id, secret, token } => {
                let builder = AmazonS3Builder::new()
                    .with_access_key_id(id)
                    .with_secret_access_key(secret);
                token.into_iter().fold(builder, AmazonS3Builder::with_token)
            }
            S3Credentials::Anonymous => AmazonS3Builder::new().with_skip_signature(true),
            S3Credentials::Role => AmazonS3Builder::from_env(),
        };
        let mut options = ClientOptions::new().with_timeout(settings.timeout);
        if let Some(endpoint) = settings.endpoint {
            options = options.with_allow_http(endpoint.starts_with("http://"));
            builder = builder.with_endpoint(endpoint);
        }
        let retry = RetryConfig {
            max_retries: 3,
            retry_timeout: settings.timeout,
            ..RetryConfig::default()
        };
        let builder = builder.with_bucket_name(bucket).with_region(settings.region);
        let store = builder.with_client_options(options).with_retry(retry).build();
        let mut runtime = tokio::runtime::Builder::new_multi_thread();
        let runtime = runtime.worker_threads(1).thread_name("s3").enable_all().build();
        let separator = if prefix.is_empty() { "" } else { "/" };
        Ok(Self {
            store: store.map_err(|error| unusable(&error))?,
            folder: format!("{prefix}{separator}"),
            location: Location::S3 {
                bucket: bucket.to_owned(),
                prefix: prefix.to_owned(),
            },
            runtime: Some(runtime.map_err(|error| unusable(&error))?),
        })
    }

    fn path(&self, name: &str) -> io::Result<Path> {
        Path::parse(format!("{}{name}", self.folder)).map_err(io::Error::other)
    }

    fn wait<T>(&self, request: impl Future<Output = object_store::Result<T>>) -> io::Result<T> {
        let runtime = self.runtime.as_ref().ok_or(ErrorKind::NotConnected)?;
        Ok(runtime.block_on(request)?)
    }

    /// Reads a range of at most `limit` bytes, however many the server sends. Also returns the object's size.
    fn get(&self, name: &str, range: GetRange, limit: u64) -> io::Result<(Vec<u8>, u64)> {
        let (path, limit) = (self.path(name)?, usize::try_from(limit).unwrap_or(usize::MAX));
        self.wait(async {
            let options = GetOptions::new().with_range(Some(range));
            let result = self.store.get_opts(&path, options).await?;
            let (size, mut chunks, mut bytes) = (result.meta.size, result.into_stream(), Vec::new());
            while bytes.len() <= limit
                && let Some(chunk) = chunks.try_next().await?
            {
                bytes.extend_from_slice(&chunk);
            }
            bytes.truncate(limit);
            Ok((bytes, size))
        })
    }
}

impl Backend for S3 {
    fn list(&self, prefix: &str) -> io::Result<Vec<StoredObject>> {
        let (prefix, mut objects, mut page_token) = (format!("{}{prefix}", self.folder), Vec::new(), None);
        loop {
            let options = PaginatedListOptions {
                delimiter: Some("/".into()),
                page_token,
                ..PaginatedListOptions::default()
            };
            let page = self.wait(self.store.list_paginated(Some(&prefix), options))?;
            for object in page.result.objects {
                let name = object.location.filename().unwrap_or_default().to_owned();
                add_listed(&mut objects, name, object.size)?;
            }
            page_token = page.page_token;
            if page_token.is_none() {
                return Ok(objects);
            }
        }
    }

    fn read(&self, name: &str, range: Range<u64>) -> io::Result<Vec<u8>> {
        let length = range.end.saturating_sub(range.start);
        Ok(self.get(name, GetRange::Bounded(range), length)?.0)
    }

    fn read_tail(&self, name: &str, length: u64) -> io::Result<(Vec<u8>, u64)> {
        self.get(name, GetRange::Suffix(length), length)
    }

    fn write(&self, name: &str, contents: &mut dyn Read) -> io::Result<()> {
        let path = self.path(name)?;
        let mut next_part = || {
            let mut part = Vec::new();
            (&mut *contents).take(PART_BYTES).read_to_end(&mut part).map(|_| part)
        };
        let mut part = next_part()?;
        if u64::try_from(part.len()).is_ok_and(|length| length < PART_BYTES) {
            return self.wait(self.store.put(&path, part.into())).map(drop);
        }
        let mut upload = self.wait(self.store.put_multipart(&path))?;
        let send = || {
            while !part.is_empty() {
                self.wait(upload.put_part(part.into()))?;
                part = next_part()?;
            }
            self.wait(upload.complete()).map(drop)
        };
        send().inspect_err(|_| drop(self.wait(upload.abort())))
    }

    fn delete(&self, name: &str) -> io::Result<()> {
        self.wait(self.store.delete(&self.path(name)?))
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
