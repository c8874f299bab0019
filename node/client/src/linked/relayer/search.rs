//! The relayer's repeated search for intents in doubt. It waits for a ledger that is down only once, and then probes it
//! in the background.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use futures_util::future::join_all;
use quipu_crypto::id::NetworkId;
use quipu_ledger::intent::{IntentId, SignedIntent};
use tokio::task::JoinHandle;

use crate::linked::{Ledger, Ledgers, LinkedError};

/// The pause between two probes of a ledger that is down.
const PROBE_INTERVAL: Duration = Duration::from_secs(1);
/// No further links are followed once this many ledgers are known.
const MAX_LEDGERS: usize = 256;

/// Ledgers, each with the error of its last request.
type Outages = BTreeMap<NetworkId, LinkedError>;

#[derive(Default)]
pub(super) struct Search {
    /// The ledgers whose intents the last search could not list.
    pub(super) failures: Outages,
    /// Those of them that do not answer a small read either.
    pub(super) down: Outages,
    /// For each ledger that is down, a task that ends when it responds.
    probes: BTreeMap<NetworkId, JoinHandle<()>>,
}

impl Search {
    /// The intents in doubt on all ledgers that links lead to. Direct links would not do: an intent's ledgers need to
    /// be linked only to its home, and the last one that has its locks may be any of them.
    pub(super) async fn run(&mut self, ledgers: &Ledgers) -> BTreeMap<IntentId, SignedIntent> {
        self.probes.retain(|_, probe| !probe.is_finished());
        self.down.retain(|network, _| self.probes.contains_key(network));
        self.failures.clone_from(&self.down);
        let mut searched = BTreeSet::from_iter(self.down.keys().copied());
        let mut open = BTreeMap::new();
        loop {
            let mut next = ledgers.known();
            let follows_links = next.len() < MAX_LEDGERS;
            next.retain(|ledger| searched.insert(ledger.network()));
            if next.is_empty() {
                return open;
            }
            let read = async |ledger: &Ledger| {
                let small_read = async {
                    if follows_links { ledgers.add_linked(ledger).await } else { ledger.contacts().await.map(drop) }
                };
                tokio::join!(ledger.open_intents(), small_read)
            };
            for (ledger, (found, small_read)) in next.iter().zip(join_all(next.iter().map(read)).await) {
                match found {
                    Ok(found) => open.extend(found.into_iter().map(|(signed, _)| (signed.intent.id(), signed))),
                    Err(error) => {
                        if small_read.is_err() {
                            self.down.insert(ledger.network(), error.clone());
                            self.probes.insert(ledger.network(), tokio::spawn(probe(ledger.clone())));
                        }
                        self.failures.insert(ledger.network(), error);
                    }
                }
            }
        }
    }
}

impl Drop for Search {
    fn drop(&mut self) {
        self.probes.values().for_each(JoinHandle::abort);
    }
}

async fn probe(ledger: Ledger) {
    while ledger.contacts().await.is_err() {
        tokio::time::sleep(PROBE_INTERVAL).await;
    }
}
