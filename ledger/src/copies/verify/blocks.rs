//! The block source for a copy, and the batch of validated blocks that await execution.
//!
//! Blocks are read in order of height. If the copy's column families disagree about a block or about the end of the
//! chain, that is a finding.

use quipu_crypto::id::Height;

use super::partial::AbsentBodies;
use super::raw_store::{RawCursor, RawStore, RecordReadError};
use super::records;
use super::report::{AuditFinding, FindingKind, Level};
use super::side_data::{executed_height, last_height};
use super::source::{BlockSource, PackedBlock, RawBlock, is_transaction_record};
use crate::chain::block::Block;
use crate::chain::certificate::Certificate;
use crate::storage::store::schema::{Family, height_key, meta};

/// Reads a copy's blocks from the first to the last.
pub(super) struct StoredBlocks<'c> {
    copy: &'c RawStore,
    headers: RawCursor<'c>,
    /// `None` at the `headers` level, which looks up only the few bodies of opening and membership blocks.
    bodies: Option<RawCursor<'c>>,
    /// Only at the `headers` level, where certificates are read together with the headers.
    certificates: Option<RawCursor<'c>>,
    absent: AbsentBodies,
    count: u64,
}

impl<'c> StoredBlocks<'c> {
    /// Bodies in the ranges `absent` may be missing without a finding.
    pub(super) fn new(copy: &'c RawStore, level: Level, absent: AbsentBodies) -> Result<Self, RecordReadError> {
        let (bodies, certificates) = match level {
            Level::Headers => (None, Some(copy.cursor(Family::Certificates)?)),
            Level::Bodies | Level::Replay => (Some(copy.cursor(Family::Bodies)?), None),
        };
        Ok(Self {
            copy,
            headers: copy.cursor(Family::Headers)?,
            bodies,
            certificates,
            absent,
            count: last_height(copy, Family::Headers).next().get(),
        })
    }

    /// Returns a finding if there are headers or bodies above the missing block `end`.
    fn check_no_later_blocks(&self, end: Height) -> Option<AuditFinding> {
        for (cursor, what) in [(Some(&self.headers), "headers"), (self.bodies.as_ref(), "bodies")] {
            match cursor.map_or(Ok(None), RawCursor::item) {
                Ok(None) => {}
                Ok(Some(_)) => {
                    let detail = format!("it is missing, but there are {what} of later blocks");
                    return Some(FindingKind::Truncated.at_height(end, detail));
                }
                Err(error) => return Some(read_finding(error, end, Family::Headers)),
            }
        }
        None
    }
}

impl BlockSource for StoredBlocks<'_> {
    fn read(&mut self, height: Height) -> Result<Option<RawBlock>, AuditFinding> {
        let packed = self.read_packed(height)?;
        packed.map(|packed| packed.unpack(height)).transpose()
    }

    fn read_packed(&mut self, height: Height) -> Result<Option<PackedBlock>, AuditFinding> {
        let key = height_key(height);
        let to_finding = |family| move |error| read_finding(error, height, family);
        let header = self.headers.take(&key).map_err(to_finding(Family::Headers))?;
        let body = self.bodies.as_mut().map(|bodies| bodies.take(&key)).transpose();
        let mut body = body.map_err(to_finding(Family::Bodies))?.flatten();
        let missing = |what| Err(FindingKind::Truncated.at_height(height, what));
        let header = match (header, &body) {
            (None, None) => return Ok(None),
            (None, Some(_)) => return missing("its header is missing, but its body is there"),
            (Some(header), _) => header,
        };
        let mut certificate = None;
        let mut needs_body = true;
        if let Some(certificates) = &mut self.certificates {
            certificate = certificates.take(&key).ok().flatten();
            needs_body = !is_transaction_record(&header);
            if needs_body {
                let found = self.copy.get(Family::Bodies, &key);
                body = found.map_err(to_finding(Family::Bodies))?;
            }
        }
        if needs_body && body.is_none() && !self.absent.covers(height) {
            return missing("its body is missing, but its header is there");
        }
        Ok(Some(PackedBlock::Record { header, body, certificate }))
    }

    fn count(&self) -> u64 {
        self.count
    }

    fn committed(&self) -> Height {
        let hint = records::height_in_meta(self.copy, meta::COMMIT).unwrap_or_default();
        hint.max(executed_height(self.copy).unwrap_or_default())
    }

    fn beyond(&mut self, end: Height) -> Vec<AuditFinding> {
        let mut findings = Vec::new();
        if let Some(text) = self.copy.wal_corruption() {
            let detail = format!("the copy ends before this block, and the database is damaged: {text}");
            findings.push(FindingKind::DamagedDatabase.at_height(end, detail));
        }
        findings.extend(self.check_no_later_blocks(end));
        let hint = records::height_in_meta(self.copy, meta::COMMIT).unwrap_or_default();
        let executed = executed_height(self.copy).unwrap_or_default();
        let claims = [
            (executed, "claims to have executed"),
            (hint, "claims to have committed"),
            (last_height(self.copy, Family::Certificates), "has a certificate of"),
        ];
        for (claimed, what) in claims.into_iter().filter(|(claimed, _)| *claimed >= end) {
            let tip = end.previous().unwrap_or_default();
            let detail = format!("it is missing: the copy ends at block {tip}, but {what} block {claimed}");
            findings.push(FindingKind::Truncated.at_height(end, detail));
        }
        findings
    }
}

fn read_finding(error: RecordReadError, height: Height, family: Family) -> AuditFinding {
    match error {
        RecordReadError::Database(text) => {
            let detail = format!("it cannot be read from {}: {text}", family.name());
            FindingKind::DamagedDatabase.at_height(height, detail)
        }
        RecordReadError::UnexpectedKey(key) => {
            let key = format!("{}/{}", family.name(), key.escape_ascii());
            FindingKind::ExtraRecord.at_key(key, "the key is not a valid height")
        }
    }
}

/// Validated blocks that have not been executed yet.
#[derive(Default)]
pub(super) struct ValidatedBatch {
    pub(super) blocks: Vec<Block>,
    /// The verified certificates of these blocks.
    pub(super) certificates: Vec<Certificate>,
}
