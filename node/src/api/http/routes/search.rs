//! The route that finds transactions by id prefix. It costs one seek in the store's transaction index.

use std::ops::RangeInclusive;
use std::str::FromStr;

use quipu_crypto::id::TransactionId;
use quipu_ledger::store::schema::{Family, decode_id};
use quipu_ledger::store::{Store, StoreError};
use serde::Serialize;
use utoipa::ToSchema;

use crate::api::http::params::Params;
use crate::api::http::{Api, ApiResult};
use crate::server::client_limits::MemoryReservation;
use crate::server::json::Digest;
use crate::server::problem::Problem;

/// The length of a prefix, in hex digits.
const PREFIX_DIGITS: RangeInclusive<usize> = 4..=64;

/// The transactions whose ids begin with a prefix.
#[derive(Debug, Serialize, ToSchema)]
pub(in crate::api::http) struct IdPage {
    /// The matching ids, in ascending order.
    ids: Vec<Digest>,
    /// Whether more ids match than `limit` allows. A longer prefix finds them.
    more: bool,
}

/// The smallest and the largest id that begin with a prefix.
#[derive(Debug)]
struct IdRange(RangeInclusive<[u8; 32]>);

impl FromStr for IdRange {
    type Err = &'static str;

    fn from_str(prefix: &str) -> Result<Self, Self::Err> {
        let padded = |text: String| {
            let mut id = [0; 32];
            hex::decode_to_slice(text, &mut id).ok().map(|()| id)
        };
        match (padded(format!("{prefix:0<64}")), padded(format!("{prefix:f<64}"))) {
            (Some(first), Some(last)) if PREFIX_DIGITS.contains(&prefix.len()) => Ok(Self(first..=last)),
            _ => Err("give the first 4 to 64 hex digits of a transaction id"),
        }
    }
}

/// Find transactions by id prefix
///
/// Searches the transactions that this node has executed or fetched, including failed ones.
#[utoipa::path(
    get,
    path = "/v1/transactions",
    operation_id = "find_transactions",
    tag = "transactions",
    params(
        ("prefix" = String, Query, pattern = "^[0-9a-fA-F]{4,64}$", description = "The first hex digits of the id"),
        ("limit" = Option<u32>, Query, minimum = 1, maximum = 1000, description = "Maximum ids; default 100"),
    ),
    responses((status = 200, description = "The matching ids, which may be none", body = IdPage)),
)]
pub(in crate::api::http) async fn by_id_prefix(api: Api, memory: MemoryReservation, mut params: Params) -> ApiResult {
    let (range, limit) = (params.take_parsed::<IdRange>("prefix")?, params.take_limit()?);
    params.reject_unknown()?;
    let range = range.ok_or_else(|| Problem::invalid("'prefix' is missing: give the beginning of a transaction id"))?;
    let limit = usize::try_from(limit).unwrap_or(usize::MAX);
    memory.json(&api.service.read_store(|| find(&api.service.store, &range, limit))?)
}

fn find(store: &Store, IdRange(range): &IdRange, limit: usize) -> Result<IdPage, StoreError> {
    let (view, mut ids) = (store.view()?, Vec::new());
    for record in view.records_from(Family::Transactions, range.start())? {
        match decode_id(&record?.0) {
            Ok(TransactionId(id)) if !range.contains(id.as_bytes()) => break,
            Ok(_) if ids.len() >= limit => return Ok(IdPage { ids, more: true }),
            // A key that is not an id matches no prefix. `quipu verify` reports it.
            id => ids.extend(id.map(Digest::from)),
        }
    }
    Ok(IdPage { ids, more: false })
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    proptest! {
        #[test]
        fn a_range_holds_exactly_the_ids_with_its_prefix(id: [u8; 32], digits in 4..=64_usize, bit in 0..256_usize) {
            let prefix = &hex::encode(id)[..digits];
            let IdRange(range) = prefix.to_uppercase().parse().unwrap();
            let mut other = id;
            other[bit / 8] ^= 1 << (bit % 8);
            prop_assert!(range.contains(&id));
            prop_assert_eq!(range.contains(&other), hex::encode(other).starts_with(prefix));
        }

        #[test]
        fn only_4_to_64_hex_digits_are_a_prefix(text in "[0-9a-fA-F]{0,70}|[0-9a-f]{0,8}\\PC{0,3}") {
            let is_valid = (4..=64).contains(&text.len()) && text.bytes().all(|byte| byte.is_ascii_hexdigit());
            prop_assert_eq!(text.parse::<IdRange>().is_ok(), is_valid);
        }
    }
}
