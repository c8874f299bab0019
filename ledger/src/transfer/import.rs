//! Keeps how an export is verified, and how it becomes a backup.
//!
//! Invariant: there is a backup only where nothing is wrong with the export. Leaves every verdict on blocks to
//! `crate::verify`, and removing what was made in vain to the caller.

use std::fs;
use std::io::Read;
use std::path::Path;

use quipu_crypto::id::{Height, Incarnation};

use crate::backup::{self, BackupError, STORE_DIR};
use crate::block::Block;
use crate::export::{ExportError, Exported, Reader};
use crate::store::{OpenError, Store};
use crate::verify::{
    self, Finding, Kind, Level, Place, Progress, RawBlock, Report, Source, Step, VerifyError, VerifyOptions,
};

/// Verifies an export against the block that its genesis file makes. It has `length` bytes, as far as is known: for the
/// progress only.
///
/// # Errors
/// Where it is no export, the input fails, or as [`verify::run_source`].
pub fn verify(
    (input, length): (impl Read, u64),
    genesis: &Block,
    options: VerifyOptions,
    progress: &mut dyn FnMut(Progress),
) -> Result<Report, VerifyError> {
    let level = options.level;
    match read((input, length), genesis, |blocks| {
        verify::run_source(blocks, genesis, options, progress)
    })? {
        Ok(report) => report,
        Err(finding) => Ok(Report::refused(level, vec![finding])),
    }
}

/// Lets `reader` have the blocks of an export, whatever it wants of them; a finding where they are of another network.
///
/// # Errors
/// Where it is no export, or the input fails.
pub fn read<T>(
    (input, length): (impl Read, u64),
    genesis: &Block,
    reader: impl FnOnce(&mut dyn Source) -> T,
) -> Result<Result<T, Finding>, VerifyError> {
    let mut blocks = match Blocks::begin(input, length, genesis)? {
        Ok(blocks) => blocks,
        Err(finding) => return Ok(Err(finding)),
    };
    let made = reader(&mut blocks);
    blocks.end(made).map(Ok)
}

/// [`verify()`], and makes a backup of the chain in `dir`, an empty folder: `import` stands for the node that made it,
/// and its store is nobody's until a node is made of it. Where something is wrong with the export, there is no
/// manifest, and what lies there is of no use.
///
/// # Errors
/// As [`verify()`], or where the backup cannot be written.
pub fn import(
    (input, length): (impl Read, u64),
    genesis: &Block,
    dir: &Path,
    options: VerifyOptions,
    progress: &mut dyn FnMut(Progress),
) -> Result<Report, VerifyError> {
    let mut blocks = match Blocks::begin(input, length, genesis)? {
        Ok(blocks) => blocks,
        Err(finding) => return Ok(Report::refused(Level::Replay, vec![finding])),
    };
    let made = dir.join("made");
    let into = (made.as_path(), Incarnation::default());
    let report = verify::import(&mut blocks, genesis, into, options, progress)?;
    let report = blocks.end(report)?;
    if report.ok() {
        keep(&made, dir, progress).map_err(VerifyError::Backup)?;
    }
    Ok(report)
}

/// Makes the store in `made` that of the backup in `dir`, without what the database keeps for itself.
fn keep(made: &Path, dir: &Path, progress: &mut dyn FnMut(Progress)) -> Result<(), BackupError> {
    let store = Store::open(made)?;
    store.checkpoint(&dir.join(STORE_DIR)).map_err(OpenError::from)?;
    drop(store);
    fs::remove_dir_all(made).map_err(|source| BackupError::System {
        path: made.to_owned(),
        source,
    })?;
    let step = Step::Files;
    backup::seal(dir, "import", &mut |done, total| {
        progress(Progress { step, done, total });
    })?;
    Ok(())
}

/// The blocks of an export, as verification asks for them.
struct Blocks<R> {
    reader: Reader<R>,
    /// Block 0, until it is asked for.
    first: Option<Result<Exported, ExportError>>,
    length: u64,
    count: u64,
    /// Why nothing more can be read, where that says nothing about the export.
    failed: Option<ExportError>,
}

impl<R: Read> Blocks<R> {
    /// Begins to read; a finding where the export is not of this network.
    fn begin(input: R, length: u64, genesis: &Block) -> Result<Result<Self, Finding>, VerifyError> {
        let mut reader = Reader::begin(input).map_err(VerifyError::Export)?;
        let first = reader.next();
        if let Some(Ok(first)) = &first
            && let Some(finding) = verify::not_of(first.clone().into(), genesis)
        {
            return Ok(Err(finding));
        }
        Ok(Ok(Self {
            reader,
            first,
            length,
            count: 0,
            failed: None,
        }))
    }

    /// What was made of them, unless the input has failed.
    fn end<T>(self, made: T) -> Result<T, VerifyError> {
        self.failed.map_or(Ok(made), |error| Err(VerifyError::Export(error)))
    }
}

impl<R: Read> Source for Blocks<R> {
    fn read(&mut self, height: Height) -> Result<Option<RawBlock>, Finding> {
        let error = match self.first.take().or_else(|| self.reader.next()) {
            None => return Ok(None),
            Some(Ok(exported)) => {
                self.count = self.count.saturating_add(1);
                return Ok(Some(exported.into()));
            }
            Some(Err(error)) => error,
        };
        let kind = match error {
            ExportError::Cut { .. } => Kind::Truncated,
            _ => Kind::DamagedBlock,
        };
        let finding = Finding {
            place: Place::Height(height),
            kind: kind.code(),
            detail: error.to_string(),
        };
        if matches!(error, ExportError::Input(_)) {
            self.failed = Some(error);
        }
        Err(finding)
    }

    /// Who exports goes no further than what is final.
    fn committed(&self) -> Height {
        Height(self.count.saturating_sub(1))
    }

    /// As many as there will be if the others are as long as those that were read.
    fn count(&self) -> u64 {
        let (length, count) = (u128::from(self.length), u128::from(self.count));
        let all = length.saturating_mul(count).checked_div(u128::from(self.reader.read()));
        all.and_then(|all| u64::try_from(all).ok()).unwrap_or(self.count)
    }
}

impl From<Exported> for RawBlock {
    fn from(exported: Exported) -> Self {
        Self {
            header: exported.header,
            hash: Some(exported.id.hash),
            signature: exported.signature,
            body: Some(exported.body),
            certificate: exported.certificate,
        }
    }
}
