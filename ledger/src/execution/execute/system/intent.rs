//! The rules of three-phase commit: when a ledger may prepare, refuse, decide and finish an intent.
//!
//! Invariants:
//! - A ledger prepares or refuses an intent at most once, and the home ledger decides at most once.
//! - A commit needs every ledger to have prepared. Only the home ledger compares the deadline with its clock to abort.
//! - A prepared intent is finished only by the decision, and finishing then cannot fail.

use quipu_crypto::id::NetworkId;
use serde_bytes::ByteBuf;

use super::legs::LegsRule;
use super::request::request_key;
use super::{KeySet, TrialState, link_key};
use crate::applications::intent::{
    Decision, DecisionRecord, Intent, IntentId, IntentStatus, SignedIntent, StatusRecord,
};
use crate::applications::policy::{Detail, ensure};
use crate::applications::step::{Authority, Step};
use crate::chain::state::StateKey;
use crate::chain::system::system_key;
use crate::encoding::limits::MAX_INTENT_LIFETIME_MS;
use crate::execution::execute::policy::RuleContext;
use crate::execution::governance::{Approved, GovernanceAction, GovernanceRequest};

/// The rule of a step that is about an intent.
pub(in crate::execution::execute) struct IntentRule {
    step: Step,
    /// The rules of this ledger's legs, if the step checks them.
    legs: Option<LegsRule>,
}

impl IntentRule {
    pub(super) fn new(step: Step, context: RuleContext<'_>) -> Self {
        let legs = match &step {
            Step::Execute(signed) | Step::Prepare(signed) | Step::Refuse(signed, _) => {
                Some(LegsRule::new(&signed.intent, context))
            }
            _ => None,
        };
        Self { step, legs }
    }

    pub(super) fn tried_intent(&self) -> Option<&Intent> {
        self.step.intent().filter(|_| self.legs.is_some())
    }

    pub(super) fn add_keys(&self, keys: &mut KeySet) {
        let Some(intent) = self.step.intent() else { return };
        let id = intent.id();
        keys.records.extend([status_key(id), decision_key(id), link_key(intent.home)]);
        keys.records.extend(intent.ledgers().into_iter().map(link_key));
        if let Step::Finish { authority: Authority::Request(sequence), .. } = self.step {
            keys.records.insert(request_key(sequence));
        }
        self.legs.iter().for_each(|legs| legs.add_keys(keys));
    }

    pub(super) fn check(&self, context: RuleContext<'_>, state: &mut dyn TrialState) -> Result<(), Detail> {
        let here = context.header.network;
        match (&self.step, &self.legs) {
            (Step::Execute(signed) | Step::Prepare(signed), Some(legs)) => {
                // An intent on one ledger is executed in a single step. One that spans ledgers must be prepared.
                ensure(signed.intent.is_local() == self.step.applies_legs(), Detail::Malformed)?;
                check_new(signed, here, state)?;
                check_acceptable(&signed.intent, legs, context, state)
            }
            (Step::Refuse(signed, code), Some(legs)) => {
                check_new(signed, here, state)?;
                // Any member may send this step, so it applies only if the intent really fails, and for the stated
                // cause.
                let cause = check_acceptable(&signed.intent, legs, context, state).err();
                ensure(cause.is_some_and(|cause| cause.code() == code.as_str()), Detail::NotRefused)
            }
            (Step::Decide { intent, decision, proofs }, _) => check_decision(intent, *decision, proofs, context, state),
            (Step::Finish { intent, decision, authority }, _) => {
                let status = own_status(intent.id(), state);
                ensure(status == Some(IntentStatus::Prepared), Detail::NotPrepared)?;
                let decided = learn_decision(intent, authority, context, state)?;
                ensure(decided == Some(*decision), Detail::NotProven)
            }
            _ => Err(Detail::Malformed),
        }
    }
}

/// Checks that the intent is signed, and that this ledger has a part in it that it has not answered yet.
fn check_new(signed: &SignedIntent, here: NetworkId, state: &mut dyn TrialState) -> Result<(), Detail> {
    ensure(signed.intent.ledgers().contains(&here), Detail::WrongNetwork)?;
    ensure(signed.is_complete(), Detail::NotSigned)?;
    ensure(!state.exists(&status_key(signed.intent.id())), Detail::IntentKnown)
}

/// Checks that this ledger can promise to apply its legs. An error is a reason to refuse the intent.
fn check_acceptable(
    intent: &Intent,
    legs: &LegsRule,
    context: RuleContext<'_>,
    state: &mut dyn TrialState,
) -> Result<(), Detail> {
    let here = context.header.network;
    let time = context.header.time;
    ensure(time < intent.deadline, Detail::IntentExpired)?;
    let remaining_ms = intent.deadline.get().saturating_sub(time.get());
    ensure(remaining_ms <= MAX_INTENT_LIFETIME_MS, Detail::DeadlineTooFar)?;
    if !intent.is_local() {
        // Writes check for locks only from the block after the first link on.
        ensure(context.governance.is_linked(), Detail::NotLinked)?;
        // The home ledger must verify every other ledger's status. The others verify only the home ledger's decision.
        let needed = if here == intent.home { intent.ledgers() } else { [intent.home].into() };
        let mut others = needed.into_iter().filter(|network| *network != here);
        ensure(others.all(|network| state.exists(&link_key(network))), Detail::NotLinked)?;
    }
    legs.check(intent, context, state)
}

fn check_decision(
    intent: &Intent,
    decision: Decision,
    proofs: &[(NetworkId, ByteBuf)],
    context: RuleContext<'_>,
    state: &mut dyn TrialState,
) -> Result<(), Detail> {
    let here = context.header.network;
    let id = intent.id();
    let mut others = intent.ledgers();
    ensure(intent.home == here, Detail::WrongNetwork)?;
    ensure(!state.exists(&decision_key(id)), Detail::AlreadyDecided)?;
    // The home ledger need not have a leg. If it has one, it reads its own status and needs no proof of it.
    let has_leg = others.remove(&here);
    let own = own_status(id, state);
    let is_expired = context.header.time >= intent.deadline;
    let mut status_on = |(network, proof): &(NetworkId, ByteBuf)| {
        let record = state.proven(context, *network, proof, &StatusRecord::key(id))?;
        let record = StatusRecord::decode(&record).map_err(|_| Detail::NotProven)?;
        Ok::<_, Detail>(record.status)
    };
    match (decision, proofs) {
        (Decision::Commit, _) => {
            ensure(proofs.iter().map(|(network, _)| network).eq(&others), Detail::Malformed)?;
            ensure(!is_expired, Detail::IntentExpired)?;
            ensure(!has_leg || own == Some(IntentStatus::Prepared), Detail::NotPrepared)?;
            let mut statuses = proofs.iter().map(status_on);
            statuses.try_for_each(|status| ensure(status? == IntentStatus::Prepared, Detail::NotPrepared))
        }
        (Decision::Abort, []) => {
            ensure(is_expired || matches!(own, Some(IntentStatus::Refused(_))), Detail::NotRefused)
        }
        (Decision::Abort, [proof]) if others.contains(&proof.0) => {
            ensure(matches!(status_on(proof)?, IntentStatus::Refused(_)), Detail::NotRefused)
        }
        (Decision::Abort, _) => Err(Detail::Malformed),
    }
}

/// The decision that `authority` shows, if it shows one.
fn learn_decision(
    intent: &Intent,
    authority: &Authority,
    context: RuleContext<'_>,
    state: &mut dyn TrialState,
) -> Result<Option<Decision>, Detail> {
    let here = context.header.network;
    let id = intent.id();
    let record = match (authority, here == intent.home) {
        (Authority::Home, true) => state.record(&decision_key(id)),
        (Authority::Proof(proof), false) => {
            Some(state.proven(context, intent.home, proof, &DecisionRecord::key(id))?)
        }
        // Administrators can force the end only on another ledger. The home ledger can always decide by itself.
        (Authority::Request(sequence), false) => {
            let record = state.record(&request_key(*sequence)).unwrap_or_default();
            let action = Approved::<GovernanceRequest>::decode(&record).map(|found| found.request.action);
            return Ok(match action {
                Ok(GovernanceAction::EndIntent(ended, decision)) if ended == id => Some(decision),
                _ => None,
            });
        }
        _ => return Err(Detail::Malformed),
    };
    Ok(record.and_then(|record| Some(DecisionRecord::decode(&record).ok()?.decision)))
}

fn own_status(id: IntentId, state: &mut dyn TrialState) -> Option<IntentStatus> {
    Some(StatusRecord::decode(&state.record(&status_key(id))?).ok()?.status)
}

fn status_key(id: IntentId) -> StateKey {
    system_key(&StatusRecord::key(id))
}

fn decision_key(id: IntentId) -> StateKey {
    system_key(&DecisionRecord::key(id))
}
