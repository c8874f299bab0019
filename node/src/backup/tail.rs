//! Ends a backup at a certified block.
//!
//! While writes continue, the last blocks of a checkpoint have no certificate yet, so `backup verify --certified` would
//! refuse every backup. The node therefore waits for the next certificate, and appends it to the checkpoint's log with the
//! blocks up to it. A node that starts from the backup executes those blocks, as it does after a crash.

use std::path::Path;
use std::thread;
use std::time::{Duration, Instant};

use quipu_crypto::id::Height;
use quipu_ledger::backup::{BackupError, read_store_summary};
use quipu_ledger::certificate::Certificate;
use quipu_ledger::store::{LogChange, OpenError, Store, StoreError, StoreSummary};

/// How long the node waits for the certificate. Without a quorum it gets none.
const CERTIFICATE_TIMEOUT: Duration = Duration::from_secs(3);
const POLL_INTERVAL: Duration = Duration::from_millis(5);
/// The most bytes of blocks that are appended. They are held in memory, and written at once.
const MAX_APPENDED_BYTES: usize = 64 * 1024 * 1024;

/// Why a checkpoint keeps its uncertified blocks.
#[derive(Debug, thiserror::Error)]
enum ExtendError {
    #[error("no certificate came for them within {CERTIFICATE_TIMEOUT:?}")]
    NoCertificate,
    #[error("the leader changed before they were certified")]
    NewLeader,
    #[error("the blocks up to their certificate have more than {MAX_APPENDED_BYTES} bytes")]
    TooLarge,
    #[error(transparent)]
    Read(#[from] BackupError),
    #[error(transparent)]
    Open(#[from] OpenError),
    #[error(transparent)]
    Store(#[from] StoreError),
}

/// Extends the checkpoint of `store` in `data` to a certified block, if it needs that. The extension is one atomic write,
/// so after a failure the checkpoint is still a sound backup.
pub(super) fn extend_to_certificate(store: &Store, data: &Path) {
    if let Err(error) = extend(store, data) {
        tracing::warn!(%error, "the backup's last blocks may have no certificate");
    }
}

fn extend(store: &Store, data: &Path) -> Result<(), ExtendError> {
    let summary = read_store_summary(data)?;
    if !has_uncertified_transactions(store, &summary)? {
        return Ok(());
    }
    let certificate = await_certificate(store, summary.tip.height)?;
    // The checkpoint's last blocks need not have been committed.
    if store.block_id(summary.tip.height)? != Some(summary.tip) {
        return Err(ExtendError::NewLeader);
    }
    let mut changes = Vec::new();
    let mut room = MAX_APPENDED_BYTES;
    for height in summary.tip.height.next().get()..=certificate.height.get() {
        // A log must have no block of a later term than its vote.
        let block = store.block(Height(height))?.filter(|block| block.header().term == summary.tip.term);
        let block = block.ok_or(ExtendError::NewLeader)?;
        room = room.checked_sub(block.body_bytes().len()).ok_or(ExtendError::TooLarge)?;
        changes.push(LogChange::Append(block));
    }
    changes.extend([LogChange::CommitHint(certificate.height), LogChange::Certify(certificate)]);
    let checkpoint = Store::open(data)?;
    checkpoint.write_log(&changes, true)?;
    Ok(checkpoint.close()?)
}

fn has_uncertified_transactions(store: &Store, checkpoint: &StoreSummary) -> Result<bool, StoreError> {
    // A network without certificates has none at all.
    if checkpoint.certified == Height::ZERO {
        return Ok(false);
    }
    for height in checkpoint.certified.next().get()..=checkpoint.tip.height.get() {
        if store.header(Height(height))?.is_some_and(|header| header.has_transactions()) {
            return Ok(true);
        }
    }
    Ok(false)
}

/// Waits for the first certificate of an executed block at or above `first`. The newest one would not do: a checkpoint
/// on another disk takes minutes, in which the chain goes on.
fn await_certificate(store: &Store, first: Height) -> Result<Certificate, ExtendError> {
    let started = Instant::now();
    while started.elapsed() < CERTIFICATE_TIMEOUT {
        let executed = store.view()?.height();
        for height in (first.get()..=executed.get()).map(Height) {
            if let Some(certificate) = store.certificate(height)?
                && store.block_id(height)?.is_some_and(|id| id.hash == certificate.hash)
            {
                return Ok(certificate);
            }
        }
        thread::sleep(POLL_INTERVAL);
    }
    Err(ExtendError::NoCertificate)
}
