//! Putting, sharing and erasing a value.
//!
//! A put writes its files before its transaction, so a hash in the chain always has them. A share and an erasure change
//! the chain first, so the vault never gives or destroys more than the chain says.

use std::sync::Arc;

use futures_util::future::try_join_all;
use quipu_crypto::id::Height;
use quipu_crypto::random;
use quipu_ledger::display::{quote_word, short_list};
use quipu_ledger::operation::{Condition, Operation};
use quipu_ledger::result::Reason;

use super::error::{PrivateError, Result};
use super::opening::{HASH_PREFIX, Opening, sha256};
use super::recipient::Recipient;
use super::records::{ACCESS_PREFIX, READER_PREFIX, decode_hash};
use super::{Access, Identity, MAX_VALUE_BYTES, PrivateNamespace, Vault};
use crate::protocol::Rejection;
use crate::{Applied, ClientError, FailureCheck, ReadError, WriteError, Writer};

/// A put whose files are in the vault, and whose transaction has yet to be sent.
#[derive(Clone, Debug)]
#[non_exhaustive]
pub struct PreparedPut {
    /// The whole transaction. It holds no secret. If one of its conditions fails, prepare the put again.
    pub operations: Vec<Operation>,
    /// What the chain will hold: `sha256:` and the hash of the opening.
    pub hash: String,
    /// The owner and readers after the put.
    pub access: Access,
    /// The readers whose files are not post-quantum, because they have an X25519 recipient.
    pub exposed_by: Vec<String>,
    /// The readers in `access` that get no file of this version, because they have no usable recipient.
    pub left_out: Vec<String>,
    /// What the user should know about those two lists, safe to print.
    pub warnings: Vec<String>,
}

/// The result of [`PrivateNamespace::put`].
#[derive(Clone, Debug)]
#[non_exhaustive]
pub struct Stored {
    /// The transaction.
    pub applied: Applied,
    /// What the chain holds: `sha256:` and the hash of the opening.
    pub hash: String,
    /// The owner and readers after the put.
    pub access: Access,
    /// As [`PreparedPut::exposed_by`].
    pub exposed_by: Vec<String>,
    /// As [`PreparedPut::left_out`].
    pub left_out: Vec<String>,
    /// As [`PreparedPut::warnings`].
    pub warnings: Vec<String>,
}

/// The result of [`PrivateNamespace::share`].
#[derive(Clone, Debug)]
#[non_exhaustive]
pub struct Shared {
    /// The transaction, or `None` if the organisation was a reader already.
    pub applied: Option<Applied>,
    /// The owner and readers afterwards.
    pub access: Access,
    /// The organisation, if its files are not post-quantum, because it has an X25519 recipient.
    pub exposed_by: Vec<String>,
    /// What the user should know about that, safe to print.
    pub warnings: Vec<String>,
}

/// The result of [`PrivateNamespace::erase`].
#[derive(Clone, Debug)]
#[non_exhaustive]
pub struct Erased {
    /// The transaction, or `None` if the key was erased already.
    pub applied: Option<Applied>,
    /// The number of files that were deleted.
    pub deleted: usize,
}

impl PrivateNamespace {
    /// Stores a new version. `readers` are organisations, and are added to the owner and the key's earlier readers.
    /// An earlier reader that has left the network or withdrawn its recipient gets no file, so it cannot block the key;
    /// see [`Stored::left_out`].
    /// The files are deleted if the transaction is not signed, provably fails, or reaches neither a node nor a journal.
    /// After other errors they stay until the erasure.
    ///
    /// # Errors
    /// Mainly [`PrivateError::NotOwner`], `Erased`, `NoRecipient` and `Conflict`.
    pub async fn put(
        &self,
        vault: &Vault,
        identity: &Identity,
        key: &str,
        value: &[u8],
        readers: &[String],
    ) -> Result<Stored> {
        let put = self.prepare_put(vault, identity, key, value, readers).await?;
        let Writer { client, timeout, .. } = &self.writer;
        let applied = Box::pin(self.writer.apply(&put.operations)).await;
        let has_no_effect = match &applied {
            Err(WriteError::Failed { id, .. } | WriteError::RuleFailed { id, .. }) => {
                client.check_failure(*id, *timeout).await == FailureCheck::Failed
            }
            Err(WriteError::Signer(_) | WriteError::Unsigned(_) | WriteError::Rules(_)) => true,
            // No node has got the transaction, but the caller could still send it from a journal.
            Err(WriteError::Request(ReadError::Client(error))) if self.writer.journal.is_none() => {
                matches!(error, ClientError::Unreachable { .. }) || error.signer_error().is_some()
            }
            // This includes a rejection, because the node has the transaction and could still pass it on.
            _ => false,
        };
        if has_no_effect {
            self.discard_put(vault, key, &put.hash).await?;
        }
        let applied = applied.map_err(|error| write_error(key, error));
        let applied = self.clean_up(vault, key, applied).await?;
        let PreparedPut { hash, access, exposed_by, left_out, warnings, .. } = put;
        Ok(Stored { applied, hash, access, exposed_by, left_out, warnings })
    }

    /// The first half of [`Self::put`], for a caller that signs and sends the transaction itself. If that fails, call
    /// [`Self::discard_put`] and [`Self::finish_put`].
    ///
    /// # Errors
    /// As [`Self::put`].
    pub async fn prepare_put(
        &self,
        vault: &Vault,
        identity: &Identity,
        key: &str,
        value: &[u8],
        readers: &[String],
    ) -> Result<PreparedPut> {
        if value.len() > MAX_VALUE_BYTES {
            return Err(PrivateError::Invalid("a private value has at most 64 MiB".into()));
        }
        let (mut access, unchanged) = self.live_access(vault, key).await?;
        for reader in readers {
            access.add_reader(reader)?;
        }
        let names = Vec::from_iter(access.readers.iter().filter(|name| self.is_in_network(name)));
        let reads = Vec::from_iter(names.iter().map(|name| self.reader_record(name)));
        let records = try_join_all(reads).await?;
        let mut recipients = Vec::new();
        let mut conditions = Vec::new();
        for (name, (record, recipient)) in names.into_iter().zip(records) {
            // An invalid record gets no condition, because it could fill the transaction.
            if let Some(recipient) = recipient {
                recipients.push((name.clone(), recipient));
                conditions.push(self.unchanged(READER_PREFIX, name, record));
            } else if record.is_none() {
                conditions.push(self.unchanged(READER_PREFIX, name, None));
            }
        }
        for required in [&access.owner].into_iter().chain(readers) {
            let reader = recipients.iter().find(|(name, _)| name == required);
            self.check_reader(reader.ok_or_else(|| PrivateError::NoRecipient(required.clone()))?, identity)?;
        }
        let exposed_by = classic_readers(&recipients);
        let mut left_out = access.readers.clone();
        left_out.retain(|reader| recipients.iter().all(|(name, _)| name != reader));
        let warnings = exposure_warning(identity, &exposed_by).into_iter().chain(left_out_warning(&left_out)).collect();
        let salt = random::bytes().map_err(|error| WriteError::Unsigned(error.to_string()))?;
        let qualified = self.qualify(key)?;
        let opening = Opening::new(&qualified, salt, value);
        let stored = vault.store(&qualified, opening.clone(), recipients).await;
        if stored.is_err() {
            let hash = HASH_PREFIX.to_owned() + &sha256(&*opening.bytes);
            let _best_effort = self.discard_put(vault, key, &hash).await;
        }
        let hash = HASH_PREFIX.to_owned() + &self.clean_up(vault, key, stored).await?;
        let record = self.put_operation(ACCESS_PREFIX, key, access.encode());
        let mut operations = vec![unchanged, record, self.put_operation("", key, hash.as_str())];
        operations.extend(conditions);
        Ok(PreparedPut { operations, hash, access, exposed_by, left_out, warnings })
    }

    /// Deletes the files of the prepared put with this hash. They may be for a replaced recipient, or of a key that
    /// another organisation has taken. Call it only if the transaction was never sent or has
    /// [provably failed](crate::Client::check_failure), because it would otherwise destroy the value.
    ///
    /// # Errors
    /// If the vault fails.
    pub async fn discard_put(&self, vault: &Vault, key: &str, hash: &str) -> Result<()> {
        let prefix = self.qualify(key)?.file_prefix();
        let hash = decode_hash(key, hash.as_bytes())?;
        vault.purge(format!("{prefix}.{hash}")).await.map(drop)
    }

    /// Deletes the key's files if it is erased, because a concurrent erasure may have missed those of a put. It is safe
    /// after any outcome.
    ///
    /// # Errors
    /// [`PrivateError::Erased`] once those files are deleted, or as [`Self::finish_erase`].
    pub async fn finish_put(&self, vault: &Vault, key: &str) -> Result<()> {
        match self.finish_erase(vault, key).await {
            Err(PrivateError::Conflict(_)) => Ok(()),
            deleted => deleted.and(Err(PrivateError::Erased(key.into()))),
        }
    }

    /// Adds a reader permanently, and writes its file of the current version. For an existing reader it writes the file
    /// again, which replaces one that is lost, damaged or for an old key.
    ///
    /// # Errors
    /// As [`Self::put`] and [`Self::get`].
    pub async fn share(&self, vault: &Vault, identity: &Identity, key: &str, with: &str) -> Result<Shared> {
        self.share_versions(vault, identity, key, with, &[]).await
    }

    /// Like [`Self::share`], and also writes the reader's files of the versions after the blocks `earlier`.
    ///
    /// # Errors
    /// As [`Self::share`].
    pub async fn share_versions(
        &self,
        vault: &Vault,
        identity: &Identity,
        key: &str,
        with: &str,
        earlier: &[Height],
    ) -> Result<Shared> {
        let versions = Vec::from_iter(earlier.iter().copied().map(Some).chain([None]));
        let (mut access, unchanged) = self.live_access(vault, key).await?;
        let reader = self.reader(with).await?;
        let mut applied = None;
        self.check_reader(&reader, identity)?;
        if access.add_reader(with)? {
            // A reader cannot be taken back, so first make sure that there are values to give it.
            for at in &versions {
                self.get(vault, identity, key, *at).await?;
            }
            let record = self.put_operation(ACCESS_PREFIX, key, access.encode());
            let recipient = self.unchanged(READER_PREFIX, with, Some(reader.1.text().into()));
            applied = Some(self.apply(key, &[unchanged, record, recipient]).await?);
        }
        // A put may have come just before the transaction. Every later one includes the new reader.
        let store = async {
            let readers: Arc<[_]> = Arc::new([reader]);
            for at in versions {
                let opening = self.get(vault, identity, key, at).await?.opening;
                vault.store(&self.qualify(key)?, opening, Arc::clone(&readers)).await?;
            }
            let exposed_by = classic_readers(&readers);
            let warnings = Vec::from_iter(exposure_warning(identity, &exposed_by));
            Ok(Shared { applied, access, exposed_by, warnings })
        };
        let stored = Box::pin(store).await;
        self.finish_put(vault, key).await?;
        stored
    }

    /// Marks the key as erased permanently, and deletes all its files from `vault`. Other vaults follow when they
    /// [sync](Self::sync). A bucket with versioning loses every version of those files.
    ///
    /// # Errors
    /// Mainly [`PrivateError::NotOwner`] and `Conflict`, and as [`Self::check_erase`]. After any error, files may remain.
    pub async fn erase(&self, vault: &Vault, key: &str) -> Result<Erased> {
        let operations = self.prepare_erase(key).await?;
        self.check_erase(vault, key).await?;
        let applied = match operations.as_slice() {
            [] => None,
            operations => Some(self.apply(key, operations).await?),
        };
        let deleted = self.finish_erase(vault, key).await?;
        // A prefix in S3 vanishes with its last object, so an empty one is a mistake only in the first erasure.
        if deleted == 0 && applied.is_some() {
            vault.require_existing().await?;
        }
        Ok(Erased { applied, deleted })
    }

    /// Checks that there is something to erase: a record in the chain, or the files of a put that never arrived. The
    /// erasure of a mistyped key would otherwise look like that of the intended one.
    ///
    /// # Errors
    /// [`PrivateError::NotFound`], or if a read or the vault fails.
    pub async fn check_erase(&self, vault: &Vault, key: &str) -> Result<()> {
        let prefix = self.qualify(key)?.file_prefix();
        if self.access(key).await?.is_none() && !vault.has_files(prefix).await? {
            return Err(PrivateError::NotFound(key.into()));
        }
        Ok(())
    }

    /// The transaction of [`Self::erase`], or no operations if the key is erased already. Call [`Self::check_erase`]
    /// before sending it, and in both cases [`Self::finish_erase`] afterwards.
    ///
    /// # Errors
    /// As [`Self::erase`].
    pub async fn prepare_erase(&self, key: &str) -> Result<Vec<Operation>> {
        let (access, unchanged) = self.own_access(key).await?;
        let mut operations = vec![unchanged];
        if !access.erased {
            operations.push(self.put_operation(ACCESS_PREFIX, key, Access { erased: true, ..access }.encode()));
        } else if self.record("", key).await?.is_none() {
            return Ok(Vec::new());
        }
        let namespace = self.namespace.clone();
        let key = key.into();
        operations.push(Operation::Delete { namespace, key });
        Ok(operations)
    }

    /// Deletes the files of a key that the chain shows as erased, and returns their number.
    ///
    /// # Errors
    /// [`PrivateError::Conflict`] if the key is not erased, or if a read or the vault fails, or the vault is missing.
    pub async fn finish_erase(&self, vault: &Vault, key: &str) -> Result<usize> {
        let qualified = self.qualify(key)?;
        if !self.access(key).await?.is_some_and(|access| access.erased) {
            return Err(PrivateError::Conflict(key.into()));
        }
        self.check().await?;
        vault.require_directory().await?;
        vault.purge(qualified.file_prefix()).await
    }

    /// The access record of a key that this member may change, or a new one, and the condition that it is still so.
    async fn own_access(&self, key: &str) -> Result<(Access, Operation)> {
        self.qualify(key)?;
        self.check().await?;
        let record = self.record(ACCESS_PREFIX, key).await?;
        let owner = self.organisation();
        let access = match &record {
            Some(record) => Access::decode(key, record)?,
            None => Access { owner: owner.into(), readers: vec![owner.into()], erased: false },
        };
        if access.owner != owner {
            return Err(PrivateError::NotOwner(access.owner));
        }
        // Otherwise a put would leave files that its sender cannot erase.
        if !self.membership.may_write(&self.member, &self.namespace) {
            let operation = 0;
            let namespace = self.namespace.clone();
            return Err(WriteError::from(Rejection::NotPermitted { operation, namespace }).into());
        }
        Ok((access, self.unchanged(ACCESS_PREFIX, key, record)))
    }

    /// Like [`Self::own_access`], but refuses an erased key, after deleting what an interrupted call has left of it.
    async fn live_access(&self, vault: &Vault, key: &str) -> Result<(Access, Operation)> {
        let (access, unchanged) = self.own_access(key).await?;
        if access.erased {
            vault.purge(self.qualify(key)?.file_prefix()).await?;
            return Err(PrivateError::Erased(key.into()));
        }
        Ok((access, unchanged))
    }

    /// Runs [`Self::finish_put`] if a concurrent erasure may have caused `result`.
    async fn clean_up<T>(&self, vault: &Vault, key: &str, result: Result<T>) -> Result<T> {
        if let Err(PrivateError::Conflict(_) | PrivateError::Vault(..)) = result {
            self.finish_put(vault, key).await?;
        }
        result
    }

    pub(super) async fn apply(&self, key: &str, operations: &[Operation]) -> Result<Applied> {
        let applied = Box::pin(self.writer.apply(operations)).await;
        applied.map_err(|error| write_error(key, error))
    }

    pub(super) fn put_operation(&self, prefix: &str, name: &str, value: impl Into<Vec<u8>>) -> Operation {
        let namespace = self.namespace.clone();
        let key = [prefix, name].concat().into();
        let value = value.into();
        Operation::Put { namespace, key, value }
    }

    /// Compares values and not versions, so that concurrent puts with the same readers do not conflict.
    pub(super) fn unchanged(&self, prefix: &str, name: &str, record: Option<Vec<u8>>) -> Operation {
        Operation::Require {
            namespace: self.namespace.clone(),
            key: [prefix, name].concat().into(),
            condition: record.map_or(Condition::Absent, Condition::Value),
        }
    }
}

fn classic_readers(readers: &[(String, Recipient)]) -> Vec<String> {
    readers.iter().filter(|(_, recipient)| !recipient.is_post_quantum()).map(|(name, _)| name.clone()).collect()
}

fn write_error(key: &str, error: WriteError) -> PrivateError {
    match error {
        WriteError::Failed { reason: Reason::RequirementFailed { .. }, detail: None, .. } => {
            PrivateError::Conflict(key.into())
        }
        error => error.into(),
    }
}

/// An organisation with a post-quantum key expects its values to be safe, but each reader's key decides that too.
fn exposure_warning(identity: &Identity, readers: &[String]) -> Option<String> {
    (identity.is_post_quantum() && !readers.is_empty()).then(|| {
        format!(
            "the files for {} use X25519, so a quantum computer could read this value; each such reader should run \
             `quipu private init --post-quantum`, and then `sync`",
            short_list(readers, ", ", |name| quote_word(name))
        )
    })
}

fn left_out_warning(readers: &[String]) -> Option<String> {
    (!readers.is_empty()).then(|| {
        format!(
            "this version has no file for {}: a reader needs to be in the network and to have a recipient; once it has run \
             `quipu private init`, give it the version with `quipu private share`",
            short_list(readers, ", ", |name| quote_word(name))
        )
    })
}
