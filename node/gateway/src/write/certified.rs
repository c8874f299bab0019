//! `wait=certified`: checks a node's answer against a receipt that is verified from the genesis.

use std::error::Error;

use quipu_client::linked::{Ledger, Ledgers};
use quipu_crypto::hash::Hash;
use quipu_crypto::id::TransactionId;
use quipu_ledger::intent::{Decision, IntentId};
use quipu_ledger::link::Link;
use quipu_ledger::result::Outcome;
use quipu_ledger::system::system_key;
use quipu_node::server::Problem;
use serde_json::{Map, Value};

use crate::reply::{Reply, unknown};

type Unproven = Box<dyn Error + Send + Sync>;

/// Returns `reply` once its outcome is proven. It reads the JSON, so that it also works for a stored answer.
pub(super) async fn verify(ledgers: &Ledgers, reply: Reply) -> Result<Reply, Problem> {
    // Delivery has already verified a failure.
    if reply.status != 200 {
        return Ok(reply);
    }
    let mut answer: Map<String, Value> = serde_json::from_slice(&reply.body).unwrap_or_default();
    if let Err(cause) = prove(ledgers, &mut answer).await {
        let id = hash(&answer, "id").or_else(|| hash(&answer, "intent"));
        let id = id.map_or_else(|| "an earlier payment".to_owned(), |id| id.to_string());
        return Err(unknown(format!("a node has reported the outcome of {id}, but it is not proven: {cause}")));
    }
    Ok(Reply::json(reply.status, &answer))
}

fn hash(answer: &Map<String, Value>, field: &str) -> Option<Hash> {
    answer.get(field)?.as_str()?.parse().ok()
}

/// Marks `answer` as certified, and gives it the receipt's height and position.
async fn prove(ledgers: &Ledgers, answer: &mut Map<String, Value>) -> Result<(), Unproven> {
    let ledger = match answer.get("shard").and_then(Value::as_str) {
        Some(name) if name != ledgers.first().name => linked_shard(ledgers, name).await?,
        _ => ledgers.first().clone(),
    };
    let intent = hash(answer, "intent").map(IntentId);
    let id = match (hash(answer, "id"), intent) {
        (Some(id), _) => TransactionId(id),
        (None, Some(intent)) => ledger.deciding_transaction(intent).await?.ok_or("no node has the decision")?,
        (None, None) => return Err("its block is pruned; without wait=certified you get the node's answer".into()),
    };
    let receipt = ledger.client.receipt(id, ledger.timeout).await?;
    let was_applied = match intent {
        Some(intent) => ledger.proven_decision(intent, receipt.version.height).await? == Decision::Commit,
        None => receipt.outcome == Outcome::Applied,
    };
    if !was_applied {
        tracing::error!(%id, "a receipt contradicts the outcome that a node reported");
        return Err("the receipt shows the opposite".into());
    }
    answer.insert("height".to_owned(), receipt.version.height.to_string().into());
    answer.insert("position".to_owned(), receipt.version.position.to_string().into());
    answer.insert("certified".to_owned(), true.into());
    Ok(())
}

/// The shard of this name. Its genesis came from a node, so the first ledger must prove its link to it.
async fn linked_shard(ledgers: &Ledgers, name: &str) -> Result<Ledger, Unproven> {
    let first = ledgers.first();
    let find = || ledgers.known().into_iter().find(|it| it.name == name);
    if find().is_none() {
        ledgers.add_linked(first).await?;
    }
    let shard = find().ok_or("the shard is no longer linked")?;
    let link = system_key(&Link::key(shard.network()));
    first.client.proven_record(link, None, first.timeout).await?;
    Ok(shard)
}
