//! Verification of a backup: first its files against the manifest, then its chain and state like any other copy.
//!
//! The database is opened only if all files match the manifest. The manifest's description of the store is not trusted
//! either, and is compared with the store.

use std::path::Path;

use super::audit_store;
use super::report::{
    AuditFinding, ChainAudit, FindingKind, FindingLocation, VerifyError, VerifyOptions, VerifyPhase, VerifyProgress,
    VerifyReport,
};
use crate::chain::block::Block;
use crate::copies::backup::{self, BackupError, BackupManifest, FileMismatch, MANIFEST_FILE, SETTINGS_FILE, STORE_DIR};
use crate::storage::store::StoreSummary;

/// Verifies the backup in `dir` against the block `genesis`. Compares every file with the manifest and, only if they
/// all match, continues with [`run`](super::run).
///
/// # Errors
/// Like [`run`](super::run), or if a file cannot be read.
pub fn run_backup(
    dir: &Path,
    genesis: &Block,
    options: VerifyOptions,
    progress: &mut dyn FnMut(VerifyProgress),
) -> Result<VerifyReport, VerifyError> {
    Ok(audit_backup(dir, genesis, options, progress)?.report)
}

/// Like [`run_backup()`], and also returns the protocol level.
///
/// # Errors
/// Like [`run_backup()`].
pub fn audit_backup(
    dir: &Path,
    genesis: &Block,
    options: VerifyOptions,
    progress: &mut dyn FnMut(VerifyProgress),
) -> Result<ChainAudit, VerifyError> {
    let manifest = match BackupManifest::read(dir) {
        Ok(manifest) => manifest,
        Err(error @ (BackupError::NoManifest { .. } | BackupError::Manifest { .. })) => {
            return Ok(VerifyReport::refused(options.level, vec![manifest_finding(error.to_string())]).into());
        }
        Err(error) => return Err(VerifyError::Backup(error)),
    };
    let mismatches = manifest.compare(dir, &mut |done, total| {
        progress(VerifyProgress { step: VerifyPhase::Files, done, total });
    });
    let mismatches = mismatches.map_err(VerifyError::Backup)?;
    if !mismatches.is_empty() {
        let findings = mismatches.into_iter().take(options.max_findings);
        let findings = findings.map(|(name, mismatch)| file_finding(name, mismatch)).collect();
        return Ok(VerifyReport::refused(options.level, findings).into());
    }
    let data = dir.join(STORE_DIR);
    let mut audit = audit_store(&data, genesis, options, progress)?;
    match backup::read_settings(dir) {
        Ok(_) => {}
        Err(BackupError::WrongFile { .. }) => {
            let detail = "its content does not match the hash in its first line".to_owned();
            let location = FindingLocation::File(SETTINGS_FILE.to_owned());
            audit.report.findings.push(FindingKind::ChangedFile.at(location, detail));
        }
        Err(error) => return Err(VerifyError::Backup(error)),
    }
    match backup::read_store_summary(&data) {
        Ok(summary) => {
            let differs = differences(&manifest.standing, &summary).into_iter().map(manifest_finding);
            audit.report.findings.extend(differs);
        }
        // `audit_store` has already reported a store that does not open.
        Err(BackupError::Store(error)) if !error.is_environmental() => {}
        Err(error) => return Err(VerifyError::Backup(error)),
    }
    Ok(audit)
}

fn manifest_finding(detail: String) -> AuditFinding {
    FindingKind::WrongManifest.at(FindingLocation::File(MANIFEST_FILE.to_owned()), detail)
}

fn file_finding(name: String, mismatch: FileMismatch) -> AuditFinding {
    let kind = match mismatch {
        FileMismatch::Missing => FindingKind::MissingFile,
        FileMismatch::Unknown => FindingKind::ExtraFile,
        FileMismatch::Length { .. } | FileMismatch::Content => FindingKind::ChangedFile,
    };
    kind.at(FindingLocation::File(name), mismatch.to_string())
}

/// Describes each field in which the manifest (`claimed`) differs from the store (`actual`).
fn differences(claimed: &StoreSummary, actual: &StoreSummary) -> Vec<String> {
    let lines = [
        ("network", claimed.network.to_string(), actual.network.to_string()),
        ("incarnation", claimed.incarnation.to_string(), actual.incarnation.to_string()),
        ("tip", claimed.tip.to_string(), actual.tip.to_string()),
        ("executed", claimed.executed.to_string(), actual.executed.to_string()),
        ("certified", claimed.certified.to_string(), actual.certified.to_string()),
    ];
    let differing = lines.into_iter().filter(|(_, claimed, actual)| claimed != actual);
    differing
        .map(|(line, claimed, actual)| format!("the manifest says '{line} {claimed}', but the store has {actual}"))
        .collect()
}
