//! The main verification loop, which validates, executes and compares blocks in order from block 0.
//!
//! The first invalid block ends the loop, so nothing is verified on top of it. A block's signatures are checked before
//! it is executed. The progress of an earlier run counts only if its last block is part of this chain.

use quipu_crypto::hash::Hash;
use quipu_crypto::id::{BlockId, Height};

use super::ancestors::VerifiedAncestors;
use super::blocks::ValidatedBatch;
use super::deferred_signatures::DeferredSignatures;
use super::observer::{BlockObserver, ObservedBlock};
use super::pipeline::{BlockPipeline, PreparedBlock};
use super::raw_store::RawStore;
use super::records::Findings;
use super::replay::Replay;
use super::report::{
    AuditFinding, ChainAudit, FindingKind, FindingLocation, Level, VerifyError, VerifyOptions, VerifyPhase,
    VerifyProgress, VerifyReport,
};
use super::scratch::SavedProgress;
use super::snapshot::SnapshotCheck;
use super::source::{BlockSource, DecodedBlock};
use super::threads::VerifyPool;
use super::upgrades::UpgradeTracker;
use super::{network_mismatch, partial, scratch_io_error};
use crate::applications::shard::ShardRecord;
use crate::chain::block::{Block, BlockKind, Header};
use crate::chain::certificate::{self, Certificate};
use crate::chain::rules::{Ancestors, ChainTip};
use crate::chain::system::system_key;
use crate::storage::store::schema::Family;

/// Progress is saved every this many pipeline jobs, which is a few seconds of work, and more often at the start.
const SAVE_INTERVAL_JOBS: u32 = 64;

/// The state of one verification run.
pub(super) struct Audit<'a> {
    pub(super) threads: VerifyPool,
    pub(super) source: &'a mut dyn BlockSource,
    /// The copy that the blocks come from, if the source has stored records too.
    pub(super) copy: Option<&'a RawStore>,
    pub(super) options: VerifyOptions,
    pub(super) progress: &'a mut dyn FnMut(VerifyProgress),
    observer: Option<BlockObserver<'a>>,
    /// The last block that passed validation.
    pub(super) tip: ChainTip,
    pub(super) ancestors: VerifiedAncestors,
    pub(super) upgrades: UpgradeTracker,
    pub(super) batch: ValidatedBatch,
    pub(super) deferred_signatures: DeferredSignatures,
    /// `None` if transactions are not executed.
    pub(super) replay: Option<Replay>,
    /// The block up to which an earlier run has verified the chain, or block 0.
    pub(super) saved_progress: SavedProgress,
    /// The number of finished jobs.
    pub(super) jobs: u32,
    pub(super) chain_findings: Findings,
    pub(super) record_findings: Findings,
    pub(super) report: VerifyReport,
    /// The copy's executed height, at which its records are compared with the replay. `None` if the copy never executed
    /// anything, or crashed before its first flush.
    pub(super) executed_height: Option<Height>,
    /// The last block whose body is absent and might hold election votes. Only a certificate can vouch for it.
    pub(super) last_without_body: Option<Height>,
    /// The signed snapshot to check against the replay, if any.
    pub(super) snapshot_check: Option<SnapshotCheck>,
}

impl<'a> Audit<'a> {
    pub(super) fn new(
        source: &'a mut dyn BlockSource,
        tip: ChainTip,
        ancestors: VerifiedAncestors,
        options: VerifyOptions,
        progress: &'a mut dyn FnMut(VerifyProgress),
    ) -> Result<Self, VerifyError> {
        Ok(Self {
            threads: VerifyPool::new()?,
            source,
            copy: None,
            progress,
            observer: None,
            upgrades: UpgradeTracker::new(&tip),
            tip,
            ancestors,
            batch: ValidatedBatch::default(),
            deferred_signatures: DeferredSignatures::default(),
            replay: None,
            saved_progress: SavedProgress::default(),
            jobs: 0,
            chain_findings: Findings::new(options.max_findings),
            record_findings: Findings::new(options.max_findings),
            report: VerifyReport::empty(options.level),
            executed_height: None,
            last_without_body: None,
            snapshot_check: None,
            options,
        })
    }

    pub(super) fn observed_by<'o>(mut self, observer: Option<BlockObserver<'o>>) -> Self
    where
        'o: 'a,
    {
        if let Some(observer) = observer {
            self.observer = Some(observer);
        }
        self
    }

    /// Verifies the blocks from block 0 to the last one, or to the first invalid one.
    pub(super) fn verify_blocks(&mut self) -> Result<(), VerifyError> {
        self.resume()?;
        if !self.check_genesis()? {
            return Ok(());
        }
        let mut pipeline = BlockPipeline::new(self.options.level, self.saved_progress.height, self.threads.clone());
        while let Some(job) = pipeline.next(self.source, &self.tip)? {
            for prepared in job.prepared {
                if !self.accept(prepared)? {
                    return Ok(());
                }
                if self.tip.id().height == self.saved_progress.height && self.tip.id().hash != self.saved_progress.hash
                {
                    return Err(self.scratch_mismatch_error());
                }
                self.check_snapshot()?;
                if Some(self.tip.id().height) == self.executed_height {
                    self.execute_batch()?;
                    self.compare_records()?;
                }
            }
            self.execute_batch()?;
            if self.deferred_signatures.is_full() && !self.check_deferred_signatures() {
                return Ok(());
            }
            self.save_progress(false)?;
        }
        if !self.check_deferred_signatures() {
            return Ok(());
        }
        match pipeline.end() {
            (_, Some(finding)) => self.end_at(finding),
            _ if self.tip.id().height < self.saved_progress.height => return Err(self.scratch_mismatch_error()),
            (end, None) => self.check_end(end),
        }
        self.save_progress(true)
    }

    /// Loads the progress that an earlier run has saved in the scratch directory.
    fn resume(&mut self) -> Result<(), VerifyError> {
        let scratch = self.options.scratch.as_deref();
        let saved = scratch.and_then(|dir| SavedProgress::read(dir, self.options.level));
        let executed = self.replay.as_ref().map(|replay| replay.saved_progress);
        self.saved_progress = match self.options.level {
            Level::Replay => executed,
            Level::Headers | Level::Bodies => saved,
        }
        .unwrap_or_default();
        self.report.resumed = self.saved_progress.height;
        let genesis = self.tip.id().hash;
        if self.saved_progress.height == Height::ZERO && ![Hash::ZERO, genesis].contains(&self.saved_progress.hash) {
            return Err(self.scratch_mismatch_error());
        }
        Ok(())
    }

    /// Counts a finished job, and saves progress if that is due or `at_end` is set.
    fn save_progress(&mut self, at_end: bool) -> Result<(), VerifyError> {
        self.jobs = self.jobs.saturating_add(1);
        let due = at_end || self.jobs.is_power_of_two() || self.jobs.is_multiple_of(SAVE_INTERVAL_JOBS);
        let has_advanced = self.tip.id().height > self.saved_progress.height;
        let Some(scratch) = self.options.scratch.as_deref().filter(|_| due && has_advanced) else {
            return Ok(());
        };
        if let Some(replay) = &mut self.replay {
            return replay.flush();
        }
        if self.options.level == Level::Replay || !self.deferred_signatures.is_empty() {
            return Ok(());
        }
        let BlockId { height, hash, .. } = self.tip.id();
        let checked = SavedProgress { height, hash };
        checked.write(scratch, self.options.level).map_err(scratch_io_error)
    }

    fn scratch_mismatch_error(&self) -> VerifyError {
        VerifyError::OtherScratch {
            dir: self.options.scratch.clone().unwrap_or_default(),
            height: self.saved_progress.height,
            hash: self.saved_progress.hash,
        }
    }

    /// Ends the verification because the next block is invalid.
    fn end_at(&mut self, finding: AuditFinding) {
        self.chain_findings.push(finding);
        if self.tip.id().height < self.saved_progress.height {
            let text = "signatures below the first finding: they were skipped because an earlier verification had \
                 checked a valid chain up to a later block";
            self.report.unchecked.push(text.to_owned());
        }
    }

    /// Checks that block 0 is the given genesis block. Returns whether to continue.
    fn check_genesis(&mut self) -> Result<bool, VerifyError> {
        let found = self.source.read(Height::ZERO);
        let mismatch = match found.and_then(|found| found.map(|raw| raw.decode_at(Height::ZERO)).transpose()) {
            Ok(Some(DecodedBlock::Header { .. })) | Ok(None) => {
                Some(FindingKind::Truncated.at_height(Height::ZERO, "it is missing"))
            }
            Ok(Some(DecodedBlock::Whole(block))) if block.hash() != self.tip.id().hash => {
                let damaged =
                    || FindingKind::DamagedBlock.at_height(Height::ZERO, "it does not match the genesis file");
                Some(network_mismatch(&block, &self.tip).unwrap_or_else(damaged))
            }
            Ok(Some(DecodedBlock::Whole(block))) if block.signature().is_some() => Some(
                FindingKind::DamagedBlock.at_height(Height::ZERO, "it has a signature, but block 0 must not be signed"),
            ),
            Ok(Some(DecodedBlock::Whole(_))) => None,
            Err(finding) => Some(finding),
        };
        if let Some(finding) = mismatch {
            self.chain_findings.push(finding);
            return Ok(false);
        }
        self.report.tip = self.tip.id().hash;
        self.check_expected_block(self.tip.id());
        if self.executed_height == Some(Height::ZERO) {
            self.compare_records()?;
        }
        Ok(true)
    }

    /// Validates the next block and makes it the tip. Returns whether to continue.
    fn accept(&mut self, prepared: Result<PreparedBlock, AuditFinding>) -> Result<bool, VerifyError> {
        let (certificate, tip) = match prepared.and_then(|prepared| self.validate(prepared)) {
            Ok(valid) => valid,
            Err(finding) => return self.stop_at_invalid_block(finding).map(|()| false),
        };
        let block = self.batch.blocks.last().filter(|block| block.id() == tip.id());
        if let Err(upgrade_needed) = self.upgrades.advance(&tip, block, self.copy) {
            return self.stop_at_upgrade(&tip, upgrade_needed).map(|()| false);
        }
        self.tip = tip;
        self.ancestors.extend(&self.tip).map_err(scratch_io_error)?;
        self.check_expected_block(self.tip.id());
        if let Some(certificate) = certificate {
            self.on_certificate(certificate);
        }
        match self.check_stored_commitment(self.tip.header()) {
            Some(finding) => self.stop_at_invalid_block(finding).map(|()| false),
            None => Ok(true),
        }
    }

    /// Compares a header's execution commitment with the results of a copy that cannot be replayed.
    fn check_stored_commitment(&self, header: &Header) -> Option<AuditFinding> {
        let partial = self.options.level == Level::Replay && self.replay.is_none();
        partial::check_commitment(self.copy.filter(|_| partial)?, header)
    }

    /// Completes the checks of the blocks before an invalid one, and reports it.
    fn stop_at_invalid_block(&mut self, finding: AuditFinding) -> Result<(), VerifyError> {
        self.execute_batch()?;
        self.check_deferred_signatures();
        self.end_at(finding);
        Ok(())
    }

    /// Completes the checks up to the header of `next`, whose block has an upgrade that this program does not
    /// implement. Fails with `upgrade_needed` only if there are no findings.
    fn stop_at_upgrade(&mut self, next: &ChainTip, upgrade_needed: VerifyError) -> Result<(), VerifyError> {
        self.batch.blocks.pop_if(|block| block.id() == next.id());
        self.execute_batch()?;
        let finding = match &mut self.replay {
            Some(replay) => replay.check_commitment(next.header()),
            None => self.check_stored_commitment(next.header()),
        };
        if let Some(finding) = finding {
            self.chain_findings.push(finding);
        }
        self.check_expected_block(next.id());
        self.check_deferred_signatures();
        // With a chain finding, the copy's records are not compared with a chain that was only read in part.
        let record_findings = std::mem::replace(&mut self.record_findings, Findings::new(self.options.max_findings));
        self.chain_findings.append(record_findings);
        if self.chain_findings.is_empty() {
            return Err(upgrade_needed);
        }
        let note = format!("blocks from {}: {upgrade_needed}", next.id().height);
        self.report.unchecked.push(note);
        Ok(())
    }

    /// Checks a block against the chain rules. The pipeline has already checked most signatures.
    fn validate(&mut self, prepared: PreparedBlock) -> Result<(Option<Certificate>, ChainTip), AuditFinding> {
        let height = self.tip.id().height.next();
        let to_finding = |error| AuditFinding::from_rule_violation(height, &error);
        let is_signature_checked = prepared.signed_under == Some(self.tip.membership_height());
        let tip = match prepared.decoded {
            DecodedBlock::Whole(block) => {
                let tip = match is_signature_checked {
                    true => self.tip.check_except_signature(&block, &self.ancestors),
                    false => self.tip.check_with_ancestors(&block, &self.ancestors),
                };
                let tip = tip.map_err(to_finding)?;
                if let Some(finding) = prepared.invalid_transaction {
                    return Err(finding);
                }
                self.batch.blocks.push(block);
                tip
            }
            DecodedBlock::Header { .. } if self.replay.is_some() => {
                return Err(FindingKind::Truncated.at_height(height, "its body is missing, but its header is there"));
            }
            DecodedBlock::Header { header, hash, signature } => {
                let tip = self.tip.check_header(&header, hash).map_err(to_finding)?;
                let is_opening = header.kind == BlockKind::Opening;
                if is_opening || self.options.level != Level::Headers {
                    self.last_without_body = Some(height);
                }
                let is_checked = self.options.level == Level::Headers && height <= self.saved_progress.height;
                if !is_signature_checked && !is_checked {
                    let deferred = &mut self.deferred_signatures;
                    deferred.push(tip.membership(), &header, hash, signature).map_err(to_finding)?;
                }
                tip
            }
        };
        Ok((prepared.certificate, tip))
    }

    /// Verifies a certificate of the tip or, at the `headers` level, defers that.
    fn on_certificate(&mut self, certificate: Certificate) {
        let header = self.tip.header();
        let membership = self.tip.membership();
        if self.options.level == Level::Headers {
            return self.deferred_signatures.set_certificate(certificate, header, membership);
        }
        match certificate::verify(&certificate, header, membership) {
            Ok(()) => {
                self.report.certified = self.report.certified.max(Some(header.height));
                self.batch.certificates.push(certificate);
            }
            Err(error) => {
                let detail = format!("its certificate: {error}");
                self.record_findings.push(FindingKind::WrongCertificate.at_height(header.height, detail));
            }
        }
    }

    /// Executes the blocks validated since the last call, and updates the report and the progress.
    pub(super) fn execute_batch(&mut self) -> Result<(), VerifyError> {
        let ValidatedBatch { blocks, certificates } = std::mem::take(&mut self.batch);
        let partial = self.copy.filter(|_| self.options.level == Level::Replay);
        let findings: Vec<AuditFinding> = match (&mut self.replay, partial) {
            (Some(replay), copy) => {
                let upgraded_copy = copy.filter(|_| self.upgrades.is_involved());
                replay.execute(&blocks, &certificates, upgraded_copy)?
            }
            (None, Some(copy)) => blocks.iter().filter_map(|block| partial::check_results(copy, block)).collect(),
            (None, None) => Vec::new(),
        };
        findings.into_iter().for_each(|finding| self.chain_findings.push(finding));
        self.observe(&blocks, partial)?;
        self.report.add_blocks(&blocks);
        self.report.height = self.tip.id().height;
        self.report.tip = self.tip.id().hash;
        let done = self.report.height.next().get();
        (self.progress)(VerifyProgress { step: VerifyPhase::Blocks, done, total: self.source.count().max(done) });
        Ok(())
    }

    /// Passes the blocks of the last batch to the observer. Without a replay, the outcomes are those in `partial`.
    fn observe(&mut self, blocks: &[Block], partial: Option<&RawStore>) -> Result<(), VerifyError> {
        let Some(observer) = &mut self.observer else {
            return Ok(());
        };
        for block in blocks {
            let height = block.header().height;
            let (results, details) = match &self.replay {
                Some(replay) => (replay.results(height)?, replay.batch_details.get(&height)),
                None => (partial.and_then(|copy| partial::checked_results(copy, height)), None),
            };
            observer(ObservedBlock {
                block,
                outcomes: &results.map(|results| results.outcomes).unwrap_or_default(),
                details: details.map_or(&[], |it| &it.details),
                rules: details.map_or(&[], |it| &it.rules),
            });
        }
        Ok(())
    }

    /// Checks the deferred signatures of headers. Returns whether all proposer signatures were valid.
    fn check_deferred_signatures(&mut self) -> bool {
        let (certified, findings) = self.deferred_signatures.verify(&self.threads);
        self.report.certified = self.report.certified.max(certified);
        let mut all_valid = true;
        for finding in findings {
            let invalid_height = finding.height().filter(|_| finding.kind != FindingKind::WrongCertificate.code());
            if let Some(last) = invalid_height.and_then(Height::previous) {
                all_valid = false;
                let hash = self.ancestors.header(last).map(|(hash, _)| hash);
                self.report.height = last;
                self.report.tip = hash.unwrap_or_default();
            }
            self.chain_findings.push(finding);
        }
        all_valid
    }

    /// Reports a finding if `tip` is at the expected block's height but has another hash.
    fn check_expected_block(&mut self, tip: BlockId) {
        let expected = self.options.expect.filter(|expect| expect.0 == tip.height);
        if let Some((height, expected)) = expected.filter(|expect| expect.1 != tip.hash) {
            let detail = format!("block {expected} was expected, the copy has {}", tip.hash);
            self.chain_findings.push(FindingKind::UnexpectedBlock.at_height(height, detail));
        }
    }

    /// Checks the end of the chain. `height` is one above the tip.
    fn check_end(&mut self, height: Height) {
        for finding in self.source.beyond(height) {
            self.chain_findings.push(finding);
        }
        let tip = self.tip.id().height;
        if let Some((expected, _)) = self.options.expect.filter(|expect| expect.0 > tip) {
            let detail = format!("the copy ends at block {tip}, but block {expected} was expected");
            self.chain_findings.push(FindingKind::Cut.at_height(height, detail));
        }
    }

    pub(super) fn finish(mut self) -> Result<ChainAudit, VerifyError> {
        self.ancestors.check().map_err(scratch_io_error)?;
        // Report corruption that was seen when opening the copy, even if no read ran into it.
        let no_findings = self.chain_findings.is_empty() && self.record_findings.is_empty();
        let corruption = self.copy.and_then(|copy| copy.open_error.as_ref());
        if let Some(text) = corruption.filter(|_| no_findings) {
            let detail = format!("the database is damaged: {text}");
            self.chain_findings.push(FindingKind::DamagedDatabase.at(FindingLocation::Copy, detail));
        }
        self.chain_findings.append(self.record_findings);
        self.report.unchecked.extend(self.options.level.unchecked_note().map(str::to_owned));
        self.report.findings = self.chain_findings.into_list();
        // Without transactions, only a copy's own records lead to its upgrades.
        let is_known = self.copy.is_some() || self.options.level != Level::Headers;
        let has_intents = self.upgrades.level() >= crate::execution::governance::Level::LINKS;
        let replay = self.replay.as_mut().filter(|_| has_intents);
        let (intents, shards) = replay.map(Replay::linked_records).transpose()?.unwrap_or_default();
        let has_shard_record = |copy: &RawStore| {
            let namespaces = self.tip.membership().namespaces.iter();
            let mut keys = namespaces.map(|listed| system_key(&ShardRecord::key(&listed.name)));
            keys.any(|key| matches!(copy.get(Family::State, key.as_bytes()), Ok(Some(_))))
        };
        Ok(ChainAudit {
            is_shard: !shards.is_empty() || has_intents && self.copy.is_some_and(has_shard_record),
            intents,
            shards,
            time: self.report.ok().then_some(self.tip.header().time),
            report: self.report,
            protocol_level: is_known.then_some(self.upgrades.level()),
        })
    }
}
