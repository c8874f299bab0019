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

/// How long the node waits for the certificate. Without a quorum it gets none, and the backup keeps its tail.
const CERTIFICATE_TIMEOUT: Duration = Duration::from_secs(3);
const POLL_INTERVAL: Duration = Duration::from_millis(5);

/// Extends the checkpoint of `store` in `data` to a certified block, if it needs that and the network makes one.
pub(super) fn extend_to_certificate(store: &Store, data: &Path) -> Result<(), BackupError> {
    let checkpoint = read_store_summary(data)?;
    let extend = || -> Result<(), OpenError> {
        if has_uncertified_transactions(store, &checkpoint)?
            && let Some(certificate) = await_certificate(store, checkpoint.tip.height)?
            // The checkpoint's last blocks need not have been committed.
            && store.block_id(checkpoint.tip.height)? == Some(checkpoint.tip)
        {
            append(store, &Store::open(data)?, certificate)?;
        }
        Ok(())
    };
    Ok(extend()?)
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

/// Waits for the certificate of a block at or above `height`, and until the node has executed that block.
fn await_certificate(store: &Store, height: Height) -> Result<Option<Certificate>, StoreError> {
    let started = Instant::now();
    let mut first: Option<Certificate> = None;
    while started.elapsed() < CERTIFICATE_TIMEOUT {
        // The newest certificate may stay ahead of the execution, so the first one that suffices is kept.
        first = first.or(store.newest_certificate()?.filter(|newest| newest.height >= height));
        let executed = store.view()?.height();
        if let Some(certificate) = first.take_if(|first| first.height <= executed) {
            let is_of_chain = store.block_id(certificate.height)?.is_some_and(|id| id.hash == certificate.hash);
            return Ok(is_of_chain.then_some(certificate));
        }
        thread::sleep(POLL_INTERVAL);
    }
    Ok(None)
}

/// Copies the blocks up to `certificate` from `store` to `checkpoint`, and closes that.
fn append(store: &Store, checkpoint: &Store, certificate: Certificate) -> Result<(), StoreError> {
    let term = checkpoint.vote()?.term;
    let mut changes = Vec::new();
    for height in checkpoint.tip().height.next().get()..=certificate.height.get() {
        match store.block(Height(height))? {
            // A log must have no block of a later term than its vote.
            Some(block) if block.header().term <= term => changes.push(LogChange::Append(block)),
            _ => return checkpoint.close(),
        }
    }
    changes.extend([LogChange::CommitHint(certificate.height), LogChange::Certify(certificate)]);
    checkpoint.write_log(&changes, true)?;
    checkpoint.close()
}
