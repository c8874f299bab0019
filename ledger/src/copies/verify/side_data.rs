//! Checks of the data that a copy stores in addition to its blocks: certificates, and derived records.
//!
//! A stored certificate is verified against the headers and memberships that have already passed validation.

use quipu_crypto::id::Height;

use super::driver::Audit;
use super::raw_store::RawStore;
use super::records::{self, DERIVED, Findings};
use super::report::{AuditFinding, FindingKind, FindingLocation, Level, VerifyError, VerifyPhase, VerifyProgress};
use super::{checksums, partial, replay};
use crate::chain::block::ExecutionCommitment;
use crate::chain::certificate::{self, Certificate};
use crate::chain::rules::Ancestors;
use crate::encoding::codec;
use crate::encoding::limits::MAX_CERTIFICATE_BYTES;
use crate::storage::store::Store;
use crate::storage::store::schema::{Family, decode_height_key, height_key, meta};

/// The executed height that the copy claims, or `None` if it has no derived records.
pub(super) fn executed_height(copy: &RawStore) -> Option<Height> {
    let stored = copy.get(Family::Meta, meta::EXECUTED).ok().flatten();
    if let Some(executed) = stored.as_ref().and_then(|bytes| codec::decode::<ExecutionCommitment>(bytes, 256).ok()) {
        return Some(executed.height);
    }
    if stored.is_none() && records::has_no_derived_records(copy) {
        return None;
    }
    // The later comparison reports the bad record. Infer the height from the results instead.
    Some(last_height(copy, Family::Results))
}

/// The greatest height key in `family`, or 0 if there is none or it cannot be read.
pub(super) fn last_height(copy: &RawStore, family: Family) -> Height {
    let last = copy.last_key(family);
    last.and_then(|key| decode_height_key(&key).ok()).unwrap_or_default()
}

impl Audit<'_> {
    /// Compares the copy's derived records with the replay, which must be at the copy's executed height.
    pub(super) fn compare_records(&mut self) -> Result<(), VerifyError> {
        let (Some(copy), Some(replayed)) = (self.copy, &self.replay) else {
            return Ok(());
        };
        let dir = replayed.store.dir().with_file_name("whole");
        let replay = &replayed.store;
        let expected = replayed.checksums();
        records::compare_meta(copy, replay, &mut self.record_findings)?;
        (self.progress)(VerifyProgress {
            step: VerifyPhase::Records,
            done: 0,
            total: u64::try_from(DERIVED.len()).unwrap_or(u64::MAX),
        });
        let max = self.options.max_findings;
        let compare_exactly = |replay: &Store, family| {
            let mut findings = Findings::new(max);
            records::compare(copy, family, || replay.records(family), &mut findings).map(|()| findings)
        };
        // `None` marks a checksum mismatch, which needs a second, fully stored replay to find the wrong record.
        let compared = self.threads.map(DERIVED.to_vec(), |family| {
            match expected.filter(|expected| expected.checksum(family).is_some()) {
                Some(expected) => checksums::checksum_matches(copy, replay, expected, family)
                    .map(|agrees| agrees.then(|| Findings::new(max))),
                None => compare_exactly(replay, family).map(Some),
            }
        });
        let mut full_replay = None;
        for (family, findings) in DERIVED.into_iter().zip(compared) {
            if let Some(findings) = findings? {
                self.record_findings.append(findings);
                continue;
            }
            let full_replay = match &mut full_replay {
                Some(full_replay) => full_replay,
                None => {
                    full_replay.insert(checksums::replay_storing_all(copy, &dir, self.tip.id().height, self.progress)?)
                }
            };
            let findings = compare_exactly(&full_replay.store, family)?;
            if findings.is_empty() && max > 0 {
                let what = format!("{} did not match the chain at first, but matches on a second read", family.name());
                return Err(VerifyError::Changed(what));
            }
            self.record_findings.append(findings);
        }
        // Close the store before removing it.
        if full_replay.take().is_some() {
            replay::remove(&dir)?;
        }
        Ok(())
    }

    /// Runs the checks that do not depend on the replay.
    pub(super) fn check_side_data(&mut self) -> Result<(), VerifyError> {
        let Some(copy) = self.copy else { return Ok(()) };
        records::check_meta(copy, self.tip.network(), &mut self.record_findings);
        if self.chain_findings.is_empty() {
            let note = self.upgrades.check_records(copy, &mut self.record_findings);
            self.report.unchecked.extend(note);
        }
        // At the `headers` level, the newest certificates were verified with the headers.
        if self.options.level != Level::Headers {
            self.verify_certificates(copy);
        }
        self.report_uncertified();
        if self.options.level == Level::Replay && self.replay.is_none() && self.chain_findings.is_empty() {
            let note = partial::check_state(copy, &self.ancestors, &self.tip, &mut self.record_findings)?;
            self.report.unchecked.extend(note);
        }
        self.report.committed = self.committed();
        Ok(())
    }

    /// Reports the blocks that no certificate covers, and that only their proposer's signature vouches for.
    pub(super) fn report_uncertified(&mut self) {
        if self.tip.membership().parameters.certificates {
            let first = self.report.certified.map_or(Height::ZERO, Height::next);
            let above = (first.get()..=self.report.height.get()).map(Height);
            let has_transactions = |height: &Height| {
                let found = self.ancestors.header(*height);
                found.is_some_and(|(_, header)| header.has_transactions())
            };
            self.report.on_trust = u64::try_from(above.filter(has_transactions).count()).unwrap_or(u64::MAX);
        }
        if let Some(last_without_body) =
            self.last_without_body.filter(|last_without_body| self.report.certified < Some(*last_without_body))
        {
            let note =
                partial::report_not_certified(last_without_body, self.tip.membership(), &mut self.record_findings);
            self.report.unchecked.extend(note);
        }
    }

    /// The last final block, as proven by a certificate or claimed by the source.
    pub(super) fn committed(&self) -> Height {
        let claimed = self.source.committed().min(self.report.height);
        claimed.max(self.report.certified.unwrap_or_default())
    }

    /// Verifies the stored certificates of all validated blocks.
    fn verify_certificates(&mut self, copy: &RawStore) {
        let Ok(mut stored) = copy.cursor(Family::Certificates) else {
            return;
        };
        loop {
            let result = match stored.item() {
                Ok(Some((key, value))) => self.verify_certificate(key, value),
                Ok(None) => return,
                Err(_) => return self.report_unreadable_certificate(copy),
            };
            if let Some(finding) = result {
                self.record_findings.push(finding);
            }
            stored.advance();
        }
    }

    /// Reports the first height whose certificate cannot be read.
    fn report_unreadable_certificate(&mut self, copy: &RawStore) {
        let readable = |height: u64| copy.get(Family::Certificates, &height_key(Height(height)));
        let first =
            (0..=self.report.height.get()).find_map(|height| readable(height).err().map(|error| (height, error)));
        let finding = match first {
            Some((height, error)) => FindingKind::DamagedDatabase
                .at_height(Height(height), format!("its certificate cannot be read: {error}")),
            None => FindingKind::DamagedDatabase.at(FindingLocation::Copy, "certificates cannot be read"),
        };
        self.record_findings.push(finding);
    }

    fn verify_certificate(&mut self, key: &[u8], value: &[u8]) -> Option<AuditFinding> {
        let unknown = || FindingLocation::Key(format!("certificates/{}", key.escape_ascii()));
        let Ok(height) = decode_height_key(key) else {
            return Some(FindingKind::WrongCertificate.at(unknown(), "its key is not a height"));
        };
        if height > self.report.height {
            // The block is missing or was not reached, which `BlockSource::beyond` or another finding reports.
            return None;
        }
        let invalid = |reason: String| {
            Some(FindingKind::WrongCertificate.at_height(height, format!("its certificate: {reason}")))
        };
        let certificate: Certificate = match codec::decode(value, MAX_CERTIFICATE_BYTES) {
            Ok(certificate) => certificate,
            Err(error) => return invalid(error.to_string()),
        };
        let Some((_, header)) = self.ancestors.header(height) else {
            return invalid("the header cannot be read".to_owned());
        };
        let Some(membership) = self.ancestors.membership(header.membership) else {
            return invalid("the membership cannot be read".to_owned());
        };
        if let Err(cause) = certificate::verify(&certificate, &header, &membership) {
            return invalid(cause.to_string());
        }
        self.report.certified = self.report.certified.max(Some(height));
        None
    }
}
