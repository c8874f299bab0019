//! The relayer: carries one intent through prepare, decision, and commit or roll-back.

use std::collections::BTreeMap;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use futures_util::future::{join_all, try_join_all};
use quipu_crypto::id::{Height, NetworkId};
use quipu_ledger::governance::Level;
use quipu_ledger::intent::{
    Decision, DecisionRecord, IntentId, IntentProgress, IntentStatus, SignedIntent, StatusRecord, Task,
};
use quipu_ledger::link::Link;
use quipu_ledger::policy::{Detail, Name};
use quipu_ledger::step::{Authority, Step};
use serde_bytes::ByteBuf;

use super::ledger::Dated;
use super::{Backoff, Ledger, Ledgers, LinkedError};
use crate::client::wall_time;
use crate::protocol::ChainGovernance;

/// The longest that a ledger which does not respond holds up the work on the others.
const ATTEMPT_TIMEOUT: Duration = Duration::from_secs(5);

/// How far to carry an intent.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Phase {
    /// Every ledger has prepared or refused it.
    Prepared,
    /// The home ledger has decided.
    Decided,
    /// Every ledger has carried out the decision, and released its locks.
    Finished,
}

/// The work on one intent. Any number of members can work on the same intent at once.
#[derive(Debug)]
pub struct IntentRun<'r> {
    ledgers: &'r Ledgers,
    signed: &'r SignedIntent,
    id: IntentId,
    progress: IntentProgress,
    views: BTreeMap<NetworkId, View>,
    pub(super) decided_at: Height,
    /// Why the last round did not do all its work.
    failure: Option<LinkedError>,
    /// Whether this run has sent a step to any ledger.
    has_sent: AtomicBool,
}

/// What has been read from a ledger.
#[derive(Debug)]
struct View {
    ledger: Ledger,
    governance: ChainGovernance,
    /// The height of the block that wrote the intent's status.
    status_at: Height,
    /// The links with which the ledger verifies this intent's proofs.
    links: BTreeMap<NetworkId, Option<Link>>,
}

/// What a step has changed on a ledger, and at which height.
struct Effect(NetworkId, Option<IntentStatus>, Option<Decision>, Height);

impl Ledgers {
    /// Begins to work on an intent. This sends nothing yet.
    #[must_use]
    pub fn relay<'r>(&'r self, signed: &'r SignedIntent) -> IntentRun<'r> {
        IntentRun {
            ledgers: self,
            signed,
            id: signed.intent.id(),
            progress: IntentProgress::default(),
            views: BTreeMap::new(),
            decided_at: Height::ZERO,
            failure: None,
            has_sent: AtomicBool::new(false),
        }
    }
}

impl IntentRun<'_> {
    /// What is known about the intent.
    #[must_use]
    pub const fn progress(&self) -> &IntentProgress {
        &self.progress
    }

    /// The first ledger that has refused the intent, and its reason.
    #[must_use]
    pub fn refusal(&self) -> Option<(NetworkId, Option<Detail>)> {
        self.progress
            .statuses
            .iter()
            .find_map(|(network, status)| match status {
                Some(IntentStatus::Refused(code)) => Some((*network, Detail::from_code(code.as_str()))),
                _ => None,
            })
    }

    /// Sends the steps that are due until the intent has reached `phase`.
    ///
    /// # Errors
    /// [`LinkedError::InDoubt`] after `timeout`, or at once if its cause is permanent. [`Self::progress`] then says
    /// how far the intent has come. Another call continues from there. A permanent cause is returned by itself if
    /// nothing has been sent, and no ledger that responded knows the intent.
    pub async fn run(&mut self, phase: Phase, timeout: Duration) -> Result<(), LinkedError> {
        let mut backoff = Backoff::new(timeout);
        let work = async {
            self.refresh().await;
            while !self.has_reached(phase) {
                let is_stuck = !self.round().await;
                if is_stuck && (self.failure.as_ref().is_some_and(LinkedError::is_permanent) || !backoff.wait().await) {
                    return;
                }
                if is_stuck {
                    self.refresh().await;
                }
            }
        };
        let _timed_out = tokio::time::timeout(timeout, work).await;
        if self.has_reached(phase) {
            return Ok(());
        }
        let has_begun = *self.has_sent.get_mut()
            || self.progress.decision.is_some()
            || self.progress.statuses.values().any(Option::is_some);
        Err(match self.failure.take() {
            Some(cause) if cause.is_permanent() && !has_begun => cause,
            cause => LinkedError::InDoubt(self.id, cause.map(Box::new)),
        })
    }

    fn has_reached(&self, phase: Phase) -> bool {
        let (intent, is_decided) = (&self.signed.intent, self.progress.decision.is_some());
        let has_answered = |network: &NetworkId| matches!(self.progress.statuses.get(network), Some(Some(_)));
        match phase {
            Phase::Prepared => is_decided || intent.ledgers().iter().all(has_answered),
            Phase::Decided => is_decided,
            Phase::Finished => is_decided && self.progress.unfinished(intent).is_empty(),
        }
    }

    /// Reads the intent's state from all its ledgers. Returns why one of them did not respond, if any.
    pub async fn refresh(&mut self) -> Option<&LinkedError> {
        let intent = &self.signed.intent;
        // The home ledger is linked to all the others, so they can be found once it is.
        let _found = self.ledgers.get(intent.home).await;
        let mut networks = intent.ledgers();
        networks.insert(intent.home);
        let read = join_all(networks.iter().map(|network| self.read(*network))).await;
        self.progress.statuses.clear();
        for (network, read) in networks.into_iter().zip(read) {
            match read {
                Ok((view, status, decision)) => {
                    self.views.insert(network, view);
                    self.progress.statuses.insert(network, status);
                    if let Some((record, height)) = decision {
                        (self.progress.decision, self.decided_at) = (Some(record.decision), height);
                    }
                }
                Err(error) => self.failure = Some(error),
            }
        }
        if self.progress.decision == Some(Decision::Commit) {
            // A ledger that was read before it prepared.
            self.progress.statuses.retain(|_, status| status.is_some());
        }
        self.failure.as_ref()
    }

    async fn read(
        &self,
        network: NetworkId,
    ) -> Result<(View, Option<IntentStatus>, Option<Dated<DecisionRecord>>), LinkedError> {
        let intent = &self.signed.intent;
        let mut ledger = self.ledgers.get(network).await?;
        ledger.timeout = ledger.timeout.min(ATTEMPT_TIMEOUT);
        let mut peers = if network == intent.home {
            intent.ledgers()
        } else {
            [intent.home].into()
        };
        peers.remove(&network);
        let (status_key, decision_key) = (StatusRecord::key(self.id), DecisionRecord::key(self.id));
        let (governance, status, decision, links) = tokio::try_join!(
            ledger.governance(),
            ledger.record(&status_key, StatusRecord::decode),
            ledger.record(&decision_key, DecisionRecord::decode),
            try_join_all(peers.iter().map(|peer| ledger.link(*peer))),
        )?;
        if governance.level < Level::LINKS {
            return Err(LinkedError::NotUpgraded(ledger.name, Level::LINKS));
        }
        let view = View {
            ledger,
            governance,
            status_at: status.as_ref().map_or(Height::ZERO, |(_, height)| *height),
            links: peers.into_iter().zip(links).collect(),
        };
        Ok((view, status.map(|(record, _)| record.status), decision))
    }

    /// Sends the steps that are due, all at once. Returns whether any of them was applied.
    async fn round(&mut self) -> bool {
        self.progress.is_expired |= wall_time() >= self.signed.intent.deadline;
        let tasks = self.progress.tasks(&self.signed.intent);
        let results = join_all(tasks.iter().map(|task| self.perform(task))).await;
        let has_progressed = results.iter().any(Result::is_ok);
        for result in results {
            match result {
                Ok(Effect(network, status, decision, height)) => {
                    if let Some((status, view)) = status.zip(self.views.get_mut(&network)) {
                        view.status_at = height;
                        self.progress.statuses.insert(network, Some(status));
                    }
                    if decision.is_some() {
                        (self.progress.decision, self.decided_at) = (decision, height);
                    }
                }
                Err(error) => {
                    // The home ledger's clock decides, and it can be ahead of this machine's.
                    self.progress.is_expired |= error.detail() == Some(Detail::IntentExpired);
                    self.failure = Some(error);
                }
            }
        }
        has_progressed
    }

    async fn perform(&self, task: &Task) -> Result<Effect, LinkedError> {
        let (intent, home) = (self.signed.intent.clone(), self.signed.intent.home);
        match task {
            Task::Prepare(network) => self.prepare(*network).await,
            Task::Decide(decision, sources) => {
                let key = StatusRecord::key(self.id);
                let prove = |source: &NetworkId| {
                    let height = self.views.get(source).map_or(Height::ZERO, |view| view.status_at);
                    self.prove(home, *source, &key, height)
                };
                let proofs = try_join_all(sources.iter().map(prove)).await?;
                let (decision, proofs) = (*decision, sources.iter().copied().zip(proofs).collect());
                let height = self
                    .send(
                        home,
                        Step::Decide {
                            intent,
                            decision,
                            proofs,
                        },
                    )
                    .await?;
                Ok(Effect(home, None, Some(decision), height))
            }
            Task::Finish(network, decision) => {
                let authority = if *network == home {
                    Authority::Home
                } else {
                    Authority::Proof(
                        self.prove(*network, home, &DecisionRecord::key(self.id), self.decided_at)
                            .await?,
                    )
                };
                let decision = *decision;
                let height = self
                    .send(
                        *network,
                        Step::Finish {
                            intent,
                            decision,
                            authority,
                        },
                    )
                    .await?;
                Ok(Effect(*network, Some(IntentStatus::after(decision)), None, height))
            }
        }
    }

    /// Prepares the intent on a ledger or, if the ledger will not, records its refusal.
    async fn prepare(&self, network: NetworkId) -> Result<Effect, LinkedError> {
        if self.progress.statuses.values().all(Option::is_none) {
            // A missing link would use up the intent and its signatures, although it can still be added.
            for (verifier, view) in &self.views {
                view.links
                    .keys()
                    .try_for_each(|source| self.link(*verifier, *source).map(drop))?;
            }
        }
        let signed = self.signed.clone();
        let (step, status, decision) = if signed.intent.is_local() {
            (Step::Execute(signed), IntentStatus::Committed, Some(Decision::Commit))
        } else {
            (Step::Prepare(signed), IntentStatus::Prepared, None)
        };
        let error = match self.send(network, step).await {
            Ok(height) => return Ok(Effect(network, Some(status), decision, height)),
            Err(error) => error,
        };
        let cause = error
            .detail()
            .filter(|detail| !matches!(detail, Detail::IntentKnown | Detail::NotSigned));
        let Some(code) = cause.and_then(|detail| Name::new(detail.code()).ok()) else {
            return Err(error);
        };
        let height = self
            .send(network, Step::Refuse(self.signed.clone(), code.clone()))
            .await?;
        Ok(Effect(network, Some(IntentStatus::Refused(code)), None, height))
    }

    async fn prove(
        &self,
        verifier: NetworkId,
        source: NetworkId,
        key: &[u8],
        height: Height,
    ) -> Result<ByteBuf, LinkedError> {
        let (link, verifier, source) = (self.link(verifier, source)?, self.view(verifier)?, self.view(source)?);
        verifier.ledger.proof_from(&source.ledger, link, key, height).await
    }

    fn link(&self, verifier: NetworkId, source: NetworkId) -> Result<Link, LinkedError> {
        let link = self.view(verifier)?.links.get(&source).cloned().flatten();
        link.ok_or_else(|| LinkedError::NotLinked(self.ledgers.name(verifier), self.ledgers.name(source)))
    }

    async fn send(&self, network: NetworkId, step: Step) -> Result<Height, LinkedError> {
        let view = self.view(network)?;
        let operations = step.operations(network, &|namespace| view.governance.policy(namespace));
        self.has_sent.store(true, Ordering::Relaxed);
        Ok(view.ledger.submit(&operations).await?.version.height)
    }

    fn view(&self, network: NetworkId) -> Result<&View, LinkedError> {
        self.views.get(&network).ok_or(LinkedError::UnknownLedger(network))
    }
}
