//! The relayer: carries one intent through prepare, decision, and commit or roll-back.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::Duration;

use futures_util::StreamExt;
use futures_util::future::{join_all, try_join_all};
use futures_util::stream::FuturesUnordered;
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
use crate::client::{WriteError, wall_time};
use crate::protocol::ChainGovernance;

/// The longest timeout of one request.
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
    requester: Requester<'r>,
    progress: IntentProgress,
    pub(super) decided_at: Height,
    /// Why work was left undone. A permanent cause is not replaced by a later one.
    failure: Option<LinkedError>,
}

/// Makes the requests of a run. Each request in flight has its own clone, so that none waits for another.
#[derive(Clone, Debug)]
struct Requester<'r> {
    ledgers: &'r Ledgers,
    signed: &'r SignedIntent,
    id: IntentId,
    views: BTreeMap<NetworkId, View>,
    /// The ledgers that are not contacted, each with the reason.
    skipped: BTreeMap<NetworkId, LinkedError>,
    /// How many steps may have reached a ledger.
    steps_sent: Arc<AtomicUsize>,
}

/// What a ledger has recorded about the intent.
type Reading = (View, Option<IntentStatus>, Option<Dated<DecisionRecord>>);

/// What has been read from a ledger.
#[derive(Clone, Debug)]
struct View {
    ledger: Ledger,
    governance: ChainGovernance,
    /// The height of the block that wrote the intent's status.
    status_at: Height,
    /// The links with which the ledger verifies this intent's proofs.
    links: BTreeMap<NetworkId, Option<Link>>,
}

/// What a step has changed on a ledger, and at which height.
struct Effect(Option<IntentStatus>, Option<Decision>, Height);

impl Ledgers {
    /// Begins to work on an intent. This sends nothing yet.
    #[must_use]
    pub fn relay<'r>(&'r self, signed: &'r SignedIntent) -> IntentRun<'r> {
        IntentRun {
            requester: Requester {
                ledgers: self,
                signed,
                id: signed.intent.id(),
                views: BTreeMap::new(),
                skipped: BTreeMap::new(),
                steps_sent: Arc::default(),
            },
            progress: IntentProgress::default(),
            decided_at: Height::ZERO,
            failure: None,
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
        self.progress.statuses.iter().find_map(|(network, status)| match status {
            Some(IntentStatus::Refused(code)) => Some((*network, Detail::from_code(code.as_str()))),
            _ => None,
        })
    }

    /// Leaves out a ledger that is known to be down with the error `cause`. [`Self::run`] then returns as soon as it
    /// has done what the other ledgers allow.
    pub fn skip(&mut self, network: NetworkId, cause: LinkedError) {
        self.requester.skipped.insert(network, cause);
    }

    /// Sends the steps that are due until the intent has reached `phase`. A ledger that does not respond delays only
    /// the steps that need it.
    ///
    /// # Errors
    /// [`LinkedError::InDoubt`] after `timeout`, or at once if its cause is permanent. [`Self::progress`] then says
    /// how far the intent has come. Another call continues from there. A permanent cause is returned by itself if
    /// nothing has been sent, and no ledger that responded knows the intent.
    pub async fn run(&mut self, phase: Phase, timeout: Duration) -> Result<(), LinkedError> {
        let mut backoff = Backoff::new(timeout);
        // A read must time out before the run does, so that the error can name its ledger.
        let request_timeout = timeout.min(ATTEMPT_TIMEOUT).mul_f64(0.9);
        self.failure = None;
        let work = async {
            while self.attempt(phase, request_timeout).await && !self.has_reached(phase) && backoff.wait().await {}
        };
        let _timed_out = tokio::time::timeout(timeout, work).await;
        if self.has_reached(phase) {
            return Ok(());
        }
        let has_begun = self.requester.steps_sent.load(Ordering::Relaxed) > 0
            || self.progress.decision.is_some()
            || self.progress.statuses.values().any(Option::is_some);
        Err(match self.failure.take() {
            Some(cause) if cause.is_permanent() && !has_begun => cause,
            cause => LinkedError::InDoubt(self.requester.id, cause.map(Box::new)),
        })
    }

    fn has_reached(&self, phase: Phase) -> bool {
        let intent = &self.requester.signed.intent;
        let is_decided = self.progress.decision.is_some();
        let has_answered = |network: &NetworkId| matches!(self.progress.statuses.get(network), Some(Some(_)));
        match phase {
            Phase::Prepared => is_decided || intent.ledgers().iter().all(has_answered),
            Phase::Decided => is_decided,
            Phase::Finished => is_decided && self.progress.unfinished(intent).is_empty(),
        }
    }

    /// Reads the intent's state from all its ledgers. Returns why one of them did not respond, if any.
    pub async fn refresh(&mut self) -> Option<&LinkedError> {
        let networks = self.networks();
        let readings = join_all(networks.iter().map(|network| self.requester.read(*network, ATTEMPT_TIMEOUT))).await;
        self.failure = None;
        for (network, reading) in networks.into_iter().zip(readings) {
            if let Err(error) = self.on_reading(network, reading) {
                self.failure = Some(error);
            }
        }
        self.failure.as_ref()
    }

    /// The ledgers of the legs, and the home ledger.
    fn networks(&self) -> BTreeSet<NetworkId> {
        let intent = &self.requester.signed.intent;
        intent.ledgers().into_iter().chain([intent.home]).collect()
    }

    /// Reads every ledger once, and sends each step as soon as the responses so far make it due. Returns whether
    /// another attempt could get further.
    async fn attempt(&mut self, phase: Phase, request_timeout: Duration) -> bool {
        let intent = &self.requester.signed.intent;
        let reader = &self.requester.clone();
        // The ledgers with a request in flight, or one that has failed in this attempt.
        let mut busy = self.networks();
        let mut reads = FuturesUnordered::new();
        let mut steps = FuturesUnordered::new();
        for network in self.networks() {
            reads.push(async move { (network, reader.read(network, request_timeout).await) });
        }
        let mut may_recover = false;
        loop {
            let (network, result) = tokio::select! {
                Some((network, reading)) = reads.next() => (network, self.on_reading(network, reading)),
                Some((network, effect)) = steps.next() => (network, self.on_effect(network, effect)),
                else => return may_recover || busy.is_empty(),
            };
            if let Err(error) = result {
                may_recover |= !error.is_permanent() && reader.skipped.values().all(|cause| *cause != error);
                self.failure = self.failure.take().filter(LinkedError::is_permanent).or(Some(error));
            } else {
                busy.remove(&network);
            }
            // An early refusal must not lead to a decision that the caller has not asked for.
            let awaits_answers = phase == Phase::Prepared && !(reads.is_empty() && steps.is_empty());
            if awaits_answers || self.has_reached(phase) {
                continue;
            }
            self.progress.is_expired |= wall_time() >= intent.deadline;
            let decided_at = self.decided_at;
            let is_first = self.progress.statuses.values().all(Option::is_none);
            for task in self.progress.tasks(intent) {
                let target = match task {
                    Task::Prepare(network) | Task::Finish(network, _) => network,
                    Task::Decide(..) => intent.home,
                };
                if !busy.insert(target) {
                    continue;
                }
                if matches!(task, Task::Prepare(_)) {
                    // Until the ledger answers, it may or may not have the locks.
                    self.progress.statuses.remove(&target);
                }
                let requester = self.requester.clone();
                steps.push(async move { (target, requester.perform(&task, decided_at, is_first).await) });
            }
        }
    }

    fn on_reading(&mut self, network: NetworkId, reading: Result<Reading, LinkedError>) -> Result<(), LinkedError> {
        self.progress.statuses.remove(&network);
        let (view, status, decision) = reading?;
        self.requester.views.insert(network, view);
        self.progress.statuses.insert(network, status);
        if let Some((record, height)) = decision {
            self.progress.decision = Some(record.decision);
            self.decided_at = height;
        }
        if self.progress.decision == Some(Decision::Commit) {
            // A ledger that was read before it prepared.
            self.progress.statuses.retain(|_, status| status.is_some());
        }
        Ok(())
    }

    fn on_effect(&mut self, network: NetworkId, effect: Result<Effect, LinkedError>) -> Result<(), LinkedError> {
        let Effect(status, decision, height) = effect.inspect_err(|error| {
            // The home ledger's clock decides, and it can be ahead of this machine's.
            self.progress.is_expired |= error.detail() == Some(Detail::IntentExpired);
            if error.is_permanent() {
                // If the step was a prepare, it has locked nothing.
                self.progress.statuses.entry(network).or_default();
            }
        })?;
        if let Some((status, view)) = status.zip(self.requester.views.get_mut(&network)) {
            view.status_at = height;
            self.progress.statuses.insert(network, Some(status));
        }
        if decision.is_some() {
            self.progress.decision = decision;
            self.decided_at = height;
        }
        Ok(())
    }
}

impl Requester<'_> {
    async fn read(&self, network: NetworkId, timeout: Duration) -> Result<Reading, LinkedError> {
        let intent = &self.signed.intent;
        if let Some(cause) = self.skipped.get(&network) {
            return Err(cause.clone());
        }
        if network != intent.home && self.ledgers.find(network).is_none() {
            // The home ledger is linked to all the others, so they can be found once it is.
            if let Some(cause) = self.skipped.get(&intent.home) {
                return Err(cause.clone());
            }
            let _found = self.ledgers.get(intent.home).await;
        }
        let mut ledger = self.ledgers.get(network).await?;
        ledger.timeout = ledger.timeout.min(timeout);
        let mut peers = if network == intent.home { intent.ledgers() } else { [intent.home].into() };
        peers.remove(&network);
        let status_key = StatusRecord::key(self.id);
        let decision_key = DecisionRecord::key(self.id);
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

    /// Sends a step. `is_first` means that no ledger knows the intent yet.
    async fn perform(&self, task: &Task, decided_at: Height, is_first: bool) -> Result<Effect, LinkedError> {
        let intent = self.signed.intent.clone();
        let home = self.signed.intent.home;
        let (target, step, status, decision) = match *task {
            Task::Prepare(network) => return self.prepare(network, is_first).await,
            Task::Decide(decision, ref sources) => {
                let key = StatusRecord::key(self.id);
                let prove = |source: &NetworkId| {
                    let height = self.views.get(source).map_or(Height::ZERO, |view| view.status_at);
                    self.prove(home, *source, &key, height)
                };
                let proofs = try_join_all(sources.iter().map(prove)).await?;
                let proofs = sources.iter().copied().zip(proofs).collect();
                let step = Step::Decide { intent, decision, proofs };
                (home, step, None, Some(decision))
            }
            Task::Finish(network, decision) => {
                let authority = if network == home {
                    Authority::Home
                } else {
                    let key = DecisionRecord::key(self.id);
                    Authority::Proof(self.prove(network, home, &key, decided_at).await?)
                };
                let step = Step::Finish { intent, decision, authority };
                (network, step, Some(IntentStatus::after(decision)), None)
            }
        };
        Ok(Effect(status, decision, self.send(target, step).await?))
    }

    /// Prepares the intent on a ledger or, if the ledger will not, records its refusal.
    async fn prepare(&self, network: NetworkId, is_first: bool) -> Result<Effect, LinkedError> {
        if is_first {
            // A missing link would use up the intent and its signatures, although it can still be added.
            for (verifier, view) in &self.views {
                view.links.keys().try_for_each(|source| self.link(*verifier, *source).map(drop))?;
            }
        }
        let signed = self.signed.clone();
        let (step, status, decision) = if signed.intent.is_local() {
            (Step::Execute(signed), IntentStatus::Committed, Some(Decision::Commit))
        } else {
            (Step::Prepare(signed), IntentStatus::Prepared, None)
        };
        let error = match self.send(network, step).await {
            Ok(height) => return Ok(Effect(Some(status), decision, height)),
            Err(error) => error,
        };
        let cause = error.detail().filter(|detail| !matches!(detail, Detail::IntentKnown | Detail::NotSigned));
        let Some(code) = cause.and_then(|detail| Name::new(detail.code()).ok()) else {
            return Err(error);
        };
        let height = self.send(network, Step::Refuse(self.signed.clone(), code.clone())).await?;
        Ok(Effect(Some(IntentStatus::Refused(code)), None, height))
    }

    async fn prove(
        &self,
        verifier: NetworkId,
        source: NetworkId,
        key: &[u8],
        height: Height,
    ) -> Result<ByteBuf, LinkedError> {
        let link = self.link(verifier, source)?;
        let verifier = self.view(verifier)?;
        let source = self.view(source)?;
        verifier.ledger.proof_from(&source.ledger, link, key, height).await
    }

    fn link(&self, verifier: NetworkId, source: NetworkId) -> Result<Link, LinkedError> {
        let view = self.view(verifier)?;
        let link = view.links.get(&source).cloned().flatten();
        if link.is_some() && self.ledgers.find(source).is_some_and(|source| source.genesis.is_bft()) {
            view.ledger.require_bft_links(view.governance.level)?;
        }
        link.ok_or_else(|| LinkedError::NotLinked(self.ledgers.name(verifier), self.ledgers.name(source)))
    }

    async fn send(&self, network: NetworkId, step: Step) -> Result<Height, LinkedError> {
        let view = self.view(network)?;
        let operations = step.operations(network, &|namespace| view.governance.policy(namespace));
        // Counted first, because the run's timeout can cancel this call.
        self.steps_sent.fetch_add(1, Ordering::Relaxed);
        let result = view.ledger.submit(&operations).await;
        if let Err(LinkedError::Write(_, WriteError::Signer(_))) = result {
            self.steps_sent.fetch_sub(1, Ordering::Relaxed);
        }
        Ok(result?.version.height)
    }

    fn view(&self, network: NetworkId) -> Result<&View, LinkedError> {
        self.views.get(&network).ok_or(LinkedError::UnknownLedger(network))
    }
}
