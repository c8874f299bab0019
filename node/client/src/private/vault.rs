//! The storage of encrypted openings. All its I/O and encryption runs on Tokio's blocking threads.

use std::collections::BTreeSet;
use std::fmt;
use std::io::{self, ErrorKind};
use std::path::PathBuf;
use std::sync::Arc;

use parking_lot::Mutex;
use quipu_archive::{Backend, Location, S3Credentials, S3Settings, TEMPORARY_PREFIX};

use super::MAX_VALUE_BYTES;
use super::error::{PrivateError, REPAIR, Result};
use super::identity::{Identity, SECRET_PREFIX};
use super::opening::{Opening, QualifiedKey, sha256};
use super::recipient::{MAX_HEADER_BYTES, Recipient, is_classic_file};

/// More than a file adds to its value: the first line, the `age` header, and 16 bytes for each 64 KiB.
const OVERHEAD_BYTES: usize = 32 * 1024;
/// The size of one read. The S3 backend limits the size and the time of each response.
const READ_BYTES: usize = 8 * 1024 * 1024;

/// A directory or an S3 prefix with one `age` file for each version and reader. Organisations, namespaces and networks
/// can share one. It is displayed as its place.
#[derive(Clone)]
pub struct Vault {
    backend: Arc<dyn Backend>,
    directory: Option<PathBuf>,
    value_limit: usize,
}

impl Vault {
    /// Opens a directory, or `s3://BUCKET/PREFIX` with the usual `AWS_*` variables, without contacting it.
    ///
    /// # Errors
    /// [`PrivateError::Invalid`] if the place or the settings are not usable.
    pub fn open(place: &str) -> Result<Self> {
        let (directory, location) = match Location::parse(place).ok().filter(|_| !place.contains(SECRET_PREFIX)) {
            Some(Location::Directory(dir)) => (Some(dir.clone()), Location::Directory(dir)),
            Some(location @ Location::S3 { .. }) => (None, location),
            _ => {
                return Err(PrivateError::Invalid("a vault is a directory or s3://BUCKET/PREFIX".to_owned()));
            }
        };
        let backend = location.connect(|| S3Credentials::from_env().map(S3Settings::new));
        let vault = Self::new(backend.map_err(|error| PrivateError::Invalid(error.to_string()))?);
        Ok(Self { directory, ..vault })
    }

    /// A vault in any storage, such as that of [`Location::connect`] with other S3 settings.
    #[must_use]
    pub fn new(backend: Arc<dyn Backend>) -> Self {
        Self { backend, directory: None, value_limit: MAX_VALUE_BYTES }
    }

    /// Whether the directory given to [`Self::open`] is missing. Only storing a file creates it.
    /// This blocks the calling thread.
    #[must_use]
    pub fn is_absent(&self) -> bool {
        self.directory.as_ref().is_some_and(|dir| !dir.is_dir())
    }

    /// Whether the directory exists, or the prefix in S3 has an object or an old version. If not, the place may be
    /// mistyped. A vault that the caller may not list counts as existing.
    ///
    /// # Errors
    /// If the storage fails.
    pub async fn exists(&self) -> Result<bool> {
        let is_missing = self.run(|backend| backend.exists().map(|exists| !exists)).await;
        Ok(!Denials::default().defer(is_missing)?)
    }

    /// Fails if the directory is missing, because deleting nothing there must not pass for an erasure.
    pub(super) async fn require_directory(&self) -> Result<()> {
        match self.directory {
            Some(_) => self.require_existing().await,
            None => Ok(()),
        }
    }

    /// Like [`Self::require_directory`], and also fails for a prefix in S3 that has no object.
    pub(super) async fn require_existing(&self) -> Result<()> {
        if self.exists().await? {
            return Ok(());
        }
        let error = io::Error::new(ErrorKind::NotFound, "it does not exist; check its path");
        Err(PrivateError::Vault(self.to_string(), error))
    }

    /// Bounds the memory of a read: a value of more than `bytes` gives [`PrivateError::TooLarge`].
    #[must_use]
    pub fn with_value_limit(mut self, bytes: usize) -> Self {
        self.value_limit = bytes.min(MAX_VALUE_BYTES);
        self
    }

    async fn run<T: Send + 'static>(
        &self,
        call: impl FnOnce(&dyn Backend) -> io::Result<T> + Send + 'static,
    ) -> Result<T> {
        let backend = Arc::clone(&self.backend);
        let joined = tokio::task::spawn_blocking(move || call(&*backend)).await;
        let result = joined.unwrap_or_else(|error| Err(error.into()));
        result.map_err(|error| PrivateError::Vault(self.to_string(), error))
    }

    /// Writes a file for each reader, and returns the opening's hash.
    pub(super) async fn store(
        &self,
        key: &QualifiedKey,
        opening: Opening,
        readers: impl Into<Arc<[(String, Recipient)]>>,
    ) -> Result<String> {
        let key = key.clone();
        let readers = readers.into();
        self.run(move |backend| {
            let hash = sha256(&*opening.bytes);
            for (reader, recipient) in readers.iter() {
                write_checked(backend, &key.file_name(&hash, reader), &recipient.encrypt(&opening.bytes)?)?;
            }
            Ok(hash)
        })
        .await
    }

    pub(super) async fn write(&self, name: String, file: Vec<u8>) -> Result<()> {
        self.run(move |backend| write_checked(backend, &name, &file)).await
    }

    /// Reads and verifies a reader's file of one version. Returns the opening and the encrypted file.
    pub(super) async fn load(
        &self,
        key: &QualifiedKey,
        hash: &str,
        reader: &str,
        identity: &Identity,
    ) -> Result<(Opening, Vec<u8>)> {
        let name = key.file_name(hash, reader);
        let limit = self.value_limit;
        let mismatch = PrivateError::Mismatch(format!(
            "the file of '{}' is damaged, does not match the chain, or is for a key that the identity lacks; {REPAIR} \
             ({self}/{name})",
            key.key
        ));
        let key = key.clone();
        let hash = hash.to_owned();
        let identity = identity.clone();
        self.run(move |backend| {
            let file_limit = limit.saturating_add(OVERHEAD_BYTES);
            let file = match read_up_to(backend, &name, file_limit) {
                Err(error) if error.kind() == ErrorKind::NotFound => return Ok(Err(PrivateError::NotInVault(key.key))),
                Err(error) if error.kind() == ErrorKind::NotSeekable => return Ok(Err(mismatch)),
                file => file?,
            };
            let opening = identity.decrypt(&file).and_then(|plain| Opening::verify(plain, &key, &hash));
            Ok(match opening {
                Some(opening) if opening.value().len() <= limit => Ok((opening, file)),
                None if file.len() < file_limit => Err(mismatch),
                _ if limit < MAX_VALUE_BYTES => Err(PrivateError::TooLarge(limit)),
                _ => Err(mismatch),
            })
        })
        .await?
    }

    /// Whether a file has an X25519 recipient, or the caller may not read it to find out.
    pub(super) async fn may_be_classic(&self, name: String) -> Result<bool> {
        // No writer makes such a name, and S3 cannot read it.
        if name.contains(char::is_control) {
            return Ok(false);
        }
        self.run(move |backend| match read_up_to(backend, &name, MAX_HEADER_BYTES) {
            Err(error) if matches!(error.kind(), ErrorKind::NotFound | ErrorKind::NotSeekable) => Ok(false),
            Err(error) if error.kind() == ErrorKind::PermissionDenied => Ok(true),
            start => Ok(is_classic_file(&start?)),
        })
        .await
    }

    pub(super) async fn list(&self, prefix: String) -> Result<BTreeSet<String>> {
        let files = self.run(move |backend| backend.list(&prefix)).await?;
        Ok(files.into_iter().map(|file| file.name).collect())
    }

    /// The names of which the storage keeps versions, even if [`Self::list`] does not show them.
    pub(super) async fn list_versioned(&self, prefix: String, denials: &Denials) -> Result<Vec<String>> {
        denials.defer(self.run(move |backend| backend.list_versioned(&prefix)).await)
    }

    /// The names of which the storage keeps more than the current file.
    pub(super) async fn list_with_old_versions(&self, denials: &Denials) -> Result<BTreeSet<String>> {
        let names = self.list_versioned(String::new(), denials).await?;
        let mut seen = BTreeSet::new();
        Ok(names.into_iter().filter(|name| !seen.insert(name.clone())).collect())
    }

    /// Deletes all versions of a file but the current one.
    pub(super) async fn delete_old_versions(&self, name: String, denials: &Denials) -> Result<()> {
        let deletion = self.run(move |backend| {
            let remains = |error: io::Error| format!("an old version of {name} may remain: {error}");
            backend.erase_old_versions(&name).map_err(|error| io::Error::new(error.kind(), remains(error)))
        });
        denials.defer(deletion.await)
    }

    /// Deletes files with all their versions. Returns the number of files that were still there.
    pub(super) async fn delete(&self, names: BTreeSet<String>, denials: &Denials) -> Result<usize> {
        let mut deleted = 0_usize;
        // No writer makes a name with a control character, and S3 cannot delete one.
        for name in names.into_iter().filter(|name| !name.contains(char::is_control)) {
            let deletion = self.run(move |backend| match backend.erase(&name) {
                Err(error) if matches!(error.kind(), ErrorKind::NotFound | ErrorKind::IsADirectory) => Ok(0),
                Err(error) => Err(io::Error::new(error.kind(), format!("{name} remains: {error}"))),
                Ok(()) => Ok(1),
            });
            deleted = deleted.saturating_add(denials.defer(deletion.await)?);
        }
        Ok(deleted)
    }

    /// Whether the vault has any file or old version whose name starts with `prefix`.
    pub(super) async fn has_files(&self, prefix: String) -> Result<bool> {
        self.require_directory().await?;
        let denials = Denials::default();
        if !self.temporary(&prefix).await?.is_empty() || !self.find(prefix, &denials).await?.is_empty() {
            return Ok(true);
        }
        denials.finish(false)
    }

    /// Deletes all files whose names start with `prefix`. Temporary ones go first, so that none escapes by being renamed.
    pub(super) async fn purge(&self, prefix: String) -> Result<usize> {
        let denials = Denials::default();
        let partial = self.delete(self.temporary(&prefix).await?, &denials).await?;
        let complete = self.delete(self.find(prefix, &denials).await?, &denials).await?;
        denials.finish(partial.saturating_add(complete))
    }

    async fn temporary(&self, prefix: &str) -> Result<BTreeSet<String>> {
        self.list(format!("{TEMPORARY_PREFIX}{prefix}")).await
    }

    async fn find(&self, prefix: String, denials: &Denials) -> Result<BTreeSet<String>> {
        let mut names = self.list(prefix.clone()).await?;
        names.extend(self.list_versioned(prefix, denials).await?);
        Ok(names)
    }
}

/// The last refusal of a vault and the number of all, to be reported at the end. One file that is locked, or belongs to
/// another user, must not stop the erasure of the others. Other errors concern the whole storage, so they end the work.
#[derive(Default)]
pub(super) struct Denials(Mutex<(Option<PrivateError>, usize)>);

impl Denials {
    pub(super) fn defer<T: Default>(&self, result: Result<T>) -> Result<T> {
        if matches!(&result, Err(PrivateError::Vault(_, error)) if error.kind() == ErrorKind::PermissionDenied) {
            let mut denials = self.0.lock();
            *denials = (result.err(), denials.1.saturating_add(1));
            return Ok(T::default());
        }
        result
    }

    pub(super) fn finish<T>(self, value: T) -> Result<T> {
        match self.0.into_inner() {
            (Some(PrivateError::Vault(place, error)), count @ 2..) => {
                let text = format!("it refused {count} requests, of which the last was this: {error}");
                Err(PrivateError::Vault(place, io::Error::new(error.kind(), text)))
            }
            (error, _) => error.map_or(Ok(value), Err),
        }
    }
}

fn read_up_to(backend: &dyn Backend, name: &str, limit: usize) -> io::Result<Vec<u8>> {
    let mut file = Vec::new();
    loop {
        let end = file.len().saturating_add(READ_BYTES).min(limit);
        file.extend(backend.read(name, file.len() as u64..end as u64)?);
        if file.len() < end || end == limit {
            return Ok(file);
        }
    }
}

fn write_checked(backend: &dyn Backend, name: &str, file: &[u8]) -> io::Result<()> {
    backend.write(name, &mut &*file)?;
    if read_up_to(backend, name, file.len().saturating_add(1))? != file {
        return Err(io::Error::other(format!("{name} differs from what was written")));
    }
    Ok(())
}

impl fmt::Display for Vault {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.backend.fmt(f)
    }
}

impl fmt::Debug for Vault {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "Vault({self})")
    }
}
