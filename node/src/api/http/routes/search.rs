//! The route that finds transactions by id prefix. It costs one seek in the store's transaction index.

use quipu_ledger::id_prefix::IdPrefix;
use serde::Serialize;
use utoipa::ToSchema;

use crate::api::http::params::Params;
use crate::api::http::{Api, ApiResult};
use crate::server::client_limits::MemoryReservation;
use crate::server::json::Digest;
use crate::server::problem::Problem;

/// The transactions whose ids begin with a prefix.
#[derive(Debug, Serialize, ToSchema)]
pub(in crate::api::http) struct IdPage {
    /// The matching ids, in ascending order.
    ids: Vec<Digest>,
    /// Whether more ids match than `limit` allows. A longer prefix finds them.
    more: bool,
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
    let prefix = params.take_parsed::<IdPrefix>("prefix")?;
    let limit = params.take_limit()?;
    params.reject_unknown()?;
    let prefix =
        prefix.ok_or_else(|| Problem::invalid("'prefix' is missing: give the beginning of a transaction id"))?;
    let limit = usize::try_from(limit).unwrap_or(usize::MAX);
    let find = || api.service.store.view()?.transactions_with_prefix(&prefix, limit.saturating_add(1));
    let ids = api.service.read_store(find)?;
    memory.json(&IdPage { more: ids.len() > limit, ids: ids.into_iter().take(limit).map(Digest::from).collect() })
}
