//! Keeps the watch over whether this node can still catch up by blocks: whoever was away for long is brought up by a
//! snapshot sooner, and where the leader has pruned what it lacks there is no other way.
//!
//! Invariants: it asks nobody while the chain grows here, and seldom while it stands still; nobody's mere word has the
//! node begin again, or one liar could stop the whole network; what the node does then it decides by itself (`start`).

use std::path::PathBuf;
use std::thread;
use std::time::Duration;

use crossbeam_channel::Sender;
use quipu_crypto::id::{Height, Slot};
use quipu_crypto::key::SecretKey;
use quipu_ledger::store::Store;

use crate::inbox::{Ended, RunEvent};
use crate::membership::Members;
use crate::sync::peer_set::{Outside, Suppliers};

/// When it looks first, and how long it waits at the least before it looks again.
const SOON: Duration = Duration::from_secs(5);
/// How long it waits at the most.
const LATE: Duration = Duration::from_secs(300);
/// Nobody need be shown to be further ahead than so many blocks.
const FAR_ENOUGH: u64 = 16_384;

/// Who watches.
pub struct Watch {
    /// The chain here.
    pub store: Store,
    /// Who has more of it.
    pub members: Members,
    /// This node.
    pub slot: Slot,
    /// Its key.
    pub key: SecretKey,
    /// So many blocks behind, a snapshot is worth it.
    pub far: u64,
    /// The folder whose being there has the next start look for a snapshot.
    pub mark: PathBuf,
    /// To the loop.
    pub events: Sender<RunEvent>,
}

impl Watch {
    /// Watches for as long as the node runs.
    pub fn run(&self) {
        // Left by a start that did not succeed with a snapshot: blocks are then the better way, where there are any.
        let tried = self.mark.exists();
        let (mut pause, mut last) = (SOON, None);
        loop {
            thread::sleep(pause);
            let tip = self.store.tip().height;
            // The first look is at how far it is; later ones only at whether it gets any further.
            if last.is_some_and(|last| last != tip) {
                (pause, last) = (SOON, Some(tip));
                continue;
            }
            last = Some(tip);
            pause = pause.saturating_mul(2).min(LATE);
            let membership = self.members.now();
            let Ok(mut suppliers) =
                Suppliers::with_contacts(&membership, self.members.contacts(), self.slot, &self.key)
            else {
                continue;
            };
            let begins_again =
                membership.parameters.certificates && is_lost(&self.store, &mut suppliers, self.far, tried);
            suppliers.close();
            if begins_again && std::fs::create_dir_all(&self.mark).is_ok() {
                tracing::warn!(%tip, "the node cannot catch up by blocks: it begins again with a snapshot");
                let _ended = self.events.send(RunEvent::Stop(Ended::BeginsAgain));
                return;
            }
        }
    }
}

/// Whether the others are far ahead (`far` blocks), or whoever leads has not got the next block any more.
fn is_lost<O: Outside>(store: &Store, suppliers: &mut Suppliers<O>, far: u64, tried: bool) -> bool {
    let tip = store.tip().height;
    let Some(newest) = suppliers.newest().filter(|newest| *newest > tip) else {
        return false;
    };
    let is_far = !tried && newest.since(tip) >= far;
    let enough = tip.plus(if is_far { far.clamp(1, FAR_ENOUGH) } else { 1 });
    let shown = suppliers.shown(store, enough).unwrap_or_else(|error| {
        tracing::error!(%error, "it cannot be seen whether the others are ahead");
        Height::ZERO
    });
    (is_far && shown >= enough) || (shown > tip && suppliers.is_pruned(tip.next()))
}

#[cfg(test)]
mod tests {
    use quipu_client::protocol::{Answer, Supply, SupplyCall};

    use super::*;
    use crate::sync::peer_set::tests::chain::Chain;
    use crate::sync::peer_set::tests::{Manner, World, honest};

    #[test]
    fn who_lacks_what_the_leader_has_pruned_is_lost_whatever_others_have_or_claim() {
        let (chain, dir) = (Chain::new(), tempfile::tempdir().unwrap());
        let own = chain.begun(&dir.path().join("data"), Height(20));
        let next = chain.store.past(Height(21), Height(21), 1).unwrap();
        let lost = |leaders: &[u32]| {
            let claims: Manner<'_> = Box::new(|wanted, answer| match wanted {
                SupplyCall::Blocks { .. } => (Some(Answer::Supply(Supply::Blocks(next.clone()))), Duration::ZERO),
                _ => (Some(answer), Duration::ZERO),
            });
            let mut world = World::new(&chain.store, dir.path(), vec![claims, honest()]);
            world.leaders = leaders.iter().copied().map(Slot).collect();
            is_lost(&own, &mut world.suppliers(), 1_000_000, false)
        };
        assert!(!lost(&[3]), "the leader has it still");
        assert!(chain.store.prune(Height::MAX).unwrap() > Height(21));
        assert!(lost(&[3]) && lost(&[2, 3]));
        assert!(!lost(&[]), "who leads next may have it");
    }
}
