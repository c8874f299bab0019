//! Bringing a vault into line with the chain, with one scan of the namespace and one listing of each vault.

mod post_quantum;

use std::collections::{BTreeMap, BTreeSet, HashMap};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use futures_util::{StreamExt as _, stream};
use quipu_archive::TEMPORARY_PREFIX;
use serde::Serialize;

use super::error::{PrivateError, Result};
use super::opening::{HEX_DIGITS, Opening, QualifiedKey, is_hash};
use super::recipient::Recipient;
use super::records::{ACCESS_PREFIX, READER_PREFIX, decode_hash};
use super::vault::Denials;
use super::{Access, Identity, PrivateNamespace, Vault};
use crate::Writer;

/// How many keys are handled at once. Each can hold a file and its opening in memory.
const CONCURRENCY: usize = 4;

/// The result of [`PrivateNamespace::sync`].
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize)]
#[non_exhaustive]
pub struct SyncReport {
    /// The number of current values that this organisation may read.
    pub checked: usize,
    /// The number of files that were copied from the other vault.
    pub copied: usize,
    /// The number of files of erased keys that were deleted.
    pub deleted: usize,
    /// The keys whose current value has no file, in order. They may contain control characters.
    pub missing: Vec<String>,
    /// Likewise, the keys whose current file does not decrypt or does not match the chain.
    pub damaged: Vec<String>,
    /// Likewise, the keys with such a file of another version.
    pub damaged_earlier: Vec<String>,
    /// Likewise, the keys with no file of an earlier version that was put while this organisation was a reader.
    pub missing_earlier: Vec<String>,
    /// Whether the nodes did not give the whole history of some key, so that not all its versions were looked for.
    pub is_history_incomplete: bool,
    /// Whether this organisation has published a post-quantum recipient.
    pub post_quantum: bool,
    /// The number of this organisation's X25519 files that were replaced with post-quantum ones.
    pub reencrypted: usize,
    /// The keys that a quantum computer could read, in order: a reader has an X25519 recipient, the vault may still
    /// hold an X25519 file of some version, or the other vault may hold one of this organisation. Without
    /// [`Self::post_quantum`], these are all keys.
    pub exposed: Vec<String>,
    /// The readers that have those recipients or files.
    pub exposed_by: BTreeSet<String>,
}

/// What a scan of the namespace has found.
#[derive(Default)]
struct Scan {
    erased: Vec<QualifiedKey>,
    readable: Vec<Readable>,
    /// The organisations of the network that have an X25519 recipient.
    classic_readers: BTreeSet<String>,
}

/// A value that this organisation may read.
struct Readable {
    key: QualifiedKey,
    /// The hash of the current version.
    current: String,
    readers: Vec<String>,
}

/// The names in a vault, including temporary ones, grouped by key.
#[derive(Default)]
struct Files(HashMap<String, BTreeSet<String>>);

impl Files {
    async fn list(vault: Option<&Vault>) -> Result<Self> {
        let mut files = Self::default();
        if let Some(vault) = vault {
            files.add(vault.list(String::new()).await?);
        }
        Ok(files)
    }

    fn add(&mut self, names: impl IntoIterator<Item = String>) {
        for name in names {
            if let Some(prefix) = name.strip_prefix(TEMPORARY_PREFIX).unwrap_or(&name).get(..HEX_DIGITS) {
                self.0.entry(prefix.to_owned()).or_default().insert(name);
            }
        }
    }

    /// Adds and returns the files of which `vault` keeps old versions. A plain deletion hides them from [`Self::list`].
    async fn add_old_versions(&mut self, vault: Option<&Vault>, denials: &Denials) -> Result<BTreeSet<String>> {
        let Some(vault) = vault else { return Ok(BTreeSet::new()) };
        let names = vault.list_with_old_versions(denials).await?;
        self.add(names.clone());
        Ok(names)
    }

    fn take(&mut self, key: &QualifiedKey) -> BTreeSet<String> {
        self.0.remove(&key.file_prefix()).unwrap_or_default()
    }
}

/// What the tasks of one sync share.
struct SyncRun<'a> {
    namespace: &'a PrivateNamespace,
    vault: &'a Vault,
    identity: &'a Identity,
    from: Option<&'a Vault>,
    denials: &'a Denials,
    /// This organisation and its recipient, if that is post-quantum.
    hybrid_reader: Option<Arc<[(String, Recipient)]>>,
    /// The files of which `vault` keeps old versions. It is empty without a `hybrid_reader`.
    with_old_versions: BTreeSet<String>,
    /// The same for `from`.
    offered_with_old_versions: BTreeSet<String>,
    classic_readers: BTreeSet<String>,
    has_history_failed: AtomicBool,
}

impl PrivateNamespace {
    /// Deletes the files of erased keys, copies this organisation's valid files of other keys from the vault `from`, and
    /// checks its files against each key's history. It deletes no other file, because a put may still be on its way.
    /// `progress` gets the number of keys that are done, and their total. Keys and file names are held in memory.
    ///
    /// If the organisation's recipient is post-quantum, this also encrypts its X25519 files for that recipient, and deletes
    /// its temporary X25519 files and the old versions that the storage keeps of its files.
    ///
    /// # Errors
    /// If a read or a vault fails. Deletions come first, so a wrong identity or a failure of `from` does not stop them.
    /// Without `from`, a missing directory is an error.
    pub async fn sync(
        &self,
        vault: &Vault,
        identity: &Identity,
        from: Option<&Vault>,
        progress: impl FnMut(usize, usize) + Send,
    ) -> Result<SyncReport> {
        self.sync_with(vault, Some(identity), from, progress).await
    }

    /// Only the deletions of [`Self::sync`], which need no identity.
    ///
    /// # Errors
    /// As [`Self::sync`].
    pub async fn delete_erased(&self, vault: &Vault, progress: impl FnMut(usize, usize) + Send) -> Result<SyncReport> {
        self.sync_with(vault, None, None, progress).await
    }

    async fn sync_with(
        &self,
        vault: &Vault,
        identity: Option<&Identity>,
        from: Option<&Vault>,
        mut progress: impl FnMut(usize, usize) + Send,
    ) -> Result<SyncReport> {
        self.check().await?;
        if from.is_none() {
            vault.require_directory().await?;
        }
        let Scan { erased, mut readable, classic_readers } = self.scan_keys().await?;
        readable.retain(|_| identity.is_some());
        let total = erased.len().saturating_add(readable.len());
        let mut done = 0..;
        let mut advance = || progress(done.next().unwrap_or(total), total);
        advance();
        let mut report = SyncReport::default();
        let mut own = Files::list(Some(vault)).await?;
        let denials = Denials::default();
        if !erased.is_empty() {
            own.add(vault.list_versioned(String::new(), &denials).await?);
        }
        let deletions = stream::iter(erased).map(|key| vault.delete(own.take(&key), &denials));
        let mut deletions = deletions.buffer_unordered(CONCURRENCY);
        while let Some(deleted) = deletions.next().await {
            report.deleted = report.deleted.saturating_add(deleted?);
            advance();
        }
        drop(deletions);
        let Some(identity) = identity else {
            return denials.finish(report);
        };
        let hybrid_reader = self.hybrid_reader(identity).await?;
        report.post_quantum = hybrid_reader.is_some();
        let with_old_versions = own.add_old_versions(report.post_quantum.then_some(vault), &denials).await?;
        let mut offered = Files::list(from).await?;
        let offered_with_old_versions =
            offered.add_old_versions(from.filter(|_| report.post_quantum), &denials).await?;
        let run = SyncRun {
            namespace: self,
            vault,
            identity,
            from,
            denials: &denials,
            hybrid_reader,
            with_old_versions,
            offered_with_old_versions,
            classic_readers,
            has_history_failed: AtomicBool::new(false),
        };
        let checks = stream::iter(readable).map(|it| run.sync_key(own.take(&it.key), offered.take(&it.key), it));
        let mut checks = checks.buffered(CONCURRENCY);
        while let Some(part) = checks.next().await {
            let part = denials.defer(part)?;
            report.checked = report.checked.saturating_add(part.checked);
            report.copied = report.copied.saturating_add(part.copied);
            report.deleted = report.deleted.saturating_add(part.deleted);
            report.missing.extend(part.missing);
            report.damaged.extend(part.damaged);
            report.damaged_earlier.extend(part.damaged_earlier);
            report.missing_earlier.extend(part.missing_earlier);
            report.is_history_incomplete |= part.is_history_incomplete;
            report.reencrypted = report.reencrypted.saturating_add(part.reencrypted);
            report.exposed.extend(part.exposed);
            report.exposed_by.extend(part.exposed_by);
            advance();
        }
        drop(checks);
        denials.finish(report)
    }

    /// Checks the identity if this organisation has a recipient, and returns that if it is post-quantum.
    async fn hybrid_reader(&self, identity: &Identity) -> Result<Option<Arc<[(String, Recipient)]>>> {
        let reader = match self.reader(self.organisation()).await {
            Err(PrivateError::NoRecipient(_)) => return Ok(None),
            reader => reader?,
        };
        self.check_reader(&reader, identity)?;
        Ok(reader.1.is_post_quantum().then(|| Arc::from([reader])))
    }

    /// It skips malformed records, which can only date from a time without the rules.
    async fn scan_keys(&self) -> Result<Scan> {
        let mut scan = Scan::default();
        let mut readable = Vec::new();
        let mut hashes = BTreeMap::new();
        let mut after = None;
        loop {
            let (entries, next) = self.page(after).await?;
            for entry in entries {
                let key = str::from_utf8(&entry.key).unwrap_or_default();
                if let Some(key) = key.strip_prefix(ACCESS_PREFIX) {
                    match (self.qualify(key), Access::decode(key, &entry.value)) {
                        (Ok(key), Ok(access)) if access.erased => scan.erased.push(key),
                        (Ok(key), Ok(access)) if access.readers.contains(&self.member.organisation) => {
                            readable.push((key, access.readers));
                        }
                        _ => {}
                    }
                } else if let Some(name) = key.strip_prefix(READER_PREFIX) {
                    let is_classic = Recipient::parse(&entry.value).is_some_and(|it| !it.is_post_quantum());
                    if is_classic && self.is_in_network(name) {
                        scan.classic_readers.insert(name.to_owned());
                    }
                } else if let Ok(hash) = decode_hash(key, &entry.value) {
                    hashes.insert(key.to_owned(), hash.to_owned());
                }
            }
            after = next;
            if after.is_none() {
                break;
            }
        }
        for (key, readers) in readable {
            if let Some(current) = hashes.remove(&key.key) {
                scan.readable.push(Readable { key, current, readers });
            }
        }
        Ok(scan)
    }
}

impl SyncRun<'_> {
    /// Checks this organisation's files of one key, and copies what `offered` can add to or repair in `own`.
    async fn sync_key(&self, own: BTreeSet<String>, offered: BTreeSet<String>, value: Readable) -> Result<SyncReport> {
        let Readable { key, current, .. } = &value;
        let reader = self.namespace.organisation();
        let mut report = SyncReport::default();
        let mut names = &own | &offered;
        names.insert(key.file_name(current, reader));
        let mut valid = BTreeSet::new();
        for name in names {
            let hash = name.split('.').nth(1).unwrap_or_default();
            if !is_hash(hash) || name != key.file_name(hash, reader) {
                continue;
            }
            let is_current = hash == current.as_str();
            let fault = match self.load(own.contains(&name).then_some(self.vault), key, hash).await {
                Ok(loaded) => {
                    if self.upgrade(key, &name, loaded).await? {
                        report.reencrypted = report.reencrypted.saturating_add(1);
                    }
                    valid.insert(name.clone());
                    continue;
                }
                Err(PrivateError::NotInVault(_)) => is_current.then_some(&mut report.missing),
                Err(PrivateError::Mismatch(_)) if is_current => Some(&mut report.damaged),
                Err(PrivateError::Mismatch(_)) => Some(&mut report.damaged_earlier),
                Err(error) => return Err(error),
            };
            let from = self.from.filter(|_| offered.contains(&name));
            match (self.load(from, key, hash).await, fault) {
                (Err(PrivateError::NotInVault(_) | PrivateError::Mismatch(_)), Some(keys)) => {
                    *keys = vec![key.key.clone()];
                }
                (Err(PrivateError::NotInVault(_) | PrivateError::Mismatch(_)), None) => {}
                (loaded, _) => {
                    self.save(key, &name, loaded?).await?;
                    report.copied = report.copied.saturating_add(1);
                    valid.insert(name.clone());
                }
            }
        }
        let (lacks_earlier, is_history_incomplete) = self.check_earlier_versions(&value, &(&own | &valid)).await;
        report.missing_earlier.extend(lacks_earlier.then(|| key.key.clone()));
        if report != SyncReport::default() && self.seems_erased(&key.key).await? {
            (report.missing, report.damaged, report.missing_earlier, report.damaged_earlier) = Default::default();
            report.deleted = self.namespace.finish_erase(self.vault, &key.key).await?;
        } else {
            self.report_exposure(&value, own.difference(&valid).cloned().collect(), offered, &mut report).await?;
        }
        Ok(SyncReport { checked: 1, is_history_incomplete, ..report })
    }

    /// [`Self::lacks_earlier_version`], until a read fails. The nodes' archive may be offline, which must not stop a sync.
    async fn check_earlier_versions(&self, value: &Readable, files: &BTreeSet<String>) -> (bool, bool) {
        if !self.has_history_failed.load(Ordering::Relaxed)
            && let Ok(found) = self.lacks_earlier_version(value, files).await
        {
            return found;
        }
        self.has_history_failed.store(true, Ordering::Relaxed);
        (false, true)
    }

    /// Whether `files` lack an earlier version that this organisation could read, and whether that history is pruned. It is
    /// a node's word, which is enough for a warning.
    async fn lacks_earlier_version(&self, value: &Readable, files: &BTreeSet<String>) -> Result<(bool, bool)> {
        let Writer { client, timeout, .. } = &self.namespace.writer;
        let namespace = &self.namespace.namespace;
        let reader = self.namespace.organisation();
        let key = &value.key.key;
        let history = client.kept_history(namespace, key.as_bytes(), *timeout).await?;
        let puts =
            history.versions.iter().filter_map(|it| Some((it.version, decode_hash(key, it.value.as_ref()?).ok()?)));
        // A put may have come after the scan.
        let mut earlier = Vec::from_iter(puts);
        earlier.truncate(earlier.iter().position(|(_, hash)| *hash == value.current).unwrap_or_default());
        // Readers are only ever added, so the last version without a file decides.
        let Some((lost, _)) = earlier.iter().rfind(|(_, hash)| !files.contains(&value.key.file_name(hash, reader)))
        else {
            return Ok((false, history.is_pruned));
        };
        // Each put also writes the access record.
        let records = client.kept_history(namespace, [ACCESS_PREFIX, key].concat().as_bytes(), *timeout).await?;
        let record = records.versions.iter().rfind(|it| it.version <= *lost).and_then(|it| it.value.as_ref());
        let access = record.and_then(|record| Access::decode(key, record).ok());
        Ok((access.is_some_and(|access| access.readers.iter().any(|name| name == reader)), history.is_pruned))
    }

    /// This organisation's valid file of one version, with its opening. `vault` is `None` if its listing lacks the file.
    async fn load(&self, vault: Option<&Vault>, key: &QualifiedKey, hash: &str) -> Result<(Opening, Vec<u8>)> {
        let vault = vault.ok_or_else(|| PrivateError::NotInVault(key.key.clone()))?;
        vault.load(key, hash, self.namespace.organisation(), self.identity).await
    }

    /// Whether a node says that the key was erased after the scan. A proof for every key would be too slow.
    async fn seems_erased(&self, key: &str) -> Result<bool> {
        let Writer { client, timeout, .. } = &self.namespace.writer;
        let namespace = &self.namespace.namespace;
        let record = [ACCESS_PREFIX, key].concat();
        let (entry, _) = client.read_entry(namespace, record.as_bytes(), None, *timeout).await?;
        Ok(entry.is_some_and(|entry| Access::decode(key, &entry.value).is_ok_and(|access| access.erased)))
    }
}
