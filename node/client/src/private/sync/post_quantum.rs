//! The part of a sync that replaces an organisation's X25519 files, once it has published a post-quantum recipient, and
//! finds the files that remain.
//!
//! A file is replaced atomically and read back, and only then are its old versions deleted. So a sync that is killed loses
//! nothing, and the next one finds the rest of the work in the vault itself.
//!
//! Other readers' files are never replaced. If they were, a thief who published a recipient for one of them would be
//! given all its earlier values.

use std::collections::BTreeSet;
use std::sync::Arc;

use quipu_archive::TEMPORARY_PREFIX;

use super::{Readable, SyncReport, SyncRun};
use crate::private::error::Result;
use crate::private::opening::{Opening, QualifiedKey, sha256};
use crate::private::recipient::is_classic_file;

impl SyncRun<'_> {
    /// Makes one of this organisation's valid files post-quantum, if its recipient is. Returns whether it was replaced.
    pub(super) async fn upgrade(&self, key: &QualifiedKey, name: &str, loaded: (Opening, Vec<u8>)) -> Result<bool> {
        if self.hybrid_reader.is_some() && is_classic_file(&loaded.1) {
            self.save(key, name, loaded).await?;
            return Ok(true);
        }
        if self.with_old_versions.contains(name) {
            self.vault.delete_old_versions(name.to_owned(), self.denials).await?;
        }
        Ok(false)
    }

    /// Writes one of this organisation's valid files. With a post-quantum recipient, no X25519 file reaches the vault.
    pub(super) async fn save(&self, key: &QualifiedKey, name: &str, loaded: (Opening, Vec<u8>)) -> Result<()> {
        let (opening, file) = loaded;
        let Some(reader) = &self.hybrid_reader else {
            return self.vault.write(name.to_owned(), file).await;
        };
        if is_classic_file(&file) {
            self.vault.store(key, opening, Arc::clone(reader)).await?;
        } else {
            self.vault.write(name.to_owned(), file).await?;
        }
        self.vault.delete_old_versions(name.to_owned(), self.denials).await
    }

    /// Reports a key as exposed if X25519 still protects a copy of it. `others` are its files other than this
    /// organisation's valid ones, and `offered` are its files in the vault that is copied from. `report` is that of
    /// this key alone.
    pub(super) async fn report_exposure(
        &self,
        value: &Readable,
        others: BTreeSet<String>,
        offered: BTreeSet<String>,
        report: &mut SyncReport,
    ) -> Result<()> {
        let own_name = self.namespace.organisation();
        let own_hash = sha256(own_name);
        // Such a reader's files may be in another vault, and it gets one of every later version.
        report.exposed_by.extend(value.readers.iter().filter(|name| self.classic_readers.contains(*name)).cloned());
        let mut has_classic_file = false;
        if self.hybrid_reader.is_none() {
            report.exposed_by.insert(own_name.to_owned());
        } else {
            for name in others {
                // Only the names of old versions are known, so any of them may be an X25519 file.
                if !self.with_old_versions.contains(&name) && !self.vault.may_be_classic(name.clone()).await? {
                    continue;
                }
                if name.starts_with(TEMPORARY_PREFIX) && name.contains(&own_hash) {
                    self.vault.delete(BTreeSet::from([name]), self.denials).await?;
                    continue;
                }
                has_classic_file = true;
                // An interrupted put can leave a file for an organisation that never became a reader.
                let reader = value.readers.iter().find(|reader| name.contains(&sha256(reader))).cloned();
                report.exposed_by.extend(reader);
            }
            // Re-encrypting a copy does not protect its original.
            for name in offered {
                if let Some(from) = self.from
                    && name.contains(&own_hash)
                    && (self.offered_with_old_versions.contains(&name) || from.may_be_classic(name).await?)
                {
                    report.exposed_by.insert(own_name.to_owned());
                    break;
                }
            }
        }
        if has_classic_file || !report.exposed_by.is_empty() {
            report.exposed.push(value.key.key.clone());
        }
        Ok(())
    }
}
