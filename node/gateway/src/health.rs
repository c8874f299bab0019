//! The probes. They need no token, so they reveal no details and cause at most one check at a time.

use std::time::{Duration, Instant};

use axum::extract::State;
use futures_util::StreamExt as _;
use futures_util::stream::FuturesUnordered;
use quipu_ledger::system::system_namespace;
use quipu_node::server::Problem;
use tokio::sync::Mutex;

use crate::reply::unavailable;
use crate::state::Gateway;

/// How long the ledger may take to answer a check.
const CHECK_TIMEOUT: Duration = Duration::from_secs(2);
/// How long the result of a check is reused.
const MAX_AGE: Duration = Duration::from_millis(250);

/// When the last check of the ledger ended, and whether it passed.
#[derive(Default)]
pub(crate) struct Readiness(Mutex<Option<(Instant, bool)>>);

/// Check that the gateway runs
#[utoipa::path(
    get, path = "/livez", tag = "health", security(()),
    responses((status = 200, description = "It runs, even if the network is down", body = String)),
)]
pub(crate) async fn live() -> &'static str {
    "ok\n"
}

/// Check that the gateway can write
#[utoipa::path(
    get, path = "/readyz", tag = "health", security(()),
    responses(
        (status = 200, description = "Its store works, and the ledger has a leader", body = String),
        (status = 503, description = "It cannot write"),
    ),
)]
pub(crate) async fn ready(State(gateway): State<Gateway>) -> Result<&'static str, Problem> {
    if gateway.deliveries.is_failing() {
        return Err(unavailable("the store or the namespace of idempotency keys is unusable; see the gateway's log"));
    }
    let mut last = gateway.readiness.0.lock().await;
    if last.is_none_or(|(at, _)| at.elapsed() > MAX_AGE) {
        let has_passed = has_leader(&gateway).await;
        *last = Some((Instant::now(), has_passed));
    }
    match *last {
        Some((_, true)) => Ok("ok\n"),
        _ => Err(unavailable("the ledger is unreachable, has no leader, or knows none of the gateway's keys")),
    }
}

/// Whether a linearizable read succeeds with any key. One revoked member must not take the gateway out of service.
async fn has_leader(gateway: &Gateway) -> bool {
    let can_read = |key: String| async move {
        // A gateway that is not ready gets no request that would open a new key.
        let Ok(Ok(member)) = tokio::time::timeout(CHECK_TIMEOUT, gateway.open_key(&key, Instant::now())).await else {
            return false;
        };
        let client = &member.ledgers.first().client;
        client.policy(&system_namespace(), CHECK_TIMEOUT).await.is_ok()
    };
    let reads = FuturesUnordered::from_iter(gateway.auth.keys().into_iter().map(can_read));
    reads.any(std::future::ready).await
}
