//! Verification of an export, and its conversion into a backup.
//!
//! A backup is created only if the export verifies. After a failure, the caller must remove the partial output.

use std::fs;
use std::io::Read;
use std::path::Path;

use quipu_crypto::id::{Height, Incarnation};

use super::export::{ExportSource, ExportSourceError};
use crate::chain::block::Block;
use crate::copies::backup::{self, BackupError, STORE_DIR};
use crate::copies::export::{ExportError, ExportReader, ExportedBlock};
use crate::copies::verify::{
    self, AuditFinding, BlockSource, ChainAudit, FindingKind, FindingLocation, Level, RawBlock, ScratchDir,
    VerifyError, VerifyOptions, VerifyPhase, VerifyProgress, VerifyReport,
};
use crate::storage::store::{OpenError, Store};

/// Verifies an export against the genesis block. `length` is the input's size in bytes, or 0 if unknown, and is used
/// only to report progress.
///
/// # Errors
/// If the input is not an export or cannot be read, or if [`verify::run_source`] fails.
pub fn verify(
    export: (impl Read, u64),
    genesis: &Block,
    options: VerifyOptions,
    progress: &mut dyn FnMut(VerifyProgress),
) -> Result<VerifyReport, VerifyError> {
    Ok(audit_export(export, genesis, options, progress)?.report)
}

/// Like [`verify()`], and also returns the protocol level.
///
/// # Errors
/// Like [`verify()`].
pub fn audit_export(
    (input, length): (impl Read, u64),
    genesis: &Block,
    options: VerifyOptions,
    progress: &mut dyn FnMut(VerifyProgress),
) -> Result<ChainAudit, VerifyError> {
    let level = options.level;
    match read((input, length), genesis, |blocks| verify::audit_blocks(blocks, genesis, options, progress))? {
        Ok(audit) => audit,
        Err(finding) => Ok(VerifyReport::refused(level, vec![finding]).into()),
    }
}

/// Calls `reader` with the export's blocks as a [`BlockSource`]. Returns a finding instead if the export belongs to
/// another network.
///
/// # Errors
/// If the input is not an export or cannot be read.
pub fn read<T>(
    (input, length): (impl Read, u64),
    genesis: &Block,
    reader: impl FnOnce(&mut dyn BlockSource) -> T,
) -> Result<Result<T, AuditFinding>, VerifyError> {
    let mut blocks = match ExportBlockSource::begin(input, length, genesis)? {
        Ok(blocks) => blocks,
        Err(finding) => return Ok(Err(finding)),
    };
    let output = reader(&mut blocks);
    blocks.finish(output).map(Ok)
}

/// Verifies an export like [`verify()`], and builds a backup from it in the empty directory `dir`.
///
/// The manifest gives `import` as the node name, and the store belongs to no node until it is restored. If verification
/// fails, no manifest is written and the caller should discard `dir`.
///
/// # Errors
/// The errors of [`verify()`], or if the backup cannot be written.
pub fn import(
    export: (impl Read, u64),
    genesis: &Block,
    dir: &Path,
    options: VerifyOptions,
    progress: &mut dyn FnMut(VerifyProgress),
) -> Result<VerifyReport, VerifyError> {
    Ok(audit_import(export, genesis, dir, options, progress)?.report)
}

/// Like [`import()`], and also returns the protocol level.
///
/// # Errors
/// Like [`import()`].
pub fn audit_import(
    (input, length): (impl Read, u64),
    genesis: &Block,
    dir: &Path,
    options: VerifyOptions,
    progress: &mut dyn FnMut(VerifyProgress),
) -> Result<ChainAudit, VerifyError> {
    let mut blocks = match ExportBlockSource::begin(input, length, genesis)? {
        Ok(blocks) => blocks,
        Err(finding) => return Ok(VerifyReport::refused(Level::Replay, vec![finding]).into()),
    };
    let audit = import_blocks(&mut blocks, genesis, dir, options, progress)?;
    blocks.finish(audit)
}

/// Like [`audit_import()`], for any source of whole blocks. A source that fails must return a finding, so that no backup
/// is written.
///
/// # Errors
/// The errors of [`verify::run_source`], or if the backup cannot be written.
pub fn import_blocks(
    blocks: &mut dyn BlockSource,
    genesis: &Block,
    dir: &Path,
    options: VerifyOptions,
    progress: &mut dyn FnMut(VerifyProgress),
) -> Result<ChainAudit, VerifyError> {
    let staging = dir.join("made");
    let audit = verify::audit_into(blocks, genesis, &staging, Incarnation::default(), options, progress)?;
    if audit.report.ok() {
        write_backup(&staging, dir, progress).map_err(VerifyError::Backup)?;
    }
    Ok(audit)
}

/// Verifies an export and executes it in a temporary store, which then has the outcomes that an export lacks. Without
/// `genesis`, the export's own block 0 is trusted. Returns the first finding instead if the export is invalid.
///
/// # Errors
/// The errors of [`verify()`], or if the temporary store cannot be opened.
pub fn replay(
    (input, length): (impl Read, u64),
    genesis: Option<&Block>,
    progress: &mut dyn FnMut(VerifyProgress),
) -> Result<Result<ExportSource, AuditFinding>, ExportSourceError> {
    let scratch = ScratchDir::open(None).map_err(ExportSourceError::Scratch)?;
    let store = scratch.path().join("made");
    let execute = || {
        let mut blocks = ExportBlockSource::open(input, length)?;
        let genesis = match blocks.genesis(genesis) {
            Ok(genesis) => genesis,
            Err(finding) => return blocks.finish(Some(finding)),
        };
        let audit = verify::audit_into(
            &mut blocks,
            &genesis,
            &store,
            Incarnation::default(),
            VerifyOptions::default(),
            progress,
        )?;
        blocks.finish(audit.report.findings.into_iter().next())
    };
    if let Some(finding) = execute().map_err(ExportSourceError::Place)? {
        return Ok(Err(finding));
    }
    let mut source = ExportSource::open_executed(&store)?;
    source.temporary = Some(scratch);
    Ok(Ok(source))
}

/// Turns the store in `staging` into the backup in `dir`. A checkpoint is used to leave out RocksDB's working files.
fn write_backup(staging: &Path, dir: &Path, progress: &mut dyn FnMut(VerifyProgress)) -> Result<(), BackupError> {
    let store = Store::open(staging)?;
    store.checkpoint(&dir.join(STORE_DIR)).map_err(OpenError::from)?;
    drop(store);
    fs::remove_dir_all(staging).map_err(|source| BackupError::System { path: staging.to_owned(), source })?;
    let step = VerifyPhase::Files;
    backup::seal(dir, "import", &mut |done, total| {
        progress(VerifyProgress { step, done, total });
    })?;
    Ok(())
}

/// An adapter that supplies an export's blocks to the verifier.
struct ExportBlockSource<R> {
    reader: ExportReader<R>,
    /// The genesis block, read ahead to check the network.
    first: Option<Result<ExportedBlock, ExportError>>,
    length: u64,
    count: u64,
    /// An I/O error of the input. It is reported as an error, not as a finding about the export.
    input_error: Option<ExportError>,
}

impl<R: Read> ExportBlockSource<R> {
    /// Starts reading. Returns a finding if the export belongs to another network.
    fn begin(input: R, length: u64, genesis: &Block) -> Result<Result<Self, AuditFinding>, VerifyError> {
        let mut blocks = Self::open(input, length)?;
        Ok(blocks.genesis(Some(genesis)).map(|_| blocks))
    }

    fn open(input: R, length: u64) -> Result<Self, VerifyError> {
        let mut reader = ExportReader::begin(input).map_err(VerifyError::Export)?;
        Ok(Self { first: reader.next(), reader, length, count: 0, input_error: None })
    }

    /// The block 0 to verify against: `given` unless the export belongs to another network, or else the export's own.
    fn genesis(&mut self, given: Option<&Block>) -> Result<Block, AuditFinding> {
        let damaged = |detail: String| FindingKind::DamagedBlock.at_height(Height::ZERO, detail);
        match (self.first.as_ref().and_then(|first| first.as_ref().ok()).cloned(), given) {
            (first, Some(given)) => first
                .and_then(|first| verify::check_genesis_network(first.into(), given))
                .map_or_else(|| Ok(given.clone()), Err),
            (Some(first), None) => {
                Block::from_parts(first.header, first.signature, first.body).map_err(|error| damaged(error.to_string()))
            }
            (None, None) => {
                self.read(Height::ZERO)?;
                Err(damaged("the export has no blocks".to_owned()))
            }
        }
    }

    /// Returns `output`, unless the input failed with an I/O error.
    fn finish<T>(self, output: T) -> Result<T, VerifyError> {
        self.input_error.map_or(Ok(output), |error| Err(VerifyError::Export(error)))
    }
}

impl<R: Read> BlockSource for ExportBlockSource<R> {
    fn read(&mut self, height: Height) -> Result<Option<RawBlock>, AuditFinding> {
        let error = match self.first.take().or_else(|| self.reader.next()) {
            None => return Ok(None),
            Some(Ok(exported)) => {
                self.count = self.count.saturating_add(1);
                return Ok(Some(exported.into()));
            }
            Some(Err(error)) => error,
        };
        let kind = match error {
            ExportError::Cut { .. } => FindingKind::Truncated,
            _ => FindingKind::DamagedBlock,
        };
        let finding =
            AuditFinding { place: FindingLocation::Height(height), kind: kind.code(), detail: error.to_string() };
        if matches!(error, ExportError::Input(_)) {
            self.input_error = Some(error);
        }
        Err(finding)
    }

    /// An export contains only committed blocks.
    fn committed(&self) -> Height {
        Height(self.count.saturating_sub(1))
    }

    /// Estimates the total number of blocks from the average size of those read so far.
    fn count(&self) -> u64 {
        let length = u128::from(self.length);
        let count = u128::from(self.count);
        let all = length.saturating_mul(count).checked_div(u128::from(self.reader.read()));
        all.and_then(|all| u64::try_from(all).ok()).unwrap_or(self.count)
    }
}

impl From<ExportedBlock> for RawBlock {
    fn from(exported: ExportedBlock) -> Self {
        Self {
            header: exported.header,
            hash: Some(exported.id.hash),
            signature: exported.signature,
            body: Some(exported.body),
            certificate: exported.certificate,
        }
    }
}
