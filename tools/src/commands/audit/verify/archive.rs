//! Runs the verifier over an archive, for `verify` and `import`.
//!
//! Damage is a finding in the report. Storage that cannot be reached is an error, because it proves nothing.

use std::sync::Arc;

use quipu_archive::{Archive, ArchiveError, ArchiveSource, Backend};
use quipu_crypto::id::Height;
use quipu_ledger::block::Block;
use quipu_ledger::verify::{self, AuditFinding, BlockSource, ChainAudit, Level, VerifyError, VerifyReport};

use crate::error::CliError;

/// Calls `verifier`, which works at `level`, with the archive's blocks, and completes its report.
pub(crate) fn audit(
    backend: &Arc<dyn Backend>,
    genesis: &Block,
    level: Level,
    verifier: impl FnOnce(&mut dyn BlockSource) -> Result<ChainAudit, VerifyError>,
) -> Result<ChainAudit, CliError> {
    let refused = |finding| Ok(VerifyReport::refused(level, vec![finding]).into());
    let archive = match Archive::open(Arc::clone(backend)) {
        Err(ArchiveError::Damaged(finding)) => return refused(finding),
        opened => opened?,
    };
    if let Some(finding) = check_network(&archive, genesis) {
        return refused(finding);
    }
    let mut blocks = ArchiveSource::new(&archive)?;
    let mut audit = verifier(&mut blocks)?;
    blocks.finish(&mut audit.report)?;
    Ok(audit)
}

/// Returns a finding if the archive belongs to another network than `genesis`. If its block 0 cannot be read, the
/// verifier reports that instead.
pub(super) fn check_network(archive: &Archive, genesis: &Block) -> Option<AuditFinding> {
    if archive.network() == genesis.header().network {
        return None;
    }
    let first = ArchiveSource::new(archive).ok()?.read(Height::ZERO).ok()??;
    verify::check_genesis_network(first, genesis)
}
