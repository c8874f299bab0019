//! Keeps the fetching of what happened before this node came, while it takes part already: blocks, their results, the
//! index of transactions and the histories of keys.
//!
//! Invariants: it goes down from the oldest block that is here, so that what is known is known from one height on; it
//! rests as long as it works; nobody whom it asks is believed. Leaves judging to `quipu_ledger::snapshot`.

use std::sync::Arc;
use std::thread;
use std::time::{Duration, Instant};

use quipu_client::protocol::{ArrivalStep, Arriving};
use quipu_crypto::id::Slot;
use quipu_crypto::key::SecretKey;
use quipu_ledger::snapshot::{ArrivalError, Past};
use quipu_ledger::store::{Store, StoreError};

use crate::membership::Members;
use crate::sync::peer_set::Suppliers;
use crate::telemetry::status::SharedStatus;

/// How long it rests when nobody could help.
const PAUSE: Duration = Duration::from_secs(5);

/// Who fetches.
pub struct Historian {
    /// Where it goes.
    pub store: Store,
    /// Whom it can ask.
    pub members: Members,
    /// This node.
    pub slot: Slot,
    /// Its key.
    pub key: SecretKey,
    /// Shows how far it is.
    pub status: Arc<SharedStatus>,
}

impl Historian {
    /// Fetches until nothing is missing.
    pub fn run(&self) {
        crate::priority::be_least_urgent();
        let Some(total) = self.store.gap().map(|gap| gap.last.height) else {
            return;
        };
        tracing::info!(below = %total, "the node fetches what happened before it came");
        while self.store.gap().is_some() {
            // Who takes part may have changed since the last round.
            let membership = self.members.now();
            let suppliers = Suppliers::with_contacts(&membership, self.members.contacts(), self.slot, &self.key);
            if let Ok(suppliers) = suppliers
                && let Err(error) = self.round(suppliers, total.get())
            {
                tracing::error!(%error, "the history cannot be written; the next start goes on with it");
                return;
            }
            thread::sleep(PAUSE);
        }
        self.status.set(|node| node.arriving = None);
        tracing::info!("the node has all of the chain");
    }

    /// Asks one after the other, until nothing is missing or none of them can help.
    fn round(&self, mut suppliers: Suppliers, total: u64) -> Result<(), StoreError> {
        let mut past = Past::new(self.store.clone());
        let (mut in_vain, mut giver) = (0, None);
        while in_vain < suppliers.honest()
            && let Some(next) = suppliers.turn()
        {
            if giver.replace(next) != Some(next) {
                past.forget();
            }
            let Some((first, last)) = past.wanted() else { break };
            let (step, done) = (ArrivalStep::History, total.saturating_sub(last.get()));
            self.status
                .set(|node| node.arriving = Some(Arriving { step, done, total }));
            let begun = Instant::now();
            let Some(blocks) = suppliers.blocks(first, last) else {
                in_vain = in_vain.saturating_add(1);
                continue;
            };
            match past.add(blocks) {
                Ok(()) => in_vain = 0,
                Err(ArrivalError::Deceit(deceit)) => suppliers.blame(&deceit, next),
                Err(ArrivalError::Store(error)) => return Err(error),
                Err(error) => tracing::error!(%error, "a piece of the history was not taken"),
            }
            thread::sleep(begun.elapsed());
        }
        suppliers.close();
        Ok(())
    }
}
