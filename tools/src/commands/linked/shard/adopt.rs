//! `shard add --adopt-lost-buckets`: a new ledger, the *heir*, starts with the buckets that no shard has.
//!
//! The heir enters the ring as a former shard, and so hands all those buckets on before it is added like any other ledger.
//! So the target of an unfinished move from the lost shard gets its buckets now, and not after their history is pruned. The
//! mover needs that history to tell which of the target's keys were deleted meanwhile.

use std::path::Path;

use quipu_client::linked::{Ledger, LinkedError, Shards};
use quipu_crypto::id::NetworkId;
use quipu_ledger::governance::GovernanceAction;
use quipu_ledger::operation::Namespace;
use quipu_ledger::shard::{BucketSet, GiveUp};

use super::{Add, RingProgress, rebalance};
use crate::args::GlobalArgs;
use crate::commands::governance::reconfigure::ActionPlan;
use crate::error::{CliError, ExitKind};
use crate::output::Output;
use crate::rpc::lost_buckets;

impl Add {
    /// Gives the lost buckets back to the current shards, through `heir`, which is at `path`. Returns false if requests
    /// were only written to files.
    pub(super) async fn adopt(
        &self,
        shards: &Shards,
        heir: &Ledger,
        path: &Path,
        global: &GlobalArgs,
        output: Output,
    ) -> Result<bool, CliError> {
        let ledgers = shards.ledgers();
        let namespace = shards.namespace();
        let network = heir.network();
        let progress = RingProgress::read(shards, global).await?;
        progress.refuse_stale_claim(shards, heir).await?;
        let lost = lost_buckets::read(shards).await.map_err(with_lost_hint)?;
        let mut ring = progress.ring.clone();
        let is_listed = ring.former.contains(&network);
        if lost.is_empty() && !is_listed {
            return Err(CliError::usage("every bucket is on a shard").hint("leave out --adopt-lost-buckets"));
        }
        let record = heir.shard_record(namespace).await?;
        if record.as_ref().is_some_and(|record| lost.iter().any(|bucket| !record.serving.contains(bucket))) {
            return Err(CliError::usage(format!("'{}' cannot start with other buckets than it has", heir.name))
                .hint("nothing was changed; use a ledger that has never been a shard of this namespace"));
        }
        if !is_listed {
            ring = ring.with(network).without(network);
        }
        let mut members = progress.participants(&ring);
        members.retain(|member| *member != network);
        members.push(network);
        let is_written = || {
            output.note("once these requests have been sent, repeat the command");
            Ok(false)
        };

        let mut args = self.ring.with_ledgers(&[path.to_owned()]);
        if !progress.has_listed(network) {
            output.warn(
                "the lost buckets start again with the keys that the remaining shards last had in them, if any; writes that \
                 only a lost shard had are gone",
            );
            let inheriting = self.inheriting(shards, heir, path, global).await?;
            let plan = inheriting.plan(ledgers, &members, &ring, global, output).await?;
            if !inheriting.approve(heirs_part(plan, namespace, network, &lost), global, output).await? {
                return is_written();
            }
            let keys = shards.salvage(heir).await.map_err(salvage_error)?;
            output.note(format_args!("copied {keys} keys of the lost buckets to '{}'", heir.name));
            // The heir comes first again, so that it has the rules before a client can find it.
            args = self.inheriting(shards, heir, path, global).await?;
        }
        let mut plan = args.plan(ledgers, &members, &ring, global, output).await?;
        end_moves(&mut plan, shards).await?;
        if !args.approve(plan, global, output).await? {
            return is_written();
        }
        rebalance(&Shards::new(ledgers.clone(), namespace.clone(), ring), output).await?;
        Ok(true)
    }
}

fn with_lost_hint(error: CliError) -> CliError {
    if error.exit != ExitKind::Unavailable {
        return error;
    }
    error.add_hint("if that shard can never return, run `quipu shard remove NAME --lost` for each sharded namespace")
}

fn salvage_error(error: LinkedError) -> CliError {
    let is_write = matches!(error, LinkedError::Write(..));
    let error = CliError::from(error).add_hint("the lost buckets are not in use yet, so repeat the command");
    if is_write { error.add_hint("--key must be that of a member that may write the namespace") } else { error }
}

/// The part of `plan` with which `heir` starts to serve the `lost` buckets, while no other shard leads a client to it.
fn heirs_part(mut plan: ActionPlan, namespace: &Namespace, heir: NetworkId, lost: &BucketSet) -> ActionPlan {
    plan.retain(|(ledger, _)| ledger.network() == heir);
    for (_, actions) in &mut plan {
        // The rules were made for changes to the keys, and could refuse their copies.
        actions.retain(|action| !matches!(action, GovernanceAction::SetRules(name, _) if name == namespace));
        for action in actions {
            if let GovernanceAction::Shard(_, _, serving) = action {
                serving.clone_from(lost);
            }
        }
    }
    plan
}

/// Has each ledger of `plan` give up the buckets that it has frozen for a shard that is gone. The heir has their keys.
async fn end_moves(plan: &mut ActionPlan, shards: &Shards) -> Result<(), CliError> {
    let namespace = shards.namespace();
    let members = Vec::from_iter(plan.iter().map(|(ledger, _)| ledger.network()));
    for (ledger, actions) in plan {
        let Some(before) = ledger.shard_record(namespace).await? else { continue };
        let Some(outgoing) = before.outgoing.as_ref().filter(|it| !members.contains(&it.target)) else { continue };
        if shards.ledgers().first().link(outgoing.target).await?.is_none() {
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
