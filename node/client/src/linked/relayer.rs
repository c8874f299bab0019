//! The relayer's loop: finishes the intents that their clients have left in doubt, and keeps links up to date.

mod search;

use std::collections::BTreeMap;
use std::time::{Duration, Instant};

use futures_util::future::join_all;
use futures_util::{StreamExt, stream};
use quipu_crypto::id::NetworkId;
use quipu_ledger::intent::{Decision, IntentId, SignedIntent};

use self::search::Search;
use super::{Ledger, Ledgers, LinkedError, Phase};

/// How often links are advanced.
const LINK_INTERVAL: Duration = Duration::from_secs(30);
/// The number of intents that are relayed at once.
const CONCURRENCY: usize = 32;
/// The longest wait for one step of an intent, unless a single request may take longer.
const STEP_TIMEOUT: Duration = Duration::from_secs(10);

/// Finishes the intents in doubt on some ledgers, and on all that their links lead to.
///
/// The caller repeats [`Self::pass`]. It may cancel a pass at any point, and several relayers may run at once.
pub struct Relayer<'a> {
    ledgers: &'a Ledgers,
    delay: Duration,
    search: Search,
    first_seen: BTreeMap<IntentId, Instant>,
    links_advanced_at: Option<Instant>,
}

/// Something that a [`Relayer`] has done.
#[derive(Clone, Copy, Debug)]
#[non_exhaustive]
pub enum RelayEvent<'a> {
    /// The intent has ended on all its ledgers, with this decision.
    Finished(IntentId, Option<Decision>),
    /// The first ledger's link to the second now names the second's current voters.
    LinkAdvanced(&'a Ledger, &'a Ledger),
}

/// What one pass of a [`Relayer`] has found, and what it could not do.
#[derive(Debug, Default)]
#[non_exhaustive]
pub struct RelayPass {
    /// The number of intents that were in doubt when the pass began.
    pub in_doubt: usize,
    /// The ledgers whose intents could not be listed.
    pub unreachable: BTreeMap<NetworkId, LinkedError>,
    /// Why intents were not finished.
    pub intent_errors: Vec<LinkedError>,
    /// Why links were not advanced.
    pub link_errors: Vec<LinkedError>,
}

impl<'a> Relayer<'a> {
    /// A relayer that leaves an intent to its client for `delay` after first seeing it.
    #[must_use]
    pub fn new(ledgers: &'a Ledgers, delay: Duration) -> Self {
        Self { ledgers, delay, search: Search::default(), first_seen: BTreeMap::new(), links_advanced_at: None }
    }

    /// Finds the intents in doubt, and relays those whose delay has passed. The first pass also advances the links,
    /// and so does one every 30 seconds.
    ///
    /// # Errors
    /// Only an error of `report`, which ends the pass.
    pub async fn pass<E>(&mut self, mut report: impl FnMut(RelayEvent<'_>) -> Result<(), E>) -> Result<RelayPass, E> {
        let mut open = self.search.run(self.ledgers).await;
        let mut pass =
            RelayPass { in_doubt: open.len(), unreachable: self.search.failures.clone(), ..RelayPass::default() };
        self.first_seen.retain(|id, _| open.contains_key(id));
        open.retain(|id, _| self.first_seen.entry(*id).or_insert_with(Instant::now).elapsed() >= self.delay);
        let finishing = stream::iter(open.values()).map(|signed| self.finish(signed));
        let mut results = finishing.buffer_unordered(CONCURRENCY);
        while let Some(result) = results.next().await {
            match result {
                Ok(event) => report(event)?,
                Err(error) => pass.intent_errors.push(error),
            }
        }
        drop(results);
        if self.links_advanced_at.is_none_or(|at| at.elapsed() >= LINK_INTERVAL) {
            pass.link_errors = self.advance_links(report).await?;
            self.links_advanced_at = Some(Instant::now());
        }
        Ok(pass)
    }

    async fn finish(&self, signed: &SignedIntent) -> Result<RelayEvent<'static>, LinkedError> {
        // A ledger's timeout is that of one request, and a step takes three: a read, a proof and the transaction.
        let timeout = self.ledgers.first().timeout;
        let timeout = timeout.saturating_mul(3).min(STEP_TIMEOUT).max(timeout);
        let mut run = self.ledgers.relay(signed);
        for (network, cause) in &self.search.down {
            run.skip(*network, cause.clone());
        }
        run.run(Phase::Finished, timeout).await?;
        Ok(RelayEvent::Finished(signed.intent.id(), run.progress().decision))
    }

    /// Advances every link between two known ledgers, so that none goes on trusting voters that have left.
    async fn advance_links<E>(
        &self,
        mut report: impl FnMut(RelayEvent<'_>) -> Result<(), E>,
    ) -> Result<Vec<LinkedError>, E> {
        let mut known = self.ledgers.known();
        let mut errors = Vec::new();
        known.retain(|ledger| !self.search.down.contains_key(&ledger.network()));
        let pairs = known.iter().flat_map(|from| known.iter().map(move |to| (from, to)));
        let pairs = Vec::from_iter(pairs.filter(|(from, to)| from.network() != to.network()));
        let results = join_all(pairs.iter().map(|(from, to)| from.advance_link(to))).await;
        for ((from, to), result) in pairs.into_iter().zip(results) {
            match result {
                Ok(true) => report(RelayEvent::LinkAdvanced(from, to))?,
                Ok(false) | Err(LinkedError::NotLinked(..)) => {}
                Err(error) => errors.push(error),
            }
        }
        Ok(errors)
    }
}
