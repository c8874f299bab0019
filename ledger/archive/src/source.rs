//! An archive as a source of blocks for the ledger's verifier.

use quipu_crypto::hash::Hash;
use quipu_crypto::id::Height;
use quipu_ledger::verify::{AuditFinding, BlockSource, FindingKind, PackedBlock, RawBlock, VerifyReport};

use crate::archive::Archive;
use crate::error::{ArchiveError, at_block};
use crate::reader::{ArchiveReader, SegmentReader};

/// Feeds an archive to the verifier. The report is complete only after [`Self::finish`].
pub struct ArchiveSource {
    reader: ArchiveReader,
    /// The last block under a valid seal with a certificate.
    certified: Option<Height>,
    /// A failure that says nothing about the archive's validity. The verifier knows only findings, so it is kept here.
    failure: Option<ArchiveError>,
}

impl ArchiveSource {
    /// Starts at block 0.
    ///
    /// # Errors
    /// If the storage fails.
    pub fn new(archive: &Archive) -> Result<Self, ArchiveError> {
        Ok(Self { reader: ArchiveReader::new(archive, Height::ZERO)?, certified: None, failure: None })
    }

    /// Ends the reading without a report.
    ///
    /// # Errors
    /// If the storage failed or this program is too old. The finding that ended the reading is then meaningless.
    pub fn close(self) -> Result<(), ArchiveError> {
        self.failure.map_or(Ok(()), Err)
    }

    /// Adds to `report` what the seals prove.
    ///
    /// # Errors
    /// Like [`Self::close`].
    pub fn finish(self, report: &mut VerifyReport) -> Result<(), ArchiveError> {
        if self.certified == Some(report.height) {
            report.certified = self.certified;
            report.committed = report.height;
            report.on_trust = 0;
        }
        self.close()
    }
}

impl BlockSource for ArchiveSource {
    fn read(&mut self, height: Height) -> Result<Option<RawBlock>, AuditFinding> {
        let packed = self.read_packed(height)?;
        packed.map(|packed| packed.unpack(height)).transpose()
    }

    fn read_packed(&mut self, height: Height) -> Result<Option<PackedBlock>, AuditFinding> {
        let recorded = match self.reader.next_block() {
            Ok(Some(recorded)) => recorded,
            Ok(None) => return Ok(None),
            Err(ArchiveError::Damaged(finding)) => return Err(finding),
            Err(error) => {
                let finding = at_block(FindingKind::Truncated, height, &error);
                self.failure = Some(error);
                return Err(finding);
            }
        };
        let certificate = self.reader.current().and_then(SegmentReader::certificate);
        self.certified = certificate.map(|_| height).or(self.certified);
        let own_certificate = certificate.filter(|found| found.height == height).cloned();
        Ok(Some(PackedBlock::Decoded(recorded.block().clone(), own_certificate)))
    }

    fn count(&self) -> u64 {
        self.reader.listing().last().map_or(0, |last| last.next().get())
    }

    fn committed(&self) -> Height {
        self.reader.listing().last().unwrap_or_default()
    }

    fn recorded_results(&self) -> Option<(Height, Hash)> {
        let context = self.reader.current()?.context()?;
        Some((context.height(), context.results_chain()))
    }

    fn beyond(&mut self, _: Height) -> Vec<AuditFinding> {
        self.reader.listing().strays.clone()
    }
}
