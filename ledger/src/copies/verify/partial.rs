//! Verification of a copy that lacks old bodies because of pruning or an unfinished backfill.
//!
//! Headers, certificates, memberships and the remaining bodies are verified as usual. A certificate must stand in for
//! the election votes in absent bodies. Such a chain cannot be replayed, so the results chain and the state digest are
//! compared with the commitments in the headers instead. The report lists what remains unchecked.

use quipu_crypto::id::Height;

use super::digest;
use super::raw_store::RawStore;
use super::records::{self, Findings, height_in_meta};
use super::report::{AuditFinding, FindingKind, FindingLocation, VerifyError};
use super::side_data::last_height;
use crate::chain::block::{Block, ExecutionCommitment, Header};
use crate::chain::membership::Membership;
use crate::chain::result::{self, TransactionResult};
use crate::chain::rules::{Ancestors, ChainTip};
use crate::chain::transaction::SignedTransaction;
use crate::encoding::codec;
use crate::storage::store::journal::JournalIndex;
use crate::storage::store::schema::{Family, ResultsRecord, decode_results_record, height_key, meta};
use crate::storage::store::{Gap, RawRecords, Store, StoreError};

/// The ranges of bodies that a copy declares absent.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct AbsentBodies {
    gap: Option<Gap>,
    pruned: Height,
}

impl AbsentBodies {
    /// Reads the copy's gap and pruning markers. They are ignored if no body is actually missing, so that a forged
    /// marker alone cannot prevent a replay.
    pub(super) fn read(copy: &RawStore) -> Self {
        let gap = copy.get(Family::Meta, meta::GAP).ok().flatten();
        let declared = Self {
            gap: gap.and_then(|bytes| codec::decode(&bytes, 128).ok()),
            pruned: height_in_meta(copy, meta::PRUNED).unwrap_or_default(),
        };
        let end = declared.gap.map_or(Height::ZERO, |gap| gap.last.height.next()).max(declared.pruned);
        let end = end.min(last_height(copy, Family::Headers).next());
        let has_body = |height| matches!(copy.get(Family::Bodies, &height_key(height)), Ok(Some(_)));
        let mut heights = (0..end.get()).map(Height);
        if heights.any(|height| declared.covers(height) && !has_body(height)) { declared } else { Self::default() }
    }

    /// Whether no bodies are absent.
    pub(super) fn is_empty(&self) -> bool {
        self.gap.is_none() && self.pruned == Height::ZERO
    }

    /// Whether the body at `height` may be missing.
    pub(super) fn covers(&self, height: Height) -> bool {
        let in_gap = |gap: Gap| (gap.first..=gap.last.height).contains(&height);
        height < self.pruned || self.gap.is_some_and(in_gap)
    }

    /// Describes, for the report, what cannot be checked without the absent bodies.
    pub(super) fn unchecked_notes(&self) -> Vec<String> {
        let mut notes = Vec::new();
        if let Some(Gap { first, last }) = self.gap {
            notes.push(format!(
                "blocks {first} to {}: only their headers are here, the node has yet to fetch the rest",
                last.height
            ));
        }
        if self.pruned > Height::ZERO {
            notes.push(format!(
                "blocks below {}: their transactions were pruned, their headers and results are here",
                self.pruned
            ));
        }
        if !notes.is_empty() {
            let replay = "the chain could not be replayed from its beginning: permissions, results and key histories \
                 were only checked against the commitments in the headers";
            notes.push(replay.to_owned());
        }
        notes
    }
}

/// Checks that a block's stored outcomes extend the previous height's results chain to the stored value.
pub(super) fn check_results(copy: &RawStore, block: &Block) -> Option<AuditFinding> {
    let height = block.header().height;
    let parent = stored_results(copy, height.previous()?)?;
    let changed = |what: &str| Some(FindingKind::ChangedRecord.at_height(height, format!("its results record {what}")));
    let Some(found) = stored_results(copy, height) else {
        let executed = stored_commitment(copy).unwrap_or_default().height;
        return (height <= executed)
            .then(|| FindingKind::MissingRecord.at_height(height, "its results record is missing"));
    };
    if found.outcomes.len() != block.transactions().len() {
        return changed("has a different number of results than the block has transactions");
    }
    let ids = block.transactions().iter().map(SignedTransaction::id);
    let results = ids.zip(found.outcomes).map(|(id, outcome)| TransactionResult { id, outcome });
    let chain = result::results_chain(&parent.executed.results_chain, &results.collect::<Vec<_>>());
    if chain == found.executed.results_chain {
        None
    } else {
        changed("does not extend the results chain of the previous block")
    }
}

/// The stored results at `height`, if [`check_results`] could check them. That needs those of the previous height.
pub(super) fn checked_results(copy: &RawStore, height: Height) -> Option<ResultsRecord> {
    stored_results(copy, height.previous()?).and(stored_results(copy, height))
}

/// Checks a header's execution commitment against the copy's results at that height, if it has any.
pub(super) fn check_commitment(copy: &RawStore, header: &Header) -> Option<AuditFinding> {
    let found = stored_results(copy, header.executed.height)?;
    (found.executed != header.executed).then(|| {
        let detail =
            format!("its execution commitment for height {} does not match the stored results", header.executed.height);
        FindingKind::WrongExecuted.at_height(header.height, detail)
    })
}

/// Checks the state and its journal against the stored commitment, and that against the headers. Returns a note for the
/// report if no header commits to the state.
pub(super) fn check_state(
    copy: &RawStore,
    chain: &dyn Ancestors,
    tip: &ChainTip,
    findings: &mut Findings,
) -> Result<Option<String>, VerifyError> {
    let Some(executed) = stored_commitment(copy) else {
        return Ok(None);
    };
    match checked_journal(copy, tip, &executed) {
        Ok(Ok(index)) => {
            for family in [Family::Places, Family::Pieces] {
                records::compare(copy, family, || Ok(RawRecords::derived(family, &index)), findings)?;
            }
        }
        Ok(Err(finding)) => findings.push(finding),
        Err(error @ StoreError::System { .. }) => return Err(records::scratch_store_error(&error)),
        Err(error) => findings
            .push(FindingKind::DamagedDatabase.at(FindingLocation::Copy, format!("the state cannot be read: {error}"))),
    }
    Ok(check_against_headers(chain, executed, findings))
}

/// Indexes the copy's journal. The inner result is a finding unless the journal, the state and `executed` agree.
fn checked_journal(
    copy: &RawStore,
    tip: &ChainTip,
    executed: &ExecutionCommitment,
) -> Result<Result<JournalIndex, AuditFinding>, StoreError> {
    let records = |family| copy.records(family).map(|record| Ok(record?));
    let changed = |what: &str| Err(FindingKind::ChangedRecord.at(FindingLocation::Copy, what));
    let index = JournalIndex::of(records(Family::Journal), &copy.scratch, Store::DEFAULT_INDEX_MEMORY)?;
    let has_journal = tip.membership().parameters.state_proofs;
    if !index.matches(has_journal.then_some(*executed)) {
        return Ok(changed(
            "the state journal does not have the root that is stored with it: an entry was changed, added or removed",
        ));
    }
    let places = has_journal.then(|| RawRecords::derived(Family::Places, &index));
    let digest = digest::compute(tip.header(), records(Family::State), places)?;
    Ok(match digest {
        Ok(digest) if digest == executed.state_digest => Ok(index),
        Ok(_) => {
            changed("the state does not have the digest that is stored with it: a value was changed, added or removed")
        }
        Err(finding) => Err(finding),
    })
}

fn check_against_headers(
    chain: &dyn Ancestors,
    executed: ExecutionCommitment,
    findings: &mut Findings,
) -> Option<String> {
    // Find a header that commits to this height. Failing that, an earlier commitment will do if only empty blocks
    // follow it.
    let mut height = executed.height.next();
    while let Some((_, header)) = chain.header(height) {
        if header.executed.height == executed.height {
            return compare_digest(&header.executed, &executed, findings);
        }
        if header.executed.height > executed.height {
            break;
        }
        height = height.next();
    }
    let (_, last) = chain.header(height.previous()?)?;
    let mut height = executed.height;
    while height > last.executed.height {
        if chain.header(height)?.1.has_transactions() {
            return Some(format!(
                "the state after block {}: no header commits to its digest yet, so it could not be checked \
                     against the chain",
                executed.height
            ));
        }
        height = height.previous()?;
    }
    compare_digest(&last.executed, &executed, findings)
}

/// Reports header-only blocks up to `last_without_body` that no certificate covers. Without the election votes, a
/// single voter could have forged them. This is a finding if the network makes certificates, and otherwise a returned
/// note.
pub(super) fn report_not_certified(
    last_without_body: Height,
    membership: &Membership,
    findings: &mut Findings,
) -> Option<String> {
    if membership.parameters.certificates {
        let detail = "its body is missing, and no certificate shows that its header is final";
        findings.push(FindingKind::NotCertified.at_height(last_without_body, detail));
        return None;
    }
    Some(format!(
        "blocks up to {last_without_body} lack the votes that elected their leaders, and the network makes no \
         certificates: any one voter could have written their headers"
    ))
}

fn compare_digest(
    expected: &ExecutionCommitment,
    executed: &ExecutionCommitment,
    findings: &mut Findings,
) -> Option<String> {
    // The commitment of block 0 has no state root.
    let has_other_root = expected.height > Height::ZERO && expected.state_root != executed.state_root;
    if expected.state_digest != executed.state_digest || has_other_root {
        let detail = "the stored state after this block does not match the digest in the headers";
        findings.push(FindingKind::WrongExecuted.at_height(executed.height, detail));
    }
    None
}

pub(super) fn stored_results(copy: &RawStore, height: Height) -> Option<ResultsRecord> {
    let bytes = copy.get(Family::Results, &height_key(height)).ok()??;
    decode_results_record(&bytes).ok()
}

fn stored_commitment(copy: &RawStore) -> Option<ExecutionCommitment> {
    codec::decode(&copy.get(Family::Meta, meta::EXECUTED).ok()??, 256).ok()
}
