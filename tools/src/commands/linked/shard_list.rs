//! The table of a namespace's shards.

use futures_util::future::try_join_all;
use quipu_client::linked::{LinkedError, ShardState, Shards};
use serde_json::{Value, json};

use crate::error::CliError;
use crate::output::Output;
use crate::output::table::table;
use crate::rpc::lost_buckets;
use crate::rpc::shards::with_missing;

/// Prints the shards that respond, and then fails if another does not, or if buckets are lost.
pub(super) async fn print(shards: &Shards, output: Output) -> Result<(), CliError> {
    let (json, text, failure) = describe(shards, output).await?;
    output.data(&json, text)?;
    failure.map_or(Ok(()), Err)
}

/// The JSON and the text for the ledgers of the ring, and for former ones that still have buckets. Also
/// returns the error of a shard that does not respond or has lost buckets, and warns of one that claims too many.
pub(super) async fn describe(shards: &Shards, output: Output) -> Result<(Value, String, Option<CliError>), CliError> {
    let surveyed = shards.survey().await;
    let ring = shards.ring();
    let mut failure = None;
    match shards.refuse_rolled_back(&surveyed).await {
        Ok(()) => failure = lost_buckets::find(shards).await,
        Err(lost @ LinkedError::LostBuckets(..)) => failure = Some(lost.into()),
        Err(other) => {
            let error = CliError::from(other);
            output.warn(format_args!("{}; {}", error.message, error.hint));
        }
    }
    let mut states = Vec::new();
    let mut missing = Vec::new();
    for (network, state) in surveyed {
        match state {
            Ok(state) if ring.ledgers.contains(&network) || state.holds_buckets() => states.push(state),
            Err(error) if ring.ledgers.contains(&network) => {
                missing.push(shards.ledgers().name(network));
                failure.get_or_insert(error.into());
            }
            _ => {}
        }
    }
    // Shorter names first, so that shard10 follows shard9.
    states.sort_by_key(|state| (state.ledger.name.len(), state.ledger.name.clone()));
    let keys = try_join_all(states.iter().map(|state| shards.count_keys(&state.ledger))).await?;
    let mut rows = table(&["name", "buckets", "keys", "frozen", "to move", "network"]);
    let mut listed = Vec::new();
    for (ShardState { ledger, part, .. }, keys) in states.into_iter().zip(keys) {
        let network = ledger.network();
        let record = part.map(|(_, record)| record);
        let frozen =
            record.as_ref().and_then(|record| record.outgoing.as_ref()).map_or(0, |outgoing| outgoing.buckets.len());
        let serving = record.map(|record| record.serving).unwrap_or_default();
        let planned = ring.buckets_of(network);
        let leaving = serving.iter().filter(|bucket| !planned.contains(*bucket)).count();
        let [buckets, frozen, leaving] = [serving.len(), frozen, leaving].map(|count| count.to_string());
        let keys = keys.to_string();
        let network = network.to_string();
        listed.push(json!({
            "name": ledger.name,
            "network": network,
            "buckets": buckets,
            "keys": keys,
            "frozen": frozen,
            "to_move": leaving,
        }));
        rows.add_row([ledger.name, buckets, keys, frozen, leaving, network]);
    }
    let json = json!({"namespace": shards.namespace().as_str(), "epoch": ring.epoch.to_string(), "shards": listed});
    for name in &missing {
        rows.add_row([name, "?", "?", "?", "?", "(does not respond)"]);
    }
    Ok((with_missing(json, &missing), rows.trim_fmt(), failure))
}
