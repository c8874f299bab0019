//! The archive check of `doctor`. It only reads, because a test file in a write-once bucket could never be removed.
//! Whether writes succeed, it learns from the running node.

use std::sync::Arc;
use std::time::Duration;

use quipu_archive::{Archive, ArchiveError, Backend};
use quipu_client::KnownNetwork;
use quipu_crypto::id::Height;
use quipu_crypto::key::SecretKey;
use quipu_ledger::store::Store;
use quipu_node::config::{ArchiveConfig, DATA_DIR};
use quipu_node::start::PreparedNode;
use quipu_ring::{RemoteLedger, Ring, RingSettings};
use serde_json::Value;

use super::Diagnosis;
use super::operations::readiness;
use crate::error::CliError;

const CHECK: &str = "archive";
const ADVICE: &str = "see \"When the archive fails\" in docs/archive.md";
/// The longest wait for one answer of the storage.
const TIMEOUT: Duration = Duration::from_secs(10);

/// Returns `None` if the node has no archive.
pub(super) fn run_check(prepared: &PreparedNode, key: &SecretKey, running: bool) -> Option<Diagnosis> {
    let config = prepared.extra.archive.as_ref()?;
    let readiness = running.then(|| readiness(prepared)).flatten();
    if let Some(error) = readiness.as_ref().and_then(archive_warning) {
        return Some(Diagnosis::failed(CHECK, format!("the node reports: {error}"), ADVICE));
    }
    let backend = connect(prepared, config, key);
    let is_empty = config.ring_peers().is_none()
        && backend.as_ref().is_ok_and(|it| matches!(Archive::open(Arc::clone(it)), Err(ArchiveError::NoArchive(_))));
    let last = backend.and_then(|backend| Ok(last_block(prepared, config, backend)?));
    let place = &config.place;
    let caveat = readiness.map_or("; writing was not checked", |_| "");
    Some(match last {
        // A service has an environment of its own.
        Err(error) if error.message.starts_with("no credentials") => {
            let advice = "run `quipu doctor` with the node's environment, or set archive.s3_credentials_file";
            Diagnosis::warning(CHECK, format!("{place} was not checked: {}", error.message), advice)
        }
        Err(error) => Diagnosis::failed(CHECK, error.message, ADVICE),
        // Block 0 is never pruned.
        Ok(last) if !running && pruned_below(prepared) > Some(last.unwrap_or_default().next()) => {
            let text = format!("{place} lacks blocks that this node has pruned");
            Diagnosis::failed(CHECK, text, "mount or restore the archive")
        }
        Ok(Some(last)) => Diagnosis::passed(CHECK, format!("{place} has blocks 0 to {last}{caveat}")),
        Ok(None) if let Some(record) = config.record_of_archive(&prepared.dir).filter(|_| is_empty) => {
            let advice = format!("mount or restore it; if it is lost, delete {} to start a new one", record.display());
            Diagnosis::failed(CHECK, format!("the archive that was at {place} is gone"), &advice)
        }
        Ok(None) => {
            let advice = "nothing if the archive is new; otherwise check archive.place and the mount";
            Diagnosis::warning(CHECK, format!("{place} has no blocks yet"), advice)
        }
    })
}

/// Prepares access to the archive as the node does, but with short time limits.
fn connect(prepared: &PreparedNode, config: &ArchiveConfig, key: &SecretKey) -> Result<Arc<dyn Backend>, CliError> {
    let Some(peers) = config.ring_peers() else {
        let mut config = config.clone();
        for seconds in [&mut config.s3_timeout_seconds, &mut config.directory_timeout_seconds] {
            *seconds = Some(seconds.unwrap_or(u64::MAX).min(TIMEOUT.as_secs()));
        }
        config.s3_retries = Some(2);
        return Ok(config.connect(&prepared.dir)?);
    };
    let network = KnownNetwork::new(prepared.genesis.block()).with_contacts(&prepared.config.contacts);
    let ledger = RemoteLedger::new(network, prepared.genesis.block(), key)?;
    if ledger.refresh().is_err() {
        ledger.mark_outdated();
    }
    Ok(Arc::new(Ring::new(RingSettings {
        network: prepared.genesis.network_id(),
        peers,
        key: key.clone(),
        ledger: Arc::new(ledger),
        scratch: std::env::temp_dir(),
        on_damage: Box::new(|_| ()),
    })?))
}

/// Checks that the archive fits the node and has no gap, and reads its last block.
fn last_block(
    prepared: &PreparedNode,
    config: &ArchiveConfig,
    backend: Arc<dyn Backend>,
) -> Result<Option<Height>, ArchiveError> {
    let opened = match Archive::open(backend) {
        Err(ArchiveError::NoArchive(_)) => return Ok(None),
        opened => opened?,
    };
    let archive = opened.network();
    let blocks = prepared.genesis.network_id();
    if archive != blocks {
        return Err(ArchiveError::OtherNetwork { archive, blocks });
    }
    let length = opened.segment_length();
    if config.segment_blocks.is_some_and(|blocks| blocks != length.get()) {
        return Err(ArchiveError::OtherLength(length));
    }
    let listing = opened.list()?;
    if let Some(gap) = listing.gaps.first() {
        return Err(gap.clone().into());
    }
    listing.last().map(|last| opened.segment(last)?.block(last).map(|_| last)).transpose()
}

/// The height below which a stopped node has pruned. The store check reports a store that does not open.
fn pruned_below(prepared: &PreparedNode) -> Option<Height> {
    let scratch = tempfile::tempdir().ok()?;
    let store = Store::open_read_only(&prepared.dir.join(DATA_DIR), scratch.path()).ok()?;
    Some(store.pruned())
}

fn archive_warning(readiness: &Value) -> Option<&str> {
    let mut warnings = readiness.get("warnings")?.as_array()?.iter();
    let warning = warnings.find(|warning| warning.get("part").is_some_and(|part| part == CHECK))?;
    warning.get("reason")?.as_str()
}
