//! Buckets that no shard has, and that no repair brings back, because their shard, their source or its history is gone.
//!
//! A ledger counts as *gone* once it has left the ring, and the first ledger has unlinked it.

use quipu_client::linked::{Ledger, LinkedError, Shards};
use quipu_crypto::id::NetworkId;
use quipu_ledger::governance::GovernanceAction;
use quipu_ledger::shard::{Bucket, BucketSet, GiveUp};

use crate::commands::governance::reconfigure::ActionPlan;
use crate::error::CliError;
use crate::output::Output;

/// The buckets that no shard has, or that are frozen for one that is gone. Fails unless every shard that could have one responds.
pub(super) async fn read(shards: &Shards) -> Result<BucketSet, CliError> {
    let first = read_once(shards).await?;
    if first.is_empty() {
        return Ok(first);
    }
    // A move may have handed a bucket over between the reads of two shards.
    let second = read_once(shards).await?;
    Ok(first.iter().filter(|bucket| second.contains(*bucket)).collect())
}

async fn read_once(shards: &Shards) -> Result<BucketSet, CliError> {
    let surveyed = shards.survey().await;
    let ring = shards.ring();
    let linked = shards.ledgers().first().contacts().await?;
    let is_gone = |network: NetworkId| !ring.ledgers.contains(&network) && linked.iter().all(|(it, _)| *it != network);
    let mut unheld = BucketSet::from_iter(Bucket::all());
    for (network, state) in surveyed {
        if state.is_err() && is_gone(network) {
            continue;
        }
        let state = state?;
        let Some((_, record)) = state.part else {
            if ring.ledgers.contains(&network) {
                return Err(LinkedError::NotJoined(state.ledger.name).into());
            }
            continue;
        };
        let frozen = record.outgoing.iter().filter(|it| !is_gone(it.target)).flat_map(|it| it.buckets.iter().copied());
        record.serving.iter().chain(frozen).for_each(|bucket| unheld.set(bucket, false));
    }
    Ok(unheld)
}

/// The error for a namespace that is known to have such buckets.
pub(super) async fn find(shards: &Shards) -> Option<CliError> {
    let count = read(shards).await.ok().filter(|lost| !lost.is_empty())?.len();
    let text = format!("{count} buckets are on no shard");
    Some(CliError::general("lost_buckets", text).hint(
        "if a shard was restored, rebuild it from a newer copy, or make the source's pruned blocks readable from an archive \
         and run `quipu shard repair`; otherwise `quipu shard add FILE --adopt-lost-buckets` makes the buckets usable \
         again, but only with the keys that the remaining shards still have",
    ))
}

/// The buckets for `--adopt-lost-buckets`.
pub(super) async fn to_adopt(shards: &Shards, output: Output) -> Result<BucketSet, CliError> {
    let lost = read(shards).await?;
    if lost.is_empty() {
        return Err(CliError::usage("every bucket is on a shard").hint("leave out --adopt-lost-buckets"));
    }
    output.warn(format_args!(
        "{} lost buckets start again with the keys that the remaining shards last had in them, if any; later writes to \
         them are lost",
        lost.len()
    ));
    Ok(lost)
}

/// Has each ledger of `plan` give up its frozen buckets if `heir` has adopted them. It could never finish that move.
pub(super) async fn end_moves(plan: &mut ActionPlan, shards: &Shards, heir: NetworkId) -> Result<(), CliError> {
    let namespace = shards.namespace();
    let heir_record = shards.ledgers().get(heir).await?.shard_record(namespace).await?;
    let Some(adopted) = heir_record.map(|record| record.serving) else { return Ok(()) };
    let former = shards.ring().former;
    for (ledger, actions) in plan {
        let Some(before) = ledger.shard_record(namespace).await? else { continue };
        let Some(outgoing) = before.outgoing.as_ref().filter(|it| former.contains(&it.target)) else { continue };
        if outgoing.buckets.iter().all(|bucket| adopted.contains(*bucket)) {
            actions.push(GovernanceAction::GiveUp(Box::new(GiveUp {
                namespace: namespace.clone(),
                buckets: outgoing.buckets.iter().copied().collect(),
                sent: before.sent,
                received: before.received.clone(),
                before,
            })));
        }
    }
    Ok(())
}

/// The part of `plan` with which `heir` starts to serve the `lost` buckets, while no other shard leads a client to it.
pub(super) fn heirs_part(mut plan: ActionPlan, shards: &Shards, heir: NetworkId, lost: &BucketSet) -> ActionPlan {
    plan.retain(|(ledger, _)| ledger.network() == heir);
    for (_, actions) in &mut plan {
        // The rules were made for changes to the keys, and could refuse their copies.
        actions.retain(|action| !matches!(action, GovernanceAction::SetRules(name, _) if name == shards.namespace()));
        for action in actions {
            if let GovernanceAction::Shard(_, _, serving) = action {
                serving.clone_from(lost);
            }
        }
    }
    plan
}

/// Calls [`Shards::salvage`], which does nothing unless `heir` has adopted buckets.
pub(super) async fn salvage(shards: &Shards, heir: &Ledger, output: Output) -> Result<(), CliError> {
    let advice = "the lost buckets are not in use yet; repeat the command, with the --key of a member that may write the \
                  namespace";
    let keys = shards.salvage(heir).await.map_err(|error| CliError::from(error).add_hint(advice))?;
    if keys > 0 {
        output.note(format_args!("copied {keys} keys of the lost buckets to '{}'", heir.name));
    }
    Ok(())
}
