//! Comparison of a copy's derived records with the replay's, and checks of its other metadata.
//!
//! Both sides are read in key order, so memory use does not grow with the data. Derived records must match byte for
//! byte. Raft's durable state cannot be derived from the chain, so only its encoding is checked.

use std::cmp::Ordering;

use quipu_crypto::hash::Hash;
use quipu_crypto::id::{BlockId, Height, NetworkId};

use super::raw_store::{RawCursor, RawStore, RecordReadError};
use super::report::{AuditFinding, FindingKind, FindingLocation, VerifyError};
use super::upgrades::computed_from;
use crate::chain::state::StateKey;
use crate::chain::vote::SignatureEntry;
use crate::encoding::codec;
use crate::encoding::limits::MAX_CERTIFICATE_BYTES;
use crate::storage::store::schema::{Family, SignedRecord, VoteRecord, meta};
use crate::storage::store::{Gap, RawRecord, RawRecords, Store, StoreError, schema};

/// The column families that are derived from the chain alone, in the order in which they are compared.
pub(super) const DERIVED: [Family; 8] = [
    Family::Results,
    Family::State,
    Family::History,
    Family::Transactions,
    Family::Recent,
    Family::Journal,
    Family::Places,
    Family::Pieces,
];

/// The keys in `meta` that are derived from the chain alone.
const DERIVED_META: [&[u8]; 3] = [meta::EXECUTED, meta::LATTICE, meta::FRONTIER];

/// A list of findings that ignores additions beyond a maximum.
pub(super) struct Findings {
    list: Vec<AuditFinding>,
    max: usize,
}

impl Findings {
    pub(super) const fn new(max: usize) -> Self {
        Self { list: Vec::new(), max }
    }

    pub(super) fn push(&mut self, finding: AuditFinding) {
        if !self.is_full() {
            self.list.push(finding);
        }
    }

    pub(super) fn is_full(&self) -> bool {
        self.list.len() >= self.max
    }

    pub(super) fn is_empty(&self) -> bool {
        self.list.is_empty()
    }

    pub(super) fn append(&mut self, other: Self) {
        other.list.into_iter().for_each(|finding| self.push(finding));
    }

    pub(super) fn into_list(self) -> Vec<AuditFinding> {
        self.list
    }
}

/// Compares one derived column family of the copy with the records that `expected` returns.
pub(super) fn compare<'r>(
    copy: &RawStore,
    family: Family,
    expected: impl FnOnce() -> Result<RawRecords<'r>, StoreError>,
    findings: &mut Findings,
) -> Result<(), VerifyError> {
    let mut expected = match family {
        Family::Places | Family::Pieces if schema::has_runs(copy.format) => RawRecords::none(),
        _ => expected().map_err(|error| scratch_store_error(&error))?,
    };
    let mut next = advance(&mut expected)?;
    let computed_from = computed_from(copy);
    let is_ignored = |(key, value): &RawRecord| schema::is_computed_below(computed_from, family, key, value);
    let mut stored = copy.records(family).filter(|record| !record.as_ref().is_ok_and(is_ignored)).peekable();
    while !findings.is_full() {
        let (order, key, is_changed) = match (stored.peek(), &next) {
            (None, None) => break,
            (Some(Err(error)), _) => {
                findings.push(first_unreadable(copy, family, next, &mut expected, error)?);
                break;
            }
            (None, Some((key, _))) => (Ordering::Greater, key, false),
            (Some(Ok((key, _))), None) => (Ordering::Less, key, false),
            (Some(Ok((found_key, found))), Some((key, value))) => {
                let is_equal = found == value || (family == Family::Results && lacks_digest(found, value));
                (found_key.cmp(key), found_key.min(key), !is_equal)
            }
        };
        match order {
            Ordering::Less => findings.push(finding(FindingKind::ExtraRecord, family, key, EXTRA)),
            Ordering::Greater => findings.push(finding(FindingKind::MissingRecord, family, key, MISSING)),
            Ordering::Equal if is_changed => findings.push(finding(FindingKind::ChangedRecord, family, key, CHANGED)),
            Ordering::Equal => {}
        }
        if order.is_le() {
            stored.next();
        }
        if order.is_ge() {
            next = advance(&mut expected)?;
        }
    }
    Ok(())
}

/// Whether a results record is as expected, except for a zero state digest and state root. Backfill leaves those zero
/// at heights that no header commits to.
fn lacks_digest(stored: &[u8], expected: &[u8]) -> bool {
    let decode = |bytes| schema::decode_results_record(bytes).ok();
    let (Some(stored), Some(mut expected)) = (decode(stored), decode(expected)) else {
        return false;
    };
    expected.executed.state_digest = Hash::ZERO;
    expected.executed.state_root = Hash::ZERO;
    stored == expected
}

const MISSING: &str = "is missing";
const EXTRA: &str = "is not produced by replaying the chain";
const CHANGED: &str = "differs from the result of replaying the chain";

/// After an iterator has failed, uses point lookups to find the first unreadable, missing or wrong record.
fn first_unreadable(
    copy: &RawStore,
    family: Family,
    mut next: Option<RawRecord>,
    expected: &mut RawRecords<'_>,
    error: &RecordReadError,
) -> Result<AuditFinding, VerifyError> {
    if copy.has_runs(family) {
        return Ok(unreadable_finding(family, next.as_ref(), error));
    }
    while let Some((key, value)) = &next {
        match copy.get(family, key) {
            Ok(Some(found)) if found == value.as_ref() => next = advance(expected)?,
            Ok(Some(_)) => return Ok(finding(FindingKind::ChangedRecord, family, key, CHANGED)),
            Ok(None) => return Ok(finding(FindingKind::MissingRecord, family, key, MISSING)),
            Err(error) => return Ok(unreadable_finding(family, next.as_ref(), &error)),
        }
    }
    Ok(unreadable_finding(family, None, error))
}

fn unreadable_finding(family: Family, at: Option<&RawRecord>, error: &RecordReadError) -> AuditFinding {
    match at {
        Some((key, _)) => finding(FindingKind::DamagedDatabase, family, key, &format!("cannot be read: {error}")),
        None => {
            let detail = format!("the column family {} cannot be read to its end: {error}", family.name());
            FindingKind::DamagedDatabase.at(FindingLocation::Copy, detail)
        }
    }
}

/// Builds a finding that identifies the record in user terms: by height, state key or transaction id.
fn finding(kind: FindingKind, family: Family, key: &[u8], what: &str) -> AuditFinding {
    let unknown = || FindingLocation::Key(format!("{}/{}", family.name(), key.escape_ascii()));
    let (location, record) = match family {
        Family::Results => {
            let location = schema::decode_height_key(key).map_or_else(|_| unknown(), FindingLocation::Height);
            (location, "its results record".to_owned())
        }
        Family::State => {
            let location =
                StateKey::from_bytes(key).map_or_else(|_| unknown(), |key| FindingLocation::Key(key.to_string()));
            (location, "its value in the state".to_owned())
        }
        Family::History => match schema::decode_history_key(key) {
            Ok((key, version)) => (FindingLocation::Key(key.to_string()), format!("its history entry of {version}")),
            Err(_) => (unknown(), "the history entry".to_owned()),
        },
        Family::Transactions => match schema::decode_version(key) {
            Ok(version) => {
                (FindingLocation::Height(version.height), format!("the detail of its transaction {}", version.position))
            }
            Err(_) => {
                let location =
                    schema::decode_id(key).map_or_else(|_| unknown(), |id| FindingLocation::Key(id.to_string()));
                (location, "its position in the index of transactions".to_owned())
            }
        },
        Family::Recent => match schema::decode_recent_key(key) {
            Ok(entry) => {
                let what = format!("its replay-protection entry (until {})", entry.expires_at);
                (FindingLocation::Key(entry.id.to_string()), what)
            }
            Err(_) => (unknown(), "the replay-protection entry".to_owned()),
        },
        Family::Places => {
            let location =
                StateKey::from_bytes(key).map_or_else(|_| unknown(), |key| FindingLocation::Key(key.to_string()));
            (location, "its current entry in the state journal".to_owned())
        }
        Family::Journal => (unknown(), "the entry of the state journal".to_owned()),
        Family::Pieces => (unknown(), "the subtree of the state journal".to_owned()),
        Family::Meta | Family::Headers | Family::Bodies | Family::Certificates => (unknown(), "the record".to_owned()),
    };
    kind.at(location, format!("{record} {what}"))
}

/// Whether the copy has no record at all that execution writes.
pub(super) fn has_no_derived_records(copy: &RawStore) -> bool {
    let empty = |family| matches!(copy.cursor(family).as_ref().map(RawCursor::item), Ok(Ok(None)));
    let absent = |key| matches!(copy.get(Family::Meta, key), Ok(None));
    DERIVED.into_iter().all(empty) && DERIVED_META.into_iter().all(absent)
}

/// Compares the derived records in `meta` with the replay.
pub(super) fn compare_meta(copy: &RawStore, replay: &Store, findings: &mut Findings) -> Result<(), VerifyError> {
    let mut expected = replay.records(Family::Meta).map_err(|error| scratch_store_error(&error))?;
    while let Some((key, value)) = advance(&mut expected)? {
        if !DERIVED_META.contains(&key.as_ref()) {
            continue;
        }
        match copy.get(Family::Meta, &key) {
            Ok(Some(found)) if found == value.as_ref() => {}
            Ok(Some(_)) => findings.push(finding(FindingKind::ChangedRecord, Family::Meta, &key, CHANGED)),
            Ok(None) => findings.push(finding(FindingKind::MissingRecord, Family::Meta, &key, MISSING)),
            Err(read_error) => findings.push(unreadable_finding(Family::Meta, Some(&(key, value)), &read_error)),
        }
    }
    Ok(())
}

/// Checks that the other records in `meta` are known and well-formed.
pub(super) fn check_meta(copy: &RawStore, network: NetworkId, findings: &mut Findings) {
    for key in [meta::NETWORK, meta::INCARNATION] {
        if let Ok(None) = copy.get(Family::Meta, key) {
            findings.push(finding(FindingKind::MissingRecord, Family::Meta, key, MISSING));
        }
    }
    let mut records = match copy.cursor(Family::Meta) {
        Ok(records) => records,
        Err(error) => return findings.push(unreadable_finding(Family::Meta, None, &error)),
    };
    loop {
        match records.item() {
            Ok(Some((key, value))) => {
                if let Some((kind, what)) = check_meta_record(key, value, network) {
                    findings.push(finding(kind, Family::Meta, key, what));
                }
            }
            Ok(None) => return,
            Err(error) => return findings.push(unreadable_finding(Family::Meta, None, &error)),
        }
        records.advance();
    }
}

fn check_meta_record(key: &[u8], value: &[u8], network: NetworkId) -> Option<(FindingKind, &'static str)> {
    const FORM: &str = "is malformed";
    let is_valid = match key {
        meta::NETWORK if value != network.0.as_bytes() => {
            return Some((FindingKind::ChangedRecord, "does not match the chain's network"));
        }
        meta::FORMAT | meta::NETWORK | meta::EXECUTED | meta::LATTICE | meta::FRONTIER => true,
        meta::LEVEL => schema::decode_required_levels(value).is_ok(),
        meta::INCARNATION => value.len() == 16,
        meta::VOTE => codec::decode::<VoteRecord>(value, 32).is_ok(),
        meta::COMMIT | meta::START | meta::PRUNED | meta::COMPUTED_FROM => value.len() == 8,
        meta::RECOVER => codec::decode::<BlockId>(value, 64).is_ok(),
        meta::GAP => codec::decode::<Gap>(value, 128).is_ok(),
        meta::SIGNED => codec::decode::<SignedRecord>(value, 96).is_ok(),
        // The voting phase, the locked block and the signatures of its certificate.
        meta::LOCK => codec::decode::<(u8, BlockId, Vec<SignatureEntry>)>(value, MAX_CERTIFICATE_BYTES)
            .is_ok_and(|(phase, ..)| phase <= 1),
        _ if key.starts_with(meta::PROMISE) => {
            schema::decode_peer_watermark_key(key).is_ok() && schema::decode_peer_watermark(value).is_ok()
        }
        _ => return Some((FindingKind::ExtraRecord, "is not one that a node writes")),
    };
    (!is_valid).then_some((FindingKind::ChangedRecord, FORM))
}

/// Reads a height from `meta`. Returns `None` if it is absent or unreadable.
pub(super) fn height_in_meta(copy: &RawStore, key: &[u8]) -> Option<Height> {
    let bytes = copy.get(Family::Meta, key).ok().flatten()?;
    schema::decode_height_key(&bytes).ok()
}

fn advance(records: &mut RawRecords<'_>) -> Result<Option<RawRecord>, VerifyError> {
    records.next().transpose().map_err(|error| scratch_store_error(&error))
}

pub(super) fn scratch_store_error(error: &StoreError) -> VerifyError {
    VerifyError::Scratch(error.to_string())
}
