//! `shard remove --lost`: takes a shard that can never return out of the ring, and unlinks it.
//!
//! Without a link, that shard cannot finish a move with outdated keys if it returns after all.

use quipu_client::linked::{Ledger, Shards};
use quipu_crypto::id::NetworkId;
use quipu_ledger::governance::GovernanceAction;
use quipu_ledger::operation::Namespace;
use quipu_ledger::shard::{RING_PREFIX, Ring};

use super::{Remove, RingProgress, report};
use crate::args::GlobalArgs;
use crate::error::{CliError, ExitKind};
use crate::output::Output;
use crate::rpc::membership::system_records;
use crate::session::ledgers::find_ledger;

impl Remove {
    pub(super) async fn declare_lost(
        &self,
        shards: &Shards,
        global: &GlobalArgs,
        output: Output,
    ) -> Result<(), CliError> {
        let ledgers = shards.ledgers();
        // A ledger that is already unlinked can be named only by its id.
        let network = match self.name.parse() {
            Ok(id) => NetworkId(id),
            Err(_) => find_ledger(ledgers, &self.name).await?.network(),
        };
        let name = ledgers.name(network);
        let probe = async { ledgers.get(network).await?.shard_record(shards.namespace()).await };
        let (progress, probed) = tokio::join!(RingProgress::read(shards, global), probe);
        let progress = progress?;
        let mut ring = progress.ring.clone();
        if ring.all_ledgers().all(|listed| listed != network) {
            return Err(CliError::usage(format!("'{name}' is not a shard of this namespace"))
                .hint("`quipu shard list` shows the shards"));
        }
        match probed.map_err(CliError::from) {
            Ok(_) => {
                return Err(CliError::usage(format!("'{name}' responds, so it is not lost"))
                    .hint("leave out --lost, and its keys move to the other shards"));
            }
            // A shard that refuses this key is running too.
            Err(error) if error.exit != ExitKind::Unavailable && ledgers.first().link(network).await?.is_some() => {
                return Err(error);
            }
            Err(_) => {}
        }
        if ring.ledgers == [network] {
            return Err(CliError::usage(format!("'{name}' is the only shard")));
        }
        if ring.ledgers.contains(&network) {
            ring = ring.without(network);
        }
        // Another shard may be lost too.
        let (down, members): (Vec<_>, Vec<_>) =
            progress.participants(&ring).into_iter().partition(|member| progress.is_down(*member));
        let mut plan = self.ring.plan(ledgers, &members, &ring, global, output).await?;
        for (ledger, actions) in &mut plan {
            if let Some(other) = other_namespace(ledger, shards.namespace(), network).await? {
                output.warn(format_args!(
                    "'{}' stays linked to '{name}' until you repeat this command with --namespace {other}",
                    ledger.name
                ));
            } else if ledger.link(network).await?.is_some() {
                actions.push(GovernanceAction::Unlink(network));
            }
        }
        // A repeated command finds the shard's name in the first ledger's link.
        plan.sort_by_key(|(ledger, _)| ledger.network() == ledgers.first().network());
        if let stranded @ 1.. = progress.unserved_without(network) {
            output.warn(format_args!(
                "{stranded} buckets stay unavailable until a new ledger takes them over, with `quipu shard add FILE \
                 --adopt-lost-buckets`; that loses the writes which only '{name}' had"
            ));
        }
        let requested = self.ring.approval.request(plan, &self.ring.dirs(global), global, output).await?;
        report(&requested, &format!("'{name}' has already left the ring, and is unlinked"), output)?;
        let Some(other) = down.first().map(|other| ledgers.name(*other)) else { return Ok(()) };
        let text = format!("shard '{other}' does not respond either, so it lacks this change");
        Err(CliError::new(ExitKind::Unavailable, "partial_change", text)
            .hint(format!("start it and run `quipu shard remove {network} --lost`, or remove it with --lost too")))
    }
}

/// Another namespace of `ledger` than `this`, of which `network` is a current shard.
async fn other_namespace(ledger: &Ledger, this: &Namespace, network: NetworkId) -> Result<Option<Namespace>, CliError> {
    for entry in system_records(&ledger.client, RING_PREFIX, ledger.timeout).await? {
        let namespace = Ring::namespace_of(&entry.key).filter(|namespace| namespace != this);
        if namespace.is_some() && Ring::decode(&entry.value)?.ledgers.contains(&network) {
            return Ok(namespace);
        }
    }
    Ok(None)
}
