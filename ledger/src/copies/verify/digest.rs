//! Recomputation of the state digest from stored records, for a state that no replay has confirmed.
//!
//! Execution may read prior values from the journal instead of `state`, so the two must agree on every
//! key, version and value hash.

use quipu_crypto::hash::Hash;
use quipu_crypto::lthash::LtHash;

use super::report::{AuditFinding, FindingKind};
use crate::chain::block::Header;
use crate::chain::state::{StateKey, StoredValue, value_hash};
use crate::storage::store::schema::{Family, decode_place, decode_state_value};
use crate::storage::store::{RawRecord, RawRecords, StoreError};

/// Computes the state digest in the format of `header`. The inner result is a finding if a record is invalid. `places` has
/// the journal's active entries, if `state` is to be compared with them.
pub(super) fn compute(
    header: &Header,
    state: impl Iterator<Item = Result<RawRecord, StoreError>>,
    places: Option<RawRecords<'_>>,
) -> Result<Result<Hash, AuditFinding>, StoreError> {
    let changed = |family: Family, key: &[u8], what: &str| {
        Ok(Err(FindingKind::ChangedRecord.at_key(format!("{}/{}", family.name(), key.escape_ascii()), what)))
    };
    let has_journal = places.is_some();
    let is_not_sentinel = |place: &Result<RawRecord, StoreError>| !place.as_ref().is_ok_and(|(key, _)| key.is_empty());
    let mut places = places.into_iter().flatten().filter(is_not_sentinel);
    let mut lthash = LtHash::new();
    for record in state {
        let (bytes, value) = record?;
        let (Ok(key), Ok(stored)) = (StateKey::from_bytes(&bytes), decode_state_value(&value)) else {
            return changed(Family::State, &bytes, "is not a valid state record");
        };
        if has_journal {
            let place = places.next().transpose()?;
            match place {
                Some((found, _)) if found < bytes => return changed(Family::Places, &found, ENTRY_WITHOUT_VALUE),
                Some((found, place)) if found == bytes && matches_value(&place, &stored) => {}
                _ => return changed(Family::State, &bytes, "does not match its entry in the state journal"),
            }
        }
        lthash.add_element(&header.digesting().element(&key, stored.as_ref()));
    }
    match places.next().transpose()? {
        Some((key, _)) => changed(Family::Places, &key, ENTRY_WITHOUT_VALUE),
        None => Ok(Ok(lthash.digest())),
    }
}

const ENTRY_WITHOUT_VALUE: &str = "has an entry in the state journal, and no value in the state";

fn matches_value(entry: &[u8], stored: &StoredValue) -> bool {
    let expected = (stored.version, Some(value_hash(&stored.value)));
    decode_place(entry).is_ok_and(|entry| (entry.link.version, entry.link.value) == expected)
}
